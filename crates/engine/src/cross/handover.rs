//! Moves a batch of slots from one shard to another, as a transaction whose home (the shard that decides it) is the target. See ADR 34.
//!
//! | command | sent to | effect |
//! | --- | --- | --- |
//! | [`SURVEY`] | the source | chooses the next batch |
//! | [`LEAVE`] | the source | queues for the lock of the slots, and stages their removal |
//! | [`PAGE`] | the source | reads a page of their keys, before the lock or under it |
//! | [`STAGE`] | the target | keeps a page |
//! | [`ACCEPT`] | the target | takes over the slots and their keys, and records the commit |
//! | [`SCRIPTS`], [`KEEP_SCRIPTS`] | both | copy cached scripts |
//!
//! [`COMMIT`] then makes the source drop the slots, and [`protocol`] also aborts and recovers a move. Each command's comment lists its
//! arguments in order. Numbers are varints, and a transaction id comes first in the argument that holds it.
//!
//! The source's keys are read in *passes*. An *early* pass copies them before the slots are locked, so that the pass under the lock needs
//! to copy only those that have changed since.
//!
//! From format 3 on, a [`KeyFilter`] may follow a [`Batch`] or a [`survey_argument`]. Only its keys move then, but the lock covers all keys
//! of the slots.

use std::collections::BTreeSet;

use base::{Db, Feature, KeyFilter, ShardId, Slot, SlotMap, SlotRange, varint};
use command_spec::argument::owned;
use command_spec::{Command, Flags, Halt, Handler, Loads, Reach, Reply, codec, internal};
use keyspace::{
    Claim, Decision, Departure, Digest, Holder, PageCursor, Pages, Phase, ShardState, TransactionId,
};

use super::Outcome;
use super::protocol::{self, COMMIT, MALFORMED, RESOLVE, may_enter, number};
use super::reconcile::{ASSIGN, CLAIM, SUSPEND};
use crate::internal::resize::LIMIT;

/// These bits are set in the nonce of every move's transaction id. They make the entries that decide and commit the move wait for a sync in
/// every `fsync` mode: a power failure must not leave a slot with two owners or none.
pub const NONCE_MARK: u64 = 0xffff << 48;

pub(crate) const SUPERSEDED: Reply<'static> = Reply::refusal("ERR a later move of slots has begun");
const IMPORTING: Reply<'static> =
    Reply::refusal("ERR an import is running; slots move again when it has ended");
const NOT_OWNER: Reply<'static> = Reply::refusal("ERR the slots have moved already");
/// The reply of [`PAGE`] once recovery has ended the move's transaction.
pub const LOCK_LOST: Reply<'static> = Reply::refusal("ERR the lock of the slots has timed out");
const INCOMPLETE: Reply<'static> = Reply::refusal("ERR the copy of the slots is incomplete");
const UNREADABLE: Reply<'static> =
    Reply::refusal("ERR a value of the slots cannot be read from the disk");
/// The reply of a target that must get the function libraries first.
pub const LACKS_LIBRARIES: Reply<'static> =
    Reply::refusal("ERR the target shard lacks the latest function libraries");
/// The reply of a target that cannot take a page now.
pub const LACKS_MEMORY: Reply<'static> = Reply::refusal(
    "ERR a node of the target shard is at its memory limit; delete keys or add memory",
);

/// Each log entry's budget has this much headroom even at the hard memory limit, so this part of the headroom is not really free memory.
const LEAST_HEADROOM_BYTES: usize = 1 << 20;
/// A page up to this size may use that headroom, so that nearly empty slots always move.
const SMALL_PAGE_BYTES: usize = 16 << 10;
/// The [cost](command_spec::estimate::cost) of freeing one key.
pub(crate) const FREED_KEY: usize = 128;

/// Tells the shard whether staging a page needs the disk: if the batch's pages are kept on disk, the command runs in a background job.
const STAGING: Loads =
    Loads::Of(|args, state, _| !state.staging.uses_disk(&state.tier, args[3].len()));

/// Takes [`survey_argument`] and returns a [`Survey`].
pub static SURVEY: Command = internal(
    461,
    "slots-survey",
    2,
    Handler::Read(|state, args, _| survey(state, args[1]).unwrap_or(MALFORMED)),
);
/// Takes [`Batch::encode`], and the lock's timeout in ms. Returns an [`Outcome`] as [`protocol::LOCK`] does.
pub static LEAVE: Command = internal(
    462,
    "slots-leave",
    3,
    Handler::Write(|state, args, _| leave(state, args).unwrap_or(MALFORMED)),
)
.loading(Loads::Nothing);
/// Takes [`Batch::encode`], [`Pass::encode`] and a [`PageCursor`]. Returns the page; then the next cursor, or null and the
/// [`Departure`].
pub static PAGE: Command = {
    let handler = Handler::Read(|state, args, _| page(state, args).unwrap_or(MALFORMED));
    let mut command = internal(463, "slots-page", 4, handler);
    // The command is not `fast`: comparing a large value for changes can take long, so it may need a background job to avoid holding up
    // heartbeats.
    command.spec.flags = Flags::READONLY;
    command.spec.reach = Reach::Of(|args, state, _| {
        read_pass(args[2]).map_or(0, |(_, phase)| state.page_effort(phase))
    });
    command
};
/// Takes three arguments: [`Batch::encode`]; the page's number, followed by 1 in the early pass (older nodes ignore this); and the page.
pub static STAGE: Command = internal(
    464,
    "slots-stage",
    4,
    Handler::Write(|state, args, _| stage(state, args).unwrap_or(MALFORMED)),
)
.loading(STAGING);
/// Takes [`Batch::encode`]; the numbers of early and of staged pages; the last page; and the [`Departure`]. Returns an [`Outcome`] whose
/// one reply is the number of keys, or halts.
pub static ACCEPT: Command = internal(
    465,
    "slots-accept",
    5,
    Handler::Write(|state, args, _| accept(state, args).unwrap_or(MALFORMED)),
)
.costing(|args, state, _| (state.staging.bytes() + args[3].len()).saturating_mul(4))
.loading(STAGING);
/// Removes the moved keys and slots from the source when the move commits. Takes [`Batch::encode`]. Only [`LEAVE`] stages it.
pub(super) static DROP: Command = internal(
    466,
    "slots-drop",
    2,
    Handler::Write(|state, args, _| match Batch::decode(args[1]) {
        Some((batch, keys)) => {
            state.drop_slots(batch.range, &keys, batch.id.home);
            Reply::Ok
        }
        None => MALFORMED,
    }),
)
.costing(|args, state, _| {
    Batch::decode(args[1]).map_or(0, |(batch, _)| state.keys_in(batch.range) * FREED_KEY)
})
.loading(Loads::Nothing);
/// Takes a [`Survey::scripts`] and a flag byte. Returns the scripts from `SCRIPT LOAD` (*loaded* scripts) that are missing from that list,
/// and if the flag is not 0 also those that EVAL cached. Each is a byte that is 1 for a loaded script, the digest, and the length-prefixed
/// text.
pub static SCRIPTS: Command = internal(
    467,
    "slots-scripts",
    3,
    Handler::Read(|state, args, _| missing_scripts(state, args[1], args[2] != [0])),
);
/// Takes the reply to [`SCRIPTS`].
pub static KEEP_SCRIPTS: Command = internal(
    468,
    "slots-keep-scripts",
    2,
    Handler::Write(|state, args, _| keep_scripts(state, args[1]).unwrap_or(MALFORMED)),
)
.loading(Loads::Nothing);

pub(super) const COMMANDS: [&Command; 7] = [
    &SURVEY,
    &LEAVE,
    &PAGE,
    &STAGE,
    &ACCEPT,
    &SCRIPTS,
    &KEEP_SCRIPTS,
];

/// One attempt to move some slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The move's transaction, whose home is the target shard.
    pub id: TransactionId,
    /// The sequence number of the move. A shard refuses numbers below the highest that it has seen.
    pub number: u64,
    /// The source shard.
    pub from: ShardId,
    /// The slots to move.
    pub range: SlotRange,
}

impl Batch {
    /// Encodes the fields in declaration order.
    pub fn encode(self) -> Vec<u8> {
        let mut out = protocol::ids_argument([self.id]);
        out.extend(numbers([self.number, self.from.0.into()]));
        self.range.encode(&mut out);
        out
    }

    fn decode(mut bytes: &[u8]) -> Option<(Batch, KeyFilter)> {
        let bytes = &mut bytes;
        let batch = Batch {
            // The home becomes the owner of the slots, and a slot map cannot name a shard with a number of `Slot::COUNT` or more.
            id: TransactionId::decode(bytes).filter(|id| (id.home.0 as usize) < Slot::COUNT)?,
            number: number(bytes)?,
            from: ShardId(number(bytes)?.try_into().ok()?),
            range: SlotRange::decode(bytes)?,
        };
        Some((batch, KeyFilter::decode(bytes)?))
    }

    /// Checks that the move may change this shard, which is its source or its target.
    fn admit(self, state: &mut ShardState, keys: &KeyFilter) -> Result<(), Reply<'static>> {
        if !keys.is_all() && state.format().lacks(Feature::Families) {
            return Err(Reply::refusal("TRYAGAIN the shard still uses format 2"));
        }
        may_enter(state, self.id).map_err(Outcome::reply)?;
        if !state.slots.note_move(self.number) {
            return Err(SUPERSEDED);
        }
        // An import applies each of its batches shard by shard, and resends it to the shards that have missed it. A key that moved in
        // between could get the batch twice or not at all.
        if state.imports.expiry_held_until() > state.stamp() {
            return Err(IMPORTING);
        }
        let (slots, shard) = (state.slots.map(), state.slots.shard());
        let fits = match shard == self.id.home {
            true => slots.first_owned(shard, self.range, keys).is_none(),
            false => slots.owns_all(shard, self.range, keys),
        };
        fits.then_some(()).ok_or(NOT_OWNER)
    }

    /// A transaction at the target that has locked one of the arriving keys. Locks on keys that the target already owns in these slots are
    /// ignored.
    fn blocker(self, state: &ShardState, keys: &KeyFilter) -> Option<TransactionId> {
        if keys.is_all() {
            return state.locks.blocker_of_slots(self.range);
        }
        let arrives = |key: &[u8]| keys.contains(key) && self.range.contains(Slot::of_key(key));
        let mut holders = state.locks.holders();
        let holder = holders.find(|it| it.claim.locks().any(|(key, _)| key.is_none_or(arrives)));
        let mut leaving = state.locks.leaving();
        let moving = leaving.find_map(|(slots, id)| slots.intersection(self.range).map(|_| id));
        holder.map(|holder| holder.id).or(moving)
    }
}

/// Encodes numbers as one argument of varints.
pub fn numbers(numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut out = Vec::new();
    for number in numbers {
        varint::put(&mut out, number);
    }
    out
}

fn size(bytes: &mut &[u8]) -> Option<usize> {
    number(bytes)?.try_into().ok()
}

/// The keys that a move takes from this shard, while it holds or awaits its lock here.
pub(super) fn leaving_keys(state: &ShardState, id: TransactionId) -> Option<KeyFilter> {
    let (mut staged, mut args) = (&state.locks.holder(id)?.staged[..], Vec::new());
    super::decode(&mut staged, &mut args)?;
    Some(Batch::decode(args.get(1)?)?.1)
}

/// The argument of [`SURVEY`]: the slots to look at, and the limit of a batch's data size. With a limit of 0, the survey chooses no batch
/// and lists the cached scripts instead.
pub fn survey_argument(range: SlotRange, batch_bytes: usize) -> Vec<u8> {
    let mut out = Vec::new();
    range.encode(&mut out);
    out.extend(numbers([batch_bytes as u64]));
    out
}

/// The state of a shard that a slot move depends on.
#[derive(Debug)]
pub struct Survey {
    /// The shard's slot map.
    pub slots: SlotMap,
    /// The first batch of the shard's slots in the range, with the size of their data.
    pub batch: Option<(SlotRange, usize)>,
    /// The moves that hold or await the lock of slots in the range.
    pub leaving: Vec<TransactionId>,
    /// The shard's [change counter](keyspace::Keyspace::changes). A key that changes after the survey gets a higher version.
    pub version: u64,
    /// The minimum epoch of a transaction that this shard decides. The shard refuses a transaction id with a lower one.
    pub epoch: u64,
    /// For each cached script a byte that is 1 if it is loaded, and its digest. Empty if the limit of a batch is not 0.
    pub scripts: Vec<u8>,
}

fn survey(state: &ShardState, mut bytes: &[u8]) -> Option<Reply<'static>> {
    let (range, limit) = (SlotRange::decode(&mut bytes)?, size(&mut bytes)?);
    let mut head = numbers([state.changes(), state.locks.epoch]);
    state.slots.map().encode(&mut head);
    let keys = KeyFilter::decode(bytes)?;
    let owned = (state.slots.map()).first_owned(state.slots.shard(), range, &keys);
    if let Some(owned) = owned.filter(|_| limit > 0) {
        let (batch, bytes) = state.batch_of(owned, &keys, limit);
        head.extend(survey_argument(batch, bytes));
    }
    let leaving = state.locks.leaving();
    let leaving = leaving.filter_map(|(slots, id)| slots.intersection(range).map(|_| id));
    let scripts = state.scripts.cached().filter(|_| limit == 0);
    let scripts =
        scripts.flat_map(|(digest, is_loaded, _)| [u8::from(is_loaded)].into_iter().chain(*digest));
    let parts = [head, protocol::ids_argument(leaving), scripts.collect()];
    Some(Reply::Array(
        parts.map(|part| Reply::Bulk(part.into())).into(),
    ))
}

impl Survey {
    /// Reads the reply to [`SURVEY`].
    pub fn of(reply: &Reply<'_>) -> Option<Survey> {
        let Reply::Array(parts) = reply else {
            return None;
        };
        let [
            Reply::Bulk(head),
            Reply::Bulk(leaving),
            Reply::Bulk(scripts),
        ] = &parts[..]
        else {
            return None;
        };
        let head = &mut &head[..];
        Some(Survey {
            version: number(head)?,
            epoch: number(head)?,
            slots: SlotMap::decode(head)?,
            batch: SlotRange::decode(head).zip(size(head)),
            leaving: protocol::ids(leaving).collect(),
            scripts: scripts.to_vec(),
        })
    }
}

fn leave(state: &mut ShardState, args: &[&[u8]]) -> Option<Reply<'static>> {
    let ((batch, keys), timeout_ms) = (Batch::decode(args[1])?, number(&mut { args[2] })?);
    let (id, since) = (batch.id, state.stamp());
    if id.home == state.slots.shard() {
        return None;
    }
    if let Err(refusal) = batch.admit(state, &keys) {
        return Some(refusal);
    }
    let mut staged = Vec::new();
    codec::encode(&mut staged, DROP.id, Db::default(), &[args[1]]);
    state.lock(Holder {
        id,
        since,
        timeout_ms,
        renewals: 0,
        claim: Claim::of_slots(batch.range),
        staged: staged.into(),
        reserved_bytes: 0,
        vote: None,
    });
    let vote = match state.locks.is_granted(id) {
        true => Outcome::Yes(since, Vec::new()),
        false => Outcome::Conflict,
    };
    Some(vote.reply())
}

/// One walk over the keys of a batch.
#[derive(Clone, Copy, Debug)]
pub struct Pass {
    /// Whether the batch must hold its lock during this pass.
    pub is_locked: bool,
    /// If set, an early pass has already copied the keys as of this [`Survey::version`], so this pass copies only those that have changed
    /// since.
    pub since: Option<u64>,
    /// The size of a page.
    pub page_bytes: usize,
}

impl Pass {
    /// Encodes the page size, the flag, and the version if there is one.
    pub fn encode(self) -> Vec<u8> {
        let fixed = [self.page_bytes as u64, self.is_locked.into()];
        numbers(fixed.into_iter().chain(self.since))
    }
}

/// The size of a page and the phase, from [`Pass::encode`].
fn read_pass(mut bytes: &[u8]) -> Option<(usize, Phase)> {
    let page_bytes = size(&mut bytes)?;
    let phase = match (number(&mut bytes)?, number(&mut bytes)) {
        (0, _) => Phase::Early,
        (_, Some(since)) => Phase::Since(since),
        (_, None) => Phase::Whole,
    };
    Some((page_bytes, phase))
}

fn page(state: &ShardState, args: &[&[u8]]) -> Option<Reply<'static>> {
    let (Batch { id, range, .. }, keys) = Batch::decode(args[1])?;
    let (page_bytes, phase) = read_pass(args[2])?;
    if phase != Phase::Early && !state.locks.is_granted(id) {
        return Some(LOCK_LOST);
    }
    // Another attempt to move these slots may have been ahead in the lock queue, and have moved them already.
    if !(state.slots.map()).owns_all(state.slots.shard(), range, &keys) {
        return Some(NOT_OWNER);
    }
    let cursor = PageCursor::decode(args[3])?;
    let (page, next) = state.page(range, &keys, phase, cursor, page_bytes);
    if keyspace::tier::has_missed(state) {
        return Some(UNREADABLE);
    }
    let mut parts = vec![Reply::Bulk(page.into())];
    match next {
        Some(next) => parts.push(owned(next.encode())),
        None => parts.extend([Reply::Null, owned(state.departure(range, &keys).encode())]),
    }
    Some(Reply::Array(parts))
}

/// Checks that the target can accept a page. `maxmemory` is ignored: a move adds no data to the cluster, and may be needed to relieve a
/// full one.
fn admit_page(
    state: &mut ShardState,
    batch: Batch,
    keys: &KeyFilter,
    page: &[u8],
) -> Result<(), Reply<'static>> {
    if batch.id.home != state.slots.shard() {
        return Err(MALFORMED);
    }
    batch.admit(state, keys)?;
    let free = (state.memory_headroom()).saturating_sub(LEAST_HEADROOM_BYTES);
    match page.len() > SMALL_PAGE_BYTES.max(free / 2) {
        true => Err(LACKS_MEMORY),
        false => Ok(()),
    }
}

fn stage(state: &mut ShardState, args: &[&[u8]]) -> Option<Reply<'static>> {
    let ((batch, keys), page_info) = (Batch::decode(args[1])?, &mut { args[2] });
    let (page, is_early) = (size(page_info)?, number(page_info) == Some(1));
    if let Err(refusal) = admit_page(state, batch, &keys, args[3]) {
        return Some(refusal);
    }
    if !state.staging.stage(batch.id.nonce, page, args[3]) {
        return Some(INCOMPLETE);
    }
    state.decode_staged(is_early);
    Some(Reply::Ok)
}

fn accept(state: &mut ShardState, args: &[&[u8]]) -> Option<Reply<'static>> {
    let ((batch, keys), counts) = (Batch::decode(args[1])?, &mut { args[2] });
    let pages = Pages {
        nonce: batch.id.nonce,
        early: size(counts)?,
        staged: size(counts)?,
        last: args[3],
    };
    let departure =
        Departure::decode(args[4]).filter(|it| it.range == batch.range && it.keys == keys)?;
    if let Err(refusal) = admit_page(state, batch, &keys, pages.last) {
        return Some(refusal);
    }
    if let Some(blocker) = batch.blocker(state, &keys) {
        return Some(Halt::Locked(blocker).reply());
    }
    if state.scripts.generation() < departure.libraries {
        return Some(LACKS_LIBRARIES);
    }
    let Some(keys) = state.accept_slots(&departure, pages) else {
        return Some(INCOMPLETE);
    };
    let (time, shards) = (departure.time, vec![batch.from]);
    let decisions = &mut state.locks.decisions;
    decisions.insert(
        batch.id,
        Decision {
            time,
            shards,
            skipped: None,
        },
    );
    Some(Outcome::Yes(time, vec![Reply::Integer(keys.try_into().ok()?)]).reply())
}

fn missing_scripts(state: &ShardState, known: &[u8], wants_called: bool) -> Reply<'static> {
    let known: BTreeSet<&[u8]> = known.chunks(1 + size_of::<Digest>()).collect();
    let mut out = Vec::new();
    for (digest, is_loaded, text) in state.scripts.cached() {
        let record = |is_loaded: bool| [&[u8::from(is_loaded)][..], digest].concat();
        let is_known = known.contains(&record(true)[..]) || known.contains(&record(is_loaded)[..]);
        if !is_known && (is_loaded || wants_called) {
            out.extend(record(is_loaded));
            varint::put_bytes(&mut out, text);
        }
    }
    Reply::Bulk(out.into())
}

/// Caches the scripts. A script that does not fit is skipped, which clients see as after `SCRIPT FLUSH`.
fn keep_scripts(state: &mut ShardState, mut bytes: &[u8]) -> Option<Reply<'static>> {
    while let Some(is_loaded) = bytes.split_off_first() {
        let digest = base::field::take(&mut bytes)?;
        let text = varint::take_bytes(&mut bytes).ok()?;
        if *is_loaded == 0 {
            state.scripts.keep_called(digest, text);
        } else {
            state.scripts.keep_loaded(digest, text);
        }
    }
    Some(Reply::Ok)
}

/// Whether the first of these encoded commands decides who owns slots or may get them; see [`NONCE_MARK`].
#[inline]
pub fn must_be_synced(mut writes: &[u8]) -> bool {
    let is = |command: &Command, id| u64::from(command.id.0) == id;
    match number(&mut writes) {
        Some(id) if is(&COMMIT, id) || is(&RESOLVE, id) => {
            // The nonce follows the database, the number of arguments and the length of the first argument.
            let nonce = std::iter::from_fn(|| number(&mut writes)).nth(3);
            nonce.is_some_and(|nonce| nonce & NONCE_MARK == NONCE_MARK)
        }
        id => id.is_some_and(|id| {
            [&LEAVE, &ACCEPT, &LIMIT, &SUSPEND, &CLAIM, &ASSIGN]
                .iter()
                .any(|it| is(it, id))
        }),
    }
}
