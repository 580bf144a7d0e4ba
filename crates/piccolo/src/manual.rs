//! Shell completions and man pages, generated from the definition of the command line.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use anyhow::Context;
use clap::CommandFactory;
use clap_complete::Shell;

use crate::args::Arguments;

pub(crate) fn print_completions(shell: Shell) -> anyhow::Result<()> {
    // The generator panics on a write error, such as a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "piccolo", &mut script);
    Ok(io::stdout().write_all(&script)?)
}

/// Writes `piccolo.1` and a page for each subcommand.
pub(crate) fn write_man_pages(directory: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(Arguments::command(), directory))
        .and_then(|()| fs::write(directory.join("piccolo.1"), main_page()?))
        .with_context(|| format!("cannot write man pages to {}", directory.display()))
}

/// The generator would reflow the tables at the end of `--help`, so they become sections here.
fn main_page() -> io::Result<Vec<u8>> {
    let command = Arguments::command().disable_help_subcommand(true);
    let tables = command.get_after_long_help().cloned().unwrap_or_default();
    let mut page = Vec::new();
    clap_mangen::Man::new(command.after_help(None).after_long_help(None)).render(&mut page)?;
    for line in tables.to_string().lines() {
        match line.strip_suffix(':').filter(|_| !line.starts_with(' ')) {
            Some(title) => writeln!(page, ".SH {}\n.nf", title.to_uppercase())?,
            None => writeln!(page, "\\&{}", line.replace('\\', "\\e").replace('-', "\\-"))?,
        }
    }
    Ok(page)
}
