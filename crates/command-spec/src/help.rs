//! Generates a container's `HELP` from the records of its subcommands.

use crate::argument::is;
use crate::reply::Reply;
use crate::spec::{Command, Flags, Spec};

/// The help lines of a container command, such as `OBJECT`.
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

/// The record of a `HELP` subcommand, in the group and the categories of its siblings.
pub const fn record(name: &'static str, since: &'static str, sibling: &Spec) -> Spec {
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

/// The lines of several containers. A reply borrows them, so they are kept in a static.
pub struct Pages(Vec<(&'static str, Vec<String>)>);

impl Pages {
    /// Builds the pages of all container commands in `lists`.
    pub fn new(lists: &[&[Command]]) -> Pages {
        let specs = lists.iter().copied().flatten().map(|command| &command.spec);
        let containers = specs.filter(|spec| !spec.subcommands.is_empty());
        Pages(containers.map(|spec| (spec.name, lines(spec))).collect())
    }

    /// The reply to `HELP` for the command named `container`.
    pub fn reply(&'static self, container: &[u8]) -> Reply<'static> {
        let page = self.0.iter().find(|(name, _)| is(container, name));
        let lines = page.into_iter().flat_map(|(_, lines)| lines);
        Reply::Array(lines.map(|line| Reply::Simple(line)).collect())
    }

    /// The lines of all pages.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        let lines = self.0.iter().flat_map(|(_, lines)| lines);
        lines.map(String::as_str)
    }
}
