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
        .with_context(|| format!("cannot write man pages to {}", directory.display()))
}
