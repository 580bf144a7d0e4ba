//! Reports the calls of a script to the connection that sent it, for its statistics and for client-side caching.
//!
//! On another node, a remote observer collects them for that connection. Nothing that a script does depends on one.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use command::Reply;
use keyspace::ShardState;

use super::counts::Counts;
use super::trace::Trace;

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
    /// A script has ended on this node after this many calls.
    Finished(u64),
    /// A speculated, forwarded or audited script has taken effect. The bytes are for [`Traced::all`](super::trace::Traced::all).
    Committed(&'e [u8]),
    /// Scripts have read these keys on another node; `None` if there are too many to list.
    Read(Option<&'e [&'e [u8]]>),
}

/// A callback of one connection. Any thread may call it while it holds a keyspace, so it must be short.
#[derive(Clone)]
pub struct ScriptObserver {
    observe: Arc<dyn Fn(ScriptEvent<'_>) + Send + Sync>,
    is_remote: bool,
}

/// The scripts of this thread are observed until this is dropped.
#[must_use]
pub struct Observing(());

impl ScriptObserver {
    /// Wraps the callback.
    pub fn new(observe: impl Fn(ScriptEvent<'_>) + Send + Sync + 'static) -> ScriptObserver {
        ScriptObserver {
            observe: Arc::new(observe),
            is_remote: false,
        }
    }

    /// Makes it stand in for a connection of another node: it gets the counts of calls, which this node does not keep then.
    #[must_use]
    pub fn remote(self) -> ScriptObserver {
        ScriptObserver {
            is_remote: true,
            ..self
        }
    }

    /// Observes the scripts that this thread runs from now on.
    pub fn begin(&self) -> Observing {
        CURRENT.set(Some(self.clone()));
        Observing(())
    }

    /// Calls the callback.
    pub fn report(&self, event: ScriptEvent<'_>) {
        (self.observe)(event);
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
pub(crate) fn called(args: &[&[u8]]) {
    CURRENT.with_borrow(|observer| {
        if let Some(observer) = observer {
            observer.report(ScriptEvent::Called(args));
        }
    });
}

/// The bytes of [`ScriptEvent::Committed`].
pub(super) fn trace_of(counts: Counts, reply: &Reply<'_>) -> Vec<u8> {
    let trace = Trace::new(false);
    counts.report(reply, &trace.counts);
    trace.encode()
}

/// Counts the calls of a script that has ended with `reply`: in the keyspace, or on its client's node.
pub(super) fn finished(counts: Counts, reply: &Reply<'_>, state: &ShardState) {
    CURRENT.with_borrow(|observer| match observer {
        Some(observer) if observer.is_remote || counts.has_audited => {
            observer.report(ScriptEvent::Committed(&trace_of(counts, reply)));
        }
        _ => {
            if let Some(observer) = observer {
                observer.report(ScriptEvent::Finished(counts.executed()));
            }
            counts.report(reply, &state.metrics.script_calls);
        }
    });
}
