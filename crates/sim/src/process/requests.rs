//! The client connections of a process, and the coordinator's background tasks.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use base::{Db, ShardId, Timestamp};
use coordinator::Recovery;
use coordinator::libraries::Repair;
use coordinator::read_index::ReadIndexes;
use coordinator::{Batcher, Freshness, HalfClosed, Hold, Pool, Replicas, TransactionHost};
use engine::Reply;
use engine::watch::{KILLED, KILLED_TRANSACTION, Question};
use keyspace::TransactionId;
use node::Cancellation;
use shard::{Commands, Refusal, Request, Response, Ticket};

use super::Process;
use super::connection::{Connection, Task, poll};
use super::host::Port;
use super::reads::Local;
use crate::clock::MachineClock;
use crate::fault::ProtocolStep;
use crate::history::Outcome;
use crate::invariants::minority;
use crate::op::{Answer, Failure, Op, Words, key_name};
use crate::pipeline::find_tag;
use crate::planted::Planted;
use crate::scene::{Event, Scene};
use crate::workload::appended_values;

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    /// One call of the history.
    Call(usize),
    /// One pipeline of the plan.
    Pipeline(usize),
    /// One piece of the plan's multi-key work.
    Work(usize),
    /// A transaction or script that publishes the message with this number.
    Publisher(usize),
}

/// See the module.
pub struct FrontEnd {
    connections: BTreeMap<Caller, Connection>,
    pub(super) port: Port,
    pool: Pool,
    half_closed: HalfClosed,
    pub(super) listeners: super::pubsub::Listeners,
    batcher: Task<!>,
    pub(super) changes: Vec<Task<Reply<'static>>>,
    repair: Option<Task<()>>,
    next_repair: Duration,
    recovery: Recovery,
    /// Sweeps of recovery, and calls of this node and of others, in the order of their start.
    pub(super) tasks: Vec<Task<()>>,
    next_recovery: Duration,
    /// The steps of the commit protocol that are in flight, by ticket.
    pub(super) steps: BTreeMap<u64, (ProtocolStep, ShardId)>,
    /// The requests and lost answers of a slow step, each with the time at which it goes on.
    pub(super) slow_requests: Vec<(Duration, ShardId, Request)>,
    pub(super) lost_answers: Vec<(Duration, Ticket)>,
    /// For a planted bug: what follows the answer to a request, by its ticket.
    pub(super) after_answer: BTreeMap<u64, Commands>,
    /// For a planted bug: the generation of each shard's last vote for a transaction.
    pub(super) generations: BTreeMap<(ShardId, TransactionId), u64>,
    /// For a planted bug: the times of the steps of speculation among them.
    pub(super) step_times: BTreeMap<u64, u64>,
    /// For a planted bug: the first answer to each request for a mark, and the requests in flight by ticket.
    pub(super) marks: BTreeMap<(ShardId, Vec<u8>), Reply<'static>>,
    pub(super) marking: BTreeMap<u64, (ShardId, Vec<u8>)>,
    /// How many random numbers the coordinator has drawn.
    pub(super) draws: Cell<u64>,
    /// Input or a response has arrived.
    pub(super) is_due: bool,
}

impl FrontEnd {
    pub(super) fn new(mut port: Port, lone_follower_reads: bool) -> FrontEnd {
        if lone_follower_reads {
            port.read_indexes = Rc::new(ReadIndexes::for_at_least(1));
        }
        let host = port.clone();
        FrontEnd {
            batcher: Box::pin(async move { Batcher::run(&host).await }),
            connections: BTreeMap::new(),
            port,
            pool: Pool::default(),
            half_closed: HalfClosed::default(),
            listeners: super::pubsub::Listeners::default(),
            changes: Vec::new(),
            repair: None,
            next_repair: Duration::ZERO,
            recovery: Recovery::default(),
            tasks: Vec::new(),
            next_recovery: Duration::ZERO,
            steps: BTreeMap::new(),
            step_times: BTreeMap::new(),
            slow_requests: Vec::new(),
            lost_answers: Vec::new(),
            after_answer: BTreeMap::new(),
            generations: BTreeMap::new(),
            marks: BTreeMap::new(),
            marking: BTreeMap::new(),
            draws: Cell::new(0),
            is_due: false,
        }
    }

    /// Accepts a connection.
    pub fn connect(&mut self, caller: Caller) {
        let mut port = self.port.clone();
        match caller {
            Caller::Call(call) => port.blocking = Some(call as u64),
            Caller::Work(number) => port.work = Some(number),
            Caller::Pipeline(_) | Caller::Publisher(_) => {}
        }
        self.connections.insert(caller, Connection::new(port));
    }

    /// Commands arrive in a socket, even while the process is paused.
    pub fn receive(&mut self, caller: Caller, commands: &[Words]) {
        if let Some(connection) = self.connections.get_mut(&caller) {
            connection.input.extend_from_slice(commands);
            self.is_due = true;
        }
    }

    /// A client closes its connection, or only its sending side. `now` is the time of the process's monotonic clock.
    pub fn hang_up(&mut self, caller: Caller, now: Duration) {
        if let Some(connection) = self.connections.get_mut(&caller) {
            connection.end_input(now, &self.half_closed);
        }
    }

    /// The calls that have no answer yet.
    pub fn calls(&self) -> Vec<usize> {
        let call = |caller: &Caller| match caller {
            Caller::Call(call) => Some(*call),
            Caller::Pipeline(_) | Caller::Work(_) | Caller::Publisher(_) => None,
        };
        self.connections.keys().filter_map(call).collect()
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        self.connections
            .values()
            .flat_map(|connection| [connection.held_until, connection.blocked_until])
            .chain([self.port.wire.lock().next_alarm])
            .flatten()
            .chain(self.slow_requests.iter().map(|it| it.0))
            .chain(self.lost_answers.iter().map(|it| it.0))
            .min()
    }
}

impl Process {
    /// A call arrives.
    pub fn request(
        &mut self,
        call: usize,
        key: u8,
        op: Op,
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        let shard = self.known.slots.get().owner_of_key(&key_name(key));
        if scene.has(Planted::ExpiryByOtherClock) && op.is_read() {
            let local = Local::new(self, clock, scene);
            let is_expired = local
                .read(shard, Freshness::Linearizable)
                .is_some_and(|view| {
                    let ahead = Timestamp::from_millis(view.now().millis() + 1_000);
                    view.get(Db::default(), &key_name(key), ahead).is_none()
                });
            if is_expired {
                return self.answer(call, &Reply::Null, scene);
            }
        }
        if let Some((timeout, hangs_up)) = op.waits() {
            let (machine, process) = (self.home.machine, self.home.process);
            scene.after(
                timeout,
                Event::Leave {
                    machine,
                    process,
                    call,
                    hangs_up,
                },
            );
        }
        self.front.connect(Caller::Call(call));
        self.front.receive(Caller::Call(call), &[op.words(key)]);
        self.wake(clock, scene);
    }

    /// Input has arrived. Sessions run before the process looks at its timers.
    pub fn wake(&mut self, clock: &MachineClock, scene: &mut Scene) {
        if self.serve_clients(clock, scene) || self.front.deadline().is_some() {
            self.work(clock, scene);
        }
    }

    /// A blocking command times out, or its client hangs up.
    pub fn leave(&mut self, call: usize, hangs_up: bool, clock: &MachineClock, scene: &mut Scene) {
        if !self.front.connections.contains_key(&Caller::Call(call)) {
            return;
        }
        if hangs_up {
            let outcome = Outcome::Unknown;
            scene.after(Duration::ZERO, Event::Answer { call, outcome });
            if scene.has(Planted::HangUpUnnoticed) {
                return;
            }
        }
        let Some(shard) = self.front.port.end_wait(call as u64, hangs_up) else {
            // It is between two shards. The server drops the future of a client that has hung up.
            if hangs_up {
                self.front.connections.remove(&Caller::Call(call));
            }
            return;
        };
        self.inputs(shard).cancellations.push(Cancellation {
            ticket: Ticket(call as u64),
            is_gone: hangs_up,
        });
        self.work(clock, scene);
    }

    /// A client changes a setting.
    pub fn configure(&mut self, number: u64, clock: &MachineClock, scene: &mut Scene) {
        let shards = Local::new(self, clock, scene).shards();
        if shards > 0 {
            self.change_settings(shards, &[("set-max-intset-entries", number.to_string())]);
            self.wake(clock, scene);
        }
    }

    pub(super) fn change_settings(&mut self, shards: u32, changes: &[(&str, String)]) {
        let (port, known) = (self.front.port.clone(), self.known.get());
        let changes = Vec::from_iter(
            changes
                .iter()
                .map(|(name, value)| (name.to_string(), Some(value.clone().into()))),
        );
        let change =
            async move { coordinator::settings::change(&port, shards, &known, &changes).await };
        self.front.changes.push(Box::pin(change));
        self.front.is_due = true;
    }

    /// An operator lowers `busy-reply-threshold`, and kills the scripts that exceed it.
    pub(super) fn kill_script(&mut self) {
        self.change_settings(1, &[("busy-reply-threshold", "50".into())]);
        let port = self.front.port.clone();
        let (of_function, force) = (false, true);
        let kill = async move {
            let reply = coordinator::scripts::ask(&port, Question::Kill { of_function, force });
            reply.await.expect("a kill has a reply")
        };
        self.front.changes.push(Box::pin(kill));
    }

    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.front.tasks.push(Box::pin(task));
        self.front.is_due = true;
    }

    pub(super) fn respond(&mut self, mut response: Response, scene: &mut Scene) {
        self.on_response(&mut response, scene);
        let mut replies = response.outcome.iter().flatten();
        response.commands.for_each(|_, _, args| {
            if replies
                .next()
                .is_some_and(|it| [KILLED, KILLED_TRANSACTION].contains(it))
            {
                (scene.witness.killed).extend(args.iter().find_map(|arg| find_tag(arg)));
                scene.witness.killed_appends.extend(appended_values(args));
            }
        });
        match &mut response.outcome {
            Err(Refusal::DiskFull | Refusal::Busy) => scene.note_no_room(),
            Err(refusal) if scene.has(Planted::UncertainToldAsRefused) => {
                *refusal = Refusal::Unreachable;
            }
            _ => {}
        }
        let mut queues = self.front.port.queues.borrow_mut();
        queues.responses.insert(response.ticket.0, response);
        self.front.is_due = true;
    }

    /// Runs connections and tasks. Returns whether shards have new requests.
    pub(super) fn serve_clients(&mut self, clock: &MachineClock, scene: &mut Scene) -> bool {
        let now = clock.monotonic(scene.now());
        if self.front.repair.is_none() && self.front.next_repair <= now {
            self.front.next_repair = now + Repair::INTERVAL;
            if let Some(repair) = Repair::prepare(&Local::new(self, clock, scene)) {
                let port = self.front.port.clone();
                self.front.repair = Some(Box::pin(async move { repair.run(&port).await }));
                self.front.is_due = true;
            }
        }
        if self.front.next_recovery <= now {
            self.front.next_recovery = now + Recovery::INTERVAL;
            let mut recovery = std::mem::take(&mut self.front.recovery);
            if let Some(sweep) = recovery.inspect(&Local::new(self, clock, scene), now) {
                let port = self.front.port.clone();
                self.spawn(async move { sweep.run(&port).await });
            }
            self.front.recovery = recovery;
        }
        self.front.is_due |= self.begin_resize_task(now);
        if !std::mem::take(&mut self.front.is_due)
            && self.front.deadline().is_none_or(|at| at > now)
        {
            return false;
        }
        self.inform_reads(now);
        let has_slow_requests = self.resume_slow_steps(now);
        let has_resized = self.poll_resize_task(now);
        self.front.repair.take_if(|repair| poll(repair).is_ready());
        self.front
            .changes
            .retain_mut(|change| poll(change).is_pending());
        // A batch may answer its members without a request, so the connections have a turn after each of the batcher's.
        let mut connections = std::mem::take(&mut self.front.connections);
        loop {
            let Poll::Pending = poll(&mut self.front.batcher);
            self.front.tasks.retain_mut(|task| poll(task).is_pending());
            connections.retain(|caller, connection| self.serve(*caller, connection, clock, scene));
            if !self.front.port.batcher().has_work() {
                break;
            }
        }
        self.front.connections = connections;
        let port = self.front.port.clone();
        let mut queues = port.queues.borrow_mut();
        for settings in queues.settings.drain(..) {
            if self.known.adopt(settings) {
                self.known.clone().order_shards(&mut self.driver(scene));
            }
        }
        scene
            .proposals
            .extend(std::mem::take(&mut queues.proposals));
        let requests = std::mem::take(&mut queues.requests);
        let leaves = std::mem::take(&mut queues.leaves);
        drop(queues);
        let has_requests = !requests.is_empty() || !leaves.is_empty();
        for (shard, leave) in leaves {
            self.inputs(shard).cancellations.push(leave);
        }
        for (shard, mut request) in requests {
            if self.on_request(shard, &mut request, clock, scene) {
                self.inputs(shard).requests.push(request);
            }
        }
        self.carry_out_reads(now, scene) || has_requests || has_slow_requests || has_resized
    }

    /// Returns whether the connection stays open.
    fn serve(
        &mut self,
        caller: Caller,
        connection: &mut Connection,
        clock: &MachineClock,
        scene: &mut Scene,
    ) -> bool {
        let positions = self.hide_changes(connection, scene);
        let local = Local::new(self, clock, scene);
        let hold = connection.run(&local, &self.front.pool, clock.monotonic(scene.now()));
        for shard in local.leased.into_inner() {
            self.end_read(shard, scene);
        }
        self.set_positions(&positions);
        if self.settings.spares_majority && hold.is_some() {
            scene.judge(minority::check_delivery(
                self.home.machine,
                &connection.input,
                &connection.output,
            ));
        }
        match (caller, hold) {
            (Caller::Call(call), Some(_)) => {
                self.answer(call, &connection.output[0], scene);
                false
            }
            (Caller::Publisher(number), Some(_)) => {
                (self.front.listeners.replies)
                    .extend(connection.output.pop().map(|it| (number, it)));
                self.front.port.node.borrow_mut().has_new_errands = true;
                false
            }
            (Caller::Pipeline(number), Some(hold @ (Hold::Release | Hold::Close))) => {
                let at = scene.now() + self.paused;
                let record = &mut scene.pipelines[number];
                let new = connection.output[record.replies.len()..].iter();
                record.replies.extend(new.map(|reply| (at, reply.clone())));
                let is_open = !connection.is_closed && record.replies.len() < record.commands.len();
                let (hang_up, last) = (&connection.session.hang_up, connection.output.last());
                if hang_up.is_late() {
                    scene.note(|| format!("half-closed pipeline {number} ends with {last:?}"));
                } else if hang_up.has_given_up() {
                    scene.note(|| format!("abandoned pipeline {number} ends with {last:?}"));
                }
                hold == Hold::Release && is_open
            }
            (Caller::Work(number), Some(Hold::Release | Hold::Close)) => {
                if connection.delivered < connection.output.len() {
                    let replies = connection.output[connection.delivered..].to_vec();
                    connection.delivered = connection.output.len();
                    let latency = Self::client_latency(scene);
                    scene.after(self.paused + latency, Event::Replies(number, replies));
                }
                !connection.is_closed
            }
            _ => true,
        }
    }

    fn answer(&self, call: usize, reply: &Reply<'_>, scene: &mut Scene) {
        let outcome = match (Failure::of(reply), Answer::of(reply)) {
            (None, Some(answer)) => Outcome::Answered(scene.now(), answer),
            (Some(Failure::Refused), _) => {
                scene.note(|| format!("m{} refuses call {call}: {reply:?}", self.home.machine.0));
                Outcome::NotTaken
            }
            _ => Outcome::Unknown,
        };
        let latency = Self::client_latency(scene);
        scene.after(self.paused + latency, Event::Answer { call, outcome });
    }

    fn client_latency(scene: &mut Scene) -> Duration {
        let (least, most) = (Duration::from_micros(20), Duration::from_millis(1));
        scene.chance.between(least, most)
    }
}
