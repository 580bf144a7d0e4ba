//! `docs/compatibility.md` lists the commands from their records.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::{env, fs};

use engine::Spec;

use crate::session::handlers::all;

const START: &str = "<!-- the list is made from the records of the commands -->\n";
const END: &str = "<!-- end of the list -->\n";
/// Set to write the list instead of comparing it.
const UPDATE: &str = "DOCS_UPDATE";
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/compatibility.md");

fn specs() -> Vec<&'static Spec> {
    let data = engine::COMMANDS.iter().map(|command| &command.spec);
    data.chain(all().map(|command| &command.spec)).collect()
}

fn is_supported(spec: &Spec) -> bool {
    !spec.summary.starts_with("Not supported")
}

/// The name of a command, with its supported subcommands in parentheses.
fn entry(spec: &Spec) -> String {
    let subcommands = spec.subcommands.iter().filter_map(|subcommand| {
        let (_, name) = subcommand.name.split_once('|')?;
        (name != "help" && is_supported(subcommand)).then_some(name)
    });
    let subcommands: Vec<&str> = subcommands.collect();
    if subcommands.is_empty() {
        spec.name.to_uppercase()
    } else {
        format!("{} ({})", spec.name, subcommands.join(", ")).to_uppercase()
    }
}

/// A row for each group, with its supported commands.
fn list() -> String {
    let mut groups: BTreeMap<&str, BTreeMap<&str, &Spec>> = BTreeMap::new();
    for spec in specs().into_iter().filter(|spec| is_supported(spec)) {
        groups
            .entry(spec.group)
            .or_default()
            .insert(spec.name, spec);
    }
    let mut text = String::from("\n| group | commands |\n| --- | --- |\n");
    for (group, specs) in groups {
        let entries: Vec<String> = specs.into_values().map(entry).collect();
        writeln!(text, "| {group} | {} |", entries.join(", ")).unwrap();
    }
    text.push('\n');
    text
}

#[test]
fn the_documentation_lists_all_commands() {
    let text = fs::read_to_string(PAGE).unwrap();
    let (before, rest) = text.split_once(START).unwrap();
    let (written, after) = rest.split_once(END).unwrap();
    let list = list();
    if env::var_os(UPDATE).is_some() {
        fs::write(PAGE, format!("{before}{START}{list}{END}{after}")).unwrap();
    } else {
        assert!(
            written == list,
            "docs/compatibility.md is behind the records of the commands: \
             {UPDATE}=1 cargo test -p server documentation"
        );
    }
}

#[test]
fn the_documentation_names_all_unsupported_commands() {
    let text = fs::read_to_string(PAGE).unwrap();
    let (_, rest) = text.split_once("\n## Not supported\n").unwrap();
    let (section, _) = rest.split_once("\n## ").unwrap();
    for command in specs() {
        let parts = if is_supported(command) {
            command.subcommands
        } else {
            std::slice::from_ref(command)
        };
        for spec in parts.iter().filter(|spec| !is_supported(spec)) {
            let name = format!("`{}`", spec.name.replace('|', " ").to_uppercase());
            assert!(section.contains(&name), "{name} is not in the section");
        }
    }
}
