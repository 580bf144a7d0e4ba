//! Delays the syncs of a running node: with a preloaded library, or with strace for a program that bypasses libc.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::run::{output, program};
use crate::workspace::Workspace;

/// In the node's working directory. `tests/support/slow_disk.c` has its layout.
const FAULT_FILE: &str = "disk-fault";

/// Builds the library, and prepares the nodes' working directories. Returns their environment.
pub(super) fn preload(directory: &Path, homes: &[PathBuf]) -> Result<[(&'static str, PathBuf); 2]> {
    let library = directory.join("slow_disk.so");
    let source = Workspace::load()?.root.join("tests/support/slow_disk.c");
    output(
        program("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source]),
    )?;
    for home in homes {
        fs::create_dir_all(home)?;
        fs::write(home.join(FAULT_FILE), [0; 16])?;
    }
    Ok([
        ("LD_PRELOAD", library),
        ("SLOW_DISK_FILE", FAULT_FILE.into()),
    ])
}

pub(super) fn delay_preloaded(home: &Path, delay: Duration) -> Result<()> {
    let mut file = File::options().write(true).open(home.join(FAULT_FILE))?;
    Ok(file.write_all(&(delay.as_millis() as i64).to_ne_bytes())?)
}

/// Delays a process's syncs until it is dropped.
pub(super) struct Tracer(Child);

impl Tracer {
    pub(super) fn attach(pid: u32, delay: Duration) -> Result<Tracer> {
        let mut strace = program("strace");
        strace
            .args(["-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e"])
            .arg(format!(
                "inject=fsync,fdatasync:delay_enter={}",
                delay.as_micros()
            ))
            .args(["-p", &pid.to_string()]);
        let mut tracer = Tracer(strace.stderr(Stdio::piped()).spawn()?);
        let mut line = String::new();
        let stderr = tracer.0.stderr.as_mut().context("strace has no pipe")?;
        BufReader::new(stderr).read_line(&mut line)?;
        ensure!(line.contains("attached"), "{line}");
        Ok(tracer)
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("cannot end strace (process {}): {error}", self.0.id());
        }
    }
}
