//! The script-related part of a handler's context: the step limit in the log, and the hooks that observe or kill scripts.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

/// How the scripts of a request run. The types behind [`Any`] belong to the crate that runs scripts.
#[derive(Clone, Copy, Debug)]
pub struct Scripting<'s> {
    /// The step limit of a script in the log, called its *slice*. A script that may write is rolled back and returns
    /// [`Halt::Slow`](crate::Halt::Slow) if it needs more steps than this. 0 means no limit.
    pub slice_steps: u64,
    /// The client's observer. It never affects a script's behaviour.
    pub observer: Option<&'s ScriptObserver>,
    /// In a background job, the handle through which the shard inspects and kills a running script.
    pub watch: Option<&'s dyn Any>,
    /// Set for a script that may be suspended because it runs too long: the record of its calls, from which a second attempt continues.
    pub attempt: Option<&'s dyn Any>,
}

impl<'s> Scripting<'s> {
    /// No slice and no observer.
    pub const NONE: Scripting<'static> = Scripting::observed(None);

    /// No slice, with the client's observer if it has one.
    #[inline]
    pub const fn observed(observer: Option<&'s ScriptObserver>) -> Scripting<'s> {
        Scripting {
            slice_steps: 0,
            observer,
            watch: None,
            attempt: None,
        }
    }

    /// Sets the step limit of a script in the log.
    #[must_use]
    pub fn sliced(self, slice_steps: u64) -> Scripting<'s> {
        Scripting {
            slice_steps,
            ..self
        }
    }
}

/// An event for a [`ScriptObserver`].
#[derive(Clone, Copy, Debug)]
pub enum ScriptEvent<'e> {
    /// A script is about to run this command.
    Called(&'e [&'e [u8]]),
    /// The connection's commands are about to be sent to another node, which reports the keys that the scripts read.
    Delegated,
    /// A script has ended on this node after this many calls.
    Finished(u64),
    /// A script has taken effect that ran across shards, ran on another node, or called a command that belongs in the audit log. The bytes
    /// are its encoded trace, which has its calls and their counts.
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

impl ScriptObserver {
    /// Wraps the callback.
    pub fn new(observe: impl Fn(ScriptEvent<'_>) + Send + Sync + 'static) -> ScriptObserver {
        ScriptObserver {
            observe: Arc::new(observe),
            is_remote: false,
        }
    }

    /// Marks the observer as a proxy for a connection on another node. It then receives the call counts, and this node does not record
    /// them.
    #[must_use]
    pub fn remote(self) -> ScriptObserver {
        ScriptObserver {
            is_remote: true,
            ..self
        }
    }

    /// Whether the observer is a [proxy](ScriptObserver::remote) for a connection on another node.
    pub fn is_remote(&self) -> bool {
        self.is_remote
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
