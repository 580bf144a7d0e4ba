//! Facts that belong in one table are not decided anywhere else.

use super::Violation;
use super::files::Text;
use super::vocabulary::is_shipped;

/// The table of features, the ranges of command ids, and the modules that hold what only format 1 needs.
const MAY_NAME_FORMATS: &[&str] = &[
    "crates/base/src/format.rs",
    "crates/commands/src/table.rs",
    "/format1.rs",
];

/// The lines of shipped code that name a format by its number.
pub(super) fn check(sources: &[Text]) -> Vec<Violation> {
    let is_checked = |source: &&Text| {
        is_shipped(&source.path) && !(MAY_NAME_FORMATS.iter()).any(|end| source.path.ends_with(end))
    };
    let mut violations = Vec::new();
    for Text { path, text } in sources.iter().filter(is_checked) {
        let code = (1..).zip(text.lines().take_while(|line| *line != "mod tests {"));
        let named = code.filter(|(_, line)| line.contains("Format::V"));
        violations.extend(named.map(|(line, _)| Violation {
            path: path.clone(),
            line,
            message: "names a format: ask for a `Feature` of crates/base/src/format.rs".into(),
        }));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tables_and_tests_name_formats() {
        let paths = ["a/src/b.rs", "a/src/format1.rs", "a/tests/c.rs"];
        let sources = paths.map(|path| Text {
            path: format!("crates/{path}"),
            text: "Format::LATEST\nif format > Format::V1 {}\nmod tests {\nFormat::V2".into(),
        });
        let found = check(&sources).into_iter().map(|it| (it.path, it.line));
        assert_eq!(Vec::from_iter(found), [("crates/a/src/b.rs".into(), 2)]);
    }
}
