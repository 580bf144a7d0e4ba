//! The methods of a shard's state and of its keyspace stay in a few files. Anything else is a type that owns its data.
//!
//! Only handlers take a `&mut Keyspace`. The state dereferences to it, so a swap or an assignment elsewhere would compile, and leave
//! the other parts behind.

use super::Violation;
use super::files::Text;

const DIRECTORY: &str = "crates/keyspace/src/";

/// Each type, with the files that may have an `impl` block of it.
const FILES: &[(&str, &[&str])] = &[
    (
        "Keyspace",
        &[
            "keyspace.rs",
            "keyspace/budget.rs",
            "keyspace/collections.rs",
            "keyspace/eviction.rs",
            "keyspace/field_expiry.rs",
            "keyspace/notify.rs",
            "keyspace/prefetch.rs",
            "keyspace/rollback.rs",
            "keyspace/watch.rs",
            "keyspace/write.rs",
            "state/eviction.rs",
        ],
    ),
    (
        "ShardState",
        &[
            "moves.rs",
            "snapshot.rs",
            "state.rs",
            "state/eviction.rs",
            "state/libraries.rs",
            "state/trial.rs",
            "tier/spill.rs",
        ],
    ),
];

/// The crates that may change a keyspace apart from its state.
const MAY_CHANGE: [&str; 4] = [
    "crates/keyspace/",
    "crates/command-spec/",
    "crates/handlers/",
    "crates/engine/",
];

/// The inherent `impl` blocks of these types in other files, and the uses of `&mut Keyspace` in other crates.
pub(super) fn check(sources: &[Text]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for Text { path, text } in sources {
        if path.starts_with("crates/") && !MAY_CHANGE.iter().any(|it| path.starts_with(it)) {
            let uses = (1..).zip(text.lines());
            let uses =
                uses.filter(|(_, text)| text.replace("keyspace::", "").contains("mut Keyspace"));
            violations.extend(uses.map(|(line, _)| Violation {
                path: path.clone(),
                line,
                message: "takes a `&mut Keyspace`: take the `ShardState`".into(),
            }));
        }
        let Some(file) = path.strip_prefix(DIRECTORY) else {
            continue;
        };
        for (line, text) in (1..).zip(text.lines()) {
            let name = implemented(text);
            let is_misplaced =
                |(of, files): &&(&str, &[&str])| name == Some(of) && !files.contains(&file);
            violations.extend(FILES.iter().find(is_misplaced).map(|(of, _)| Violation {
                path: path.clone(),
                line,
                message: format!(
                    "has an `impl {of}`: extract a type that owns the data, or use a file listed in xtask/src/tidy/state_methods.rs"
                ),
            }));
        }
    }
    violations
}

/// The type whose inherent `impl` block starts in this line, without its path.
fn implemented(line: &str) -> Option<&str> {
    let (path, _) = line.trim_start().strip_prefix("impl ")?.split_once(" {")?;
    path.rsplit("::").next().filter(|_| !path.contains(' '))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_handlers_change_a_keyspace_apart_from_its_state() {
        let sources = ["engine", "shard"].map(|name| Text {
            path: format!("crates/{name}/src/lib.rs"),
            text: "fn read(_: &Keyspace) {}\nfn install(_: &mut Keyspace) {}\n".into(),
        });
        let found: Vec<_> = check(&sources)
            .into_iter()
            .map(|it| (it.path, it.line))
            .collect();
        assert_eq!(found, [("crates/shard/src/lib.rs".to_owned(), 2)]);
    }

    #[test]
    fn only_inherent_blocks_outside_the_listed_files_are_reported() {
        let text = "impl Keyspace {\nimpl crate::ShardState {\nimpl Deref for crate::ShardState {\nimpl Locks {\n";
        let sources = ["keyspace.rs", "state.rs", "locks.rs"].map(|file| Text {
            path: format!("{DIRECTORY}{file}"),
            text: text.into(),
        });
        let violations = check(&sources);
        let found: Vec<_> = violations
            .iter()
            .map(|it| (&it.path[DIRECTORY.len()..], it.line))
            .collect();
        let expected = [
            ("keyspace.rs", 2),
            ("state.rs", 1),
            ("locks.rs", 1),
            ("locks.rs", 2),
        ];
        assert_eq!(found, expected);
    }
}
