//! `cargo xtask lint`: the checks that run no test and change nothing.

use crate::report::Report;
use crate::run::{Cargo, program, succeeds};
use crate::tidy;
use crate::tools::Tools;
use crate::workspace::Workspace;

/// Adds a row to the report for each check.
pub(crate) fn run(workspace: &Workspace, report: &mut Report) {
    report.overlap(
        |report| rust(workspace, report),
        |report| {
            python(workspace, report);
            javascript(workspace, report);
        },
    );
}

fn python(workspace: &Workspace, report: &mut Report) {
    for (module, args) in [("ruff", &["check", "--no-cache"][..]), ("mypy", &[])] {
        report.check(module, || {
            let mut python = program(Tools::python(workspace)?);
            python.current_dir(&workspace.root);
            succeeds(python.args(["-m", module]).args(args))
        });
    }
}

fn javascript(workspace: &Workspace, report: &mut Report) {
    let modules = match Tools::node_modules(workspace) {
        Ok(modules) => modules,
        Err(error) => return report.skip("eslint and tsc", &format!("{error:#}")),
    };
    report.check("eslint", || {
        let mut eslint = program(modules.join(".bin/eslint"));
        eslint
            .current_dir(&workspace.root)
            .env("NODE_PATH", &modules);
        succeeds(eslint.args(["--max-warnings=0", "."]))
    });
    report.check("tsc", || {
        let mut tsc = program(modules.join(".bin/tsc"));
        succeeds(
            tsc.arg("--project")
                .arg(workspace.root.join("crates/web/dashboard")),
        )
    });
}

fn rust(workspace: &Workspace, report: &mut Report) {
    // The fuzz targets are not linked, so libFuzzer need not be built, which takes a C++ compiler.
    let cargo = Cargo::new(workspace).with("CUSTOM_LIBFUZZER_PATH", "/nowhere/libfuzzer.a");
    // This is what `cargo clippy` does. Set for both, it lets `cargo doc` reuse the crates that clippy has checked.
    let cargo = cargo
        .with("RUSTC_WORKSPACE_WRAPPER", "clippy-driver")
        .with("CLIPPY_ARGS", "-Dwarnings");
    report.check("formatting", || {
        cargo.succeeds(&["fmt", "--all", "--check"])
    });
    report.check("clippy", || {
        let lints = [
            "check",
            "--workspace",
            "--all-targets",
            "--features=fuzz/libfuzzer",
            "--locked",
            "--keep-going",
        ];
        cargo.succeeds(&lints)
    });
    tidy::run(workspace, report);
    report.check("docs", || {
        cargo.with("RUSTDOCFLAGS", "-D warnings").succeeds(&[
            "doc",
            "--workspace",
            "--no-deps",
            // With the examples, features resolve as for clippy, whose dependencies are then reused.
            "--examples",
            "--features=fuzz/libfuzzer",
            "--lib",
            // All programs but `sim`, which would collide with its library, and the fuzz targets.
            "--bin=check-history",
            "--bin=piccolo",
            "--bin=play-golden",
            "--bin=xtask",
            "--locked",
        ])
    });
}
