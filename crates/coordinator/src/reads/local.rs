//! Serves a batch that only reads from this node's replicas, whether they lead or follow. See ADR 37.
//!
//! 1. If the batch spans shards, the versions of its keys are noted.
//! 2. Each shard's leader gives its [`ReadIndex`], a majority confirms that, and the replica here applies its log up to it.
//! 3. The commands run in order. A key that still has its version had that value when step 2 began, so all such reads share
//!    that moment. A read of a changed key is later, and only reads of the same shard may follow it.
//!
//! The remaining commands start over, or go to the leaders. After a cold value they start over, and step 2 also [fetches](Prefetch) theirs.
//!
//! Steps 1 and 3 hold the views of all the batch's shards. They open them in ascending order, so that no two threads wait for
//! each other's writers.

use std::ops::{Deref, Range};

use base::{Db, ShardId, SlotMap, Timestamp};
use commands::split::{self, Gather, Part, Route};
use commands::transaction::reads_named_keys;
use commands::{Command, Declined, Meter, ReadContext, Reply, SHORT_BYTES, short_read};
use keyspace::{Keyspace, Located, Lookups, ShardState, Sought, Version};

use super::prefetch::Prefetch;
use super::read_index::{ReadHost, ReadIndex, ReadIndexes, Source, needs_leader};
use crate::host::join;
use crate::round::no_touch;
use crate::{Freshness, Host, Replicas, View};

/// After so many attempts that met changed keys, the rest of a batch goes to the leaders.
const CONFLICTS_MAX: u32 = 3;
/// The most keys of one attempt in a cluster with several shards. All their writers wait while its views are open.
const KEYS_MAX: usize = 4096;
/// The most replies of one attempt at one shard. Further reads go to the leader, which limits them by its free memory.
const REPLY_BYTES: usize = 64 << 20;

/// The commands of a batch, and their replies so far.
pub(crate) struct Reads<'b> {
    /// In their log encoding.
    pub(crate) bytes: &'b [u8],
    pub(crate) slots: &'b SlotMap,
    pub(crate) no_touch: bool,
    pub(crate) replies: &'b mut Vec<Reply<'static>>,
}

/// The progress of one batch.
#[derive(Default)]
pub(crate) struct LocalReads {
    conflicts: u32,
    /// The shards of the current attempt, in ascending order.
    sources: Vec<Source>,
    /// The shard of each of its commands; `None` if it has several.
    routes: Vec<Option<ShardId>>,
    /// The versions of its keys in the order of the commands and their parts, unless there is one shard.
    versions: Vec<Version>,
    prefetch: Option<Box<Prefetch>>,
    /// An attempt has met a cold value.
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
    /// `None` unless each one is a read of the keys that it names.
    fn decode(mut bytes: &'b [u8]) -> Option<Calls<'b>> {
        let (mut calls, mut args) = (Vec::with_capacity(16), Vec::with_capacity(32));
        while !bytes.is_empty() {
            let start = args.len();
            let (command, db) = commands::log::decode_logged(&mut bytes, &mut args).ok()?;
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
            Sought::of_call(*db, &self.args[args.clone()])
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

    /// Its parts, if it has keys of several shards and no data flows between them.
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
    /// Forgets the batch and keeps the memory.
    pub(crate) fn clear(&mut self) {
        const KEPT: usize = 1024;
        (self.conflicts, self.prefetch, self.is_cold) = (0, None, false);
        self.sources.clear();
        self.routes.clear();
        self.routes.shrink_to(KEPT);
        self.versions.clear();
        self.versions.shrink_to(KEPT);
    }

    /// Whether no attempt has begun.
    pub(crate) fn is_new(&self) -> bool {
        self.sources.is_empty()
    }

    /// Serves what the last [`LocalReads::confirm`] allows. Returns whether another one is to follow.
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
            if !self.sources.is_empty() {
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
                    // Without a plan, the value has just arrived, or is damaged or too large.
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
            if self.sources.iter().any(|source| source.report.is_some())
                || self.prefetch.as_ref().is_some_and(|it| !it.is_submitted())
            {
                return true;
            }
        }
    }

    /// As [`LocalReads::advance`] for a stale pipeline, which goes from shard to shard afterwards: it only loads its cold values.
    pub(crate) fn warm(&mut self, reads: &Reads<'_>, replicas: &impl Replicas) -> bool {
        let is_first = self.prefetch.is_none();
        // The second plan loads what the first has fetched.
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
        self.sources.clear();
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
                // Under a lease, the round has tried already.
                true => replicas.read(only, Freshness::Linearizable).is_some(),
                false => !indexes.pays_for(self.routes.len()),
            }
        {
            return None;
        }
        let mut views = Vec::with_capacity(shards.len());
        for shard in shards {
            views.push(self.add_source(shard, replicas, indexes)?);
        }
        if views.len() > 1 {
            self.note_versions(&keys, &views);
        }
        for (source, view) in self.sources.iter_mut().zip(&views) {
            source.index = source
                .leader
                .is_none()
                .then(|| ReadIndex::leased(view))
                .flatten();
            if source.index.is_none() {
                let report = source.report.insert(view.report());
                if source.leader.is_none() {
                    source.index = Some(ReadIndex::unconfirmed(view, report)?);
                }
            }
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

    /// `None` if this node cannot serve the shard.
    fn add_source<'r, R: Replicas>(
        &mut self,
        shard: ShardId,
        replicas: &'r R,
        indexes: &ReadIndexes,
    ) -> Option<View<'r, R>> {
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
        self.sources.push(Source {
            shard,
            leader,
            report: None,
            began: Some(view.position?),
            index: None,
        });
        Some(view)
    }

    fn note_versions(&mut self, keys: &[Key<'_>], views: &[impl Deref<Target = ShardState>]) {
        let mut located = [Located::NONE; Keyspace::PREFETCHED];
        for keys in keys.chunks(Keyspace::PREFETCHED) {
            let keyspace = |at: usize| &**views[position_of(&self.sources, keys[at].0)];
            Keyspace::prefetch_across(&mut located[..keys.len()], keyspace, |at| {
                let (_, db, key) = keys[at];
                Sought { db, key, next: &[] }
            });
            for (at, (_, db, key)) in keys.iter().enumerate() {
                let (keyspace, _reuse) = (keyspace(at), located[at].reuse());
                self.versions
                    .push(keyspace.version(*db, key, keyspace.stamp()));
            }
        }
    }

    /// Step 2 for the other shards.
    pub(crate) async fn confirm(&mut self, host: &(impl Host + ReadHost), indexes: &ReadIndexes) {
        match self.prefetch.as_mut().filter(|it| !it.is_submitted()) {
            None => indexes.reach(host, &mut self.sources).await,
            Some(prefetch) => {
                Box::pin(join(
                    prefetch.submit(host),
                    indexes.reach(host, &mut self.sources),
                ))
                .await;
            }
        }
    }

    /// Step 3. `None` if another attempt would get no further.
    fn serve<R: Replicas>(
        &self,
        calls: &Calls<'_>,
        reads: &mut Reads<'_>,
        replicas: &R,
        has_missed: &mut bool,
    ) -> Option<()> {
        let view = |source: &Source| {
            let view = replicas.read(source.shard, Freshness::Stale);
            view.filter(|view| source.is_reached(view))
        };
        let views: Vec<_> = self.sources.iter().map(view).collect();
        let open = |shard| {
            let at = position_of(&self.sources, shard);
            Some((&self.sources[at], &**views[at].as_ref()?))
        };
        let mut reader = Reader {
            versions: &self.versions,
            no_touch: reads.no_touch,
            has_missed,
            short_bytes: SHORT_BYTES,
            reply_room: match views.len() {
                1 => REPLY_BYTES,
                _ => SHORT_BYTES,
            },
        };
        // The only shard that may still be read, once a read has seen a later moment.
        let mut later = (views.len() == 1).then_some(self.sources[0].shard);
        let first = reads.replies.len();
        reads.replies.reserve(self.routes.len());
        let mut located = [Located::NONE; Keyspace::PREFETCHED];
        for (done, (call, route)) in calls.from(first).zip(&self.routes).enumerate() {
            let before = Lookups::of_thread();
            let reply = match *route {
                _ if later.is_some() && later != *route => break,
                Some(shard) => {
                    let (source, keyspace) = open(shard)?;
                    if done % Keyspace::PREFETCHED == 0 {
                        let routes = &self.routes[done..];
                        let of = |at: usize| routes[at].and_then(open).map_or(keyspace, |it| it.1);
                        let count = routes.len().min(Keyspace::PREFETCHED);
                        calls.prefetch(first + done, of, &mut located[..count]);
                    }
                    let _reuse = located[done % Keyspace::PREFETCHED].reuse();
                    if later.is_none() && !reader.is_unchanged(call, source, keyspace)? {
                        later = Some(shard);
                    }
                    reader.read(call, keyspace, source.index?.now, replicas.random())?
                }
                None => {
                    let (parts, gather) = call.parts(reads.slots)?;
                    // One command judges expiry by one time.
                    let indexes = self.sources.iter().filter_map(|source| source.index);
                    let (now, random) = (indexes.map(|it| it.now).max()?, replicas.random());
                    let mut replies = Vec::with_capacity(parts.len());
                    for part in &parts {
                        let ((source, keyspace), call) = (open(part.shard)?, call.with(part));
                        if !reader.is_unchanged(call, source, keyspace)? {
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
            // Only the sum over the shards is shown, and the parts of a command count together or not at all.
            (views.iter().flatten().next()?.metrics)
                .note_lookups(Lookups::of_thread().since(before));
            reads.replies.push(reply);
        }
        Some(())
    }

    fn back_off(&self, replicas: &impl Replicas, indexes: &ReadIndexes) {
        for source in &self.sources {
            if let Some(view) = replicas.read(source.shard, Freshness::Stale)
                && !source.is_reached(&view)
            {
                let (now, lags) = (view.now().since(Timestamp::ZERO), source.index.is_some());
                indexes.backoff.start(source.shard, now, lags);
            }
        }
    }
}

fn position_of(sources: &[Source], shard: ShardId) -> usize {
    sources.partition_point(|source| source.shard < shard)
}

/// The state of step 3.
struct Reader<'r> {
    /// Those of the keys that are yet to be read.
    versions: &'r [Version],
    no_touch: bool,
    /// The last read has met a cold value.
    has_missed: &'r mut bool,
    /// How many bytes may still be looked at.
    short_bytes: usize,
    /// How many bytes of replies may still be copied.
    reply_room: usize,
}

impl Reader<'_> {
    fn is_unchanged(
        &mut self,
        call: Call<'_>,
        source: &Source,
        keyspace: &ShardState,
    ) -> Option<bool> {
        let versions = self.versions.split_off(..call.keys().count())?;
        let is_at = |(key, version): (_, &Version)| keyspace.is_at(call.db, key, *version);
        Some(keyspace.position == source.began || call.keys().zip(versions).all(is_at))
    }

    /// `None` if the read needs the leader: it is long, its key is locked or has moved, or only an entry can judge its expiry.
    fn read(
        &mut self,
        call: Call<'_>,
        keyspace: &ShardState,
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
        self.reply_room = self.reply_room.checked_sub(reply.size_bytes())?;
        Some(reply.into_owned())
    }
}
