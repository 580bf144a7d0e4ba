//! Finds the transaction whose locks block a client's command. Such a command has no effect, and returns a [`Halt`].

use base::{Feature, SlotMap};
use command::argument::owned;
use command::spec::{runs_script, spans_keyspace};
use command::{Command, Flags, Reply, Role, codec};
use datatypes::sort::has_patterns;
use keyspace::{Holder, Locks, Mode, ShardState, TransactionId};

/// Why a command had no effect and must be sent again. It travels as a push reply, which no command or script returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// That transaction holds one of its keys.
    Locked(TransactionId),
    /// A script needs other shards, and was rolled back.
    Foreign,
    /// A script needs more than its [slice](crate::scripts::watch::with_slice), and was rolled back, with its transaction if it is in one.
    Slow,
    /// The request was routed by an old slot map. This is the shard's.
    Moved(SlotMap),
    /// Nothing is in its way: an earlier command of its entry has halted, or has used up the space for replies.
    Again,
    /// Nothing of the request has run, because its reads may not fit into memory. So many of its commands are to be sent first.
    Divide(usize),
}

impl Halt {
    /// The reply that stands for it.
    pub fn reply(&self) -> Reply<'static> {
        let mut bytes = Vec::new();
        Reply::Push(match self {
            Halt::Locked(holder) => {
                holder.encode(&mut bytes);
                vec![owned(bytes)]
            }
            Halt::Foreign => Vec::new(),
            Halt::Slow => vec![Reply::ZERO],
            Halt::Moved(slots) => {
                slots.encode(&mut bytes);
                vec![Reply::Null, owned(bytes)]
            }
            Halt::Again => vec![Reply::Null],
            Halt::Divide(count) => vec![Reply::Null, Reply::Integer(*count as i64)],
        })
    }

    /// The halt that a reply stands for.
    #[inline]
    pub fn of(reply: &Reply<'_>) -> Option<Halt> {
        match reply {
            Reply::Push(parts) => Halt::decode(parts),
            _ => None,
        }
    }

    fn decode(parts: &[Reply<'_>]) -> Option<Halt> {
        Some(match parts {
            [Reply::Bulk(id), ..] => Halt::Locked(TransactionId::decode(&mut &id[..])?),
            [] => Halt::Foreign,
            [Reply::Integer(_), ..] => Halt::Slow,
            [Reply::Null, Reply::Bulk(slots)] => {
                SlotMap::decode(&mut &slots[..]).map_or(Halt::Again, Halt::Moved)
            }
            [Reply::Null, Reply::Integer(count)] => Halt::Divide(usize::try_from(*count).ok()?),
            _ => Halt::Again,
        })
    }

    /// Cuts the replies to a request off at the first halt, and returns that.
    #[inline]
    pub fn split_off(replies: &mut Vec<Reply<'_>>) -> Option<Halt> {
        let mut numbered = replies.iter().enumerate();
        let (at, halt) = numbered.find_map(|(at, reply)| Some((at, Halt::of(reply)?)))?;
        replies.truncate(at);
        Some(halt)
    }

    /// The reply to the last command of a request.
    ///
    /// # Errors
    /// The first halt among them.
    pub fn or_last(mut replies: Vec<Reply<'static>>) -> Result<Reply<'static>, Halt> {
        match Halt::split_off(&mut replies) {
            Some(halt) => Err(halt),
            None => Ok(replies.pop().unwrap_or(Reply::Null)),
        }
    }
}

/// The mode in which a command locks its keys.
pub(crate) fn mode(command: &Command) -> Mode {
    match command.handler.is_write() {
        true => Mode::Exclusive,
        false => Mode::Shared,
    }
}

/// The transaction that keeps a call from running. Reads of the whole keyspace are never blocked: their coordinator waits.
pub(crate) fn blocker(
    state: &ShardState,
    command: &Command,
    args: &[&[u8]],
) -> Option<TransactionId> {
    let (locks, spec, mode) = (&state.locks, &command.spec, mode(command));
    if spans_keyspace(spec) && mode == Mode::Exclusive || has_patterns(spec, args) {
        return locks.blocker(None, mode);
    }
    if matches!(spec.role, Role::Libraries | Role::ScriptCache) {
        return blocker_of_scripts(locks, command, args)
            .filter(|_| state.format().has(Feature::WaitForCommit));
    }
    // Scripts check each of their calls.
    if runs_script(spec) {
        return None;
    }
    let mut keys = spec.key_positions(args);
    keys.find_map(|key| locks.blocker(Some(args[key]), mode))
}

/// For FUNCTION and SCRIPT, which name no key.
fn blocker_of_scripts(locks: &Locks, command: &Command, args: &[&[u8]]) -> Option<TransactionId> {
    let spec = &command.spec;
    if spec.role == Role::Libraries {
        // A transaction that uses the libraries locks all keys of shard 0, so any one key stands for them.
        let mode = match spec.subcommand(args[1])?.flags.contains(Flags::WRITE) {
            true => Mode::Exclusive,
            false => Mode::Shared,
        };
        return locks.blocker(Some(b""), mode);
    }
    let uses_cache = |holder: &&Holder| codec::ids(&holder.staged).any(|id| id == command.id);
    locks.holders().find(uses_cache).map(|holder| holder.id)
}
