//! The request and the result of a step, and their encodings.
//!
//! A *step* is one visit of a speculated command to a shard (see the parent module). The command's *record* holds the replies to the
//! single-shard calls that it has made so far.

use std::collections::BTreeMap;

use base::{ShardId, Timestamp, varint};
use command_spec::Reply;
use command_spec::argument::owned;

use crate::cross::protocol::{MALFORMED, number, time};
use crate::cross::work::Work;

/// A value of [`Step::slots`] that makes the shard use its own map, because the caller checks ownership itself.
pub const OWN_SLOTS: &[u8] = &[0];

/// The argument of [`STEP`](super::STEP).
pub struct Step<'a> {
    /// The time of the transaction. `None` uses the shard's time.
    pub time: Option<Timestamp>,
    /// If `time` is `None`, the step runs at the shard's time or at this one, whichever is later.
    pub not_before: Timestamp,
    /// The seed of the transaction.
    pub seed: u64,
    /// The position of the command in its transaction, which varies the seed of a script. 0 before format 4.
    pub position: u32,
    /// The transaction's commands on this shard so far, in their log encoding.
    pub ops: &'a [u8],
    /// The command to run or continue. If it is empty, the step returns the replies to `ops` instead.
    pub call: &'a [u8],
    /// The [`Progress::record`]s of its earlier steps.
    pub record: &'a [u8],
    /// The script that an EVALSHA names, once it is known.
    pub script: &'a [u8],
    /// A client monitors the calls of scripts.
    pub shows_calls: bool,
    /// Whether a stream that is copied between shards keeps the order in which its pending entries are claimed
    /// ([`CopiedClaimOrder`](base::Feature::CopiedClaimOrder)). The coordinator sends this flag and the next two because a step runs
    /// between log entries, where its shard does not know the cluster's format, and the step must make the same calls as the steps on nodes
    /// of an older version.
    pub copies_claim_order: bool,
    /// Whether a command such as an intersection copies only the part of a source key that matters
    /// ([`PartialCopies`](base::Feature::PartialCopies)).
    pub copies_parts: bool,
    /// Whether the cluster's format has JSON and the other [`ExtensionTypes`](base::Feature::ExtensionTypes), with their commands.
    pub has_extensions: bool,
    /// The coordinator's encoded slot map, by which all steps route their calls; empty while no slot has moved.
    pub slots: &'a [u8],
    /// Anything but [`Mode::Alone`] needs [`LinearSpeculation`](base::Feature::LinearSpeculation).
    pub mode: Mode<'a>,
}

/// How a step runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode<'a> {
    /// The step is self-contained, and leaves no state on the shard.
    Alone,
    /// The shard saves its state for the next step. This step continues the state with this [`Progress::token`], or starts anew with 0.
    /// `ops` has only the commands that the state lacks. If `call` is empty, the step continues the last command, and `record` has only the
    /// new calls. The reply is null if the state is gone.
    Keep(u64),
    /// The shard drops its state, and returns `OK`.
    Forget,
    /// The step answers calls for other shards from a *forecast*: the results that those shards returned for the calls that an earlier step
    /// guessed ([`put_forecast`](super::put_forecast)). It then guesses the replies to at most this many further calls. Unless the command
    /// is a script, further commands may follow it in `call`.
    RunAhead(u64, &'a [u8]),
    /// `call` holds the [`Progress::guesses`] for this shard. Their results are returned as the record, up to this many bytes.
    Forecast(u64),
    /// `call` holds commands that probably use only this shard. The reply is an array with a [`Progress`] for each. It ends before the
    /// first command that needs another shard, or that cannot finish within this shared step. The number distinguishes the steps of one
    /// transaction.
    Bulk(u64),
    /// As `RunAhead`, for consecutive commands of a pipeline, any of which may be a script. `script` holds the scripts that `EVALSHA` may
    /// name, each with a length prefix. These scripts cannot be killed, and if one is rolled back, the transaction must end. It needs
    /// [`ScriptStretches`](base::Feature::ScriptStretches).
    Stretch(u64, &'a [u8]),
}

impl<'a> Mode<'a> {
    /// Appends nothing for `Alone`, as in format 2. Otherwise appends the mode's number, a varint, and any forecast.
    fn encode(self, out: &mut Vec<u8>) {
        let (kind, number, rest) = match self {
            Mode::Alone => return,
            Mode::Keep(token) => (1, token, &[][..]),
            Mode::Forget => (2, 0, &[][..]),
            Mode::RunAhead(guesses, forecast) => (3, guesses, forecast),
            Mode::Forecast(limit_bytes) => (4, limit_bytes, &[][..]),
            Mode::Bulk(number) => (5, number, &[][..]),
            Mode::Stretch(guesses, forecast) => (6, guesses, forecast),
        };
        out.push(kind);
        varint::put(out, number);
        out.extend_from_slice(rest);
    }

    fn decode(mut bytes: &'a [u8]) -> Option<Mode<'a>> {
        let Some(kind) = bytes.split_off_first() else {
            return Some(Mode::Alone);
        };
        let number = number(&mut bytes)?;
        Some(match kind {
            1 => Mode::Keep(number),
            2 => Mode::Forget,
            3 => Mode::RunAhead(number, bytes),
            4 => Mode::Forecast(number),
            5 => Mode::Bulk(number),
            6 => Mode::Stretch(number, bytes),
            _ => return None,
        })
    }
}

/// The result of a step.
pub struct Progress {
    /// The time at which the step ran.
    pub time: Timestamp,
    /// The shard's own time.
    pub now: Timestamp,
    /// The commands that the step staged and the keys that it read, by shard.
    pub work: BTreeMap<ShardId, Work>,
    /// The step's new calls. Each has a hash of the call, the interpreter steps that a script is charged for it, and the reply.
    pub record: Vec<u8>,
    /// The script that an EVALSHA names, if the step looked it up.
    pub script: Vec<u8>,
    /// The [calls](crate::scripts::trace::Traced) of a script that this step has finished, for `INFO commandstats` and `MONITOR`.
    pub trace: Vec<u8>,
    /// The step read only keys of its shard that are neither locked nor about to expire. If it is the only step, its reply needs no
    /// validation.
    pub is_valid: bool,
    /// The script exceeded a budget: the commands that its earlier steps staged must be dropped before `work` is added.
    pub is_rolled_back: bool,
    /// The command's reply, or why there is none yet.
    pub outcome: Result<Reply<'static>, Stop>,
    /// Identifies the state that the shard has saved; 0 if there is none. This and the following fields are empty in [`Mode::Alone`].
    pub token: u64,
    /// The number of the step's new calls.
    pub calls: u64,
    /// The calls whose replies the step has guessed, in their log encoding.
    pub guesses: BTreeMap<ShardId, Vec<u8>>,
    /// The replies to the commands that the step finished before the one that `record` and `outcome` describe.
    pub replies: Vec<Reply<'static>>,
}

/// Why a step ended before its command finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The next call is for that shard.
    Next(ShardId),
    /// This shard has not cached the script.
    NoScript,
    /// A script made a different call than it did at the same point in an earlier step, as after a change of its library.
    Diverged,
    /// The commands or the record exceed [`BYTES_MAX`](super::BYTES_MAX).
    TooLarge,
    /// The copies and new values take too much memory.
    NoMemory,
    /// The node lacks the spare memory for the copies right now. The step is refused, so this never appears in a [`Progress`].
    NoSpare,
}

impl<'a> Step<'a> {
    /// The time or 0, `not_before`, the seed and flags as varints, then the other fields with length prefixes. The flags are 1
    /// for `shows_calls`, 2 for `copies_claim_order`, 4 for `copies_parts` and 8 for `has_extensions`, plus 256 times the position.
    /// The mode comes last.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        varint::put(&mut out, self.time.map_or(0, Timestamp::millis));
        varint::put(&mut out, self.not_before.millis());
        varint::put(&mut out, self.seed);
        let flags = u64::from(self.shows_calls)
            | u64::from(self.copies_claim_order) << 1
            | u64::from(self.copies_parts) << 2
            | u64::from(self.has_extensions) << 3
            | u64::from(self.position) << 8;
        varint::put(&mut out, flags);
        for part in [self.ops, self.call, self.record, self.script, self.slots] {
            varint::put_bytes(&mut out, part);
        }
        self.mode.encode(&mut out);
        out
    }

    pub(super) fn decode(mut bytes: &'a [u8]) -> Option<Step<'a>> {
        let time = Some(time(&mut bytes)?).filter(|time| *time != Timestamp::ZERO);
        let (not_before, seed) = (
            Timestamp::from_millis(number(&mut bytes)?),
            number(&mut bytes)?,
        );
        let flags = number(&mut bytes)?;
        let mut part = || varint::take_bytes(&mut bytes).ok();
        Some(Step {
            time,
            not_before,
            seed,
            position: (flags >> 8) as u32,
            ops: part()?,
            call: part()?,
            record: part()?,
            script: part()?,
            slots: part()?,
            shows_calls: flags & 1 != 0,
            copies_claim_order: flags & 2 != 0,
            copies_parts: flags & 4 != 0,
            has_extensions: flags & 8 != 0,
            mode: Mode::decode(bytes)?,
        })
    }
}

impl Progress {
    /// An array of a head, the record, the script, the trace and the command's reply. The head has the times, flags and outcome as
    /// varints, and each shard with its work. If it `is_extended`, the token, calls and guesses follow as one string, then the replies.
    pub(super) fn reply(self, is_extended: bool) -> Reply<'static> {
        let mut head = Vec::new();
        let stop = match self.outcome {
            Ok(_) => 0,
            Err(Stop::NoScript) => 1,
            Err(Stop::Diverged) => 2,
            Err(Stop::TooLarge) => 3,
            Err(Stop::NoMemory | Stop::NoSpare) => 4,
            Err(Stop::Next(shard)) => 5 + u64::from(shard.0),
        };
        let flags = u64::from(self.is_valid) | u64::from(self.is_rolled_back) << 1;
        for number in [self.time.millis(), self.now.millis(), flags, stop] {
            varint::put(&mut head, number);
        }
        for (shard, work) in &self.work {
            varint::put(&mut head, shard.0.into());
            work.encode(&mut head);
        }
        let mut parts = vec![
            owned(head),
            owned(self.record),
            owned(self.script),
            owned(self.trace),
            self.outcome.unwrap_or(Reply::Null),
        ];
        if is_extended {
            let mut tail = Vec::new();
            varint::put(&mut tail, self.token);
            varint::put(&mut tail, self.calls);
            for (shard, calls) in &self.guesses {
                varint::put(&mut tail, shard.0.into());
                varint::put_bytes(&mut tail, calls);
            }
            parts.push(owned(tail));
            parts.extend(self.replies);
        }
        Reply::Array(parts)
    }

    /// Reads the reply to [`STEP`](super::STEP).
    ///
    /// # Errors
    /// The error for the client.
    pub fn of(reply: Reply<'static>) -> Result<Progress, Reply<'static>> {
        match reply {
            Reply::Array(parts) => Progress::of_parts(parts).ok_or(MALFORMED),
            refusal => Err(refusal),
        }
    }

    fn of_parts(mut parts: Vec<Reply<'static>>) -> Option<Progress> {
        let mut extension = parts.split_off(parts.len().min(5)).into_iter();
        let (mut token, mut calls, mut guesses) = (0, 0, BTreeMap::new());
        if let Some(Reply::Bulk(tail)) = extension.next() {
            let tail = &mut &tail[..];
            (token, calls) = (number(tail)?, number(tail)?);
            while !tail.is_empty() {
                let shard = ShardId(number(tail)?.try_into().ok()?);
                guesses.insert(shard, varint::take_bytes(tail).ok()?.to_vec());
            }
        }
        let [
            Reply::Bulk(head),
            Reply::Bulk(record),
            Reply::Bulk(script),
            Reply::Bulk(trace),
            reply,
        ] = <[_; 5]>::try_from(parts).ok()?
        else {
            return None;
        };
        let head = &mut &head[..];
        let (time, now, flags) = (time(head)?, time(head)?, number(head)?);
        let outcome = match number(head)? {
            0 => Ok(reply),
            1 => Err(Stop::NoScript),
            2 => Err(Stop::Diverged),
            3 => Err(Stop::TooLarge),
            4 => Err(Stop::NoMemory),
            next => Err(Stop::Next(ShardId((next - 5).try_into().ok()?))),
        };
        let mut work = BTreeMap::new();
        while !head.is_empty() {
            work.insert(ShardId(number(head)?.try_into().ok()?), Work::decode(head)?);
        }
        Some(Progress {
            time,
            now,
            work,
            record: record.into_owned(),
            script: script.into_owned(),
            is_valid: flags & 1 != 0,
            is_rolled_back: flags & 2 != 0,
            trace: trace.into_owned(),
            outcome,
            token,
            calls,
            guesses,
            replies: extension.collect(),
        })
    }
}
