//! `docs/compatibility.md` lists the commands from their records.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::{env, fs};

use commands::Spec;

use crate::session::handlers::all;

const START: &str = "<!-- the list is made from the records of the commands -->\n";
const END: &str = "<!-- end of the list -->\n";
/// Set to write the list instead of comparing it.
const UPDATE: &str = "DOCS_UPDATE";

/// A section for each group, a row for each command, with its subcommands.
fn list() -> String {
    let mut groups: BTreeMap<&str, BTreeMap<&str, &Spec>> = BTreeMap::new();
    let data = commands::COMMANDS.iter().map(|command| &command.spec);
    for spec in data.chain(all().map(|command| &command.spec)) {
        groups
            .entry(spec.group)
            .or_default()
            .insert(spec.name, spec);
    }
    let mut text = String::new();
    for (group, specs) in groups {
        write!(
            text,
            "\n### {group}\n\n| command | what it does |\n| --- | --- |\n"
        )
        .unwrap();
        for spec in specs.values() {
            let mut name = spec.name.to_uppercase();
            let subcommands = spec.subcommands.iter().filter_map(|subcommand| {
                let (_, name) = subcommand.name.split_once('|')?;
                let is_stub = subcommand.summary == "Not supported: use PICCOLO.";
                (name != "help" && !is_stub).then(|| name.to_uppercase())
            });
            let subcommands: Vec<String> = subcommands.collect();
            if !subcommands.is_empty() {
                write!(name, " {}", subcommands.join(", ")).unwrap();
            }
            writeln!(text, "| {name} | {} |", spec.summary).unwrap();
        }
    }
    text.push('\n');
    text
}

#[test]
fn the_documentation_lists_all_commands() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/compatibility.md");
    let text = fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(START).unwrap();
    let (written, after) = rest.split_once(END).unwrap();
    let list = list();
    if env::var_os(UPDATE).is_some() {
        fs::write(path, format!("{before}{START}{list}{END}{after}")).unwrap();
    } else {
        assert!(
            written == list,
            "docs/compatibility.md is behind the records of the commands: \
             {UPDATE}=1 cargo test -p server documentation"
        );
    }
}
