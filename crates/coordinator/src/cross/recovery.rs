//! Finishes or aborts transactions that have outlived their timeout, and drops decisions that are no longer needed.
//!
//! There are two commit protocols. Either one participant, the *home*, decides the transaction, or all participants *vote*, and the first
//! to run it decides. A *decision* is a shard's record of a commit, which it keeps until no participant can need it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{Db, Format, ShardId};
use engine::WriteContext;
use engine::cross::Outcome;
use engine::cross::commit::{RUN, Run, Standing};
use engine::cross::protocol::{self, AWAIT, COMMIT, FORGET, HOLDING, RELEASE, RESOLVE};
use keyspace::{Decision, ShardState, TransactionId};

use super::commit::{seal, with_ids};
use super::transaction::TIMEOUT_MS;
use super::{ask, ask_all, request, send, send_all};
use crate::futures::{InFlight, join, join_all};
use crate::host::{Event, Host};
use crate::replicas::{Freshness, Replicas};

/// Watches the shards that this node leads.
#[derive(Default)]
pub struct Recovery {
    /// The recovery deadline of each transaction on a shard, with its renewal count. A further renewal resets the deadline.
    due: BTreeMap<(ShardId, TransactionId), (Duration, u64)>,
    /// For each transaction whose timeout is longer than the usual `TIMEOUT_MS`: when this node first saw its current renewal count on a
    /// local replica, and that count.
    seen: BTreeMap<(ShardId, TransactionId), (Duration, u64)>,
    /// For each decision of a transaction with votes: when recovery may drop it, in case its coordinator never does.
    decided: BTreeMap<(ShardId, TransactionId), Duration>,
    /// When decisions are checked next. A check takes a read at each participant, which may be slow.
    next_probe: Duration,
}

/// The recovery work that one inspection of the shards has found.
#[derive(Default)]
pub struct Sweep {
    /// The overdue transactions that one participant (the *home*) decides, with the shards that hold them.
    overdue: BTreeMap<TransactionId, Vec<ShardId>>,
    /// The overdue transactions that are decided by votes, each with a shard that holds it and the participants known to that shard.
    voted: Vec<(TransactionId, ShardId, Vec<ShardId>)>,
    /// For each shard that this node leads, the decisions that may be ready to drop, each with the participants to ask first.
    decided: Vec<(ShardId, Vec<Decided>)>,
}

type Decided = (TransactionId, Vec<ShardId>);

impl Recovery {
    /// The interval between two inspections.
    pub const INTERVAL: Duration = Duration::from_millis(250);

    /// The pause before a sweep is repeated that may have failed.
    const RETRY: Duration = Duration::from_secs(1);

    /// How long a former leader remembers an overdue transaction, in case it leads again.
    const KEPT: Duration = Duration::from_secs(5);

    /// How long a coordinator can ask for the outcome and the replies of a transaction, for example after its process was paused.
    const DECISION_KEPT: Duration = Duration::from_secs(10);

    /// Inspects the local replicas, and returns the work that is due, if any. `now` is monotonic. Sweeps may overlap.
    pub fn inspect(&mut self, replicas: &impl Replicas, now: Duration) -> Option<Sweep> {
        // Inspect even a single shard: it can still get a lock from a node that does not know yet that the other shards were removed.
        let (mut sweep, before) = (Sweep::default(), std::mem::take(&mut self.due));
        // The deadlines of decisions are tracked on followers too, so that a change of leader does not restart them.
        let decided_before = std::mem::take(&mut self.decided);
        let seen_before = std::mem::take(&mut self.seen);
        let probes = now >= self.next_probe;
        if probes {
            self.next_probe = now + Recovery::RETRY;
        }
        for shard in (0..replicas.shards()).map(ShardId) {
            let own = before.iter().filter(|((of, _), _)| *of == shard);
            let view = replicas.read(shard, Freshness::Estimate);
            let of_votes = view.iter().flat_map(|view| &view.locks.decisions);
            for (id, _) in of_votes.filter(|(_, decision)| decision.skipped.is_some()) {
                let due = decided_before.get(&(shard, *id)).copied();
                self.decided
                    .insert((shard, *id), due.unwrap_or(now + Recovery::DECISION_KEPT));
            }
            let holders = view.iter().flat_map(|view| view.locks.holders());
            for holder in holders.filter(|it| it.timeout_ms > TIMEOUT_MS) {
                let seen = seen_before
                    .get(&(shard, holder.id))
                    .filter(|it| it.1 == holder.renewals);
                self.seen.insert(
                    (shard, holder.id),
                    seen.copied().unwrap_or((now, holder.renewals)),
                );
            }
            if view.is_none() {
                self.seen
                    .extend(seen_before.iter().filter(|((of, _), _)| *of == shard));
                self.decided
                    .extend(decided_before.iter().filter(|((of, _), _)| *of == shard));
            }
            if !replicas.leads(shard) {
                // A former leader keeps its deadlines for a while. Otherwise a leadership that keeps changing hands would restart them for
                // ever.
                self.due
                    .extend(own.filter(|(_, (due, _))| now < *due + Recovery::KEPT));
                continue;
            }
            let Some(view) = view else {
                // A worker thread is running a slow command on the keyspace, so no coordinator can proceed. Postpone the deadlines by this
                // interval.
                let later = own
                    .map(|(key, (due, renewals))| (*key, (*due + Recovery::INTERVAL, *renewals)));
                self.due.extend(later);
                continue;
            };
            // While a worker thread runs a slow read, the coordinators' renewals are delayed too. So postpone the deadlines, but only by
            // part of the interval, or continuous reads would keep a dead coordinator's locks forever.
            let excused = Recovery::INTERVAL * 3 / 4 * u32::from(replicas.has_job(shard));
            for holder in view.locks.holders() {
                // The timeout runs from when this node first saw the transaction, even as a follower. But a new leader waits at least the
                // usual `TIMEOUT_MS`, so that the coordinator has time to find it.
                let since = self.seen.get(&(shard, holder.id)).map_or(now, |it| it.0);
                let [own, least] = [holder.timeout_ms, holder.timeout_ms.min(TIMEOUT_MS)]
                    .map(Duration::from_millis);
                let timeout = (since + own).max(now + least);
                let mut due = match before.get(&(shard, holder.id)) {
                    Some((due, renewals)) if *renewals == holder.renewals => *due + excused,
                    _ => timeout,
                };
                if now >= due {
                    match &holder.vote {
                        Some(vote) => sweep.voted.push((holder.id, shard, vote.shards.clone())),
                        None => sweep.overdue.entry(holder.id).or_default().push(shard),
                    }
                    due = now + Recovery::RETRY;
                }
                self.due.insert((shard, holder.id), (due, holder.renewals));
            }
            let decisions = view.locks.decisions.iter();
            let decisions = decisions.filter(|(id, _)| {
                probes && (self.decided.get(&(shard, **id))).is_none_or(|due| *due <= now)
            });
            let decisions: Vec<_> = decisions
                .map(|(id, decision)| (*id, decision.shards.clone()))
                .collect();
            if !decisions.is_empty() {
                sweep.decided.push((shard, decisions));
            }
        }
        (!sweep.overdue.is_empty() || !sweep.voted.is_empty() || !sweep.decided.is_empty())
            .then_some(sweep)
    }
}

impl Sweep {
    /// Performs the recovery. After a failure, a later sweep tries again.
    pub async fn run(self, host: &impl Host) {
        let of_homes = (self.overdue.iter()).map(|(id, shards)| resolve(host, *id, shards));
        let of_votes = (self.voted.iter()).map(|(id, shard, all)| settle(host, *id, *shard, all));
        join(join_all(of_homes), join_all(of_votes)).await;
        // A decision can be dropped once no participant holds the transaction. Each had prepared it before the decision, so one that no
        // longer holds it has committed.
        let participants = self
            .decided
            .iter()
            .flat_map(|(_, decisions)| decisions)
            .flat_map(|(_, shards)| shards);
        let participants: BTreeSet<ShardId> = participants.copied().collect();
        let requests = participants
            .into_iter()
            .map(|shard| (shard, request(&HOLDING, &[])));
        let held = ask_all(host, &HOLDING, requests.collect()).await;
        let held = held.filter_map(|(shard, outcome)| match outcome {
            Ok(Outcome::Holders(ids)) => Some((shard, BTreeSet::from_iter(ids))),
            _ => None,
        });
        let held: BTreeMap<ShardId, BTreeSet<TransactionId>> = held.collect();
        let forgets = self.decided.iter().filter_map(|(home, decisions)| {
            let done = decisions.iter().filter(|(id, shards)| {
                shards
                    .iter()
                    .all(|shard| held.get(shard).is_some_and(|ids| !ids.contains(id)))
            });
            let ids = protocol::ids_argument(done.map(|(id, _)| *id));
            (!ids.is_empty()).then(|| (*home, request(&FORGET, &ids)))
        });
        send_all(host, forgets.collect()).await;
    }
}

/// Ends the transactions of a stopped node's shard, as a `Sweep` would. `decisions` are those of all shards.
pub fn settle_stopped(
    state: &mut ShardState,
    format: Format,
    decisions: &BTreeMap<TransactionId, Decision>,
) {
    state.set_format(format);
    for id in Vec::from_iter(state.locks.holders().map(|holder| holder.id)) {
        let (command, argument) = match decisions.get(&id).map(|it| (it.time, it.skipped.clone())) {
            Some((time, Some(skipped))) => (&RUN, Run { id, time, skipped }.encode(true, &[])),
            Some((time, None)) => (&COMMIT, protocol::commit_argument(id, time)),
            None => (&RELEASE, protocol::ids_argument([id])),
        };
        let (db, stamp) = (Db::default(), state.stamp());
        let args = [command.spec.name.as_bytes(), &argument];
        engine::apply(
            state,
            command,
            &args,
            WriteContext::new(db, stamp, 0, &engine::Meter::default()),
        );
    }
    state.reset_format();
}

/// Recovers a transaction with votes. It first sends `SEAL` to all `participants`, so that a late commit from the coordinator is refused.
/// If any of them has committed the transaction, `shard` runs it too; if none has, `shard` releases it.
async fn settle(host: &impl Host, id: TransactionId, shard: ShardId, participants: &[ShardId]) {
    host.note(Event::Recovered);
    // `shard` has not voted, so the transaction was only queued for locks, and the seal ends it. If it has voted just now, the next sweep
    // does.
    if participants.is_empty() {
        seal(host, shard, id).await;
        return;
    }
    let mut seals: InFlight<_> = participants.iter().map(|it| seal(host, *it, id)).collect();
    let mut is_aborted = true;
    while !seals.is_empty() {
        for standing in seals.next().await {
            match standing {
                Some(Standing::Decided(run)) => {
                    // Wait briefly for the coordinator's own `RUN`. The coordinator may only be slow, and could not get large replies
                    // later, since shards do not keep those.
                    let awaited = request(&AWAIT, &protocol::await_argument(id, false));
                    send(host, shard, awaited).await.ok();
                    send(host, shard, request(&RUN, &run.encode(true, &[])))
                        .await
                        .ok();
                    return;
                }
                Some(Standing::Sealed | Standing::Absent(_)) => {}
                Some(Standing::Applied(_)) | None => is_aborted = false,
            }
        }
    }
    if is_aborted {
        send(host, shard, with_ids(&RELEASE, [id])).await.ok();
    }
}

/// Recovers a transaction that its home decides. Asks the home for the outcome, which makes the home abort it if it is undecided, and
/// passes the outcome on to these participants.
///
/// Before it sends `COMMIT`, it waits briefly for the coordinator to do so. The coordinator may only be slow, and it cannot answer its
/// client without the replies to its own `COMMIT`.
async fn resolve(host: &impl Host, id: TransactionId, shards: &[ShardId]) {
    let (command, argument) =
        match ask(host, id.home, &RESOLVE, &protocol::ids_argument([id])).await {
            Ok(Outcome::Committed(time)) => (&COMMIT, protocol::commit_argument(id, time)),
            Ok(Outcome::Absent) => (&RELEASE, protocol::ids_argument([id])),
            _ => return,
        };
    host.note(Event::Recovered);
    let others = shards.iter().filter(|shard| **shard != id.home);
    let to_others = |command, argument: &[u8]| {
        let requests = others
            .clone()
            .map(|shard| (*shard, request(command, argument)));
        send_all(host, requests.collect())
    };
    if command.id == COMMIT.id {
        to_others(&AWAIT, &protocol::await_argument(id, false)).await;
    }
    to_others(command, &argument).await;
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use base::{Clock, SlotMap, Timestamp};
    use keyspace::Claim;
    use node::Lease;

    use super::*;
    use crate::View;

    /// A mock node that leads shard 0 while its first flag is set, and runs a slow read while the second is. It has no replica of shard 1.
    struct Node(ShardState, Lease, bool, bool);

    struct Stopped;

    impl Clock for Stopped {
        fn now(&self) -> Timestamp {
            Timestamp::ZERO
        }
        fn monotonic(&self) -> Duration {
            Duration::ZERO
        }
    }

    impl Replicas for Node {
        type Guard<'r> = &'r ShardState;
        type Clock = Stopped;

        fn shards(&self) -> u32 {
            2
        }
        fn slot_map(&self) -> Rc<SlotMap> {
            Rc::new(SlotMap::even(2))
        }
        fn unavailable(&self) -> String {
            String::new()
        }
        fn format(&self) -> Format {
            Format::LATEST
        }
        fn leads(&self, shard: ShardId) -> bool {
            shard.0 == 0 && self.2
        }
        fn leader(&self, shard: ShardId) -> Option<base::NodeId> {
            self.leads(shard).then_some(base::NodeId(1))
        }
        fn read(&self, _: ShardId, _: Freshness) -> Option<View<'_, Self>> {
            Some(self.1.read_stale(&self.0, Stopped))
        }
        fn has_job(&self, _: ShardId) -> bool {
            self.3
        }
        fn random(&self) -> u64 {
            0
        }
    }

    fn id(home: u32) -> TransactionId {
        TransactionId {
            nonce: 1,
            home: ShardId(home),
            epoch: 0,
        }
    }

    impl Node {
        /// A node with a transaction whose home is shard 1.
        fn with_lock() -> Node {
            Node::with_lock_for(1500)
        }

        fn with_lock_for(timeout_ms: u64) -> Node {
            let mut keyspace = ShardState::new(1);
            keyspace.set_format(Format::V2);
            let lock = protocol::lock_argument(id(1), timeout_ms, &Claim::default());
            let meter = engine::Meter::default();
            let context = WriteContext::new(Db::default(), Timestamp::ZERO, 0, &meter);
            engine::apply(&mut keyspace, &protocol::LOCK, &[b"lock", &lock], context);
            Node(keyspace, Lease::default(), true, false)
        }
    }

    #[test]
    fn other_shards_are_asked_once_a_second() {
        let (mut node, mut recovery) = (Node::with_lock(), Recovery::default());
        let decision = Decision {
            time: Timestamp::ZERO,
            shards: vec![ShardId(1)],
            skipped: None,
        };
        node.0.locks.decisions.insert(id(0), decision);
        let (mut resolved, mut checked) = (Vec::new(), Vec::new());
        for ms in (0..3000).step_by(250) {
            let sweep = recovery
                .inspect(&node, Duration::from_millis(ms))
                .unwrap_or_default();
            resolved.extend(sweep.overdue.keys().map(|_| ms));
            checked.extend(sweep.decided.iter().map(|_| ms));
        }
        assert_eq!((resolved, checked), (vec![1500, 2500], vec![0, 1000, 2000]));
    }

    #[test]
    fn a_leadership_that_comes_and_goes_keeps_its_timeouts() {
        let (mut node, mut recovery) = (Node::with_lock(), Recovery::default());
        let first_resolved = (0..9000).step_by(250).find(|ms| {
            node.2 = ms % 1000 < 500;
            recovery
                .inspect(&node, Duration::from_millis(*ms))
                .is_some()
        });
        assert_eq!(first_resolved, Some(2000));
    }

    #[test]
    fn a_new_leader_does_not_restart_a_long_timeout() {
        for (elected, expected) in [(1000, 6000), (5500, 7000), (20_000, 21_500)] {
            let (mut node, mut recovery) = (Node::with_lock_for(6000), Recovery::default());
            let first_resolved = (0..30_000).step_by(250).find(|ms| {
                node.2 = *ms >= elected;
                recovery
                    .inspect(&node, Duration::from_millis(*ms))
                    .is_some()
            });
            assert_eq!(first_resolved, Some(expected));
        }
    }

    #[test]
    fn slow_reads_delay_the_timeout_and_do_not_stop_it() {
        let (mut node, mut recovery) = (Node::with_lock(), Recovery::default());
        node.3 = true;
        let is_resolved = |ms: &u64| {
            recovery
                .inspect(&node, Duration::from_millis(*ms))
                .is_some()
        };
        assert_eq!((0..9000).step_by(250).find(is_resolved), Some(6000));
    }

    #[test]
    fn a_renewal_restarts_the_timeout() {
        let (mut node, mut recovery) = (Node::with_lock(), Recovery::default());
        let first_resolved = (0..9000).step_by(250).find(|ms| {
            if *ms <= 4000 && ms % 500 == 0 {
                assert!(node.0.locks.renew(id(1)));
            }
            recovery
                .inspect(&node, Duration::from_millis(*ms))
                .is_some()
        });
        assert_eq!(first_resolved, Some(5500));
    }
}
