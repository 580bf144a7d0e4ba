//! The waits of follower reads in a simulated process.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use base::{NodeId, ShardId};
use coordinator::Timers;
use coordinator::read_index::ReadHost;
use keyspace::LogPosition;
use node::Order;
use node::dispatch::Driver;

use super::Process;
use super::connection::Connection;
use super::host::Port;
use crate::planted::Planted;
use crate::scene::Scene;

/// How long other connections have to join a question.
const YIELD: Duration = Duration::from_micros(100);

/// The last entries that keyspaces have applied.
pub(super) type Positions = Vec<(ShardId, Option<LogPosition>)>;

/// What the futures of follower reads and their process tell each other.
#[derive(Default)]
pub(super) struct ReadQueues {
    heartbeat: Duration,
    pub(super) applied: BTreeMap<ShardId, u64>,
    /// The shards that a future has begun to wait for, and whether any still does.
    awaited: Vec<ShardId>,
    pub(super) awaits_apply: bool,
}

impl ReadHost for Port {
    fn yield_now(&self) -> impl Future<Output = ()> {
        self.sleep(YIELD)
    }

    fn node(&self) -> NodeId {
        self.calls.node
    }

    fn heartbeat(&self) -> Duration {
        self.reads.borrow().heartbeat
    }

    fn ask(&self, node: NodeId, question: Vec<u8>) -> impl Future<Output = Option<Vec<u8>>> {
        let call = self.calls.call(node, &question, Duration::MAX);
        async {
            let answer = call.await.ok();
            // Those who share the question are polled once more.
            self.sleep(Duration::ZERO).await;
            answer
        }
    }

    async fn applied(&self, shard: ShardId, index: u64) {
        let mut is_first = true;
        poll_fn(|_| {
            let mut reads = self.reads.borrow_mut();
            if reads.applied.get(&shard) >= Some(&index) {
                return Poll::Ready(());
            }
            if std::mem::take(&mut is_first) {
                reads.awaited.push(shard);
            }
            reads.awaits_apply = true;
            Poll::Pending
        })
        .await;
    }
}

impl Process {
    /// Call it before the connections are polled.
    pub(super) fn inform_reads(&self, now: Duration) {
        let reads = &mut *self.front.port.reads.borrow_mut();
        let wire = &mut *self.front.port.wire.lock();
        (wire.now, wire.next_alarm) = (now, None);
        (reads.heartbeat, reads.awaits_apply) = (self.settings.heartbeat, false);
        let replicas = self.shards.values().filter_map(|host| host.turn.shard());
        reads.applied = replicas.map(|it| (it.id(), it.applied())).collect();
        let node = &mut *self.front.port.node.borrow_mut();
        node.timeout = self.settings.patience;
        if self.settings.has_calls || self.settings.has_pubsub {
            node.fsync = Some(self.fsync);
            node.shards = self.shard_count().unwrap_or(0);
            let map = self.map().filter(|_| node.shards > 0);
            node.cluster = map.map(|map| (map.cluster, map.format()));
        }
        if self.settings.has_calls || self.shards.len() > 1 {
            let hosts = self.shards.iter();
            node.leaders = hosts
                .filter_map(|(id, it)| Some((*id, it.turn.leader()?)))
                .collect();
        }
    }

    /// Call it afterwards. Returns whether there is more to do now.
    pub(super) fn carry_out_reads(&mut self, now: Duration, scene: &mut Scene) -> bool {
        let port = self.front.port.clone();
        let reads = &mut *port.reads.borrow_mut();
        let is_busy = self.send_calls(scene)
            | std::mem::take(&mut port.node.borrow_mut().has_new_errands)
            || !reads.awaited.is_empty()
            || port
                .wire
                .lock()
                .next_alarm
                .is_some_and(|alarm| alarm <= now);
        let driver = &mut self.driver(scene);
        for shard in reads.awaited.drain(..) {
            driver.order(shard, Order::ReadsWait);
        }
        is_busy
    }

    /// [`Planted::FollowerReadsOutOfOrder`] and [`Planted::FollowerReadsTorn`]: to a connection that waits for read indexes, the
    /// keyspaces claim to stand where they stood when it asked, so it takes all keys for unchanged. No read gets staler by
    /// that. Returns the true positions.
    pub(super) fn hide_changes(&mut self, connection: &mut Connection, scene: &Scene) -> Positions {
        let has_mget = || connection.input.iter().any(|words| words[0] == b"mget");
        let is_planted = scene.has(Planted::FollowerReadsTorn) && has_mget()
            || scene.has(Planted::FollowerReadsOutOfOrder) && !has_mget();
        if !is_planted {
            return Positions::new();
        }
        let hosts = self.shards.iter();
        let positions: Positions = hosts
            .map(|(shard, it)| (*shard, it.keyspace.position))
            .collect();
        match connection.is_reading {
            true => self.set_positions(&connection.read_from),
            false => connection.read_from.clone_from(&positions),
        }
        positions
    }

    pub(super) fn set_positions(&mut self, positions: &Positions) {
        for &(shard, position) in positions {
            self.host(shard).keyspace.position = position;
        }
    }
}
