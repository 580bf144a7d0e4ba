//! What a committed batch does to the keyspace.

use std::ops::Range;

use base::{Db, Format, Timestamp};
use commands::log::{BatchHeader, decode, decode_logged};
use commands::transaction::{self, EXEC, apply_unheard};
use commands::{Applied, Command, Handler, ReadContext, Reply, WriteContext, apply, eviction};
use keyspace::{Budget, Keyspace, Lookups, NoTouch, Place, Sought};

use crate::effects::Effects;
use crate::request::{Access, Commands, Request, Response};

/// At most this many expired keys go with one entry, so that applying it stays short; or twice as many as it has commands, so
/// that no more can come than go.
const SWEEP_LIMIT: usize = 256;

/// Budgets count flushed data as gone. Once an entry has added this much after a flush, it frees that data itself.
const REFILL_BYTES: usize = 16 << 20;

/// Runs one batch. `requests` are those that it was made of, or none on a replica that did not
/// propose it; the keyspace ends up the same either way.
pub(crate) fn apply_batch(
    index: u64,
    bytes: &[u8],
    requests: Vec<Request>,
    keyspace: &mut Keyspace,
    effects: &mut Effects,
) {
    let mut batch = Batch::begin(index, bytes, keyspace);
    for request in requests {
        let Request {
            ticket,
            mut commands,
        } = request;
        let replies = batch.answer(&commands, keyspace, effects);
        commands.clear();
        effects.responses.push(Response {
            ticket,
            outcome: Ok(replies),
            commands,
        });
    }
    batch.finish(keyspace, effects);
}

/// Runs a batch that another replica proposed. `forwarded` are requests of sessions here that are in it, in its order:
/// how many commands stand before each, and its id. Their replies come in [`Effects::learnt`].
pub(crate) fn apply_learning<'c>(
    index: u64,
    bytes: &[u8],
    forwarded: impl Iterator<Item = (u32, u64, &'c Commands)>,
    keyspace: &mut Keyspace,
    effects: &mut Effects,
) {
    let mut batch = Batch::begin(index, bytes, keyspace);
    for (before, id, commands) in forwarded {
        while batch.position < u64::from(before) {
            batch.apply_next(keyspace, apply_unheard, effects);
        }
        let replies = batch.answer(commands, keyspace, effects);
        effects.learnt.push((id, replies));
    }
    batch.finish(keyspace, effects);
}

/// The commands of an entry that are still to run.
struct Batch<'e> {
    header: BatchHeader,
    index: u64,
    /// How many have run.
    position: u64,
    /// Those that are not decoded yet.
    bytes: &'e [u8],
    /// The next ones, decoded together so that the memory of their keys is asked for together.
    decoded: Vec<Decoded<'e>>,
    next: usize,
    /// The arguments of all that are decoded.
    args: Vec<&'e [u8]>,
    /// The data size after a flush in this entry, while its memory is not yet freed.
    flushed_to: Option<usize>,
}

struct Decoded<'e> {
    command: &'static Command,
    db: Db,
    args: Range<usize>,
    /// What it will most likely look for, and where that belongs.
    key: (Db, &'e [u8]),
    place: Option<Place>,
}

/// So many commands are decoded together.
const DECODE_AT_ONCE: usize = Keyspace::PREFETCHED;

impl<'e> Batch<'e> {
    /// The keyspace is at the time of the entry from then on.
    fn begin(index: u64, mut bytes: &'e [u8], keyspace: &mut Keyspace) -> Batch<'e> {
        let header = BatchHeader::decode(&mut bytes)
            .unwrap_or_else(|error| panic!("log entry {index} cannot be applied: {error}"));
        keyspace.set_stamp(header.stamp);
        keyspace.set_format(header.format);
        keyspace.set_budget(header.budget);
        let (decoded, args) = (Vec::with_capacity(DECODE_AT_ONCE), Vec::new());
        Batch {
            header,
            index,
            position: 0,
            bytes,
            decoded,
            next: 0,
            args,
            flushed_to: None,
        }
    }

    /// Runs the commands of a request, which are next, with the reads among them.
    fn answer(
        &mut self,
        commands: &Commands,
        keyspace: &mut Keyspace,
        effects: &mut Effects,
    ) -> Vec<Reply<'static>> {
        let mut reads: &[u8] = &commands.reads;
        let BatchHeader { stamp, seed, .. } = self.header;
        let context = move |db| ReadContext {
            db,
            now: stamp,
            random: seed,
        };
        let mut replies = Vec::with_capacity(commands.len());
        let mut reply_bytes = 0;
        let mut read_args = Vec::new();
        for access in &commands.order {
            let full = reply_bytes > Response::LIMIT_BYTES;
            let reply = match access {
                Access::Write => self.apply_next(keyspace, apply, effects),
                Access::Read if full => continue,
                Access::Read => run_read(
                    &mut reads,
                    &mut read_args,
                    keyspace,
                    context,
                    commands.no_touch,
                ),
            };
            if !full {
                reply_bytes += reply.size_bytes();
                replies.push(reply);
            }
        }
        replies
    }

    /// Runs what is left, which nobody hears of.
    fn finish(mut self, keyspace: &mut Keyspace, effects: &mut Effects) {
        while !self.is_empty() {
            self.apply_next(keyspace, apply_unheard, effects);
        }
        keyspace.sweep(SWEEP_LIMIT.max(2 * self.position as usize));
        keyspace.enforce_budget(0, !self.header.seed);
        keyspace.set_budget(Budget::UNLIMITED);
        keyspace.set_format(Format::LATEST);
        effects.discarded.extend(keyspace.take_discarded());
        let notices = keyspace.take_notices();
        if !notices.is_empty() {
            effects.notices.push((self.index, notices));
        }
    }

    fn is_empty(&self) -> bool {
        self.next == self.decoded.len() && self.bytes.is_empty()
    }

    /// Runs the next command with `apply`.
    fn apply_next(
        &mut self,
        keyspace: &mut Keyspace,
        apply: impl FnOnce(&mut Keyspace, &'static Command, &[&[u8]], WriteContext) -> Applied,
        effects: &mut Effects,
    ) -> Reply<'static> {
        if self.next == self.decoded.len() {
            self.decode_some(keyspace);
        }
        let Decoded {
            command,
            db,
            ref args,
            key: (_, key),
            place,
        } = self.decoded[self.next];
        self.next += 1;
        // Commands of one entry must not all draw the same chance.
        let seed = self
            .header
            .seed
            .wrapping_add(self.position.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.position += 1;
        let context = WriteContext {
            db,
            stamp: self.header.stamp,
            seed,
        };
        let args = &self.args[args.clone()];
        eviction::admit(keyspace, command, args, context);
        let run = |keyspace: &mut Keyspace| apply(keyspace, command, args, context);
        let Applied { reply, discarded } = match place {
            Some(place) => keyspace.expecting(key, place, run),
            None => run(keyspace),
        };
        if let Some(discarded) = discarded {
            match effects.discarded.last_mut() {
                Some(earlier) => earlier.join(*discarded),
                None => effects.discarded.push(*discarded),
            }
            self.flushed_to = Some(keyspace.data_bytes());
        } else if self
            .flushed_to
            .take_if(|size| keyspace.data_bytes() > *size + REFILL_BYTES)
            .is_some()
        {
            effects.discarded.clear();
        }
        reply
    }

    fn decode_some(&mut self, keyspace: &Keyspace) {
        self.decoded.clear();
        self.args.clear();
        self.next = 0;
        while self.decoded.len() < DECODE_AT_ONCE && !self.bytes.is_empty() {
            let start = self.args.len();
            let decoded = decode_logged(&mut self.bytes, &mut self.args);
            let (command, db) = decoded.unwrap_or_else(|error| {
                panic!("log entry {} cannot be applied: {error}", self.index)
            });
            self.decoded.push(Decoded {
                command,
                db,
                args: start..self.args.len(),
                key: first_key(command, db, &self.args[start..]),
                place: None,
            });
        }
        // A command without a key takes the place of its name, which does no harm.
        let sought = self.decoded.iter().map(|decoded| {
            let (db, key) = decoded.key;
            let args = &self.args[decoded.args.clone()];
            let next = [2, 3].map(|at| args.get(at).copied().unwrap_or_default());
            Sought { db, key, next }
        });
        let places = keyspace.prefetch(sought);
        for (decoded, place) in self.decoded.iter_mut().zip(places) {
            decoded.place = place;
        }
    }
}

/// The first key of a command, with its database, as far as that is told without effort; its name otherwise.
fn first_key<'e>(command: &Command, db: Db, args: &[&'e [u8]]) -> (Db, &'e [u8]) {
    if command.id == EXEC.id
        && let Some(key) = transaction::first_key(args)
    {
        return key;
    }
    let key = command.spec.likely_key().and_then(|at| args.get(at));
    (db, key.unwrap_or(&args[0]))
}

/// The replies to a request that only reads; none if all that it may look at is more than `short_bytes`, from which
/// it is taken otherwise.
pub(crate) fn read_all(
    commands: &Commands,
    keyspace: &Keyspace,
    now: Timestamp,
    random: u64,
    short_bytes: &mut usize,
) -> Option<Vec<Reply<'static>>> {
    let mut reads: &[u8] = &commands.reads;
    let mut args = Vec::new();
    let mut replies = Vec::with_capacity(commands.len());
    let mut reply_bytes = 0;
    for _ in &commands.order {
        if reply_bytes > Response::LIMIT_BYTES {
            break;
        }
        let (command, db) = decode_read(&mut reads, &mut args);
        let effort = commands::effort(&command.spec, &args, keyspace, db);
        if *short_bytes == 0 {
            return None;
        }
        *short_bytes = short_bytes.checked_sub(effort)?;
        let reply = run(
            command,
            &args,
            keyspace,
            ReadContext { db, now, random },
            commands.no_touch,
        );
        reply_bytes += reply.size_bytes();
        replies.push(reply);
    }
    Some(replies)
}

/// How many bytes of the data they may look at.
pub(crate) fn effort(commands: &Commands, keyspace: &Keyspace) -> usize {
    let mut reads: &[u8] = &commands.reads;
    let (mut args, mut bytes) = (Vec::new(), 0_usize);
    while !reads.is_empty() {
        let (command, db) = decode_read(&mut reads, &mut args);
        bytes = bytes.saturating_add(commands::effort(&command.spec, &args, keyspace, db));
    }
    bytes
}

/// Whether what they would read hangs on whose clock judges expiry, so that an entry must judge it.
pub(crate) fn hang_on_clock(commands: &Commands, keyspace: &Keyspace, now: Timestamp) -> bool {
    let mut reads: &[u8] = &commands.reads;
    let mut args = Vec::new();
    while !reads.is_empty() {
        let (command, db) = decode_read(&mut reads, &mut args);
        if commands::hangs_on_clock(&command.spec, &args, keyspace, db, now) {
            return true;
        }
    }
    false
}

fn run_read<'r>(
    reads: &mut &'r [u8],
    args: &mut Vec<&'r [u8]>,
    keyspace: &Keyspace,
    context: impl FnOnce(Db) -> ReadContext,
    no_touch: bool,
) -> Reply<'static> {
    let (command, db) = decode_read(reads, args);
    run(command, args, keyspace, context(db), no_touch)
}

fn run(
    command: &Command,
    args: &[&[u8]],
    keyspace: &Keyspace,
    context: ReadContext,
    no_touch: bool,
) -> Reply<'static> {
    let Handler::Read(run) = command.handler else {
        unreachable!("only reads are put among the reads");
    };
    let _no_touch = (no_touch && command.spec.name != "touch").then(NoTouch::begin);
    let before = Lookups::of_thread();
    let reply = run(keyspace, args, context).into_owned();
    keyspace.note_lookups(Lookups::of_thread().since(before));
    reply
}

fn decode_read<'r>(reads: &mut &'r [u8], args: &mut Vec<&'r [u8]>) -> (&'static Command, Db) {
    args.clear();
    decode(reads, args).expect("it was encoded here, or checked when it came")
}
