//! `WAIT`, and the *read barrier*, which finds for each shard a log index that covers all acknowledged writes. Both poll the nodes for the
//! positions of their replicas until each shard's [`Tally`] of them shows a confirmed leader and the wanted number of copies, so they add
//! no cost to the writes themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use base::{NodeId, ShardId};
use node::{Copies, Fsync, Tally};

use crate::futures::{join_all, until, within};
use crate::host::NodeHost;
use crate::message::{Message, REFUSED, decode_positions, encode_positions};

/// A node is asked again after a quarter of the time waited so far, within these bounds.
const PAUSE_LEAST: Duration = Duration::from_millis(1);
const PAUSE_MOST: Duration = Duration::from_millis(100);
/// The longest wait in [`catch_up`]. `INFO` calls that before it counts keys, and must answer even during an outage.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(400);

/// The replication goal of a `WAIT` or `WAITAOF`.
#[derive(Clone, Debug, Default)]
pub struct Replication {
    /// The shards that the client has written to.
    pub shards: BTreeSet<ShardId>,
    /// The copies that each shard must have.
    pub wanted: Copies,
    /// Whether the copies must be synced. Nodes then sync immediately, regardless of `storage.fsync`.
    pub on_disk: bool,
}

impl Replication {
    /// Waits until all writes that were acknowledged before the call have the wanted copies, or until `over`. Returns the
    /// copies that are confirmed for all of the shards.
    pub async fn wait(&self, host: &impl NodeHost, over: impl Future<Output = ()>) -> Copies {
        let least = |one: Copies, other: Copies| Copies {
            leader: one.leader && other.leader,
            followers: one.followers.min(other.followers),
        };
        let tallies = self.tally(host, over).await;
        let copies = tallies.values().map(Tally::copies);
        copies.reduce(least).unwrap_or_default()
    }

    async fn tally(
        &self,
        host: &impl NodeHost,
        over: impl Future<Output = ()>,
    ) -> BTreeMap<ShardId, Tally> {
        let (calls, shards) = (host.calls(), self.shards.iter());
        let request = &Message::Positions(self.on_disk, self.shards.clone()).encode();
        let ask = |node, pause: Option<Duration>| async move {
            if let Some(pause) = pause {
                host.sleep(pause).await;
            }
            match node == calls.node {
                true => (node, Ok(answer(host, self.on_disk, &self.shards).await)),
                false => (node, calls.call(node, request, Duration::MAX).await),
            }
        };
        let tallies = shards.map(|shard| (*shard, Tally::new(self.on_disk)));
        let mut tallies: BTreeMap<_, _> = tallies.collect();
        // Each node has one request in flight, so a slow one delays no other.
        let mut in_flight = BTreeMap::new();
        let (started, mut pause, mut over) = (calls.link.monotonic(), None, pin!(over));
        while !tallies.values().all(|tally| tally.is_done(self.wanted)) {
            for node in calls.reachable() {
                (in_flight.entry(node)).or_insert_with(|| Box::pin(ask(node, pause)));
            }
            let next = poll_fn(|context| {
                let mut polled = in_flight.values_mut().map(|it| it.as_mut().poll(context));
                polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
            });
            let Some((node, answer)) = until(&mut over, next).await else {
                break;
            };
            in_flight.remove(&node);
            pause = Some(((calls.link.monotonic() - started) / 4).clamp(PAUSE_LEAST, PAUSE_MOST));
            let Ok(answer) = answer else { continue };
            let mut positions = decode_positions(&answer).unwrap_or_default();
            for (shard, tally) in &mut tallies {
                if let Some(position) = positions.remove(shard) {
                    tally.note(node, position);
                }
            }
        }
        tallies
    }
}

/// For each shard, its leader and a log index that covers all writes that were acknowledged before the call. A shard is left
/// out if no leader is confirmed within [`NodeHost::timeout`].
pub(crate) async fn read_barrier(
    host: &impl NodeHost,
    shards: BTreeSet<ShardId>,
) -> BTreeMap<ShardId, (NodeId, u64)> {
    let goal = Replication {
        shards,
        ..Replication::default()
    };
    let tallies = goal.tally(host, host.sleep(host.timeout())).await;
    let target = |(shard, tally): (ShardId, Tally)| Some((shard, tally.target()?));
    tallies.into_iter().filter_map(target).collect()
}

/// Gives this node's followers a short time to apply all writes that were acknowledged before the call.
pub async fn catch_up(host: &impl NodeHost) {
    let follows = |shard: &ShardId| {
        let leader = host.leader_of(*shard);
        host.applied_index(*shard) > 0 && leader.is_some_and(|it| it != host.calls().node)
    };
    let shards = (0..host.shard_count()).map(ShardId).filter(follows);
    let applied = async {
        let targets = read_barrier(host, shards.collect()).await.into_iter();
        join_all(targets.map(|(shard, (_, index))| host.applied(shard, index))).await
    };
    within(host, CATCH_UP_TIMEOUT, applied).await;
}

/// Answers [`Message::Positions`].
pub(crate) async fn answer(
    host: &impl NodeHost,
    sync: bool,
    shards: &BTreeSet<ShardId>,
) -> Vec<u8> {
    let probe = async |shard: &ShardId| Some((*shard, host.position(*shard).await?));
    let positions = join_all(shards.iter().map(probe)).await;
    let positions = BTreeMap::from_iter(positions.into_iter().flatten());
    // With `fsync = always`, skip the sync: the positions are synced already, and syncing later records could block on a full disk.
    if sync && host.fsync() != Fsync::Always && !positions.is_empty() && !host.sync_log().await {
        return REFUSED.to_vec();
    }
    encode_positions(&positions)
}
