//! Each subscriber receives a gapless run of one order until it is disconnected: that of all messages, and that of each shard's keyspace
//! events. The orders come from a replay of the committed logs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Weak;
use std::time::Duration;

use base::ShardId;
use engine::messages::{ORDERED, PUBLISH, Published, QUEUED, RELAY};
use keyspace::{Class, LOST};
use node::wire::EventRef;

use super::replay::Executed;
use super::{Invariant, Violation, violated};

/// The database of the publishers.
pub const DB: u8 = 9;
/// The keys whose events are checked have this prefix, and then the number of their publication.
pub const KEY_PREFIX: &str = "event:";
/// No timeout of the ordering between shards has expired in a call that is this quick.
const QUICK: Duration = Duration::from_millis(400);
/// A slow node replaces its table of subscriptions each second, and the next one may need as long again to arrive.
const TABLE_LASTS: Duration = Duration::from_secs(2);

/// A sequence that subscribers must agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stream {
    /// The messages of all channels.
    Messages,
    /// The keyspace events of a shard.
    Events(ShardId),
}

/// The numbers of publications. `None` stands where shard 0 has noticed a loss.
pub type Streams = BTreeMap<Stream, Vec<Option<usize>>>;

/// Appends what an event of that shard says.
pub fn note(streams: &mut Streams, shard: ShardId, heard: &EventRef<'_>) {
    let number = |text: &[u8]| str::from_utf8(text).ok()?.parse().ok();
    let mut push = |stream, number| streams.entry(stream).or_default().push(number);
    match (heard.event, heard.key.strip_prefix(KEY_PREFIX.as_bytes())) {
        (ORDERED, _) => (Published::all(heard.text).iter())
            .for_each(|it| push(Stream::Messages, number(it.text))),
        (LOST, _) if heard.class.contains(Class::Published) => push(Stream::Messages, None),
        ("set", Some(rest)) => push(Stream::Events(shard), number(rest)),
        _ => {}
    }
}

/// Whether the write is one of the publishers, whose order of messages shows that it ran once.
pub(super) fn covers(write: &Executed) -> bool {
    write.db.number() == DB
        || [&PUBLISH, &QUEUED, &RELAY]
            .iter()
            .any(|it| write.words[0] == it.spec.name.as_bytes())
}

/// One message, whose text is its number. A transaction or script also increments a counter, and may set a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Publication {
    /// When it was sent.
    pub began: Duration,
    /// When it was acknowledged.
    pub ended: Option<Duration>,
    /// Its client was told that it had no effect.
    pub is_refused: bool,
    /// The reply of a plain `PUBLISH`.
    pub receivers: Option<i64>,
    /// The new value of the counter.
    pub counter: Option<i64>,
    /// Its node knew of a sick peer when it was sent or acknowledged.
    pub has_sick_peer: bool,
}

/// One connection.
#[derive(Debug, Default)]
pub struct Subscriber {
    /// When it sent `SUBSCRIBE`.
    pub asked: Duration,
    /// When the subscription began.
    pub began: Duration,
    /// Whether it gets keyspace events.
    pub with_events: bool,
    /// What it has received.
    pub streams: Streams,
    /// Lives as long as the connection.
    pub connection: Weak<()>,
    /// From the first to the last time that its slow node announced it in a table.
    pub listed: Option<Range<Duration>>,
}

impl Subscriber {
    /// Whether a publisher may have counted it from a table, and it was gone when its node came to that message.
    fn is_counted_in_vain(&self, number: usize, publication: &Publication) -> bool {
        let received = self.streams.get(&Stream::Messages);
        self.listed.as_ref().is_some_and(|listed| {
            publication.ended >= Some(listed.start) && publication.began < listed.end + TABLE_LASTS
        }) && publication.has_sick_peer
            && self.connection.strong_count() == 0
            && !received.is_some_and(|it| it.contains(&Some(number)))
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct PubSub {
    /// By their numbers.
    pub publications: Vec<Publication>,
    /// Also those that have gone.
    pub subscribers: Vec<Subscriber>,
}

impl PubSub {
    /// With `has_relays`, a fault can delay the messages of a transaction beyond its reply; there is none since `calm`. Returns the
    /// number of deliveries.
    pub(super) fn check(
        &self,
        orders: &Streams,
        has_relays: bool,
        calm: Duration,
    ) -> Result<u64, Violation> {
        let is_calm =
            |it: &Publication| it.began >= calm && it.ended.is_some_and(|at| at < it.began + QUICK);
        let is_prompt = |it: &Publication| !has_relays || it.receivers.is_some() || is_calm(it);
        let checked = || {
            self.check_order(
                orders.get(&Stream::Messages).map_or(&[], Vec::as_slice),
                &is_prompt,
            )?;
            for (number, subscriber) in self.subscribers.iter().enumerate() {
                (self.check_subscriber(subscriber, orders, &is_prompt)).map_err(|text| {
                    format!(
                        "subscriber {number}, who began at {:?}, {text}",
                        subscriber.began
                    )
                })?;
            }
            self.check_counts(&is_calm)
        };
        checked().or_else(|text| violated(Invariant::PubSub, text))
    }

    fn check_order(
        &self,
        order: &[Option<usize>],
        is_prompt: &dyn Fn(&Publication) -> bool,
    ) -> Result<(), String> {
        let (mut seen, mut began, mut counter) = (BTreeSet::new(), Duration::ZERO, None);
        for &number in order.iter().flatten() {
            let it = &self.publications[number];
            let fault = if !seen.insert(number) {
                "is repeated"
            } else if it.is_refused {
                "was refused"
            } else if is_prompt(it) && it.ended.is_some_and(|at| at < began) {
                "follows one that was sent after its reply"
            } else if is_prompt(it) && it.counter.is_some() && it.counter <= counter {
                "follows one that was committed later"
            } else {
                (began, counter) = (began.max(it.began), counter.max(it.counter));
                continue;
            };
            return Err(format!("message {number} {fault}: {it:?}"));
        }
        let is_missing = |(number, it): &(usize, &Publication)| {
            it.ended.is_some()
                && !seen.contains(number)
                && (is_prompt(it) || !order.contains(&None))
        };
        let missing = self.publications.iter().enumerate().find(is_missing);
        missing.map_or(Ok(()), |it| Err(format!("the log lacks message {it:?}")))
    }

    fn check_subscriber(
        &self,
        subscriber: &Subscriber,
        orders: &Streams,
        is_prompt: &dyn Fn(&Publication) -> bool,
    ) -> Result<(), String> {
        for stream in BTreeSet::from_iter(orders.keys().chain(subscriber.streams.keys())) {
            if *stream != Stream::Messages && !subscriber.with_events {
                continue;
            }
            let [order, run] = [orders, &subscriber.streams]
                .map(|it| it.get(stream).map_or(&[][..], Vec::as_slice));
            let is_connected = subscriber.connection.strong_count() > 0;
            let start = order.iter().position(|it| Some(it) == run.first());
            let (before, rest) = order.split_at(start.unwrap_or(order.len()));
            let equal = run
                .iter()
                .zip(rest)
                .take_while(|(one, other)| one == other)
                .count();
            if equal < run.len() || is_connected && equal < rest.len() {
                return Err(format!(
                    "gets {:?} instead of {:?} in {stream:?}",
                    run.get(equal),
                    rest.get(equal)
                ));
            }
            let is_owed = |it: &&usize| self.publications[**it].began > subscriber.began;
            if (is_connected || !run.is_empty())
                && let Some(number) = before.iter().flatten().find(is_owed)
            {
                return Err(format!("lacks {number} at the start of {stream:?}"));
            }
            let is_old = |number: &&usize| {
                let it = &self.publications[**number];
                it.ended.is_some_and(|at| at < subscriber.asked)
                    && (*stream != Stream::Messages || is_prompt(it))
            };
            if let Some(number) = run.iter().flatten().find(is_old) {
                return Err(format!("gets the earlier {number} in {stream:?}"));
            }
        }
        Ok(())
    }

    fn check_counts(&self, is_calm: &dyn Fn(&Publication) -> bool) -> Result<u64, String> {
        // Of each message: the receivers that had long been there, and all.
        let mut counts = vec![(0, 0); self.publications.len()];
        for subscriber in &self.subscribers {
            for &number in subscriber
                .streams
                .get(&Stream::Messages)
                .into_iter()
                .flatten()
                .flatten()
            {
                let it = &self.publications[number];
                counts[number].0 += i64::from(is_calm(it) && subscriber.began + QUICK < it.began);
                counts[number].1 += 1;
            }
        }
        for (number, (it, (least, all))) in self.publications.iter().zip(&counts).enumerate() {
            let gone = self
                .subscribers
                .iter()
                .filter(|one| one.is_counted_in_vain(number, it));
            let most = all + gone.count() as i64;
            if it
                .receivers
                .is_some_and(|told| told < *least || told > most)
            {
                return Err(format!("{it:?} has reached {all} subscribers"));
            }
        }
        Ok(counts.iter().map(|it| it.1.unsigned_abs()).sum())
    }
}
