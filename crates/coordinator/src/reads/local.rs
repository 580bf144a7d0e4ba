//! Serves a batch that only reads from this node's replicas, whether they lead or follow. See ADR 37.
//!
//! 1. If the batch spans shards, the versions of its keys are noted.
//! 2. Each shard's leader gives its read index, a majority confirms that, and the replica here applies its log up to it.
//! 3. The commands run in order. A key that still has its noted version had the same value when step 2 began, so all such reads show that
//!    one moment. A read of a key that has changed shows a later moment, so only reads of the same shard may follow it.
//!
//! The remaining commands start over at step 1, or go to the leaders. They also start over after a read has met a cold value (one on disk),
//! and step 2 then also [fetches](Prefetch) their cold values.
//!
//! Steps 1 and 3 hold read locks (*views*) on all the batch's shards. They take them in ascending order. A waiting writer blocks new
//! readers, so two threads that locked in different orders could deadlock.

use std::ops::{Deref, Range};

use base::{Db, NodeId, ShardId, SlotMap, Timestamp};
use engine::split::{self, Gather, Part, Route};
use engine::transaction::reads_named_keys;
use engine::{Command, Declined, Meter, ReadContext, Reply, SHORT_BYTES, short_read};
use keyspace::{Keyspace, Located, Lookups, PrefetchKey, ShardState, Version};

use super::prefetch::Prefetch;
use crate::futures::join;
use crate::host::Host;
use crate::read_index::{Fresh, ReadHost, ReadIndexes, ReadProof, needs_leader};
use crate::reads::no_touch;
use crate::replicas::{Freshness, Replicas, View};

/// After this many attempts that met changed keys, the rest of a batch goes to the leaders.
const CONFLICTS_MAX: u32 = 3;
/// The most keys of one attempt in a cluster with several shards. Writers of those shards wait while the attempt's views are open.
const KEYS_MAX: usize = 4096;
/// The most reply bytes of one attempt at one shard. Further reads go to the leader, which limits them by its free memory.
const REPLY_BYTES: usize = 64 << 20;

/// The commands of a batch, and their replies so far.
pub(crate) struct Reads<'b> {
    /// The commands in the log encoding.
    pub(crate) bytes: &'b [u8],
    pub(crate) slots: &'b SlotMap,
    pub(crate) no_touch: bool,
    pub(crate) replies: &'b mut Vec<Reply<'static>>,
}

/// The progress of one batch.
#[derive(Default)]
pub(crate) struct LocalReads {
    conflicts: u32,
    /// One for each shard of the current attempt, in ascending order.
    proofs: Vec<ReadProof>,
    /// The shard of each command in the attempt; `None` for a command with several.
    routes: Vec<Option<ShardId>>,
    /// The versions of the attempt's keys, in the order of the commands and their parts. Empty with one shard.
    versions: Vec<Version>,
    prefetch: Option<Box<Prefetch>>,
    /// An attempt has met a cold value, which tiering has moved to disk.
    pub(crate) is_cold: bool,
}

/// A key with its shard and database.
type Key<'k> = (ShardId, Db, &'k [u8]);

/// Decoded commands.
struct Calls<'b> {
    calls: Vec<(&'static Command, Db, Range<usize>)>,
    args: Vec<&'b [u8]>,
}

/// A command, or its part for one shard.
#[derive(Clone, Copy)]
pub(super) struct Call<'c> {
    pub(super) command: &'static Command,
    pub(super) db: Db,
    pub(super) args: &'c [&'c [u8]],
}

impl<'b> Calls<'b> {
    /// Returns `None` unless each command only reads the keys that it names.
    fn decode(mut bytes: &'b [u8]) -> Option<Calls<'b>> {
        let (mut calls, mut args) = (Vec::with_capacity(16), Vec::with_capacity(32));
        while !bytes.is_empty() {
            let start = args.len();
            let (command, db) = engine::log::decode_logged(&mut bytes, &mut args).ok()?;
            reads_named_keys(command).then_some(())?;
            calls.push((command, db, start..args.len()));
        }
        Some(Calls { calls, args })
    }

    /// Prefetches the first key of as many commands from `first` on as `located` holds, each in its keyspace.
    fn prefetch<'s>(
        &self,
        first: usize,
        keyspace: impl Fn(usize) -> &'s ShardState,
        located: &mut [Located<'b>],
    ) {
        let keyspace = |at| &**keyspace(at);
        Keyspace::prefetch_across(located, keyspace, |at| {
            let (_, db, args) = &self.calls[first + at];
            PrefetchKey::of_call(*db, &self.args[args.clone()])
        });
    }

    fn from(&self, first: usize) -> impl Iterator<Item = Call<'_>> {
        self.calls[first..].iter().map(|(command, db, args)| Call {
            command,
            db: *db,
            args: &self.args[args.clone()],
        })
    }
}

impl<'c> Call<'c> {
    fn keys(self) -> impl Iterator<Item = &'c [u8]> {
        let positions = self.command.spec.key_positions(self.args);
        positions.map(move |at| self.args[at])
    }

    /// The call's parts, if it has keys of several shards and no data flows between them.
    fn parts(self, slots: &SlotMap) -> Option<(Vec<Part<'c>>, Gather)> {
        match split::route(&self.command.spec, self.args, slots) {
            Route::Several(parts, gather) => Some((parts, gather)),
            _ => None,
        }
    }

    pub(super) fn with(self, part: &'c Part<'c>) -> Call<'c> {
        let args = &part.args;
        Call { args, ..self }
    }
}

impl LocalReads {
    /// Resets the state for the next batch, and keeps the allocations.
    pub(crate) fn clear(&mut self) {
        const KEPT: usize = 1024;
        (self.conflicts, self.prefetch, self.is_cold) = (0, None, false);
        self.proofs.clear();
        self.routes.clear();
        self.routes.shrink_to(KEPT);
        self.versions.clear();
        self.versions.shrink_to(KEPT);
    }

    /// Whether no attempt has begun.
    pub(crate) fn is_new(&self) -> bool {
        self.proofs.is_empty()
    }

    /// Serves the reads that the last [`LocalReads::confirm`] allows. Returns whether another confirmation is needed.
    pub(crate) fn advance(
        &mut self,
        mut reads: Reads<'_>,
        replicas: &impl Replicas,
        indexes: &ReadIndexes,
    ) -> bool {
        let Some(calls) = Calls::decode(reads.bytes) else {
            return false;
        };
        loop {
            if !self.proofs.is_empty() {
                let (before, mut has_missed) = (reads.replies.len(), false);
                let served = self.serve(&calls, &mut reads, replicas, &mut has_missed);
                self.is_cold |= has_missed;
                if served.is_some() {
                    self.conflicts += u32::from(reads.replies.len() < before + self.routes.len());
                } else if has_missed
                    && reads.replies.iter().map(Reply::size_bytes).sum::<usize>() < SHORT_BYTES
                {
                    self.conflicts +=
                        u32::from(reads.replies.len() == before && self.prefetch.is_some());
                    // If there is nothing to prefetch, the missed value has just been loaded, or is damaged or too large. Count that as a
                    // conflict, to limit the retries.
                    self.conflicts += u32::from(!self.plan_prefetch(&calls, &reads, replicas));
                } else {
                    self.back_off(replicas, indexes);
                    return false;
                }
                if reads.replies.len() == calls.calls.len() || self.conflicts >= CONFLICTS_MAX {
                    return false;
                }
            }
            if self.begin(&calls, &reads, replicas, indexes).is_none() {
                return false;
            }
            if self.proofs.iter().any(ReadProof::is_pending)
                || self.prefetch.as_ref().is_some_and(|it| !it.is_submitted())
            {
                return true;
            }
        }
    }

    /// Like [`LocalReads::advance`], but for a pipeline of `READONLY` reads. It answers none, and only loads their cold values, all in
    /// parallel. The pipeline then runs shard by shard.
    pub(crate) fn warm(&mut self, reads: &Reads<'_>, replicas: &impl Replicas) -> bool {
        let is_first = self.prefetch.is_none();
        // This runs twice. The first call plans the fetches, and the dry run in the second one loads the fetched values into memory.
        Calls::decode(reads.bytes).is_some_and(|calls| self.plan_prefetch(&calls, reads, replicas))
            && is_first
    }

    fn plan_prefetch(
        &mut self,
        calls: &Calls<'_>,
        reads: &Reads<'_>,
        replicas: &impl Replicas,
    ) -> bool {
        self.prefetch = Prefetch::plan(calls.from(reads.replies.len()), reads.slots, replicas);
        self.prefetch.is_some()
    }

    /// Step 1, and step 2 for the shards whose lease this node holds. `None` if the commands go to the leaders.
    fn begin<R: Replicas>(
        &mut self,
        calls: &Calls<'_>,
        reads: &Reads<'_>,
        replicas: &R,
        indexes: &ReadIndexes,
    ) -> Option<()> {
        self.proofs.clear();
        self.routes.clear();
        self.versions.clear();
        let keys = self.route(calls, reads)?;
        let mut shards: Vec<ShardId> = keys.iter().map(|(shard, ..)| *shard).collect();
        shards.extend(self.routes.first().copied().flatten());
        shards.sort_unstable();
        shards.dedup();
        if let [only] = shards[..]
            && self.prefetch.is_none()
            && match replicas.leads(only) {
                // If this node holds the lease, `Round` has already tried these reads locally, and they need the leader's queue.
                true => replicas.read(only, Freshness::Linearizable).is_some(),
                false => !indexes.pays_for(self.routes.len()),
            }
        {
            return None;
        }
        let mut views = Vec::with_capacity(shards.len());
        for &shard in &shards {
            views.push(open_view(shard, replicas, indexes)?);
        }
        if views.len() > 1 {
            self.note_versions(&keys, |shard| {
                &*views[shards.partition_point(|it| *it < shard)].1
            });
        }
        // The proofs are made once all views are open, so that they cover the noted versions of every shard.
        for (&shard, (leader, view)) in shards.iter().zip(&views) {
            self.proofs.push(match *leader {
                Some(leader) => ReadProof::at_follower(shard, leader, view.report(), view.position),
                None => ReadProof::at_leader(shard, view)?,
            });
        }
        Some(())
    }

    /// Finds the shards of the next commands. If the cluster has several, returns their keys.
    fn route<'c>(&mut self, calls: &'c Calls<'_>, reads: &Reads<'_>) -> Option<Vec<Key<'c>>> {
        let rest = calls.from(reads.replies.len());
        if reads.slots.shards() == 1 {
            self.routes.extend(rest.map(|_| Some(ShardId(0))));
            return Some(Vec::new());
        }
        let mut keys = Vec::with_capacity(calls.calls.len().min(KEYS_MAX));
        for call in rest {
            let (start, key) = (keys.len(), |key| {
                (reads.slots.owner_of_key(key), call.db, key)
            });
            keys.extend(call.keys().take(KEYS_MAX + 1).map(key));
            if keys.len() > KEYS_MAX {
                keys.truncate(start);
                break;
            }
            let (first, others) = keys[start..].split_first()?;
            let only = Some(first.0).filter(|shard| others.iter().all(|key| key.0 == *shard));
            if only.is_none() {
                keys.truncate(start);
                for part in call.parts(reads.slots)?.0 {
                    let positions = call.command.spec.key_positions(&part.args);
                    keys.extend(positions.map(|at| (part.shard, call.db, part.args[at])));
                }
            }
            self.routes.push(only);
        }
        (!keys.is_empty()).then_some(keys)
    }

    fn note_versions<'s>(
        &mut self,
        keys: &[Key<'_>],
        state_of: impl Fn(ShardId) -> &'s ShardState,
    ) {
        let mut located = [Located::NONE; Keyspace::PREFETCHED];
        for keys in keys.chunks(Keyspace::PREFETCHED) {
            let keyspace = |at: usize| &**state_of(keys[at].0);
            Keyspace::prefetch_across(&mut located[..keys.len()], keyspace, |at| {
                let (_, db, key) = keys[at];
                PrefetchKey { db, key, next: &[] }
            });
            for (at, (_, db, key)) in keys.iter().enumerate() {
                let (keyspace, _reuse) = (keyspace(at), located[at].reuse());
                self.versions
                    .push(keyspace.version(*db, key, keyspace.stamp()));
            }
        }
    }

    /// Step 2 for the shards whose lease this node does not hold. Meanwhile it fetches any cold values.
    pub(crate) async fn confirm(&mut self, host: &(impl Host + ReadHost), indexes: &ReadIndexes) {
        match self.prefetch.as_mut().filter(|it| !it.is_submitted()) {
            None => indexes.confirm(host, &mut self.proofs).await,
            Some(prefetch) => {
                Box::pin(join(
                    prefetch.submit(host),
                    indexes.confirm(host, &mut self.proofs),
                ))
                .await;
            }
        }
    }

    /// Step 3. Returns `None` if a read cannot be served here. If the reason is a cold value, `has_missed` is set too.
    fn serve<R: Replicas>(
        &self,
        calls: &Calls<'_>,
        reads: &mut Reads<'_>,
        replicas: &R,
        has_missed: &mut bool,
    ) -> Option<()> {
        let view = |proof: &ReadProof| proof.check(replicas.read(proof.shard, Freshness::Stale)?);
        let views: Vec<_> = self.proofs.iter().map(view).collect();
        let open = |shard| views[self.proofs.partition_point(|it| it.shard < shard)].as_ref();
        let mut reader = Reader {
            versions: &self.versions,
            no_touch: reads.no_touch,
            has_missed,
            short_bytes: SHORT_BYTES,
            reply_budget: match views.len() {
                1 => REPLY_BYTES,
                _ => SHORT_BYTES,
            },
        };
        // Once a read has met a changed key, and so shown a later moment, this is its shard: the only one that may still be read.
        let mut later = (views.len() == 1).then_some(self.proofs[0].shard);
        let first = reads.replies.len();
        reads.replies.reserve(self.routes.len());
        let mut located = [Located::NONE; Keyspace::PREFETCHED];
        for (done, (call, route)) in calls.from(first).zip(&self.routes).enumerate() {
            let before = Lookups::of_thread();
            let reply = match *route {
                _ if later.is_some() && later != *route => break,
                Some(shard) => {
                    let keyspace = open(shard)?;
                    if done % Keyspace::PREFETCHED == 0 {
                        let routes = &self.routes[done..];
                        let of = |at: usize| &**routes[at].and_then(open).unwrap_or(keyspace);
                        let count = routes.len().min(Keyspace::PREFETCHED);
                        calls.prefetch(first + done, of, &mut located[..count]);
                    }
                    let _reuse = located[done % Keyspace::PREFETCHED].reuse();
                    if later.is_none() && !reader.is_unchanged(call, keyspace)? {
                        later = Some(shard);
                    }
                    reader.read(call, keyspace, keyspace.now, replicas.random())?
                }
                None => {
                    let (parts, gather) = call.parts(reads.slots)?;
                    // All parts of one command judge expiry by the same time: the latest among the leaders' times.
                    let times = self.proofs.iter().filter_map(ReadProof::confirmed_time);
                    let (now, random) = (times.max()?, replicas.random());
                    let mut replies = Vec::with_capacity(parts.len());
                    for part in &parts {
                        let (keyspace, call) = (open(part.shard)?, call.with(part));
                        if !reader.is_unchanged(call, keyspace)? {
                            return Some(());
                        }
                        replies.push((
                            part.places.clone(),
                            reader.read(call, keyspace, now, random)?,
                        ));
                    }
                    gather.gather(replies, random)
                }
            };
            // Count the lookups only once the whole command has its reply. Any shard's metrics will do, since only their sum is shown.
            (views.iter().flatten().next()?.metrics)
                .note_lookups(Lookups::of_thread().since(before));
            reads.replies.push(reply);
        }
        Some(())
    }

    fn back_off(&self, replicas: &impl Replicas, indexes: &ReadIndexes) {
        for proof in &self.proofs {
            if let Some(view) = replicas.read(proof.shard, Freshness::Stale)
                && proof.check(&*view).is_none()
            {
                let (now, lags) = (view.now().since(Timestamp::ZERO), proof.is_confirmed());
                indexes.backoff.start(proof.shard, now, lags);
            }
        }
    }
}

/// Opens a shard's view, and returns it with the leader if that is another node. `None` if this node cannot serve the shard.
fn open_view<'r, R: Replicas>(
    shard: ShardId,
    replicas: &'r R,
    indexes: &ReadIndexes,
) -> Option<(Option<NodeId>, View<'r, R>)> {
    let (leader, leased) = match replicas.leads(shard) {
        true => (None, replicas.read(shard, Freshness::Linearizable)),
        false => (Some(replicas.leader(shard)?), None),
    };
    let is_leased = leased.is_some();
    let view = leased.or_else(|| replicas.read(shard, Freshness::Stale))?;
    let backs_off = || (indexes.backoff).is_active(shard, view.now().since(Timestamp::ZERO));
    if leader.is_some() && needs_leader(&view) || !is_leased && backs_off() {
        return None;
    }
    view.position.is_some().then_some((leader, view))
}

/// The state of step 3.
struct Reader<'r> {
    /// The noted versions of the keys that are yet to be read.
    versions: &'r [Version],
    no_touch: bool,
    /// The last read has met a cold value.
    has_missed: &'r mut bool,
    /// The remaining budget of bytes that reads may examine.
    short_bytes: usize,
    /// The remaining budget of reply bytes.
    reply_budget: usize,
}

impl Reader<'_> {
    fn is_unchanged(
        &mut self,
        call: Call<'_>,
        keyspace: &Fresh<impl Deref<Target = ShardState>>,
    ) -> Option<bool> {
        let versions = self.versions.split_off(..call.keys().count())?;
        let is_at = |(key, version): (_, &Version)| keyspace.is_at(call.db, key, *version);
        Some(!keyspace.has_advanced || call.keys().zip(versions).all(is_at))
    }

    /// Runs one read. Returns `None` if it needs the leader: it is long, its key is locked or has moved, or only a log entry can decide
    /// whether the key has expired.
    fn read(
        &mut self,
        call: Call<'_>,
        keyspace: &Fresh<impl Deref<Target = ShardState>>,
        now: Timestamp,
        random: u64,
    ) -> Option<Reply<'static>> {
        let Call { command, db, args } = call;
        let _no_touch = no_touch(self.no_touch, command);
        let now = now.max(keyspace.stamp());
        let meter = Meter::default();
        let context = ReadContext::new(db, now, random, &meter);
        let reply = short_read(keyspace, (command, args), context, &mut self.short_bytes);
        *self.has_missed = matches!(reply, Err(Declined::Cold));
        let reply = reply.ok()?;
        self.reply_budget = self.reply_budget.checked_sub(reply.size_bytes())?;
        Some(reply.into_owned())
    }
}
