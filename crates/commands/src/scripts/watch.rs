//! Long scripts: the slice that bounds one in the log, and the watch through which a shard sees and ends one outside it. See ADR 38.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base::{Feature, Format, Timestamp, lock};
use command::argument::is;
use command::{Command, Handler, Loads, Reply, Role, ScriptObserver, Scripting, Spec, internal};
use keyspace::ShardState;
use script::Interrupt;

use super::functions::RunningFunction;

/// The steps that a script gets in the log before it must run as a trial: about 0.1 s.
pub const SLICE_STEPS: u64 = 10_000_000;

/// The reply to the caller of a script that was killed.
pub const KILLED: Reply<'static> = Reply::refusal(
    "ERR Script killed by user with SCRIPT KILL or FUNCTION KILL. It had no effect.",
);
/// The same for a transaction whose trial was killed.
pub const KILLED_TRANSACTION: Reply<'static> = Reply::refusal(
    "EXECABORT Transaction discarded because of: Script killed by user with SCRIPT KILL or FUNCTION KILL.",
);
const LEADER_LOST: Reply<'static> = Reply::refusal(
    "ERR the script was ended because the shard's leader changed; it had no effect; try again",
);
/// The reply to SCRIPT KILL and FUNCTION KILL if there is nothing to end.
pub const NOTBUSY: Reply<'static> = Reply::refusal("NOTBUSY No scripts in execution right now.");

/// Whether it is the reply to a script that was ended from outside.
pub(crate) fn is_interrupted(reply: &Reply<'_>) -> bool {
    *reply == KILLED || *reply == LEADER_LOST
}

/// Whether a call has an option that its format takes for a wrong number of arguments.
pub(super) fn has_newer_option(spec: &Spec, args: &[&[u8]], format: Format) -> bool {
    format.lacks(Feature::LongScripts)
        && args.len() > 2
        && matches!(spec.role, Role::KillScript | Role::KillFunction)
}

/// What a client asks about a running script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// SCRIPT KILL or FUNCTION KILL.
    Kill {
        /// It is FUNCTION KILL.
        of_function: bool,
        /// The script may have written.
        force: bool,
    },
    /// FUNCTION STATS.
    Stats,
    /// Kills the script of the transaction with this seed, to which no shard has objected; see [`ASK`].
    End(u64),
}

/// Takes an [encoded](Question::encode) question. A leader that runs a script answers it with [`Watch::answer`]; otherwise it is about the
/// scripts that have gone on to other shards. The reply is null if there is none.
///
/// A shard knows such a script only as of its last step there. So it kills none by itself, and answers a kill with a map from the
/// seed of each to `OK` or its objection.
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

/// A script that goes from shard to shard makes none of them busy. It can be killed after this time.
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

/// Why a script cannot be killed. `kinds` has whether it is a function, and whether the client asks for one.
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

/// Shared by a shard's turns and its jobs.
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
    /// The replica has ended one, because it does not lead.
    is_abandoned: bool,
}

#[derive(Default)]
struct Script {
    function: Option<RunningFunction>,
    has_written: bool,
    /// Its entry is committed, so all replicas must run it to its end.
    is_logged: bool,
}

impl Watch {
    /// Forgets the last job. A trial counts as a running script from now on.
    pub fn reset(&self, is_trial: bool) {
        *self.state() = State {
            script: is_trial.then(Script::default),
            is_trial,
            ..State::default()
        };
        self.0.interrupt.set(false);
    }

    /// How the scripts of a client run: in a job, its watch shows them.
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

    /// Ends the running script, unless it is in the log: its replica does not lead.
    pub fn abandon(&self) {
        let mut state = self.state();
        if state.script.as_ref().is_some_and(|it| !it.is_logged) {
            state.is_abandoned = true;
            self.0.interrupt.set(true);
        }
    }

    /// Whether [`Watch::abandon`] has ended a script of the job.
    pub fn is_abandoned(&self) -> bool {
        self.state().is_abandoned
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

/// Shows a script in the watch of its job until it is dropped.
pub(super) struct Watched {
    watch: Watch,
    pub(super) interrupt: Option<Interrupt>,
    has_written: bool,
}

impl Watched {
    /// `None` outside a job, and for a script that its slice bounds. One that `changes_state` does so on the shard's own keyspace.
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
