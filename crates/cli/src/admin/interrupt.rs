//! What Ctrl-C does while something is under way that goes on by itself, or that is to be cleared away.

use std::process;
use std::thread;

use anyhow::{Context, Result};

/// As a shell has it: 128 and the number of SIGINT.
const INTERRUPTED: i32 = 130;

/// From now on, SIGINT ends this process with that text on standard error.
///
/// # Errors
/// The signal cannot be listened to.
pub(crate) fn say(text: String) -> Result<()> {
    then(move || text)
}

/// As [`say`], with a text that is made then.
///
/// # Errors
/// Those of [`say`].
pub(crate) fn then(act: impl FnOnce() -> String + Send + 'static) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .context("cannot start the runtime")?;
    let mut interrupts = {
        let _entered = runtime.enter();
        tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt())
            .context("cannot install the SIGINT handler")?
    };
    thread::spawn(move || {
        if runtime.block_on(interrupts.recv()).is_some() {
            eprintln!("\r\x1b[K{}", act());
            process::exit(INTERRUPTED);
        }
    });
    Ok(())
}
