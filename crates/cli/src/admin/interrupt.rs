//! What Ctrl-C does while something is under way that goes on by itself, or that is to be cleared away.

use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// As a shell has it: 128 and the number of SIGINT.
const INTERRUPTED: i32 = 130;
const TERMINATED: i32 = 143;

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
    let runtime = runtime()?;
    let mut interrupts = {
        let _entered = runtime.enter();
        signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?
    };
    thread::spawn(move || {
        if runtime.block_on(interrupts.recv()).is_some() {
            eprintln!("\r\x1b[K{}", act());
            process::exit(INTERRUPTED);
        }
    });
    Ok(())
}

/// From now on, the first SIGINT or SIGTERM prints `text` and sets the returned flag. The second ends this process.
///
/// # Errors
/// The signals cannot be listened to.
pub(crate) fn on_first_signal(text: &'static str) -> Result<Arc<AtomicBool>> {
    let runtime = runtime()?;
    let (mut interrupts, mut terminations) = {
        let _entered = runtime.enter();
        let install = |kind| signal(kind).context("cannot install the signal handlers");
        (
            install(SignalKind::interrupt())?,
            install(SignalKind::terminate())?,
        )
    };
    let flag = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&flag);
    thread::spawn(move || {
        let mut next = || {
            runtime.block_on(async {
                tokio::select! {
                    _ = interrupts.recv() => INTERRUPTED,
                    _ = terminations.recv() => TERMINATED,
                }
            })
        };
        next();
        shared.store(true, Ordering::Relaxed);
        crate::progress::note(text);
        process::exit(next());
    });
    Ok(flag)
}

fn runtime() -> Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_io().build();
    runtime.context("cannot start the runtime")
}
