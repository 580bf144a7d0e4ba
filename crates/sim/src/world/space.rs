//! Which shards lack disk space, judged by the logs of their voters and never by a refusal. A request may fail after the faults
//! only if it needs such a shard, and a resize may wait only for one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use base::{NodeId, ShardId, SlotMap};
use cluster_map::{ClusterMap, Work};
use engine::cross::runs_script;
use keyspace::ShardState;
use shard::{Priority, Shard};

use super::{Site, World};
use crate::network::Machine;
use crate::op::Words;
use crate::process::Process;

/// A leader hears within so many heartbeats that a follower has space again.
const HEARD_WITHIN: u32 = 2;
/// More than a message takes beside its entries, and an entry beside its payload.
const MESSAGE_BYTES: usize = 48;
const ENTRY_BYTES: usize = 30;
/// More than the payload of a release takes.
const RELEASE_BYTES: usize = 80;
/// The space for requests is measured in such steps, up to the size of the largest.
const ROOM_STEP_BYTES: usize = 256;
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// What a shard cannot do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Shortage {
    /// The log of its leader is not full, but lacks the space for a write of at least this size.
    LargeWrites(Reverse<usize>),
    /// The disk of its leader is full, or those of a majority are.
    Writes,
    /// They cannot even append a new leader's first entry or the release of a lock. Or the shard holds a lock that only such a
    /// shard can resolve.
    Reads,
}

/// The time in which a shard had a shortage and the same slots.
#[derive(Debug)]
struct Period {
    shard: ShardId,
    shortage: Shortage,
    slots: SlotMap,
    /// If set, these are the slots by which that node still routes. The shard must log a write to report that its slot has moved.
    cached_by: Option<Machine>,
    last: Duration,
}

/// The shortages since the faults ended.
#[derive(Debug, Default)]
pub(super) struct Shortages {
    periods: Vec<Period>,
    /// How long resizes have waited for full disks.
    pub(super) resize_waited: Duration,
}

impl Shortages {
    fn note(&mut self, new: Period) {
        let is_same = |it: &&mut Period| {
            (it.shard, it.shortage, it.cached_by) == (new.shard, new.shortage, new.cached_by)
                && it.slots == new.slots
        };
        match self.periods.iter_mut().rev().find(is_same) {
            Some(known) => known.last = new.last,
            None => self.periods.push(new),
        }
    }

    /// The periods with at least that shortage that lasted until `since` or later.
    fn since(&self, shortage: Shortage, since: Duration) -> impl Iterator<Item = &Period> {
        let periods = self.periods.iter();
        periods.filter(move |it| it.shortage >= shortage && it.last >= since)
    }

    /// Whether these commands, sent to that machine, need a shard that could not serve them at `called` or later.
    pub(super) fn excuse(&self, machine: Machine, called: Duration, commands: &[Words]) -> bool {
        let size: usize = commands.iter().flatten().map(|word| word.len() + 1).sum();
        // Even a transaction that only reads takes locks after a conflict.
        let is_atomic = commands.iter().any(|words| words[0] == b"exec");
        commands.iter().any(|words| {
            let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let (shortage, keys) = match args[0] {
                b"multi" | b"exec" | b"select" | b"unwatch" | b"discard" => return false,
                b"watch" => (Shortage::Reads, args[1..].to_vec()),
                _ => needs(&args),
            };
            let shortage = match is_atomic || shortage == Shortage::Writes {
                true => Shortage::LargeWrites(Reverse(size + ROOM_STEP_BYTES - 1)),
                false => shortage,
            };
            self.since(shortage, called).any(|period| {
                let is_owned = |key: &&[u8]| period.slots.owner_of_key(key) == period.shard;
                period.cached_by.is_none_or(|it| it == machine)
                    && (keys.is_empty() || keys.iter().any(is_owned))
            })
        })
    }

    /// When shard 0 was last unable to change the cluster map.
    pub(super) fn last_of_map(&self) -> Option<Duration> {
        let periods = self.since(Shortage::Writes, Duration::ZERO);
        let periods = periods.filter(|it| it.shard == ShardId(0));
        periods.map(|it| it.last).max()
    }
}

/// The least shortage that stops a command, and its keys; none if it may need any shard.
fn needs<'a>(args: &'a [&'a [u8]]) -> (Shortage, Vec<&'a [u8]>) {
    let Some(command) = engine::by_name(args[0]).filter(|it| it.spec.check(args).is_ok()) else {
        return (Shortage::Writes, Vec::new());
    };
    let positions = command.spec.key_positions(args);
    let keys: Vec<&[u8]> = positions.map(|at| args[at]).collect();
    let is_pattern =
        |arg: &&[u8]| arg.eq_ignore_ascii_case(b"by") || arg.eq_ignore_ascii_case(b"get");
    let has_patterns = command.spec.name.starts_with("sort") && args.iter().any(is_pattern);
    if runs_script(&command.spec) || has_patterns {
        // It may use keys that it does not declare.
        (Shortage::Writes, Vec::new())
    } else if command.handler.is_write() || keys.len() != 1 {
        // A read of several shards takes locks after a conflict.
        (Shortage::Writes, keys)
    } else {
        (Shortage::Reads, keys)
    }
}

impl World {
    /// Records the present shortages. Call it after every event.
    pub(super) fn note_shortages(&mut self) {
        let now = self.scene.now();
        if now < self.plan.turmoil.1 {
            return;
        }
        let mut found = Vec::new();
        for process in self.sites.iter().filter_map(|site| site.process.as_ref()) {
            let lacks = |bytes: &usize| !process.log_has_room(*bytes, Priority::Data);
            let mut sizes = (ROOM_STEP_BYTES..=REQUEST_BYTES_MAX).step_by(ROOM_STEP_BYTES);
            if lacks(&REQUEST_BYTES_MAX)
                && !process.log_is_full()
                && let Some(bytes) = sizes.find(lacks)
            {
                let shortage = Shortage::LargeWrites(Reverse(bytes));
                for (replica, keyspace) in process.replicas().filter(|it| it.0.is_leader()) {
                    found.extend(self.periods(replica.id(), keyspace, shortage));
                }
            }
        }
        if self.sites.iter().any(|site| self.is_full(site)) {
            found.extend(self.periods_of_full_logs());
        }
        (found.into_iter()).for_each(|period| self.shortages.note(period));
    }

    fn periods_of_full_logs(&self) -> Vec<Period> {
        let newest = self.newest_replicas();
        let own: BTreeMap<ShardId, Shortage> = (newest.iter())
            .filter_map(|(shard, (replica, _))| Some((*shard, self.shortage(replica)?)))
            .collect();
        let mut found = Vec::new();
        for (shard, (_, keyspace)) in newest {
            let mut homes = keyspace.locks.holders().map(|holder| holder.id.home);
            let is_locked = homes.any(|home| own.get(&home) == Some(&Shortage::Reads));
            let worst = own
                .get(&shard)
                .copied()
                .max(is_locked.then_some(Shortage::Reads));
            found.extend(
                worst
                    .into_iter()
                    .flat_map(|it| self.periods(shard, keyspace, it)),
            );
        }
        found
    }

    /// A present shortage, with the shard's slots and with each other map by which a node routes.
    fn periods(&self, shard: ShardId, keyspace: &ShardState, shortage: Shortage) -> Vec<Period> {
        let cached = self.sites.iter().filter_map(|site| {
            let slots = site.process.as_ref()?.slot_map();
            (slots != *keyspace.slots.map()).then_some((slots, Some(site.machine)))
        });
        let maps = cached.chain([(keyspace.slots.map().clone(), None)]);
        let period = |(slots, cached_by)| Period {
            shard,
            shortage,
            slots,
            cached_by,
            last: self.scene.now(),
        };
        maps.map(period).collect()
    }

    /// If a resize needs full disks, counts `interval` as spent waiting. Once the clients are done, an operator enlarges them.
    pub(super) fn relieve_resize(&mut self, interval: Duration) {
        let now = self.scene.now();
        let Some(map) = self.newest_map() else { return };
        let needed = self.needed_by_resize(map, now.saturating_sub(interval));
        let is_awaited = |site: &&Site| {
            site.node.is_some_and(|node| needed.contains(&node)) && self.is_full(site)
        };
        let awaited = self.sites.iter().filter(is_awaited);
        let awaited: Vec<_> = awaited.map(|site| site.machine).collect();
        if !awaited.is_empty() {
            self.shortages.resize_waited += interval;
        }
        for machine in awaited.into_iter().filter(|_| now >= self.plan.quiet_end()) {
            self.scene
                .note(|| format!("m{} gets a larger disk", machine.0));
            self.sites[machine.index()].disk.set_size(None);
        }
    }

    /// The nodes of the shard that is to get slots, and of the shards that the next step writes to and that lack space.
    fn needed_by_resize(&self, map: &ClusterMap, since: Duration) -> Vec<NodeId> {
        let Some(resize) = map.resize() else {
            return Vec::new();
        };
        let moving = match resize.task.map(|task| task.work) {
            Some(Work::Move(moving)) => Some(moving),
            Some(_) => None,
            None => resize
                .remaining
                .first()
                .copied()
                .filter(|_| resize.is_equipped),
        };
        let short = self
            .shortages
            .since(Shortage::Writes, since)
            .map(|period| period.shard);
        let short =
            short.filter(|shard| moving.is_none_or(|it| [ShardId(0), it.from].contains(shard)));
        let shards = short.chain(moving.map(|it| it.to));
        let placements = shards.flat_map(|shard| map.placements_of(shard));
        placements.map(|(_, placement)| placement.node).collect()
    }

    /// Whether the log is full, or was so recently that a leader may not know better.
    fn is_full(&self, site: &Site) -> bool {
        let heard_within = HEARD_WITHIN * self.settings.heartbeat;
        site.process.as_ref().is_some_and(|process| {
            let is_recent = |at| self.scene.now() <= at + heard_within;
            process.log_is_full() || process.was_full_at.is_some_and(is_recent)
        })
    }

    /// The leader of each shard, or else the replica with the highest term and the longest log.
    fn newest_replicas(&self) -> BTreeMap<ShardId, (&Shard, &ShardState)> {
        let processes = self.sites.iter().filter_map(|site| site.process.as_ref());
        let mut all: Vec<_> = processes.flat_map(Process::replicas).collect();
        all.sort_by_key(|(it, _)| (it.term(), it.is_leader(), it.last_index()));
        all.into_iter().map(|it| (it.0.id(), it)).collect()
    }

    fn shortage(&self, newest: &Shard) -> Option<Shortage> {
        let voters = || {
            newest.membership().voters().map(|voter| {
                let mut sites = self.sites.iter();
                let site = sites.find(|it| it.node == Some(voter.node) && it.process.is_some());
                (voter.replica == newest.replica(), site)
            })
        };
        let lacks = |is_short: &dyn Fn(&Site) -> bool| {
            let short = || voters().filter(|(_, site)| site.is_some_and(is_short));
            let able = voters().filter(|(_, site)| site.is_some_and(|it| !is_short(it)));
            short().any(|(is_newest, _)| is_newest && newest.is_leader())
                || short().next().is_some() && 2 * able.count() <= voters().count()
        };
        let is_exhausted = |site: &Site| {
            let process = site.process.as_ref();
            process.is_some_and(|process| !can_recover(process, newest))
        };
        if lacks(&is_exhausted) {
            Some(Shortage::Reads)
        } else {
            lacks(&|site| self.is_full(site)).then_some(Shortage::Writes)
        }
    }
}

/// Whether a node can append what it lacks of the `newest` log, and then a release.
fn can_recover(process: &Process, newest: &Shard) -> bool {
    if process.log_has_room(0, Priority::Freeing) {
        return true;
    }
    let Some(own) = process
        .shard(newest.id())
        .and_then(|(turn, _)| turn.shard())
    else {
        return false;
    };
    let term = |shard: &Shard, index| shard.entry(index).map(|(term, _)| term);
    let lacking = (own.committed() + 1..=newest.last_index())
        .filter(|index| *index > own.last_index() || term(own, *index) != term(newest, *index))
        .map(|index| Some(ENTRY_BYTES + newest.entry(index)?.1.len()));
    let fits =
        |bytes| process.log_has_room(MESSAGE_BYTES + bytes + RELEASE_BYTES, Priority::Recovery);
    lacking.sum::<Option<usize>>().is_some_and(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_that_need_the_shard_are_excused() {
        let at = Duration::from_secs;
        let is_excused = |shortage, text: &str, called| {
            let mut shortages = Shortages::default();
            // It has `b`, and not `a`.
            shortages.note(Period {
                shard: ShardId(0),
                shortage,
                slots: SlotMap::even(2),
                cached_by: None,
                last: at(5),
            });
            let words = |command: &str| command.split(' ').map(Into::into).collect();
            let commands: Vec<Words> = text.split(';').map(words).collect();
            shortages.excuse(Machine(0), at(called), &commands)
        };
        for (text, by_writes, by_reads) in [
            ("get b", false, true),
            ("set b 1", true, true),
            ("get a;set a 1", false, false),
            ("multi;set a 1;exec", false, false),
            ("multi;get a;get b;exec", true, true),
            ("flushdb", true, true),
            ("sort a", false, false),
            ("sort a get *", true, true),
        ] {
            assert_eq!(is_excused(Shortage::Writes, text, 5), by_writes, "{text}");
            assert_eq!(is_excused(Shortage::Reads, text, 5), by_reads, "{text}");
            assert!(!is_excused(Shortage::Reads, text, 6), "{text}");
            let large = |bytes| is_excused(Shortage::LargeWrites(Reverse(bytes)), text, 5);
            assert_eq!([256, 512].map(large), [by_writes, false], "{text}");
        }
    }
}
