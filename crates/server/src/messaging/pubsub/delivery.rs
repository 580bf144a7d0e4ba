//! How messages reach those who listen on this node.
//!
//! A cheap delivery runs at once, on a client's core or in a shard's turn. These must not be delayed for long, so matching and
//! fan-out beyond an allowance go to a thread of their own. While anything waits there, so does all that comes later: messages keep
//! their order.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use base::lock;
use commands::glob;
use resp::{Protocol, encode};
use tokio::sync::oneshot;
use tracing::warn;

use super::topics::{Name, weight};
use super::{Kind, Message, Topics};
use crate::clients::Client;

/// To more than this a message is handed out elsewhere, so many at a time: who begins or ceases to listen waits for
/// no more.
const AT_ONCE: usize = 256;
/// The same for the steps of matching patterns.
const STEPS_AT_ONCE: usize = 1 << 13;
/// The estimated steps, of a few nanoseconds each, that run outside of the thread without a pause.
const ALLOWANCE: usize = 1 << 22;
/// The pause that earns one step.
const PAUSE_PER_STEP: Duration = Duration::from_nanos(8);
/// With more bytes or batches waiting, the threads that bring messages wait too.
const WAITING_BYTES: usize = 64 << 20;
const WAITING_BATCHES: usize = 1 << 16;
/// The most bytes of a frame beside its name, channel and payload.
const FRAMING_BYTES: usize = 64;

/// The subscribers that a message is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    All,
    /// An event of a key that another primary answers for: cluster clients get it there.
    OutsideClusterPort,
}

impl Audience {
    fn includes(self, client: &Client) -> bool {
        self == Audience::All || !client.flags.on_cluster_port.get()
    }
}

/// Everybody who listens on this node, and what is on its way to them.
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
    /// The rest of the [`ALLOWANCE`], and the end of the last delivery outside of the thread.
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
    /// Later subscriptions than this one do not get it.
    newest: u64,
    audience: Audience,
    /// The receivers of the messages that are delivered, and the other messages.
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

    /// Delivers a message whose receivers nobody counts.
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
        // The lock gives all subscribers the messages of several threads in one order.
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
            if receivers > AT_ONCE || !backlog.allows(receivers * steps) {
                break;
            }
            self.hand_out(run, &names, audience, newest, &mut counts);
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
                if steps > STEPS_AT_ONCE {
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

    /// Queues messages of one channel for the subscribers of `names`, and appends their numbers to `counts`.
    fn hand_out(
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
                    for (number, client) in (1..=AT_ONCE).zip(clients) {
                        if audience.includes(client) {
                            client.push(|resp3| frames.of(resp3), self.limit_bytes);
                            receivers += 1;
                        }
                        next = (number == AT_ONCE).then_some(client.id);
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

    /// Resolves once the messages that wait now are delivered; `None` if there are none.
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

    /// Leaves a batch to the thread.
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

    /// Delivers the backlog until the node stops or, unless it `waits`, until that is empty.
    fn run(&self, waits: bool) {
        while let Some(mut batch) = self.next(waits) {
            for run in runs(&Message::all(&batch.rest)) {
                let (names, _) = self.matches(run[0]);
                self.hand_out(run, &names, batch.audience, batch.newest, &mut batch.counts);
            }
            // First, so that no later batch reports before this one.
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

/// How many of the messages are encoded and queued together. Each frame repeats the subscription's name.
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

/// Messages in the form of each protocol, made when it is first needed.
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

    const MANY: usize = 3 * AT_ONCE + 1;

    fn connect(clients: &Clients) -> Arc<Client> {
        let address = "127.0.0.1:1".parse().expect("it is an address");
        let client = clients.add(address, address, 0, Timestamp::ZERO, usize::MAX);
        client.expect("there is room")
    }

    /// Waits until so many messages have come.
    fn hear(client: &Client, count: usize) -> String {
        let mut heard = Vec::new();
        let began = Instant::now();
        loop {
            client.take_pushes(&mut heard);
            let text = String::from_utf8_lossy(&heard);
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
    fn a_message_to_many_keeps_its_place_and_nobody_waits_for_it() {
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
                assert_eq!(pubsub.deliver_and_count(&[message]), [reached]);
            }
        }
        for (number, client) in clients.list().iter().enumerate() {
            let hears_few = number % 100 == 0;
            let heard = hear(client, if hears_few { 100 } else { 50 });
            let mut rest = heard.as_str();
            for number in 0..50 {
                let channels: &[&str] = if hears_few { &["all", "few"] } else { &["all"] };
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
