//! Facts that belong in one table are not decided anywhere else.

use std::collections::BTreeSet;

use super::Violation;
use super::files::Text;
use super::vocabulary::is_shipped;

/// The table of features, the ranges of command ids, and the modules that hold what only format 1 needs.
const MAY_NAME_FORMATS: &[&str] = &[
    "crates/base/src/format.rs",
    "crates/command-spec/src/spec/record.rs",
    "/format1.rs",
];

/// The table of connection commands in scripts, and the replay of format 1. The reader of a `redis.conf`
/// compares directives, of which `save` and `slaveof` are spelt like commands.
const MAY_COMPARE_COMMANDS: &[&str] = &[
    "crates/command-spec/src/spec/record.rs",
    "crates/engine/src/scripts/running.rs",
    "crates/piccolo/src/config/directives/reader.rs",
    "/format1.rs",
];

/// Crates that may not import `engine`, and so have no record to ask.
const WITHOUT_RECORDS: &[&str] = &["crates/cli/", "crates/platform/", "crates/web/"];

/// The crates that leave the bytes of messages to the deterministic core, where the simulator runs them.
const WITHOUT_CODECS: &[&str] = &["crates/runtime/", "crates/server/"];
/// What a codec is made of.
const CODEC_PARTS: &[&str] = &[
    "_le_bytes",
    "_be_bytes",
    "field::",
    "layout::",
    "layout!",
    "tagged!",
    "converted!",
    "varint",
    "split_first_chunk",
];

/// The lines of shipped code that name a format by its number, branch on a command's name, or encode or decode a message outside the core.
pub(super) fn check(sources: &[Text]) -> Vec<Violation> {
    let shipped = || sources.iter().filter(|source| is_shipped(&source.path));
    let records = shipped().flat_map(|source| source.text.split("Spec {").skip(1));
    let commands: BTreeSet<&str> = records
        .filter_map(|record| {
            record
                .trim_start()
                .strip_prefix("name: \"")?
                .split('"')
                .next()
        })
        .collect();
    let mut violations = Vec::new();
    for Text { path, text } in shipped() {
        let is_among = |ends: &[&str]| ends.iter().any(|end| path.ends_with(end));
        let may_compare = is_among(MAY_COMPARE_COMMANDS)
            || WITHOUT_RECORDS.iter().any(|start| path.starts_with(start));
        let mut report = |line, message: &str| {
            violations.push(Violation {
                path: path.clone(),
                line,
                message: message.into(),
            });
        };
        let (mut matches_name, mut previous) = (false, "");
        for (number, line) in (1..).zip(text.lines().take_while(|line| *line != "mod tests {")) {
            let line = line.trim();
            if line.starts_with("//") {
                continue;
            }
            if line.contains("Format::V") && !is_among(MAY_NAME_FORMATS) {
                report(
                    number,
                    "names a format: ask for a `Feature` of crates/base/src/format.rs",
                );
            }
            if WITHOUT_CODECS.iter().any(|start| path.starts_with(start))
                && CODEC_PARTS.iter().any(|part| line.contains(part))
            {
                report(
                    number,
                    "encodes or decodes a message: that belongs in crates/coordinator/src/message.rs",
                );
            }
            let subject = line.split_once("match ").or(line.split_once("matches!("));
            let subject = subject.map(|(_, subject)| subject);
            if let Some(subject) = subject.or(previous.ends_with("matches!(").then_some(line)) {
                matches_name = mentions_name(subject.split('"').next().unwrap_or_default());
            }
            if compares_command(line, matches_name, &commands) && !may_compare {
                report(
                    number,
                    "branches on a command's name: state the fact in its record (crates/command-spec/src/spec.rs)",
                );
            }
            previous = line;
        }
    }
    violations
}

fn mentions_name(code: &str) -> bool {
    code.contains("name") || code.contains("[0]")
}

/// Whether the line tests the name of a record, or compares a name or a first argument with one of `commands`. `matches_name` is
/// whether the subject of the latest `match` is such.
fn compares_command(line: &str, matches_name: bool, commands: &BTreeSet<&str>) -> bool {
    const TESTS: [&str; 4] = [" ==", " !=", ".starts_with(", ".ends_with("];
    let mut uses = line.split("spec.name").skip(1);
    if uses.any(|rest| TESTS.iter().any(|test| rest.starts_with(test))) {
        return true;
    }
    let parts: Vec<&str> = line.split('"').collect();
    parts.windows(3).step_by(2).any(|part| {
        let (before, after) = (
            part[0].trim_end_matches('b').trim_end(),
            part[2].trim_start(),
        );
        let is_operand = ["==", "!=", "[0],", "eq_ignore_ascii_case("]
            .iter()
            .any(|end| before.ends_with(end));
        let is_pattern = ["|", "=>", "if "]
            .iter()
            .any(|start| after.starts_with(start))
            || before.ends_with('|')
            || before.contains("matches!(")
            || before == "(" && line.contains("=>");
        commands.contains(part[1])
            && (is_operand && mentions_name(before) || is_pattern && matches_name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_driver_and_the_front_end_have_no_codecs() {
        let sources = ["node", "runtime", "server"].map(|name| Text {
            path: format!("crates/{name}/src/a.rs"),
            text: "use base::field::Fields;\nid.encode()\nid.to_le_bytes()\nuse base::layout::Plain;\nlayout!(A { a });\ntagged!(B, WHAT, {});".into(),
        });
        let found = check(&sources).into_iter().map(|it| (it.path, it.line));
        let expected = sources[1..]
            .iter()
            .flat_map(|it| [1, 3, 4, 5, 6].map(|line| (it.path.clone(), line)));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
    }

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

    #[test]
    fn only_tables_branch_on_command_names() {
        let found = |path: &str, code: &str| {
            let text = format!("Spec {{\n    name: \"get\",\n}}\n{code}");
            let path = format!("crates/a/src/{path}");
            !check(&[Text { path, text }]).is_empty()
        };
        for code in [
            r#"if command.spec.name == other.spec.name {"#,
            r#"spec.name.ends_with("store")"#,
            r#"if name != "get" {"#,
            r#"args[0] == b"get""#,
            r#"is(words[0], "get")"#,
            r#"matches!(called.name, "get")"#,
            "matches!(\nspec.name,\n\"other\"\n| \"get\"\n)",
            "match call[0] {\nb\"get\" => 1,",
            "match (name, args) {\n(\"get\", []) => 1,",
        ] {
            assert!(found("b.rs", code), "{code}");
            assert!(!found("format1.rs", code), "{code}");
        }
        for code in [
            r#"is(option, "get")"#,
            r#"setting.name == "port""#,
            r#"by_name(b"get")"#,
            "match spec.group {\n\"get\" => 1,",
            r#"// name == "get""#,
        ] {
            assert!(!found("b.rs", code), "{code}");
        }
    }
}
