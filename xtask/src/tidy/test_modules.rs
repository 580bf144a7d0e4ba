//! In a crate with a `tests/main.rs`, Cargo does not discover test files: one that is not listed there would never run.

use super::Violation;
use super::files::Text;

/// The sources next to or below a `tests/main.rs` that belong to none of its modules, and to no other test of the manifest.
pub(super) fn check(sources: &[Text]) -> Vec<Violation> {
    let unlisted = |source: &Text| {
        let (package, rest) = source.path.split_once("/tests/")?;
        let root = format!("{package}/tests/main.rs");
        let list = sources.iter().find(|other| other.path == root)?;
        let name = rest.split(['/', '.']).next()?;
        let (wanted, target) = (
            format!("mod {name};"),
            format!("[[test]]\nname = \"{name}\"\n"),
        );
        let manifest = format!("{package}/Cargo.toml");
        let is_listed = source.path == root
            || list.text.lines().any(|line| line == wanted)
            || (sources.iter()).any(|other| other.path == manifest && other.text.contains(&target));
        (!is_listed).then(|| Violation {
            path: source.path.clone(),
            line: 0,
            message: format!("is never compiled: add `{wanted}` to {root}"),
        })
    };
    sources.iter().filter_map(unlisted).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unlisted_files_are_reported() {
        let sources = [
            "a/tests/main.rs",
            "a/tests/one.rs",
            "a/tests/two/mod.rs",
            "a/tests/three.rs",
            "b/tests/four.rs",
            "a/tests/five.rs",
            "a/Cargo.toml",
        ]
        .map(|path| Text {
            path: path.into(),
            text: "mod one;\nmod two;\n// mod three;\n[[test]]\nname = \"five\"\n".into(),
        });
        let paths: Vec<String> = check(&sources)
            .into_iter()
            .map(|found| found.path)
            .collect();
        assert_eq!(paths, ["a/tests/three.rs"]);
    }
}
