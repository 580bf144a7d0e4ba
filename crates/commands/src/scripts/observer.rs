//! Reports the calls of a script to the connection that sent it, for its statistics and for client-side caching.
//!
//! Only the node of that connection has an observer. Nothing that a script does depends on one.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

thread_local! {
    static CURRENT: RefCell<Option<ScriptObserver>> = const { RefCell::new(None) };
}

/// What a [`ScriptObserver`] receives.
#[derive(Clone, Copy, Debug)]
pub enum ScriptEvent<'e> {
    /// A script is about to run this command.
    Called(&'e [&'e [u8]]),
    /// The connection's commands are about to be sent to another node, whose calls are not reported.
    Forwarded,
    /// The same, but that node reports the keys that their scripts read.
    Delegated,
    /// Scripts have read these keys on another node; `None` if there are too many to list.
    Read(Option<&'e [&'e [u8]]>),
}

/// A callback of one connection. Any thread may call it while it holds a keyspace, so it must be short.
#[derive(Clone)]
pub struct ScriptObserver(Arc<dyn Fn(ScriptEvent<'_>) + Send + Sync>);

/// The scripts of this thread are observed until this is dropped.
#[must_use]
pub struct Observing(());

impl ScriptObserver {
    /// Wraps the callback.
    pub fn new(observe: impl Fn(ScriptEvent<'_>) + Send + Sync + 'static) -> ScriptObserver {
        ScriptObserver(Arc::new(observe))
    }

    /// Observes the scripts that this thread runs from now on.
    pub fn begin(&self) -> Observing {
        CURRENT.set(Some(self.clone()));
        Observing(())
    }

    /// Calls the callback.
    pub fn report(&self, event: ScriptEvent<'_>) {
        self.0(event);
    }
}

impl fmt::Debug for ScriptObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScriptObserver")
    }
}

impl Drop for Observing {
    fn drop(&mut self) {
        CURRENT.set(None);
    }
}

#[inline]
pub(super) fn called(args: &[&[u8]]) {
    CURRENT.with_borrow(|observer| {
        if let Some(observer) = observer {
            observer.0(ScriptEvent::Called(args));
        }
    });
}
