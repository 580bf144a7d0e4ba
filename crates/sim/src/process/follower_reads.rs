//! The timers and messages of follower reads in a simulated process.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use base::{NodeId, ShardId};
use coordinator::read_index::{self, ReadHost};
use coordinator::{Freshness, Replicas};
use keyspace::LogPosition;
use node::Order;
use node::dispatch::{self, Driver};
use node::wire::Kind;

use super::Process;
use super::connection::Connection;
use super::host::Port;
use super::reads::Local;
use crate::clock::MachineClock;
use crate::planted::Planted;
use crate::scene::Scene;

/// How long other connections have to join a question.
const YIELD: Duration = Duration::from_micros(100);

/// The last entries that keyspaces have applied.
pub(super) type Positions = Vec<(ShardId, Option<LogPosition>)>;

/// What the futures of follower reads and their process tell each other.
#[derive(Default)]
pub(super) struct ReadQueues {
    now: Duration,
    heartbeat: Duration,
    /// When the sleeps end that were pending at the last poll.
    pub(super) next_alarm: Option<Duration>,
    /// Questions are numbered per process, from a base that no other process has.
    asked: u64,
    questions: Vec<(NodeId, u64, Vec<u8>)>,
    answers: BTreeMap<u64, Vec<u8>>,
    applied: BTreeMap<ShardId, u64>,
    /// The shards that a future has begun to wait for, and whether any still does.
    awaited: Vec<ShardId>,
    pub(super) awaits_apply: bool,
}

impl ReadHost for Port {
    fn yield_now(&self) -> impl Future<Output = ()> {
        self.sleep(YIELD)
    }

    async fn sleep(&self, time: Duration) {
        let until = self.reads.borrow().now + time;
        poll_fn(|_| {
            let mut reads = self.reads.borrow_mut();
            let is_over = reads.now >= until;
            // Those who share a question with this future are polled once more.
            let alarm = if is_over { reads.now } else { until };
            reads.next_alarm = reads.next_alarm.into_iter().chain([alarm]).min();
            if is_over {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    fn heartbeat(&self) -> Duration {
        self.reads.borrow().heartbeat
    }

    fn ask(&self, node: NodeId, question: Vec<u8>) -> impl Future<Output = Option<Vec<u8>>> {
        let mut reads = self.reads.borrow_mut();
        reads.asked += 1;
        let number = reads.asked;
        reads.questions.push((node, number, question));
        poll_fn(move |_| {
            let mut reads = self.reads.borrow_mut();
            let Some(answer) = reads.answers.remove(&number) else {
                return Poll::Pending;
            };
            reads.next_alarm = Some(reads.now);
            Poll::Ready(Some(answer))
        })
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
        (reads.now, reads.heartbeat) = (now, self.settings.heartbeat);
        (reads.next_alarm, reads.awaits_apply) = (None, false);
        reads.asked = reads.asked.max(self.home.process << 32);
        let replicas = self.shards.values().filter_map(|host| host.turn.shard());
        reads.applied = replicas.map(|it| (it.id(), it.applied())).collect();
    }

    /// Call it afterwards. Returns whether there is more to do now.
    pub(super) fn carry_out_reads(&mut self, now: Duration, scene: &mut Scene) -> bool {
        let port = self.front.port.clone();
        let reads = &mut *port.reads.borrow_mut();
        let is_busy = !reads.questions.is_empty()
            || !reads.awaited.is_empty()
            || reads.next_alarm.is_some_and(|alarm| alarm <= now);
        let driver = &mut self.driver(scene);
        for (node, number, question) in reads.questions.drain(..) {
            let body = [&number.to_le_bytes(), &question[..]].concat();
            dispatch::send(driver, node, Kind::Question, &body);
        }
        for shard in reads.awaited.drain(..) {
            driver.order(shard, Order::ReadsWait);
        }
        is_busy
    }

    pub(super) fn answer_read_question(
        &mut self,
        from: NodeId,
        body: &[u8],
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        let (number, question) = body.split_at(size_of::<u64>());
        let local = Local::new(self, clock, scene);
        let read = |shard| local.read(shard, Freshness::Linearizable);
        let mut answer = read_index::answer(question, read);
        if scene.has(Planted::FollowerReadsTooEarly) {
            answer = crate::planted::lower_read_indexes(&answer);
        }
        for shard in local.leased.into_inner() {
            self.end_read(shard, scene);
        }
        let body = [number, &answer].concat();
        dispatch::send(&mut self.driver(scene), from, Kind::Answer, &body);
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
            .map(|(shard, it)| (*shard, it.keyspace.position()))
            .collect();
        match connection.is_reading {
            true => self.set_positions(&connection.read_from),
            false => connection.read_from.clone_from(&positions),
        }
        positions
    }

    pub(super) fn set_positions(&mut self, positions: &Positions) {
        for &(shard, position) in positions {
            self.host(shard).keyspace.set_position(position);
        }
    }

    pub(super) fn take_read_answer(&mut self, body: &[u8]) {
        let (number, answer) = body.split_first_chunk().expect("a node encoded it");
        let mut reads = self.front.port.reads.borrow_mut();
        (reads.answers).insert(u64::from_le_bytes(*number), answer.to_vec());
        self.front.is_due = true;
    }
}
