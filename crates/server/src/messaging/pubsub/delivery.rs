//! How messages reach those who listen on this node.
//!
//! What reaches few is handed out at once, by whoever has the message: a client's core, the thread of the peers, a turn
//! of a shard. None of these may be kept for long, so what reaches many goes to a thread of its own, and as long as
//! anything waits there, so does all that comes later: messages keep their order.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock, RwLockReadGuard};

use base::lock;
use commands::glob;
use resp::{Protocol, encode};
use tracing::warn;

use super::{Kind, Message, Topics};
use crate::clients::Client;

/// To more than this a message is handed out elsewhere, so many at a time: who begins or ceases to listen waits for
/// no more.
const AT_ONCE: usize = 256;
/// With more bytes waiting, those who bring messages wait too.
const WAITING_BYTES: usize = 64 << 20;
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
    /// The first one is being handed out.
    messages: VecDeque<Arc<Owned>>,
    bytes: usize,
    has_thread: bool,
    stopping: bool,
}

struct Owned {
    /// Later subscriptions than this one do not get it.
    newest: u64,
    audience: Audience,
    sharded: bool,
    channel: Vec<u8>,
    text: Vec<u8>,
}

impl Owned {
    fn message(&self) -> Message<'_> {
        Message {
            sharded: self.sharded,
            channel: &self.channel,
            text: &self.text,
        }
    }

    fn bytes(&self) -> usize {
        self.channel.len() + self.text.len()
    }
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

    /// Hands one or more messages for the same channel to all who listen, now or soon; how many that are.
    pub(crate) fn deliver(self: &Arc<Self>, messages: &[Message<'_>], audience: Audience) -> usize {
        let topics = self.topics();
        let mut reached = 0;
        let has_listeners = |(kind, name): &(Kind, &[u8])| {
            let listeners = topics.count(*kind, name);
            reached += listeners;
            listeners > 0
        };
        let names: Vec<_> = names_for(&topics, messages[0])
            .filter(has_listeners)
            .collect();
        if reached == 0 {
            return 0;
        }
        // The lock gives all subscribers the messages of several threads in one order.
        let backlog = lock(&self.backlog);
        if reached <= AT_ONCE && backlog.messages.is_empty() {
            // A client with several matching subscriptions gets all copies of one message before the next.
            let together = match names[..] {
                [(_, name)] => run_length(name, messages),
                _ => 1,
            };
            for messages in messages.chunks(together) {
                for &(kind, name) in &names {
                    let frames = Frames::new(kind, name, messages);
                    for client in topics.listeners(kind, name) {
                        if audience.includes(client) {
                            client.push(|resp3| frames.of(resp3), self.limit_bytes);
                        }
                    }
                }
            }
        } else {
            let newest = topics.newest;
            drop((backlog, names));
            drop(topics);
            for message in messages {
                self.leave(*message, audience, newest);
            }
        }
        reached
    }

    /// Delivers a rare event to some of its subscribers on this node, ahead of any backlog.
    pub(crate) fn deliver_if(
        &self,
        message: Message<'_>,
        is_wanted: impl Fn(Kind, &Client) -> bool,
    ) {
        let topics = self.topics();
        for (kind, name) in names_for(&topics, message) {
            let frames = Frames::new(kind, name, std::slice::from_ref(&message));
            for client in topics.listeners(kind, name) {
                if is_wanted(kind, client) {
                    client.push(|resp3| frames.of(resp3), self.limit_bytes);
                }
            }
        }
    }

    /// Leaves a message to the thread.
    fn leave(self: &Arc<Self>, message: Message<'_>, audience: Audience, newest: u64) {
        let owned = Owned {
            newest,
            audience,
            sharded: message.sharded,
            channel: message.channel.to_vec(),
            text: message.text.to_vec(),
        };
        let is_full = |backlog: &mut Backlog| backlog.bytes > WAITING_BYTES;
        let waited = self.changed.wait_while(lock(&self.backlog), is_full);
        let mut backlog = waited.unwrap_or_else(PoisonError::into_inner);
        backlog.bytes += owned.bytes();
        backlog.messages.push_back(Arc::new(owned));
        if !backlog.has_thread {
            backlog.has_thread = true;
            let there = Arc::clone(self);
            let thread = std::thread::Builder::new().name("messages".into());
            if let Err(error) = thread.spawn(move || there.run()) {
                warn!(%error, "cannot start a Pub/Sub delivery thread; delivering on the worker thread");
                backlog.has_thread = false;
                drop(backlog);
                while self.next(false).is_some_and(|next| self.hand_out(&next)) {}
                return;
            }
        }
        drop(backlog);
        self.changed.notify_all();
    }

    /// The thread.
    fn run(&self) {
        while self.next(true).is_some_and(|next| self.hand_out(&next)) {}
    }

    /// The first message, which stays where it is until it is handed out. None if all is to end, or, unless it is to be
    /// waited for, if there is none.
    fn next(&self, waits: bool) -> Option<Arc<Owned>> {
        let is_idle =
            |backlog: &mut Backlog| waits && backlog.messages.is_empty() && !backlog.stopping;
        let waited = self.changed.wait_while(lock(&self.backlog), is_idle);
        let backlog = waited.unwrap_or_else(PoisonError::into_inner);
        let first = backlog.messages.front().cloned();
        first.filter(|_| !backlog.stopping)
    }

    fn hand_out(&self, owned: &Owned) -> bool {
        let message = owned.message();
        let names: Vec<(Kind, Vec<u8>)> = names_for(&self.topics(), message)
            .map(|(kind, name)| (kind, name.to_vec()))
            .collect();
        for (kind, name) in names {
            let frames = Frames::new(kind, &name, std::slice::from_ref(&message));
            let mut last = Some(0);
            while let Some(after) = last {
                let topics = self.topics();
                last = None;
                for client in topics
                    .listeners_after(kind, &name, after, owned.newest)
                    .take(AT_ONCE)
                {
                    if owned.audience.includes(client) {
                        client.push(|resp3| frames.of(resp3), self.limit_bytes);
                    }
                    last = Some(client.id);
                }
            }
        }
        let mut backlog = lock(&self.backlog);
        backlog.messages.pop_front();
        backlog.bytes -= owned.bytes();
        drop(backlog);
        self.changed.notify_all();
        true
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

/// What one can listen to here and be told of the message; for each of these once.
fn names_for<'t>(
    topics: &'t Topics,
    message: Message<'t>,
) -> impl Iterator<Item = (Kind, &'t [u8])> {
    let (kind, patterns) = match message.sharded {
        true => (Kind::Shard, None),
        false => (Kind::Channel, Some(topics.names(Kind::Pattern))),
    };
    let matching = patterns
        .into_iter()
        .flatten()
        .filter(move |pattern| glob::matches(pattern, message.channel));
    std::iter::once((kind, message.channel)).chain(matching.map(|pattern| (Kind::Pattern, pattern)))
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
    use std::time::{Duration, Instant};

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
                assert_eq!(pubsub.deliver(message), reached);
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
