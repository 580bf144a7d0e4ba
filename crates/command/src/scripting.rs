//! What a handler's context holds for scripts: their limit in the log, and those who observe or end them.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

/// How the scripts of a request run. The types behind [`Any`] belong to the crate that runs scripts.
#[derive(Clone, Copy, Debug)]
pub struct Scripting<'s> {
    /// A script that may write and needs more steps halts with [`Halt::Slow`](crate::Halt::Slow). With 0, none does.
    pub slice_steps: u64,
    /// That of the client. Nothing that a script does depends on it.
    pub observer: Option<&'s ScriptObserver>,
    /// In a job: the watch through which the shard sees and ends a script.
    pub watch: Option<&'s dyn Any>,
    /// The state of a script that may be suspended, or has been.
    pub attempt: Option<&'s dyn Any>,
}

impl<'s> Scripting<'s> {
    /// Scripts run to their end, and nobody sees them.
    pub const NONE: Scripting<'static> = Scripting::observed(None);

    /// The same, but for a client's observer.
    #[inline]
    pub const fn observed(observer: Option<&'s ScriptObserver>) -> Scripting<'s> {
        Scripting {
            slice_steps: 0,
            observer,
            watch: None,
            attempt: None,
        }
    }

    /// With that [slice](Scripting::slice_steps).
    #[must_use]
    pub fn sliced(self, slice_steps: u64) -> Scripting<'s> {
        Scripting {
            slice_steps,
            ..self
        }
    }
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
    /// A speculated, forwarded or audited script has taken effect. The bytes are its encoded trace.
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

    /// Makes it stand in for a connection of another node: it gets the counts of calls, which this node does not keep then.
    #[must_use]
    pub fn remote(self) -> ScriptObserver {
        ScriptObserver {
            is_remote: true,
            ..self
        }
    }

    /// See [`ScriptObserver::remote`].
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
