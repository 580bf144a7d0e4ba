//! Delivers messages to the subscribers on this node.
//!
//! A cheap delivery runs inline, on a client's core or while a shard applies entries. Those threads must not be delayed for long, so the
//! inline work of matching patterns and queueing messages is limited by `ALLOWANCE`. The rest goes to a delivery thread. While that thread
//! has a backlog, all later messages join the backlog, which keeps them in order.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use base::lock;
use engine::glob;
use resp::{Protocol, encode};
use tokio::sync::oneshot;
use tracing::warn;

use super::topics::{Name, weight};
use super::{Kind, Message, Topics};
use crate::clients::Client;

/// A message with more receivers than this goes to the delivery thread. That thread releases the lock on `topics` each time it has served
/// this many, which bounds the wait of `SUBSCRIBE` and `UNSUBSCRIBE`.
const RECEIVERS_PER_LOCK: usize = 256;
/// After this many estimated steps of pattern matching, the lock on `topics` is released and taken again.
const STEPS_PER_LOCK: usize = 1 << 13;
/// The most work that may run inline in one burst, in estimated steps of a few nanoseconds each. Idle time between deliveries refills the
/// allowance.
const ALLOWANCE: usize = 1 << 22;
/// The idle time that adds one step to the allowance.
const PAUSE_PER_STEP: Duration = Duration::from_nanos(8);
/// With a larger backlog, in bytes or batches, the threads that publish block.
const WAITING_BYTES: usize = 64 << 20;
const WAITING_BATCHES: usize = 1 << 16;
/// The most bytes of a frame beside its name, channel and payload.
const FRAMING_BYTES: usize = 64;

/// The subscribers that a message is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    All,
    /// All but the clients on the cluster port. This is for a keyspace event whose slot the cluster port assigns to another primary:
    /// cluster clients get the event from that node.
    OutsideClusterPort,
}

impl Audience {
    fn includes(self, client: &Client) -> bool {
        self == Audience::All || !client.flags.on_cluster_port.get()
    }
}

/// The subscribers on this node, and the backlog of messages for them.
#[derive(Default)]
pub(crate) struct Delivery {
    pub(super) topics: RwLock<Topics>,
    /// The bytes of messages that may wait for one subscriber.
    limit_bytes: usize,
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Default)]
struct Backlog {
    batches: VecDeque<Batch>,
    /// Includes the batch that is being delivered.
    bytes: usize,
    /// The rest of the [`ALLOWANCE`]. `paused_at` is the end of the last inline delivery.
    steps_left: usize,
    paused_at: Option<Instant>,
    has_thread: bool,
    stopping: bool,
}

impl Backlog {
    fn end_pause(&mut self) {
        let earned = self.paused_at.map_or(ALLOWANCE, |at| {
            (at.elapsed().as_nanos() / PAUSE_PER_STEP.as_nanos()) as usize
        });
        self.steps_left = self.steps_left.saturating_add(earned).min(ALLOWANCE);
    }

    /// Takes the steps from the allowance, if a delivery may run at once.
    fn allows(&mut self, steps: usize) -> bool {
        let allows = self.bytes == 0 && steps <= self.steps_left;
        self.steps_left -= if allows { steps } else { 0 };
        allows
    }
}

struct Batch {
    /// The sequence number of the newest subscription when the messages arrived. Later subscriptions do not receive them.
    newest: u64,
    audience: Audience,
    /// The receiver counts of the messages delivered so far. `rest` holds the other messages, encoded.
    counts: Vec<usize>,
    rest: Vec<u8>,
    done: Box<dyn FnOnce(Vec<usize>) + Send>,
}

impl Delivery {
    pub(super) fn new(limit_bytes: usize) -> Delivery {
        Delivery {
            limit_bytes,
            ..Delivery::default()
        }
    }

    pub(super) fn topics(&self) -> RwLockReadGuard<'_, Topics> {
        self.topics.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delivers a message without counting its receivers.
    pub(crate) fn deliver_one(self: &Arc<Self>, message: Message<'_>, audience: Audience) {
        let topics = self.topics();
        let may_match =
            topics.pattern_weight > 0 || topics.count(kind_of(message), message.channel) > 0;
        drop(topics);
        if may_match {
            self.deliver(&[message], audience, drop);
        }
    }

    /// Delivers the messages in order, now or later, and then calls `done` with the number of receivers of each.
    pub(crate) fn deliver(
        self: &Arc<Self>,
        messages: &[Message<'_>],
        audience: Audience,
        done: impl FnOnce(Vec<usize>) + Send + 'static,
    ) {
        let topics = self.topics();
        let (newest, pattern_weight) = (topics.newest, topics.pattern_weight);
        drop(topics);
        let mut counts = Vec::with_capacity(messages.len());
        // Holding this lock during the delivery makes all subscribers see the messages of concurrent threads in the same order.
        let mut backlog = lock(&self.backlog);
        backlog.end_pause();
        for run in runs(messages) {
            if !backlog.allows(matching_steps(pattern_weight, run[0])) {
                break;
            }
            let (names, receivers) = self.matches(run[0]);
            let steps: usize = run
                .iter()
                .map(|it| (FRAMING_BYTES + it.channel.len() + it.text.len()) / 8)
                .sum();
            if receivers > RECEIVERS_PER_LOCK || !backlog.allows(receivers * steps) {
                break;
            }
            self.fan_out(run, &names, audience, newest, &mut counts);
        }
        backlog.paused_at = Some(Instant::now());
        drop(backlog);
        if counts.len() == messages.len() {
            return done(counts);
        }
        let mut rest = Vec::new();
        for message in &messages[counts.len()..] {
            message.put(&mut rest);
        }
        self.queue(Batch {
            newest,
            audience,
            counts,
            rest,
            done: Box::new(done),
        });
    }

    /// The channel and the patterns whose subscribers get the message, and the number of these subscribers.
    pub(super) fn matches(&self, message: Message<'_>) -> (Vec<(Kind, Name)>, usize) {
        let (mut names, mut receivers) = (Vec::new(), 0);
        let mut add = |kind, name: &Name, count: usize| {
            names.push((kind, Arc::clone(name)));
            receivers += count;
        };
        if let Some((name, count)) = self.topics().find(kind_of(message), message.channel) {
            add(kind_of(message), name, count);
        }
        let mut next = (!message.sharded).then(Vec::new);
        while let Some(first) = next.take() {
            let mut steps = 0;
            let topics = self.topics();
            for (pattern, count) in topics.patterns_from(&first) {
                if steps > STEPS_PER_LOCK {
                    next = Some(pattern.to_vec());
                    break;
                }
                steps += matching_steps(weight(pattern), message);
                match glob::matches(pattern, message.channel) {
                    Some(true) => add(Kind::Pattern, pattern, count),
                    Some(false) => {}
                    None => {
                        tracing::warn!(
                            clients = count,
                            "disconnecting subscribers: matching their pattern against a channel takes too long"
                        );
                        let clients = topics.listeners(Kind::Pattern, pattern);
                        clients.for_each(|client| client.evict());
                    }
                }
            }
        }
        (names, receivers)
    }

    /// Queues messages of one channel for the subscribers of `names`, and appends the number of receivers of each message to `counts`.
    fn fan_out(
        &self,
        run: &[Message<'_>],
        names: &[(Kind, Name)],
        audience: Audience,
        newest: u64,
        counts: &mut Vec<usize>,
    ) {
        // A client with several matching subscriptions gets all copies of one message before the next.
        let together = match names {
            [(_, name)] => run_length(name, run),
            _ => 1,
        };
        for messages in run.chunks(together) {
            let mut receivers = 0;
            for (kind, name) in names {
                let (frames, mut next) = (Frames::new(*kind, name, messages), Some(0));
                while let Some(after) = next.take() {
                    let topics = self.topics();
                    let clients = topics.listeners_after(*kind, name, after, newest);
                    for (number, client) in (1..=RECEIVERS_PER_LOCK).zip(clients) {
                        if audience.includes(client) {
                            client.push(|resp3| frames.of(resp3), self.limit_bytes);
                            receivers += 1;
                        }
                        next = (number == RECEIVERS_PER_LOCK).then_some(client.id);
                    }
                }
            }
            counts.extend(std::iter::repeat_n(receivers, messages.len()));
        }
    }

    /// Delivers a rare event to some of its subscribers on this node, ahead of any backlog.
    pub(crate) fn deliver_if(
        &self,
        message: Message<'_>,
        is_wanted: impl Fn(Kind, &Client) -> bool,
    ) {
        for (kind, name) in self.matches(message).0 {
            let frames = Frames::new(kind, &name, std::slice::from_ref(&message));
            for client in self.topics().listeners(kind, &name) {
                if is_wanted(kind, client) {
                    client.push(|resp3| frames.of(resp3), self.limit_bytes);
                }
            }
        }
    }

    /// Resolves once the current backlog is delivered; `None` if there is none.
    pub(crate) fn backlog_done(self: &Arc<Self>) -> Option<oneshot::Receiver<()>> {
        let mut backlog = lock(&self.backlog);
        (backlog.bytes > 0).then_some(())?;
        let (done, waiter) = oneshot::channel();
        backlog.batches.push_back(Batch {
            newest: 0,
            audience: Audience::All,
            counts: Vec::new(),
            rest: Vec::new(),
            done: Box::new(|_| drop(done)),
        });
        Some(waiter)
    }

    pub(crate) fn has_backlog(&self) -> bool {
        lock(&self.backlog).bytes > 0
    }

    /// Queues a batch for the delivery thread, which is started on first use.
    fn queue(self: &Arc<Self>, batch: Batch) {
        let is_full =
            |it: &mut Backlog| it.bytes > WAITING_BYTES || it.batches.len() >= WAITING_BATCHES;
        let waited = self.changed.wait_while(lock(&self.backlog), is_full);
        let mut backlog = waited.unwrap_or_else(PoisonError::into_inner);
        backlog.bytes += batch.rest.len();
        backlog.batches.push_back(batch);
        if !backlog.has_thread {
            backlog.has_thread = true;
            let there = Arc::clone(self);
            let thread = std::thread::Builder::new().name("messages".into());
            if let Err(error) = thread.spawn(move || there.run(true)) {
                warn!(%error, "cannot start a Pub/Sub delivery thread; delivering on the worker thread");
                backlog.has_thread = false;
                drop(backlog);
                return self.run(false);
            }
        }
        drop(backlog);
        self.changed.notify_all();
    }

    /// Delivers the backlog until the node stops or, if `waits` is false, until the backlog is empty.
    fn run(&self, waits: bool) {
        while let Some(mut batch) = self.next(waits) {
            for run in runs(&Message::all(&batch.rest)) {
                let (names, _) = self.matches(run[0]);
                self.fan_out(run, &names, batch.audience, batch.newest, &mut batch.counts);
            }
            // Call `done` before the backlog shrinks. Once it is empty, a later batch is delivered inline, and could call its own `done`
            // first.
            (batch.done)(batch.counts);
            lock(&self.backlog).bytes -= batch.rest.len();
            self.changed.notify_all();
        }
    }

    fn next(&self, waits: bool) -> Option<Batch> {
        let is_idle =
            |backlog: &mut Backlog| waits && backlog.batches.is_empty() && !backlog.stopping;
        let waited = self.changed.wait_while(lock(&self.backlog), is_idle);
        let mut backlog = waited.unwrap_or_else(PoisonError::into_inner);
        backlog.batches.pop_front().filter(|_| !backlog.stopping)
    }

    /// Ends the thread.
    pub(super) fn stop(&self) {
        lock(&self.backlog).stopping = true;
        self.changed.notify_all();
    }
}

/// How many of the messages fit into `RUN_BYTES` when encoded, and so are queued together. `name` counts for each message, because every
/// frame repeats the subscribed channel or pattern.
fn run_length(name: &[u8], messages: &[Message<'_>]) -> usize {
    const RUN_BYTES: usize = 64 << 10;
    let sizes = messages.iter().map(|it| it.channel.len() + it.text.len());
    (RUN_BYTES / (FRAMING_BYTES + name.len() + sizes.max().unwrap_or(0))).max(1)
}

/// Consecutive messages for one channel, which are matched once.
fn runs<'r, 'm>(messages: &'r [Message<'m>]) -> impl Iterator<Item = &'r [Message<'m>]> {
    messages.chunk_by(|a, b| a.sharded == b.sharded && a.channel == b.channel)
}

fn kind_of(message: Message<'_>) -> Kind {
    if message.sharded {
        Kind::Shard
    } else {
        Kind::Channel
    }
}

/// The estimated steps to match a message against patterns of this [`weight`].
fn matching_steps(weight: usize, message: Message<'_>) -> usize {
    match message.sharded {
        true => 0,
        false => weight.saturating_mul(1 + message.channel.len() / 8),
    }
}

/// Messages encoded for each protocol version, on first use.
struct Frames<'m> {
    kind: Kind,
    /// The channel, or the pattern that it matches.
    name: &'m [u8],
    messages: &'m [Message<'m>],
    /// In RESP2 and RESP3.
    encoded: [std::cell::OnceCell<Vec<u8>>; 2],
}

impl<'m> Frames<'m> {
    fn new(kind: Kind, name: &'m [u8], messages: &'m [Message<'m>]) -> Frames<'m> {
        Frames {
            kind,
            name,
            messages,
            encoded: Default::default(),
        }
    }

    fn of(&self, resp3: bool) -> &[u8] {
        self.encoded[usize::from(resp3)].get_or_init(|| {
            let protocol = [Protocol::Resp2, Protocol::Resp3][usize::from(resp3)];
            let size = |one: &Message<'_>| {
                FRAMING_BYTES + self.name.len() + one.channel.len() + one.text.len()
            };
            let mut out = Vec::with_capacity(self.messages.iter().map(size).sum());
            for &Message { channel, text, .. } in self.messages {
                let words: &[&[u8]] = match self.kind {
                    Kind::Channel => &[b"message", channel, text],
                    Kind::Shard => &[b"smessage", channel, text],
                    Kind::Pattern => &[b"pmessage", self.name, channel, text],
                };
                encode::push_header(&mut out, protocol, words.len());
                for word in words {
                    encode::bulk(&mut out, word);
                }
            }
            out
        })
    }
}

#[cfg(test)]
mod tests {
    use base::Timestamp;

    use super::*;
    use crate::clients::{Client, Clients};
    use crate::messaging::pubsub::PubSub;

    const MANY: usize = 3 * RECEIVERS_PER_LOCK + 1;

    fn connect(clients: &Clients) -> Arc<Client> {
        let address = "127.0.0.1:1".parse().expect("it is an address");
        let client = clients.add(address, address, 0, Timestamp::ZERO, usize::MAX);
        client.expect("there is room")
    }

    /// Waits until `count` messages have arrived.
    fn receive(client: &Client, count: usize) -> String {
        let mut received = Vec::new();
        let began = Instant::now();
        loop {
            client.take_pushes(&mut received);
            let text = String::from_utf8_lossy(&received);
            if text.matches("message\r\n").count() >= count {
                return text.into_owned();
            }
            assert!(began.elapsed() < Duration::from_secs(60), "only {text}");
            std::thread::yield_now();
        }
    }

    #[test]
    fn long_messages_and_those_for_a_long_pattern_are_queued_one_by_one() {
        let long = vec![b'*'; 100_000];
        let message = |text| Message {
            sharded: false,
            channel: b"news",
            text,
        };
        let (short, mixed) = ([message(b"x"); 2], [message(b"x"), message(&long)]);
        assert!(run_length(b"news", &short) > 256);
        assert_eq!(
            (run_length(&long, &short), run_length(b"news", &mixed)),
            (1, 1)
        );
    }

    #[test]
    fn a_large_fan_out_keeps_order_and_does_not_block() {
        let (clients, pubsub) = (Clients::default(), Arc::new(PubSub::new(1 << 20)));
        let mut many: Vec<_> = (0..MANY)
            .map(|_| pubsub.subscriptions(connect(&clients)))
            .collect();
        for (number, one) in many.iter_mut().enumerate() {
            one.add(Kind::Channel, b"all");
            if number % 100 == 0 {
                one.add(Kind::Pattern, b"fe*");
            }
        }
        for number in 0..50 {
            let text = number.to_string();
            for (channel, reached) in [("all", MANY), ("few", MANY.div_ceil(100))] {
                let message = Message {
                    sharded: false,
                    channel: channel.as_bytes(),
                    text: text.as_bytes(),
                };
                let counts = pubsub.deliver_all(&[message]).blocking_recv();
                assert_eq!(counts, Ok(vec![reached]));
            }
        }
        for (number, client) in clients.list().iter().enumerate() {
            let gets_few = number % 100 == 0;
            let received = receive(client, if gets_few { 100 } else { 50 });
            let mut rest = received.as_str();
            for number in 0..50 {
                let channels: &[&str] = if gets_few { &["all", "few"] } else { &["all"] };
                for channel in channels {
                    let text = number.to_string();
                    let end = format!("\r\n{channel}\r\n${}\r\n{text}\r\n", text.len());
                    let at = rest.find(&end);
                    let at = at.unwrap_or_else(|| panic!("{number} of {channel}: {rest}"));
                    assert!(at < 60, "something stands before {number} of {channel}");
                    rest = &rest[at + end.len()..];
                }
            }
            assert_eq!(rest, "");
        }
    }
}
