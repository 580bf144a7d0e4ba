//! Within the larger crates, imports run one way. Cargo forbids cycles between crates, but not between modules.
//!
//! The order is the table in the header of the crate's `lib.rs`, whose rows begin with a module's name, from the top layer down.
//! A row `*` stands for all unlisted modules, of which none may import another.

use super::Violation;
use super::files::Text;
use super::vocabulary::is_shipped;

const CRATES: &[&str] = &[
    "command-spec",
    "coordinator",
    "engine",
    "handlers",
    "keyspace",
    "node",
    "server",
];

/// The modules that the table lacks or invents, and the paths in shipped code that do not lead down.
pub(super) fn check(sources: &[Text]) -> Vec<Violation> {
    let of_crate = |name| check_crate(&format!("crates/{name}/src/"), sources);
    CRATES.iter().flat_map(of_crate).collect()
}

fn check_crate(directory: &str, sources: &[Text]) -> Vec<Violation> {
    let root = &format!("{directory}lib.rs");
    let header = sources.iter().find(|source| source.path == *root);
    let rows = header.into_iter().flat_map(|it| it.text.lines());
    let order: Vec<&str> = rows
        .filter_map(|row| row.strip_prefix("//! | `")?.split('`').next())
        .collect();
    let mut violations = Vec::new();
    let mut report = |path: &str, line, message| {
        violations.push(Violation {
            path: path.into(),
            line,
            message,
        });
    };
    for layer in order.iter().filter(|layer| **layer != "*") {
        let path = format!("{directory}{layer}.rs");
        if sources.iter().all(|source| source.path != path) {
            report(root, 0, format!("lists `{layer}`, which is not a module"));
        }
    }
    for Text { path, text } in sources {
        let inner = path.strip_prefix(directory);
        let Some(inner) = inner.filter(|_| path != root && is_shipped(path)) else {
            continue;
        };
        let module = inner.split(['/', '.']).next().unwrap_or_default();
        let level_of = |name| order.iter().position(|layer| *layer == name);
        let Some(level) = level_of(module).or(level_of("*")) else {
            let message = format!("`{module}` is in no layer: add it to the table in {root}");
            report(path, 0, message);
            continue;
        };
        let up_to_root = "super::".repeat(inner.split('/').count());
        for (number, line) in (1..).zip(text.lines().take_while(|line| *line != "mod tests {")) {
            if line.trim_start().starts_with("//") {
                continue;
            }
            let from_root = line.split("crate::").skip(1);
            for rest in from_root.chain(line.split(&up_to_root).skip(1)) {
                let mut words = rest.split(|c: char| !c.is_alphanumeric() && c != '_');
                let target = words.next().unwrap_or_default();
                let is_below = level_of(target).is_some_and(|it| it > level);
                if target != module && !is_below {
                    let message = format!(
                        "`{module}` may name only the modules below it in {root}, one per path: pass it the part that it needs"
                    );
                    report(path, number, message);
                }
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCES: &str = "crates/server/src/";
    const ROOT: &str = "crates/server/src/lib.rs";

    /// The files and lines that are refused in a crate of two layers and one more file.
    fn found(path: &str, text: &str) -> Vec<String> {
        let table = "//! | `high` | a |\n//! | `low` | b |";
        let files = [
            ("lib.rs", table),
            ("high.rs", ""),
            ("low.rs", ""),
            (path, text),
        ];
        let sources = files.map(|(path, text)| Text {
            path: format!("{SOURCES}{path}"),
            text: text.into(),
        });
        let place = |it: Violation| format!("{}:{}", &it.path[SOURCES.len()..], it.line);
        check(&sources).into_iter().map(place).collect()
    }

    #[test]
    fn paths_lead_down() {
        for code in [
            "use crate::high::A;",
            "let a = crate::low::b(crate::high::C);",
            "use crate::Reexported;",
            "use crate::{high::A, low::B};",
            "use super::super::high::A;",
        ] {
            assert_eq!(found("low/a.rs", code), ["low/a.rs:1"], "{code}");
            assert!(found("low/tests/a.rs", code).is_empty(), "{code}");
        }
        let allowed = "use crate::low::A;\nuse super::B;\n/// [`crate::high`]\nmod tests {\nuse crate::high::C;";
        assert!(found("low/a.rs", allowed).is_empty());
        assert!(found("high/a.rs", "use crate::low::A;").is_empty());
    }

    #[test]
    fn unlisted_modules_share_the_row_with_a_star() {
        let files = [
            ("lib", "//! | `*` | a |\n//! | `low` | b |"),
            ("one", "use crate::low::A;\nuse crate::one::B;"),
            ("two", "use crate::one::B;"),
            ("low", "use crate::one::B;"),
        ];
        let path = |name| format!("crates/handlers/src/{name}.rs");
        let sources = files.map(|(name, text)| Text {
            path: path(name),
            text: text.into(),
        });
        let refused = Vec::from_iter(check(&sources).into_iter().map(|it| it.path));
        assert_eq!(refused, ["two", "low"].map(path));
    }

    #[test]
    fn the_table_lists_exactly_the_modules() {
        assert_eq!(found("other.rs", ""), ["other.rs:0"]);
        let root = Text {
            path: ROOT.into(),
            text: "//! | `gone` | a |".into(),
        };
        assert_eq!(check(&[root]).len(), 1);
    }
}
