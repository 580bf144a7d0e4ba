//! The simulator's front end: like a RESP session, it passes one client's commands to the coordinator.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::Db;
use coordinator::acl::{Catalog, Users};
use coordinator::searching::Prepared;
use coordinator::{
    Batch, EarlyReads, HalfClosed, Hold, LocalCall, Pool, Replicas, Round, Session, Taken,
};
use engine::messages::Published;
use engine::{Command, Reply, Role, Spec};

use super::host::Port;
use super::reads::Local;
use super::searching;
use crate::op::Words;
use crate::planted::Planted;

static PUBLISH: Spec = Spec {
    role: Role::Publish,
    ..Spec::EMPTY
};
static CATALOG: LazyLock<Catalog> = LazyLock::new(|| Catalog::new(std::iter::empty()));
static USERS: LazyLock<Users> = LazyLock::new(|| Users::new(&CATALOG));

/// A future of the coordinator. The process polls it whenever a response has arrived.
pub(super) type Task<T> = Pin<Box<dyn Future<Output = T>>>;

pub(super) fn poll<T>(task: &mut Task<T>) -> Poll<T> {
    task.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

fn must_prepare(session: &mut Session) -> bool {
    !session.unprepared_searches().is_empty() && session.may_exec()
}

pub(super) struct Connection {
    pub(super) session: Session,
    port: Port,
    /// All commands received, and how many of them were taken.
    pub(super) input: Vec<Words>,
    taken: usize,
    taken_at: Duration,
    /// The position of the first command that was taken at that time.
    taken_from: usize,
    /// The replies so far.
    pub(super) output: Vec<Reply<'static>>,
    /// How many of them a client of the multi-key workload was sent.
    pub(super) delivered: usize,
    /// Whether the client has hung up.
    pub(super) is_closed: bool,
    in_flight: Option<Task<Box<Batch>>>,
    /// The confirmation of the replies from that position on.
    confirming: Option<(usize, Task<bool>)>,
    /// All commands had their replies when the next one arrived.
    begins_pipeline: bool,
    /// The `FT` command in flight. Clients send these alone.
    search: Option<Task<Reply<'static>>>,
    /// The search of the open transaction while it is prepared, and of the one in flight.
    preparing: Option<Task<Prepared>>,
    queued_search: Option<LocalCall>,
    /// The batch in flight waits for read indexes.
    pub(super) is_reading: bool,
    /// For planted bugs: where the replicas stood when it began to.
    pub(super) read_from: super::follower_reads::Positions,
    /// When its blocking command times out, and whether it has.
    pub(super) blocked_until: Option<Duration>,
    is_over: Rc<Cell<bool>>,
    /// When the fence is lowered unless more input arrives.
    pub(super) held_until: Option<Duration>,
}

impl Connection {
    pub(super) fn new(port: Port) -> Connection {
        let mut session = Session::new(&USERS);
        session.takes_back = true;
        Connection {
            session,
            port,
            input: Vec::new(),
            taken: 0,
            taken_at: Duration::ZERO,
            taken_from: 0,
            output: Vec::new(),
            delivered: 0,
            is_closed: false,
            in_flight: None,
            confirming: None,
            begins_pipeline: true,
            search: None,
            preparing: None,
            queued_search: None,
            is_reading: false,
            read_from: Vec::new(),
            blocked_until: None,
            is_over: Rc::default(),
            held_until: None,
        }
    }

    /// Handles the end of the client's input. As with TCP, the node cannot see whether the client still reads.
    pub(super) fn end_input(&mut self, now: Duration, clients: &HalfClosed) {
        self.is_closed = true;
        let (waited, request) = match self.in_flight {
            Some(_) => (
                now.saturating_sub(self.taken_at),
                &self.input[self.taken_from..self.taken],
            ),
            None => (Duration::ZERO, &[][..]),
        };
        self.session.note_end_of_input(waited, request, clients);
    }

    /// Makes all the progress that it can. Once every command has its reply, returns what to do with them.
    pub(super) fn run(&mut self, local: &Local<'_>, pool: &Pool, now: Duration) -> Option<Hold> {
        if self.blocked_until.take_if(|until| *until <= now).is_some() {
            self.is_over.set(true);
        }
        loop {
            if let Some(task) = &mut self.search {
                let Poll::Ready(reply) = poll(task) else {
                    return None;
                };
                self.output.push(reply);
                self.search = None;
            }
            if let Some(task) = &mut self.preparing {
                let Poll::Ready(prepared) = poll(task) else {
                    return None;
                };
                self.session.queued_calls_mut()[0].prepared = Some(prepared);
                self.preparing = None;
            }
            if let Some((position, task)) = &mut self.confirming {
                let Poll::Ready(is_confirmed) = poll(task) else {
                    return None;
                };
                if !is_confirmed {
                    self.taken = *position;
                    self.output.truncate(*position);
                }
                self.confirming = None;
            }
            if let Some(task) = &mut self.in_flight {
                let Poll::Ready(batch) = poll(task) else {
                    return None;
                };
                (self.in_flight, self.blocked_until) = (None, None);
                if self.is_reading {
                    self.submit(batch, local, now);
                    continue;
                }
                let replies = self.session.complete(batch);
                self.taken -= replies.returned;
                let rest = replies.for_each(pool, |reply| {
                    self.output.push(reply.expect("replies are small").clone());
                });
                if let Some(rest) = rest {
                    self.submit(rest, local, now);
                    continue;
                }
                if let Some(call) = self.queued_search.take()
                    && let Some(Reply::Array(replies)) =
                        self.output.pop_if(|it| matches!(it, Reply::Array(_)))
                {
                    self.search = Some(searching::finish(call, replies, &self.port, local));
                    continue;
                }
            }
            let is_silent = self.taken == self.input.len();
            if local.scene.has(Planted::PipelineHole)
                || is_silent && self.held_until.is_some_and(|until| until <= now)
            {
                self.session.fence.lower();
            }
            self.held_until = None;
            if is_silent {
                self.begins_pipeline = true;
                let hold = self.session.fence.hold(now, now - self.taken_at, false);
                if let Hold::For(time) = hold {
                    self.held_until = Some(now + time);
                }
                return Some(hold);
            }
            (self.taken_at, self.taken_from) = (now, self.taken);
            let words = &self.input[self.taken];
            if self.session.queued().is_none() {
                self.search = searching::begin(words, &self.port, local);
            }
            if self.search.is_some() {
                self.taken += 1;
            } else if words[0] == b"exec" && must_prepare(&mut self.session) {
                let words = &self.session.queued_calls()[0].args;
                self.preparing = Some(searching::prepare(words, &self.port, local));
            } else if let Some(batch) = self.round(local, pool) {
                self.submit(batch, local, now);
            }
        }
    }

    fn submit(&mut self, mut batch: Box<Batch>, local: &Local<'_>, now: Duration) {
        let (port, is_over) = (self.port.clone(), Rc::clone(&self.is_over));
        let is_reading = batch.read_locally(local, &port.read_indexes);
        self.is_reading = is_reading;
        self.blocked_until = batch.blocks().flatten().map(|timeout| now + timeout);
        is_over.set(false);
        let over = poll_fn(move |_| match is_over.get() {
            true => Poll::Ready(Reply::NullArray),
            false => Poll::Pending,
        });
        self.in_flight = Some(Box::pin(async move {
            match batch.blocks() {
                Some(_) => batch.wait(&port, over).await,
                None if is_reading => batch.await_read_indexes(&port, &port.read_indexes).await,
                None => batch.submit(&port).await,
            }
            batch
        }));
    }

    fn round(&mut self, local: &Local<'_>, pool: &Pool) -> Option<Box<Batch>> {
        let (session, calls) = (&mut self.session, Some(&self.port.calls));
        let (first, input) = (self.taken, &self.input);
        let preview = |test: &dyn Fn(&'static Command, &[&[u8]]) -> bool| {
            input[first..].iter().all(|words| {
                let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                engine::by_name(args[0]).is_some_and(|command| test(command, &args))
            })
        };
        let early = EarlyReads::new(&self.port.read_indexes, &preview);
        let mut round = Round::new(local, pool, |view| view.still_valid());
        // The HTTP front end never allows them.
        if std::mem::take(&mut self.begins_pipeline) && !local.random().is_multiple_of(4) {
            round.allow_early_reads(&early);
        }
        loop {
            while let Some(words) = self.input.get(self.taken).filter(|_| !round.is_full()) {
                let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                let taken = match args[0] {
                    name if round.may_block()
                        && name != b"publish"
                        && engine::by_name(name).is_none() =>
                    {
                        Taken::Later
                    }
                    b"multi" => round.multi(session),
                    b"exec" if must_prepare(session) => Taken::Later,
                    b"exec" => {
                        let (taken, calls) = round.exec(session, calls);
                        let is_batched = matches!(taken, Taken::Batched);
                        self.queued_search = (calls.into_iter().flatten())
                            .find(|it| is_batched && it.prepared.is_some());
                        taken
                    }
                    b"ft.search" => round.queue_local(session, &searching::QUEUED, &args, None),
                    b"publish" if session.queued().is_some() => {
                        round.queue_local(session, &PUBLISH, &args, None)
                    }
                    b"publish" if let Some(refusal) = session.fence.refusal(true) => {
                        round.reply(refusal)
                    }
                    b"publish" if !round.end_reading() => Taken::Later,
                    b"publish" => {
                        round.publish(&Published::new(false, args[1], args[2]).alone(), calls);
                        Taken::Batched
                    }
                    b"watch" => round.watch(session, &args),
                    // Only ever a connection's first command, with one digit.
                    b"select" => {
                        session.db = Db::new(args[1][0] - b'0');
                        Taken::Reply(Reply::Ok)
                    }
                    name => {
                        let command = engine::by_name(name).expect("clients send known commands");
                        let checked = command
                            .spec
                            .check(&args)
                            .and_then(|spec| session.access.check(spec, &args));
                        checked.expect("clients send valid commands");
                        round.execute(session, command, &args, self.taken)
                    }
                };
                match taken {
                    Taken::Reply(reply) => self.output.push(reply.into_owned()),
                    Taken::Batched => {}
                    Taken::Later => break,
                }
                self.taken += 1;
            }
            let Some(position) = round.rewind() else {
                let (awaits, batch) = (round.awaits_confirmation(), round.finish(session));
                if awaits {
                    let (reads, port) = (early.into_unconfirmed(), self.port.clone());
                    let task = async move { reads.confirm(&port, &port.read_indexes, 0).await };
                    self.confirming = Some((first, Box::pin(task)));
                }
                return batch;
            };
            self.taken = position;
            self.output.truncate(position);
        }
    }
}
