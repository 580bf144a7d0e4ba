//! Messages and documents use the field's standard terms, not the private words that remain in identifiers.
//!
//! Only words without an ordinary technical meaning are listed. Code spans, format placeholders, glossaries, tests
//! and the texts of format 1 are exempt.

use super::Violation;
use super::files::Text;
use super::words::is_test_file;

/// A private word, which also matches its plural, and the term to write instead.
const TERMS: &[(&str, &str)] = &[
    ("folder", "directory"),
    ("founded", "bootstrapped"),
    ("founder", "initial member"),
    ("founding", "bootstrap"),
    ("greeted", "connected"),
    ("greeting", "handshake"),
    ("no room", "no space"),
    ("on its way", "in flight"),
    ("parcel", "message"),
    ("patience", "timeout"),
    ("whole number", "integer"),
];

/// Code that does not ship, and wording that must never change.
const EXEMPT: &[&str] = &[
    "crates/golden/",
    "crates/sim/",
    "crates/engine/src/format1.rs",
];

/// Every private word in Markdown prose and in the string literals of shipped code.
pub(super) fn check(texts: &[Text]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for Text { path, text } in texts {
        let passages = if path.ends_with(".md") {
            prose(text)
        } else if is_shipped(path) {
            messages(text)
        } else {
            continue;
        };
        for (line, passage) in passages {
            let words = words(passage);
            for (word, term) in TERMS {
                if words.contains(&format!(" {word} ")) || words.contains(&format!(" {word}s ")) {
                    violations.push(Violation {
                        path: path.clone(),
                        line,
                        message: format!("\"{word}\" is a private word: write \"{term}\""),
                    });
                }
            }
        }
    }
    violations
}

pub(super) fn is_shipped(path: &str) -> bool {
    path.starts_with("crates/")
        && path.contains("/src/")
        && !is_test_file(path)
        && !EXEMPT.iter().any(|exempt| path.starts_with(exempt))
}

/// The words outside of code spans and placeholders, in lower case, with one space around each.
fn words(passage: &str) -> String {
    let outside = passage
        .split('`')
        .step_by(2)
        .flat_map(|part| part.split(['{', '}']).step_by(2));
    let words: Vec<&str> = outside
        .flat_map(|part| part.split(|c: char| !c.is_alphanumeric() && !"_-/".contains(c)))
        .filter(|word| !word.is_empty())
        .collect();
    format!(" {} ", words.join(" ").to_lowercase())
}

/// The numbered lines outside of code blocks and glossaries.
fn prose(markdown: &str) -> Vec<(usize, &str)> {
    let (mut in_code, mut in_glossary) = (false, false);
    let lines = (1..).zip(markdown.lines()).filter(|(_, line)| {
        in_code ^= line.trim_start().starts_with("```");
        if !in_code && line.starts_with('#') {
            in_glossary = line.ends_with("Glossary");
        }
        !in_code && !in_glossary && !line.starts_with("    ")
    });
    lines.collect()
}

/// The string literals above the unit tests, each with its first line. One without a space is a name, not a message.
fn messages(source: &str) -> Vec<(usize, &str)> {
    let source = source
        .split_once("mod tests {")
        .map_or(source, |(code, _)| code);
    let bytes = source.as_bytes();
    let (mut messages, mut open, mut at) = (Vec::new(), None, 0);
    while at < bytes.len() {
        match (&bytes[at..], open) {
            ([b'\\', ..], _) | ([b'\'', b'"', b'\'', ..], None) => at += 1,
            ([b'/', b'/', ..], None) => at += source[at..].find('\n').unwrap_or(bytes.len()),
            ([b'"', ..], None) => open = Some(at + 1),
            ([b'"', ..], Some(start)) => {
                if source[start..at].contains(' ') {
                    messages.push((source[..start].lines().count(), &source[start..at]));
                }
                open = None;
            }
            _ => {}
        }
        at += 1;
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(path: &str, text: &str) -> Vec<usize> {
        let (path, text) = (path.to_owned(), text.to_owned());
        check(&[Text { path, text }])
            .iter()
            .map(|found| found.line)
            .collect()
    }

    #[test]
    fn only_messages_of_shipped_code_are_checked() {
        let source = r#"// A "data folder".
            let folder = ('"', '\"', "founding", "{folder} after cluster.patience_ms");
            fail("\" is not a whole \
                  number");
            fail("see http://host for Folders");
            mod tests { "a folder" }"#;
        assert_eq!(lines("crates/wal/src/a.rs", source), [3, 5]);
        assert!(lines("crates/wal/src/tests.rs", source).is_empty());
        assert!(lines("crates/engine/src/format1.rs", source).is_empty());
    }

    #[test]
    fn only_prose_outside_the_glossary_is_checked() {
        let page =
            "A greeting.\n`greeting`\n```\nSET greeting\n```\n## Glossary\nparcel\n## Next\nparcel";
        assert_eq!(lines("docs/a.md", page), [1, 9]);
    }
}
