//! The publishers and subscribers of a process, and what the server does for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::{Rng, ShardId};
use coordinator::message::TopicKind;
use coordinator::pubsub::{self, Delivered, Table};
use coordinator::{NodeHost, Refusal, Timers};
use engine::Reply;
use engine::messages::{ORDERED, Published};
use keyspace::{Class, LOST};
use node::wire::{EventRef, Topics};
use node::{Outputs, SharedInterest};

use super::Process;
use super::host::Port;
use super::requests::Caller;
use crate::invariants::pubsub::{DB, KEY_PREFIX, Publication, Subscriber, note};
use crate::op::{Failure, Words};
use crate::planted::Planted;
use crate::scene::Scene;

/// Clients go on for this long after the faults.
const LASTS: Duration = Duration::from_secs(7);
const SCRIPT: &str = "redis.call('publish', 'news', ARGV[1])
    if KEYS[2] then redis.call('set', KEYS[2], 1) redis.call('del', KEYS[2]) end
    return {redis.call('incr', KEYS[1])}";

/// See the module.
#[derive(Default)]
pub(super) struct Listeners {
    pub(super) interest: SharedInterest,
    /// How many clients subscribe or are about to: to messages, and to keyspace events too.
    wanted: [usize; 2],
    /// By their numbers at the witness.
    connections: BTreeMap<usize, Arc<()>>,
    /// The last reply to each [`Caller::Publisher`].
    pub(super) replies: BTreeMap<usize, Reply<'static>>,
    /// See [`Process::published_at`].
    published_at: Duration,
}

impl Process {
    /// When its publisher got the last reply; [`Duration::MAX`] while it waits for one.
    pub fn published_at(&self) -> Duration {
        self.front.listeners.published_at
    }

    pub(super) fn start_pubsub(&mut self) {
        for role in 0..4 {
            let (port, rng) = (self.front.port.clone(), Rng::of(self.chance.draw(), 150));
            self.spawn(async move {
                while port.shard_count() == 0 {
                    port.sleep(Duration::from_millis(20)).await;
                }
                match role {
                    0 => port.tick_listeners().await,
                    1 => port.keep_publishing(rng).await,
                    _ => port.keep_subscribing(rng).await,
                }
            });
        }
    }

    fn follow_subscribers(&mut self) {
        let (listeners, calls) = (&self.front.listeners, &self.front.port.calls);
        let topics = Topics::default().and_if(listeners.wanted[1] > 0, Topics::EVENTS);
        (listeners.interest).set(topics.and_if(calls.wants_messages(), Topics::MESSAGES));
    }

    /// Delivers the events of a turn, and relays its messages.
    pub(super) fn deliver_events(&mut self, shard: ShardId, out: &mut Outputs, scene: &mut Scene) {
        if let Some(commands) = out.relay.take() {
            let port = self.front.port.clone();
            self.spawn(async move {
                let order = pubsub::relay(&port, *commands).await;
                port.once(move |process, _| process.inputs(shard).orders.push(order))
                    .await;
            });
        }
        let remote = out.events.iter().map(|events| EventRef::decode_all(events));
        let local = out
            .notices
            .iter()
            .map(|(_, all)| all.iter().map(EventRef::of).collect());
        let ignores_gaps = scene.has(Planted::GapIgnored);
        let (connections, subscribers) = (
            &mut self.front.listeners.connections,
            &mut scene.witness.pubsub.subscribers,
        );
        for entry in remote.chain(local) {
            let delivered = Delivered::new(&self.front.port.calls);
            for heard in &entry {
                connections.retain(|number, _| {
                    let subscriber = &mut subscribers[*number];
                    let is_wanted =
                        subscriber.with_events || heard.class.contains(Class::Published);
                    if is_wanted && heard.event != LOST {
                        note(&mut subscriber.streams, shard, heard);
                    }
                    !is_wanted || heard.event != LOST || ignores_gaps
                });
                if heard.event == ORDERED {
                    delivered.add(
                        heard.key.to_vec(),
                        Published::all(heard.text).iter().map(|_| connections.len()),
                    );
                    self.front.is_due = true;
                }
            }
        }
    }
}

impl Port {
    async fn once<T: 'static>(
        &self,
        work: impl FnOnce(&mut Process, &mut Scene) -> T + 'static,
    ) -> T {
        let mut work = Some(work);
        self.on_process(move |process, scene, _| Some(work.take()?(process, scene)))
            .await
    }

    fn has_sick_peer(&self) -> bool {
        self.calls
            .peers()
            .into_iter()
            .any(|it| self.calls.is_sick(it))
    }

    /// Waits for that time. Returns whether clients go on.
    async fn pause(&self, time: Duration) -> bool {
        self.sleep(time).await;
        self.once(|_, scene| scene.now() < scene.faults_end + LASTS)
            .await
    }

    async fn tick_listeners(&self) {
        loop {
            self.sleep(Duration::from_secs(1)).await;
            self.once(|process, scene| {
                let Listeners {
                    wanted,
                    connections,
                    ..
                } = &process.front.listeners;
                let port = &process.front.port;
                let all = (TopicKind::Pattern, &b"*"[..], connections.len());
                port.calls.renew_table(|| {
                    let now = scene.now();
                    for number in connections.keys() {
                        scene.witness.pubsub.subscribers[*number]
                            .listed
                            .get_or_insert(now..now)
                            .end = now;
                    }
                    Table::encode(std::iter::once(all))
                });
                port.calls
                    .tick_listeners(|| (*wanted != [0; 2], !connections.is_empty()));
                process.follow_subscribers();
            })
            .await;
        }
    }

    async fn keep_subscribing(&self, mut rng: Rng) {
        let most_ms = *rng.pick(&[50, 50, 2_000, 15_000]);
        while self.pause(rng.millis(0, most_ms)).await {
            let with_events = rng.per_mille(300);
            if let Some(number) = self.subscribe(with_events).await {
                if self.calls.note_subscription() {
                    pubsub::announce(self).await;
                }
                for _ in 0..*rng.pick(&[2, 20, u32::MAX]) {
                    if !self.pause(Duration::from_millis(200)).await {
                        return;
                    }
                    if !self
                        .once(move |process, _| {
                            process.front.listeners.connections.contains_key(&number)
                        })
                        .await
                    {
                        break;
                    }
                }
                self.once(move |process, _| process.front.listeners.connections.remove(&number))
                    .await;
            }
            self.once(move |process, _| {
                process.front.listeners.wanted[usize::from(with_events)] -= 1;
            })
            .await;
        }
    }

    async fn subscribe(&self, with_events: bool) -> Option<usize> {
        let join = move |process: &mut Process, scene: &mut Scene| {
            process.front.port.calls.expect_subscriber();
            process.front.listeners.wanted[usize::from(with_events)] += 1;
            process.follow_subscribers();
            (scene.now(), scene.has(Planted::SubscribedWhileBehind))
        };
        let (asked, skips_barrier) = self.once(join).await;
        (skips_barrier || pubsub::catch_up(self, with_events).await).then_some(())?;
        self.once(move |process, scene| {
            let (connection, began) = (Arc::new(()), scene.now());
            let subscribers = &mut scene.witness.pubsub.subscribers;
            let number = subscribers.len();
            subscribers.push(Subscriber {
                asked,
                began,
                with_events,
                streams: BTreeMap::new(),
                connection: Arc::downgrade(&connection),
                listed: None,
            });
            process
                .front
                .listeners
                .connections
                .insert(number, connection);
            Some(number)
        })
        .await
    }

    async fn keep_publishing(&self, mut rng: Rng) {
        // Half of the calls follow the one before at once.
        while self.pause(rng.millis(0, 700) * rng.below(2) as u32).await {
            let begin = |process: &mut Process, scene: &mut Scene| {
                process.front.listeners.published_at = Duration::MAX;
                scene.note(|| format!("m{} publishes", process.home.machine.0));
                let (began, all) = (scene.now(), &mut scene.witness.pubsub.publications);
                all.push(Publication {
                    began,
                    has_sick_peer: process.front.port.has_sick_peer(),
                    ..Publication::default()
                });
                all.len() - 1
            };
            let number = self.once(begin).await;
            let (mut receivers, mut counter, mut is_refused) = (None, None, false);
            if rng.per_mille(400) {
                let batch = Published::new(false, b"news", number.to_string().as_bytes()).alone();
                match pubsub::publish(self, &batch, 1).await {
                    Ok(counts) => receivers = Some(counts[0]),
                    Err(refusal) => is_refused = refusal != Refusal::Uncertain,
                }
            } else {
                match self.transact(number, transaction(number, &mut rng)).await {
                    Reply::Array(replies) if let Some(&Reply::Integer(last)) = replies.last() => {
                        counter = Some(last);
                    }
                    Reply::Integer(count) => receivers = Some(count),
                    reply => is_refused = Failure::of(&reply) == Some(Failure::Refused),
                }
            }
            self.once(move |process, scene| {
                process.front.listeners.published_at = scene.now();
                scene.note(|| {
                    format!(
                        "m{} has published {number}: {receivers:?}, {counter:?}",
                        process.home.machine.0
                    )
                });
                let ended = receivers.or(counter).map(|_| scene.now());
                let it = &mut scene.witness.pubsub.publications[number];
                *it = Publication {
                    began: it.began,
                    has_sick_peer: it.has_sick_peer || process.front.port.has_sick_peer(),
                    ended,
                    is_refused,
                    receivers,
                    counter,
                };
            })
            .await;
        }
    }

    /// Returns the last reply.
    async fn transact(&self, number: usize, commands: Vec<Words>) -> Reply<'static> {
        self.once(move |process, _| {
            process.front.connect(Caller::Publisher(number));
            process.front.receive(Caller::Publisher(number), &commands);
        })
        .await;
        self.on_process(move |process, _, _| process.front.listeners.replies.remove(&number))
            .await
    }
}

/// A MULTI, a script or a pipeline, in a database of its own. Most use a second key, which may be on another shard.
fn transaction(number: usize, rng: &mut Rng) -> Vec<Words> {
    let (text, key) = (&*number.to_string(), &*format!("{KEY_PREFIX}{number}"));
    let (counter, select) = ("published", ["select", &DB.to_string()]);
    let (multi, rest): (&[&str], [&[&str]; 3]) = (
        &["multi"],
        [&["publish", "news", text], &["incr", counter], &["exec"]],
    );
    let words = |commands: &[&[&str]]| {
        let commands = [&select[..]].into_iter().chain(commands.iter().copied());
        commands
            .map(|it| it.iter().map(|word| word.as_bytes().to_vec()).collect())
            .collect()
    };
    match rng.below(5) {
        0 => words(&[&["eval", SCRIPT, "1", counter, text]]),
        1 => words(&[&["eval", SCRIPT, "2", counter, key, text]]),
        2 => words(&[&[multi][..], &rest].concat()),
        3 => words(&[&["persist", counter], &["del", key], rest[0]]),
        _ => words(&[[multi, &["set", key, "1"], &["del", key]], rest].concat()),
    }
}
