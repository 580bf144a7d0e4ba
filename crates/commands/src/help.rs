//! `HELP` of a container: its subcommands with their arguments and what they do, as their records tell.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use base::{Feature, Format};

use crate::{COMMANDS, Flags, Reply, Spec, object};

/// The lines for a container.
pub fn lines(container: &Spec) -> Vec<String> {
    let mut lines = vec![format!(
        "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        container.name.to_uppercase()
    )];
    for spec in container.subcommands {
        let (_, name) = spec.name.split_once('|').unwrap_or_default();
        let call = format!("{} {}", name.to_uppercase(), spec.syntax);
        lines.push(call.trim_end().to_owned());
        lines.push(format!("    {}", spec.summary));
    }
    lines
}

/// The lines of all containers of this crate, by name.
static LINES: LazyLock<BTreeMap<&str, Vec<String>>> = LazyLock::new(|| {
    let containers = COMMANDS
        .iter()
        .map(|command| &command.spec)
        .filter(|spec| !spec.subcommands.is_empty());
    containers.map(|spec| (spec.name, lines(spec))).collect()
});

/// What the container of that name answers to `HELP`.
pub(crate) fn of(container: &[u8]) -> Reply<'static> {
    let name = container.to_ascii_lowercase();
    let lines = LINES
        .iter()
        .find(|(other, _)| other.as_bytes() == name)
        .map_or(&[][..], |(_, lines)| lines);
    Reply::Array(lines.iter().map(|line| Reply::Simple(line)).collect())
}

/// Lines that a script can store: the current text, then the text of format 2.
const FORMAT2: [(&str, &str); 4] = [
    ("KILL [FORCE]", "KILL"),
    (
        "    Ends a script that has run too long; with FORCE, also after writes.",
        "    Has no effect: scripts are limited by `script-max-steps`.",
    ),
    (
        "    Ends a function that has run too long; with FORCE, also after writes.",
        "    Has no effect: functions are limited by `script-max-steps`.",
    ),
    (
        "    Returns the running function, and the number of libraries and functions.",
        "    Returns the number of libraries and functions.",
    ),
];

/// As [`of`], in the wording of a format.
pub(crate) fn in_format(container: &[u8], format: Format) -> Reply<'static> {
    let mut help = of(container);
    if let (true, Reply::Array(lines)) = (format.lacks(Feature::LongScripts), &mut help) {
        for line in lines {
            if let Some((_, old)) = FORMAT2.iter().find(|(new, _)| *line == Reply::Simple(new)) {
                *line = Reply::Simple(old);
            }
        }
    }
    help
}

/// The line that has this text.
pub(crate) fn known_line(text: &str) -> Option<&'static str> {
    let lines = LINES.values().flatten().map(String::as_str);
    let old = FORMAT2.map(|(_, old)| old);
    lines
        .chain(object::HELP)
        .chain(old)
        .find(|line| *line == text)
}

/// The record of a `HELP` subcommand, in the group and the categories of its siblings.
pub(crate) const fn record(name: &'static str, since: &'static str, sibling: &Spec) -> Spec {
    Spec {
        name,
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        categories: sibling.categories,
        group: sibling.group,
        since,
        summary: "Lists the subcommands.",
        complexity: "O(1)",
        ..Spec::EMPTY
    }
}
