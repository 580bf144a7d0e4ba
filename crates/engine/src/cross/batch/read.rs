//! Serves a batch of reads in one round.
//!
//! Each request carries a token for a past state of the shard, taken from the shard's reply to an earlier request. A key that is unlocked
//! and unchanged since then had its current value when the coordinator sent the batch. So all such reads, on all shards, are consistent as
//! of that moment.

use base::{Db, Timestamp, varint};
use command_spec::argument::owned;
use command_spec::estimate::reach::SHORT_BYTES;
use command_spec::{Command, Halt, Handler, ReadContext, Reply, internal};
use keyspace::{LogPosition, Mode, ShardState};

use super::{Units, Verdict, admits, entries};
use crate::cold_reads::{known_effort, try_read};
use crate::cross::protocol::{MALFORMED, number, time};
use crate::cross::staged::Window;
use crate::wire;

/// Takes [`Units::read_argument`] and returns a [`Reading`].
pub static READ: Command = internal(
    625,
    "batch-read",
    2,
    Handler::Read(|state, args, context| read(state, args[1], context).unwrap_or(MALFORMED)),
);

/// Identifies the state of a shard at one moment. The default precedes every state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// The term and index of the last applied entry; 0 if the replica does not know them.
    term: u64,
    index: u64,
    changes: u64,
    /// The shard's time plus all backward corrections of its clock, so that it never decreases.
    stamp: Timestamp,
    /// The time that the shard used for expiry checks.
    pub now: Timestamp,
}

impl Token {
    fn of(state: &ShardState, now: Timestamp) -> Token {
        let LogPosition { term, index } =
            (state.position).unwrap_or(LogPosition { term: 0, index: 0 });
        Token {
            term,
            index,
            changes: state.changes(),
            stamp: state.steady_stamp(),
            now,
        }
    }

    fn encode(self, out: &mut Vec<u8>) {
        let (stamp, now) = (self.stamp.millis(), self.now.millis());
        for number in [self.term, self.index, self.changes, stamp, now] {
            varint::put(out, number);
        }
    }

    fn decode(bytes: &mut &[u8]) -> Option<Token> {
        Some(Token {
            term: number(bytes)?,
            index: number(bytes)?,
            changes: number(bytes)?,
            stamp: time(bytes)?,
            now: time(bytes)?,
        })
    }
}

impl Units {
    /// Encodes the argument of [`READ`]: the token, with the latest time of all shards' tokens as its `now`; the length-prefixed table;
    /// then the commands.
    pub fn read_argument(&self, since: Token, now: Timestamp) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.table.len() + self.ops.len());
        Token { now, ..since }.encode(&mut out);
        varint::put_bytes(&mut out, &self.table);
        out.extend_from_slice(&self.ops);
        out
    }
}

/// A shard's answer to [`READ`].
pub struct Reading {
    /// The token for the next request.
    pub token: Token,
    /// The units that the shard has refused.
    pub refused: Vec<(u32, Verdict)>,
    /// The reply to each command, in the encoding of [`wire`]; null if its unit is refused, unless for [`Verdict::Changed`].
    pub replies: Vec<u8>,
}

impl Reading {
    /// Reads the reply to [`READ`].
    pub fn of(reply: Reply<'static>) -> Option<Reading> {
        let Reply::Array(parts) = reply else {
            return None;
        };
        let [Reply::Bulk(head), Reply::Bulk(replies)] = <[_; 2]>::try_from(parts).ok()? else {
            return None;
        };
        let head = &mut &head[..];
        Some(Reading {
            token: Token::decode(head)?,
            refused: Verdict::decode_all(head)?,
            replies: replies.into_owned(),
        })
    }
}

/// One request in progress.
struct Reader<'s> {
    state: &'s ShardState,
    context: ReadContext<'s>,
    since: Token,
    own: Token,
    /// The bytes that the reads have visited and returned.
    spent: usize,
    replies: Vec<u8>,
    is_misrouted: bool,
}

impl Reader<'_> {
    /// Whether the key may have changed since the token.
    #[inline]
    fn check(&mut self, db: Db, key: &[u8]) -> Result<bool, Verdict> {
        let (state, since, own) = (self.state, self.since, self.own);
        self.is_misrouted |= state.slots.checks_owners() && !state.slots.is_for(key);
        if !state.locks.is_empty() && state.locks.blocker(Some(key), Mode::Shared).is_some() {
            return Err(Verdict::Conflict);
        }
        // The key expires between the last entry's timestamp and the latest time in any shard's token. Another shard may already have
        // answered as of that time, and only a log entry can decide such an expiry.
        if !state.is_key_settled(db, key, own.now.max(since.now)) {
            return Err(Verdict::Alone);
        }
        let stamp = Timestamp::from_millis(since.stamp.millis().saturating_sub(state.set_back_ms));
        // The token's index and change count are comparable only within one term: a log of another term may have diverged or been replaced.
        Ok(own.term == 0
            || own.term != since.term
            || own.index != since.index
                && state.may_have_changed_since(db, key, since.changes, stamp))
    }

    /// Runs a read and appends its reply. Returns whether a key may have changed since the token ([`Verdict::Changed`]). With any other
    /// verdict, returns that as the error and appends nothing.
    #[inline]
    fn read(&mut self, command: &'static Command, db: Db, args: &[&[u8]]) -> Result<bool, Verdict> {
        let (Handler::Read(read), true) = (command.handler, admits(command, args)) else {
            return Err(Verdict::Alone);
        };
        let mut has_changed = false;
        for key in command.spec.key_positions(args) {
            has_changed |= self.check(db, args[key])?;
        }
        // The other clients of the batch must not wait for the disk.
        self.spend(known_effort(command, args, self.state, db).ok_or(Verdict::Unbatched)?)?;
        let random = self.context.random.wrapping_add(self.replies.len() as u64);
        let context = ReadContext {
            db,
            random: base::Rng::new(random).draw(),
            ..self.context
        };
        let reply = try_read(self.state, (command, db, args), || {
            read(self.state, args, context)
        });
        let reply = reply.or(Err(Verdict::Unbatched))?;
        self.spend(reply.size_bytes())?;
        wire::encode(&reply, &mut self.replies);
        Ok(has_changed)
    }

    #[inline]
    fn spend(&mut self, bytes: usize) -> Result<(), Verdict> {
        self.spent = self.spent.saturating_add(bytes.min(SHORT_BYTES / 4));
        match (bytes > SHORT_BYTES / 4, self.spent > SHORT_BYTES) {
            (true, _) => Err(Verdict::Unbatched),
            (false, true) => Err(Verdict::Conflict),
            (false, false) => Ok(()),
        }
    }
}

fn read(state: &ShardState, mut bytes: &[u8], context: ReadContext) -> Option<Reply<'static>> {
    let since = Token::decode(&mut bytes)?;
    let mut units = entries(varint::take_bytes(&mut bytes).ok()?);
    let mut reader = Reader {
        state,
        context,
        since,
        own: Token::of(state, context.now),
        spent: 0,
        replies: Vec::with_capacity(4 * bytes.len()),
        is_misrouted: false,
    };
    let (mut window, mut refused) = (Window::new(bytes), Vec::<(u32, Verdict)>::new());
    while window.advance(state) {
        window.for_each(|command, db, args| {
            let unit = units.next().map_or(u32::MAX, |(unit, _)| unit);
            let read = match reader.spent > SHORT_BYTES {
                true => Err(Verdict::Conflict),
                false => reader.read(command, db, args),
            };
            match read {
                Ok(false) => {}
                Ok(true) => refused.push((unit, Verdict::Changed)),
                Err(verdict) => {
                    wire::encode(&Reply::Null, &mut reader.replies);
                    refused.push((unit, verdict));
                }
            }
        });
    }
    if reader.is_misrouted {
        return Some(Halt::Moved(state.slots.map().clone()).reply());
    }
    let mut head = Vec::new();
    reader.own.encode(&mut head);
    Verdict::encode_all(&refused, &mut head);
    Some(Reply::Array(vec![
        owned(head),
        Reply::Bulk(reader.replies.into()),
    ]))
}
