//! The state that the tasks of this crate share: the hub, the mailboxes of connections, and the clocks.
//!
//! [`Hub`] and the sessions make all decisions. This module locks the hub and performs its effects: it delivers events, fills mailboxes
//! and spawns dial tasks. The lock is never held over an await, nor while the owner's `on_event` runs.
//!
//! Only the tasks emit events, and they share one thread, which keeps the events in order. The methods that other threads may call
//! ([`Peers`](crate::Peers)) emit none.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use base::{ClusterId, Moment, NodeId, Timestamp, lock};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::dialer;
use crate::directory::{ConnectionId, Directory};
use crate::gate::Keyring;
use crate::greeting::{Greeting, Side};
use crate::hang_up::HangUp;
use crate::hub::{Effect, Hub};
use crate::message::Introduction;
use crate::outbox;
use crate::secret::Secret;
use crate::sender::Sender;
use crate::status::{Config, Event, LocalNode, SEND_LIMIT, SendError};
use crate::transport::Tls;

pub(crate) struct Shared {
    pub(crate) heartbeat: Duration,
    pub(crate) secret: Option<Secret>,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) tls: Option<Tls>,
    /// The address of this node's listener.
    pub(crate) bound: SocketAddr,
    pub(crate) stop: watch::Sender<bool>,
    pub(crate) changed: watch::Sender<u64>,
    /// The number of running tasks.
    pub(crate) tasks: watch::Sender<usize>,
    runtime: Handle,
    /// The time for which the tasks have run.
    pub(crate) busy_nanos: AtomicU64,
    started: Instant,
    on_event: Box<dyn Fn(Event) + Send + Sync>,
    state: Mutex<State>,
}

struct State {
    hub: Hub,
    mailboxes: BTreeMap<ConnectionId, Mailbox>,
}

/// The channel to the task of a connection.
struct Mailbox {
    mail: Mail,
    bell: Arc<Notify>,
    queued: Arc<AtomicUsize>,
    /// Set after the handshake.
    sender: Option<Arc<Mutex<Sender>>>,
}

/// The pending instructions and payloads for the task of a connection.
#[derive(Default)]
pub(crate) struct Mail {
    pub(crate) hang_up: Option<HangUp>,
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) introductions: Vec<Vec<Introduction>>,
    pub(crate) payloads: VecDeque<outbox::Payload>,
    /// Payloads that overtake the others.
    pub(crate) urgent: VecDeque<Vec<u8>>,
}

/// The connection task's end of its mailbox.
pub(crate) struct Ends {
    pub(crate) id: ConnectionId,
    /// This node's handshake.
    pub(crate) greeting: Greeting,
    /// Notified when there is mail.
    pub(crate) bell: Arc<Notify>,
    /// The [`outbox::cost`] of the unframed payloads, in the mailbox and in the outbox. The task subtracts a payload when it is framed.
    pub(crate) queued: Arc<AtomicUsize>,
}

impl Shared {
    pub(crate) fn new(
        config: Config,
        local: LocalNode,
        bound: SocketAddr,
        on_event: impl Fn(Event) + Send + Sync + 'static,
    ) -> Shared {
        Shared {
            heartbeat: config.heartbeat,
            secret: config.secret,
            keyring: config.keyring,
            tls: config.tls,
            bound,
            stop: watch::Sender::new(false),
            changed: watch::Sender::new(0),
            tasks: watch::Sender::new(0),
            runtime: Handle::current(),
            busy_nanos: AtomicU64::new(0),
            started: Instant::now(),
            on_event: Box::new(on_event),
            state: Mutex::new(State {
                hub: Hub::new(config.hosts, local),
                mailboxes: BTreeMap::new(),
            }),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("nothing panics while it holds the lock")
    }

    /// Runs `look` on the table of peers.
    pub(crate) fn with_directory<T>(&self, look: impl FnOnce(&Directory) -> T) -> T {
        look(self.state().hub.directory())
    }

    /// Runs `decide` on the hub, and performs the effects.
    pub(crate) fn with_hub<T>(
        self: &Arc<Self>,
        decide: impl FnOnce(&mut Hub, &mut Vec<Effect>) -> T,
    ) -> T {
        self.with_state(|state, effects| decide(&mut state.hub, effects))
    }

    fn with_state<T>(
        self: &Arc<Self>,
        decide: impl FnOnce(&mut State, &mut Vec<Effect>) -> T,
    ) -> T {
        let mut effects = Vec::new();
        let (mut events, mut plans) = (Vec::new(), Vec::new());
        let mut state = self.state();
        let before = state.hub.changes();
        let decided = decide(&mut state, &mut effects);
        let has_changed = state.hub.changes() != before;
        for effect in effects {
            match effect {
                Effect::Tell(event) => events.push(event),
                Effect::Introduce(id, others) => {
                    state.write(id, |mail| mail.introductions.push(others));
                }
                Effect::HangUp(id, why) => state.write(id, |mail| mail.hang_up = Some(why)),
                Effect::Dial(plan) => plans.push(plan),
            }
        }
        drop(state);
        if has_changed {
            self.changed.send_modify(|changes| *changes += 1);
        }
        for plan in plans {
            self.spawn(dialer::dial(Arc::clone(self), plan));
        }
        events.into_iter().for_each(&self.on_event);
        decided
    }

    /// The current wall and monotonic time.
    pub(crate) fn moment(&self) -> Moment {
        let wall = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        let wall = Timestamp::from_millis(u64::try_from(wall.as_millis()).unwrap_or(u64::MAX));
        Moment {
            wall,
            monotonic: self.started.elapsed(),
        }
    }

    /// The instant at which the monotonic clock of [`Shared::moment`] shows that time.
    pub(crate) fn instant(&self, monotonic: Duration) -> Instant {
        self.started + monotonic
    }

    /// Runs a task that [`Peers::shutdown`](crate::Peers::shutdown) waits for.
    pub(crate) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        struct Running(Arc<Shared>);
        impl Drop for Running {
            fn drop(&mut self) {
                self.0.tasks.send_modify(|tasks| *tasks -= 1);
            }
        }
        self.tasks.send_modify(|tasks| *tasks += 1);
        let running = Running(Arc::clone(self));
        self.runtime.spawn(async move {
            let (running, mut task) = (running, Box::pin(task));
            let timed = std::future::poll_fn(|context| {
                let (started, poll) = (Instant::now(), task.as_mut().poll(context));
                let nanos = started.elapsed().as_nanos() as u64;
                running.0.busy_nanos.fetch_add(nanos, Ordering::Relaxed);
                poll
            });
            timed.await;
        });
    }

    /// Registers a new connection and creates its mailbox. [`Shared::deregister`] removes both.
    pub(crate) fn register(self: &Arc<Self>, side: Side) -> Ends {
        self.with_state(|state, effects| {
            let id = state.hub.open(side, effects);
            let hang_up = state.hub.is_stopping().then_some(HangUp::Stopping);
            let bell = Arc::new(Notify::new());
            let queued = Arc::new(AtomicUsize::new(0));
            let mailbox = Mailbox {
                mail: Mail {
                    hang_up,
                    ..Mail::default()
                },
                bell: Arc::clone(&bell),
                queued: Arc::clone(&queued),
                sender: None,
            };
            state.mailboxes.insert(id, mailbox);
            let own = state.hub.greeting(side);
            let secret = self.secret.as_ref();
            Ends {
                id,
                greeting: Greeting {
                    nonce: secret.map(|secret| secret.nonce(own.run_nonce, id)),
                    ..own
                },
                bell,
                queued,
            }
        })
    }

    /// Exchanges the mail of a connection for an empty one.
    pub(crate) fn take_mail(&self, id: ConnectionId, empty: &mut Mail) {
        if let Some(mailbox) = self.state().mailboxes.get_mut(&id) {
            std::mem::swap(&mut mailbox.mail, empty);
        }
    }

    /// Lets [`Shared::flush`] write to a connection.
    pub(crate) fn share_sender(&self, id: ConnectionId, sender: &Arc<Mutex<Sender>>) {
        if let Some(mailbox) = self.state().mailboxes.get_mut(&id) {
            mailbox.sender = Some(Arc::clone(sender));
        }
    }

    /// See [`Peers::flush`](crate::Peers::flush).
    pub(crate) fn flush(&self) {
        let mut senders = Vec::new();
        for mailbox in self.state().mailboxes.values_mut() {
            if let Some(sender) = &mailbox.sender {
                lock(sender).outbox.push_urgent(&mut mailbox.mail.urgent);
                senders.push((Arc::clone(sender), Arc::clone(&mailbox.bell)));
            }
        }
        for (sender, bell) in senders {
            lock(&sender).flush();
            bell.notify_one();
        }
    }

    /// Removes a connection that has ended, and returns its unprocessed mail.
    pub(crate) fn deregister(self: &Arc<Self>, id: ConnectionId, why: &HangUp) -> Mail {
        let mailbox = self.with_state(|state, effects| {
            state.hub.ended(id, why, effects);
            state.mailboxes.remove(&id)
        });
        mailbox.map_or_else(Mail::default, |mailbox| mailbox.mail)
    }

    /// Hands a payload to the owner.
    pub(crate) fn deliver(&self, from: NodeId, bytes: Vec<u8>) {
        (self.on_event)(Event::Payload { from, bytes });
    }

    /// See [`Peers::send`](crate::Peers::send) and [`Peers::send_urgent`](crate::Peers::send_urgent).
    pub(crate) fn send(
        &self,
        to: NodeId,
        payload: impl Into<outbox::Payload>,
        is_urgent: bool,
    ) -> Result<(), SendError> {
        self.queue(to, payload.into(), is_urgent, false)
    }

    /// Queues a payload; with `is_owed`, even if the queue is full.
    pub(crate) fn queue(
        &self,
        to: NodeId,
        mut payload: outbox::Payload,
        is_urgent: bool,
        is_owed: bool,
    ) -> Result<(), SendError> {
        payload.is_owed = is_owed;
        let length = payload.len();
        if length > SEND_LIMIT {
            return Err(SendError::TooLarge(length));
        }
        let mut guard = self.state();
        let state = &mut *guard;
        let route = state.hub.send(to).ok_or(SendError::NotConnected)?;
        let mailbox = state.mailboxes.get_mut(&route);
        let mailbox = mailbox.ok_or(SendError::NotConnected)?;
        let is_urgent = is_urgent && length <= outbox::URGENT_LIMIT;
        let has_room = match is_urgent {
            true => outbox::has_urgent_room,
            false => outbox::has_room,
        };
        if !is_owed && !has_room(mailbox.queued.load(Ordering::Relaxed), length) {
            return Err(SendError::QueueFull);
        }
        mailbox.queued.fetch_add(payload.cost(), Ordering::Relaxed);
        let mail = &mut mailbox.mail;
        let was_empty = mail.payloads.is_empty() && mail.urgent.is_empty();
        match is_urgent {
            true => mail.urgent.push_back(payload.joined()),
            false => mail.payloads.push_back(payload),
        }
        // The task was notified of the first payload in its mailbox, and takes all of them at once.
        let bell = was_empty.then(|| Arc::clone(&mailbox.bell));
        drop(guard);
        if let Some(bell) = bell {
            bell.notify_one();
        }
        Ok(())
    }

    /// See [`Peers::set_cluster_id`](crate::Peers::set_cluster_id).
    pub(crate) fn set_cluster_id(self: &Arc<Self>, cluster_id: ClusterId) {
        if self.with_hub(|hub, _| hub.set_cluster_id(cluster_id)) {
            self.write_all(|mail| mail.cluster_id = Some(cluster_id));
        }
    }

    /// Makes all tasks end.
    pub(crate) fn stop(self: &Arc<Self>) {
        self.with_hub(|hub, _| hub.stop());
        self.write_all(|mail| mail.hang_up = Some(HangUp::Stopping));
        self.stop.send_replace(true);
    }

    fn write_all(&self, write: impl Fn(&mut Mail)) {
        for mailbox in self.state().mailboxes.values_mut() {
            write(&mut mailbox.mail);
            mailbox.bell.notify_one();
        }
    }
}

impl State {
    /// Mail for a connection that is ending is lost with it.
    fn write(&mut self, id: ConnectionId, write: impl FnOnce(&mut Mail)) {
        if let Some(mailbox) = self.mailboxes.get_mut(&id) {
            write(&mut mailbox.mail);
            mailbox.bell.notify_one();
        }
    }
}

/// Returns when this node stops.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    stop.wait_for(|stop| *stop)
        .await
        .expect("tasks hold what holds the sender");
}
