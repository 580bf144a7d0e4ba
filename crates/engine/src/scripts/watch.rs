//! Long-running scripts: the step limit (*slice*) of a script in the log, and the [`Watch`] through which a shard inspects and kills a
//! script outside the log. See ADR 38.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base::{Feature, Format, Timestamp, lock};
use command_spec::argument::is;
use command_spec::{
    Command, Handler, Loads, Reply, Role, ScriptObserver, Scripting, Spec, internal,
};
use keyspace::ShardState;
use script::Interrupt;

use super::functions::RunningFunction;

/// The steps that a script gets in the log, about 0.1 s. A longer script must first pass a trial run on the leader.
pub const SLICE_STEPS: u64 = 10_000_000;

/// The reply to the caller of a script that was killed.
pub const KILLED: Reply<'static> = Reply::refusal(
    "ERR Script killed by user with SCRIPT KILL or FUNCTION KILL. It had no effect.",
);
/// The reply to a transaction whose trial run was killed.
pub const KILLED_TRANSACTION: Reply<'static> = Reply::refusal(
    "EXECABORT Transaction discarded because of: Script killed by user with SCRIPT KILL or FUNCTION KILL.",
);
const LEADER_LOST: Reply<'static> = Reply::refusal(
    "ERR the script was ended because the shard's leader changed; it had no effect; try again",
);
/// The reply to SCRIPT KILL and FUNCTION KILL if there is nothing to end.
pub const NOTBUSY: Reply<'static> = Reply::refusal("NOTBUSY No scripts in execution right now.");

/// Whether `reply` is that of a script that was killed, or ended by a leader change.
pub(crate) fn is_interrupted(reply: &Reply<'_>) -> bool {
    *reply == KILLED || *reply == LEADER_LOST
}

/// Whether a call has an option that `format` rejects as a wrong number of arguments.
pub(super) fn has_newer_option(spec: &Spec, args: &[&[u8]], format: Format) -> bool {
    format.lacks(Feature::LongScripts)
        && args.len() > 2
        && matches!(spec.role, Role::KillScript | Role::KillFunction)
}

/// A client's request about a running script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// SCRIPT KILL or FUNCTION KILL.
    Kill {
        /// Whether the command is FUNCTION KILL.
        of_function: bool,
        /// Kill the script even if it has written.
        force: bool,
    },
    /// FUNCTION STATS.
    Stats,
    /// Kills a cross-shard script, identified by the random seed of its transaction. The coordinator first sends `Kill` to all shards,
    /// which for such a script only checks whether it may be killed. It sends this if no shard has objected.
    End(u64),
}

/// Takes an [encoded](Question::encode) question. If the leader is running a script in a job, it answers with [`Watch::answer`] instead of
/// running this command. Otherwise the question is about the cross-shard scripts that have visited this shard and continued on another. The
/// reply is null if there is no such script.
///
/// A shard knows such a script only as of its last visit, and the script may have written elsewhere since. So `Question::Kill` kills
/// nothing here. Its reply is a map from each script's seed to `OK`, or to the error that prevents the kill.
pub static ASK: Command = internal(
    640,
    "ask-script",
    2,
    Handler::Read(|state, args, context| match Question::decode(args[1]) {
        Some(Question::Kill { of_function, force }) => {
            judge_speculated(state, context.now, of_function, force)
        }
        Some(Question::End(seed)) if state.speculations.kill(seed) => Reply::Ok,
        _ => Reply::Null,
    }),
)
.loading(Loads::Nothing);

/// A script that moves between shards never keeps one of them busy for `busy-reply-threshold`, so it becomes killable after this time
/// instead.
const KILLABLE_AFTER_MS: u64 = 5000;

fn judge_speculated(
    state: &ShardState,
    now: Timestamp,
    of_function: bool,
    force: bool,
) -> Reply<'static> {
    let mut verdicts = Vec::new();
    for (seed, script) in state.speculations.scripts() {
        if now.millis() >= script.since.millis() + KILLABLE_AFTER_MS {
            let kinds = (script.is_function, of_function);
            let verdict = refusal(kinds, false, script.has_written && !force);
            let seed = Reply::Integer(seed.cast_signed());
            verdicts.push((seed, verdict.unwrap_or(Reply::Ok)));
        }
    }
    match verdicts.is_empty() {
        true => Reply::Null,
        false => Reply::Map(verdicts),
    }
}

/// The error if a script cannot be killed. `kinds` holds whether the script is a function, and whether the command is FUNCTION KILL.
fn refusal(kinds: (bool, bool), is_logged: bool, needs_force: bool) -> Option<Reply<'static>> {
    Some(Reply::refusal(match kinds {
        (true, false) => "BUSY Redis is busy running a function. You can only call FUNCTION KILL.",
        (false, true) => "BUSY Redis is busy running a script. You can only call SCRIPT KILL.",
        _ if is_logged => {
            "UNKILLABLE the script is committed, and every replica must run it to its end; script-max-steps limits it"
        }
        _ if needs_force => {
            "UNKILLABLE Sorry the script already executed write commands against the dataset. Add FORCE to end it and \
             roll its writes back."
        }
        _ => return None,
    }))
}

impl Question {
    /// The question that a client's call of valid arity asks, or the error for its options.
    pub fn of(spec: &Spec, args: &[&[u8]]) -> Option<Result<Question, Reply<'static>>> {
        let called = spec.called(args)?;
        let of_function = match called.role {
            Role::FunctionStats => return Some(Ok(Question::Stats)),
            Role::KillFunction => true,
            Role::KillScript => false,
            _ => return None,
        };
        let force = args.len() > 2;
        Some(match args[2..] {
            [] => Ok(Question::Kill { of_function, force }),
            [option] if is(option, "FORCE") => Ok(Question::Kill { of_function, force }),
            _ => Err(called.arity_error()),
        })
    }

    /// The argument of [`ASK`].
    pub fn encode(self) -> Vec<u8> {
        match self {
            Question::Kill { of_function, force } => {
                vec![u8::from(of_function) | u8::from(force) << 1]
            }
            Question::Stats => vec![4],
            Question::End(seed) => [&[5][..], &seed.to_le_bytes()].concat(),
        }
    }

    /// Reads what [`Question::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Option<Question> {
        match *bytes {
            [bits @ ..4] => Some(Question::Kill {
                of_function: bits & 1 != 0,
                force: bits & 2 != 0,
            }),
            [4] => Some(Question::Stats),
            [5, ref seed @ ..] => Some(Question::End(u64::from_le_bytes(seed.try_into().ok()?))),
            _ => None,
        }
    }
}

/// A handle on the script that a background job is running, shared between the shard and the job.
#[derive(Clone, Default)]
pub struct Watch(Arc<Shared>);

#[derive(Default)]
struct Shared {
    interrupt: Interrupt,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    script: Option<Script>,
    /// The job is a trial: it counts as one script, and can be ended whatever it writes.
    is_trial: bool,
    /// A client has ended the last script, or the trial.
    is_killed: bool,
    /// The replica has ended a script, because it is no longer the leader or its node is stopping.
    is_abandoned: bool,
    /// The node was stopping when the script was abandoned.
    is_stopped: bool,
}

#[derive(Default)]
struct Script {
    function: Option<RunningFunction>,
    has_written: bool,
    /// The script's entry is committed, so all replicas must run it to its end.
    is_logged: bool,
}

impl Watch {
    /// Resets the state for a new job. If the job `is_trial`, a run on the leader before the request is logged, the whole job counts as one
    /// running script from now on.
    pub fn reset(&self, is_trial: bool) {
        *self.state() = State {
            script: is_trial.then(Script::default),
            is_trial,
            ..State::default()
        };
        self.0.interrupt.set(false);
    }

    /// The scripting context for a client's request. In a background job, `watch` tracks its scripts.
    #[inline]
    pub fn scripting<'s>(
        watch: Option<&'s Watch>,
        observer: Option<&'s ScriptObserver>,
    ) -> Scripting<'s> {
        Scripting {
            watch: watch.map(|it| it as _),
            ..Scripting::observed(observer)
        }
    }

    /// Whether a script is running.
    pub fn is_running(&self) -> bool {
        self.state().script.is_some()
    }

    /// Whether a client has ended the last script, or the trial.
    pub fn is_killed(&self) -> bool {
        self.state().is_killed
    }

    /// Ends the running script, unless it is in the log, because this replica is no longer the leader or its node `is_stopping`.
    pub fn abandon(&self, is_stopping: bool) {
        let mut state = self.state();
        if state.script.as_ref().is_some_and(|it| !it.is_logged) {
            (state.is_abandoned, state.is_stopped) = (true, is_stopping);
            self.0.interrupt.set(true);
        }
    }

    /// Whether [`Watch::abandon`] has ended a script of the job.
    pub fn is_abandoned(&self) -> bool {
        self.state().is_abandoned
    }

    /// Whether [`Watch::abandon`] has ended a script of the job because the node is stopping.
    pub fn is_stopped(&self) -> bool {
        self.state().is_stopped
    }

    /// Answers a question about the script, which has run for `elapsed`, and ends it if that is asked and allowed. Null if the question
    /// is not about a script that runs here.
    pub fn answer(&self, question: Question, elapsed: Duration) -> Reply<'static> {
        let mut state = self.state();
        let Some(script) = &state.script else {
            return Reply::Null;
        };
        let Question::Kill { of_function, force } = question else {
            return script
                .function
                .as_ref()
                .filter(|_| question == Question::Stats)
                .map_or(Reply::Null, |it| it.stats(elapsed));
        };
        let kinds = (script.function.is_some(), of_function);
        refusal(kinds, script.is_logged, script.has_written && !force).unwrap_or_else(|| {
            state.is_killed = true;
            self.0.interrupt.set(true);
            Reply::Ok
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }
}

/// Registers a script with its job's [`Watch`] until this is dropped.
pub(super) struct Watched {
    watch: Watch,
    pub(super) interrupt: Option<Interrupt>,
    has_written: bool,
}

impl Watched {
    /// Registers a script. Returns `None` outside a job, and for a logged script that is limited to `slice_steps`. `changes_state` means
    /// that the script writes to the shard's own keyspace.
    pub(super) fn begin(
        scripting: &Scripting<'_>,
        changes_state: bool,
        function: impl FnOnce() -> Option<RunningFunction>,
    ) -> Option<Watched> {
        if changes_state && scripting.slice_steps > 0 {
            return None;
        }
        let watch = scripting.watch?.downcast_ref::<Watch>()?.clone();
        let function = function();
        let mut state = watch.state();
        let is_logged = changes_state && !state.is_trial;
        state.is_killed &= state.is_trial;
        state.script = Some(Script {
            function,
            has_written: false,
            is_logged,
        });
        drop(state);
        let interrupt = (!is_logged).then(|| watch.0.interrupt.clone());
        Some(Watched {
            watch,
            interrupt,
            has_written: false,
        })
    }

    pub(super) fn note_write(&mut self) {
        if !std::mem::replace(&mut self.has_written, true)
            && let Some(script) = &mut self.watch.state().script
        {
            script.has_written = true;
        }
    }

    /// The script's reply, if it was interrupted.
    pub(super) fn ended(&self) -> Option<Reply<'static>> {
        self.interrupt.as_ref().filter(|it| it.is_set())?;
        Some(match self.watch.is_abandoned() {
            true => LEADER_LOST,
            false => KILLED,
        })
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        let mut state = self.watch.state();
        if !state.is_trial {
            state.script = None;
            self.watch.0.interrupt.set(false);
        }
    }
}
