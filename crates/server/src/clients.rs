//! The clients of a node, as `CLIENT LIST` and `CLIENT KILL` see them.

pub(crate) mod blocked;
pub(crate) mod blocking_keys;
mod draining;
pub(crate) mod half_closed;
pub(crate) mod logins;
pub(crate) mod memory;
pub(crate) mod pause;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base::{Db, NodeId, Timestamp, lock};
use commands::Reply;
use coordinator::acl::DEFAULT;
use coordinator::message::ClientAction;
use coordinator::sentinel::Transport;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::clients::blocked::BlockedCall;
use crate::clients::blocking_keys::BlockingKeys;
use crate::clients::logins::Login;
use crate::clients::memory::{Account, Buffer, Class, ClientMemory};

const UNBLOCKED: Reply<'static> = Reply::Error(std::borrow::Cow::Borrowed(
    "UNBLOCKED client unblocked via CLIENT UNBLOCK",
));

/// What is known of one client. Its own core writes; any core reads.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) address: SocketAddr,
    pub(crate) local_address: SocketAddr,
    /// The number that the operating system knows its socket by.
    pub(crate) descriptor: i32,
    pub(crate) since: Timestamp,
    active: AtomicU64,
    /// How many commands are queued since MULTI; -1 without one.
    queued: AtomicI64,
    /// The client that is told in its place, 0 for itself; -1 if it is told of nothing.
    redirect: AtomicI64,
    described: Mutex<Described>,
    pub(crate) flags: Flags,
    pub(crate) counters: Counters,
    pub(crate) account: Account,
    /// For how many checks in a row, a second apart, its output has been above the soft limit.
    pub(crate) over_soft_limit: Counter,
    kill: Notify,
    /// Messages that wait for it, as bytes.
    pushes: Mutex<Pushes>,
    pushed: Notify,
    /// To how many channels, patterns and shard channels it listens.
    subscriptions: [AtomicU32; 3],
    /// Whether it waits for a key, and whether somebody wants that to end: a [`Waiting`].
    waiting: AtomicU8,
    unblocked: Notify,
    pub(crate) blocking_keys: BlockingKeys,
    pub(crate) blocked_call: BlockedCall,
}

/// The facts about a client that other threads read without a lock.
#[derive(Debug, Default)]
pub(crate) struct Flags {
    pub(crate) encrypted: Flag,
    /// It found this node by Sentinel discovery.
    pub(crate) referred: Flag,
    /// It has asked this node as a Sentinel.
    pub(crate) looks_up: Flag,
    /// It has sent `INFO`, so it may be monitoring this very node.
    pub(crate) inspects: Flag,
    pub(crate) on_cluster_port: Flag,
    pub(crate) on_sentinel_port: Flag,
    /// [`Client::kill`] was called.
    pub(crate) killed: Flag,
    /// It was killed for its memory, so it gets no further reply.
    pub(crate) evicted: Flag,
    /// It has lost its access: the commands that it has already sent do not run.
    pub(crate) revoked: Flag,
    /// It waits for the reply to a read of keys that it tracks.
    pub(crate) reading: Flag,
    /// It has flooded the audit log, so its next command waits.
    pub(crate) throttled: Flag,
    /// It is the importer with which this node loads the data of a Redis.
    pub(crate) is_loader: Flag,
    /// It sees all calls.
    pub(crate) monitoring: Flag,
}

#[derive(Debug, Default)]
pub(crate) struct Flag(AtomicBool);

impl Flag {
    pub(crate) fn set(&self, is_set: bool) {
        self.0.store(is_set, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The numbers in a client's line of `CLIENT LIST`.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) input_bytes: Counter,
    pub(crate) output_bytes: Counter,
    /// Reads from its socket.
    pub(crate) reads: Counter,
    /// Completed commands, with those of its transactions and scripts.
    pub(crate) commands: Counter,
    /// The commands that it sent, and the number of rounds that took them.
    pub(crate) pipelined: Counter,
    pub(crate) pipelines: Counter,
    pub(crate) watched_keys: Counter,
    pub(crate) queued_bytes: Counter,
    /// The index of the core that serves it.
    pub(crate) thread: Counter,
    pub(crate) db: Counter,
    /// The bytes of input from the current command on, while that may report them.
    pub(crate) query_bytes: Counter,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn set(&self, count: usize) {
        self.0.store(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// How a client stands that may wait for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Waiting {
    No,
    Yes,
    /// It is to be told that its time is over.
    EndsInTime,
    /// It is to be told that it was unblocked.
    EndsWithError,
    /// It waits for the end of `CLIENT PAUSE`, and cannot be unblocked.
    Paused,
    /// Its command has not begun to wait: it tries keys in several shards, resolves a stream's `$`, or sets up a subscription.
    Starting,
}

/// The client waits for a key as long as this lives.
pub(crate) struct Blocked<'c>(&'c Client);

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.0.waiting.store(Waiting::No as u8, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
struct Pushes {
    bytes: Vec<u8>,
    /// There were too many: it is being hung up on.
    over: bool,
}

/// What a client says about itself, and what it did last.
#[derive(Clone, Debug, Default)]
pub(crate) struct Described {
    pub(crate) name: String,
    /// Which user it is.
    pub(crate) user: String,
    /// `None` until it is authenticated.
    pub(crate) login: Option<Login>,
    pub(crate) library_name: String,
    pub(crate) library_version: String,
    pub(crate) last_command: &'static str,
    pub(crate) resp3: bool,
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    /// It has sent `READONLY`.
    pub(crate) read_only: bool,
    /// It tracks keys by prefix.
    pub(crate) broadcast: bool,
    /// It has sent `CLIENT CAPA redirect`.
    pub(crate) follows_redirects: bool,
}

impl Described {
    /// Whether it may be phpredis or redisc. Before version 5.8, ioredis shows only in the names of its connections.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.library_name.is_empty() && !self.resp3 && !self.name.starts_with("ioredis")
    }
}

impl Client {
    pub(crate) fn transport(&self) -> Transport {
        match self.flags.encrypted.get() {
            true => Transport::Tls,
            false => Transport::Plain,
        }
    }

    pub(crate) fn active(&self) -> Timestamp {
        Timestamp::from_millis(self.active.load(Ordering::Relaxed))
    }

    pub(crate) fn described(&self) -> MutexGuard<'_, Described> {
        lock(&self.described)
    }

    pub(crate) fn note_activity(&self, now: Timestamp) {
        self.active.store(now.millis(), Ordering::Relaxed);
    }

    pub(crate) fn note_command(&self, name: &'static str, db: Db) {
        self.counters.db.set(db.number().into());
        self.described().last_command = name;
    }

    /// So many bytes were read from it at once.
    #[inline]
    pub(crate) fn note_read(&self, bytes: usize) {
        self.counters.input_bytes.add(bytes);
        self.counters.reads.add(1);
    }

    /// The bytes of messages that it has not taken yet.
    pub(crate) fn waiting_bytes(&self) -> usize {
        let pushes = lock(&self.pushes);
        pushes.bytes.len()
    }

    /// None without MULTI.
    pub(crate) fn note_queued(&self, commands: Option<usize>) {
        let queued = commands.map_or(-1, |queued| queued as i64);
        self.queued.store(queued, Ordering::Relaxed);
    }

    /// -1 without MULTI.
    pub(crate) fn queued(&self) -> i64 {
        self.queued.load(Ordering::Relaxed)
    }

    pub(crate) fn note_redirect(&self, redirect: i64) {
        self.redirect.store(redirect, Ordering::Relaxed);
    }

    pub(crate) fn redirect(&self) -> i64 {
        self.redirect.load(Ordering::Relaxed)
    }

    /// `RESET`, which keeps what describes the client's library.
    pub(crate) fn reset(&self) {
        let mut described = self.described();
        described.name.clear();
        (described.no_evict, described.no_touch) = (false, false);
    }

    /// Has a message sent to it, in the form of its protocol; at most so many bytes wait, unless its class has a limit.
    pub(crate) fn push<'f>(&self, frame: impl FnOnce(bool) -> &'f [u8], limit_bytes: usize) {
        let frame = frame(self.described().resp3);
        let memory = &self.account.memory;
        let limit_bytes = match self.flags.monitoring.get() {
            _ if self.flags.on_sentinel_port.get() => limit_bytes,
            true => memory.class_limit(Class::Normal, limit_bytes),
            false => memory.class_limit(Class::PubSub, limit_bytes),
        };
        let mut pushes = lock(&self.pushes);
        if pushes.over {
            return;
        }
        if pushes.bytes.len() + frame.len() > limit_bytes {
            tracing::warn!(
                client = self.id,
                address = %self.address,
                limit_bytes,
                "disconnecting a subscriber: its pending messages exceed redis.pubsub_buffer_limit or client-output-buffer-limit"
            );
            pushes.over = true;
            return self.kill();
        }
        let is_first = pushes.bytes.is_empty();
        pushes.bytes.extend_from_slice(frame);
        let has_grown = self.account.record(Buffer::Pushes, pushes.bytes.capacity());
        drop(pushes);
        if is_first {
            self.pushed.notify_one();
        }
        if has_grown {
            self.account.enforce();
        }
    }

    /// Drops all further messages: the connection is about to end.
    pub(crate) fn stop_pushes(&self) {
        lock(&self.pushes).over = true;
    }

    /// Ends the connection, and frees its pending messages at once.
    pub(crate) fn evict(&self) {
        self.flags.evicted.set(true);
        self.kill();
        let mut pushes = lock(&self.pushes);
        (pushes.bytes, pushes.over) = (Vec::new(), true);
        self.account.record(Buffer::Pushes, 0);
    }

    /// Moves the messages that wait to the end of `out`.
    pub(crate) fn take_pushes(&self, out: &mut Vec<u8>) {
        let mut pushes = lock(&self.pushes);
        if out.is_empty() {
            std::mem::swap(out, &mut pushes.bytes);
        } else {
            out.append(&mut std::mem::take(&mut pushes.bytes));
        }
        self.account.record(Buffer::Pushes, 0);
    }

    /// Resolves [`Client::pushed`] again, for messages that were not taken.
    pub(crate) fn keep_pushes(&self) {
        self.pushed.notify_one();
    }

    /// Resolves [`Client::pushed`] without a message.
    pub(crate) fn wake_if_referred(&self) {
        if self.flags.referred.get() {
            self.pushed.notify_one();
        }
    }

    /// Resolves when messages wait.
    pub(crate) fn pushed(&self) -> Notified<'_> {
        self.pushed.notified()
    }

    pub(crate) fn note_subscriptions(&self, counts: [usize; 3]) {
        for (kept, count) in self.subscriptions.iter().zip(counts) {
            kept.store(u32::try_from(count).unwrap_or(u32::MAX), Ordering::Relaxed);
        }
    }

    /// To how many channels, patterns and shard channels it listens.
    pub(crate) fn subscriptions(&self) -> [u32; 3] {
        self.subscriptions
            .each_ref()
            .map(|count| count.load(Ordering::Relaxed))
    }

    /// Starts a blocking command. The client can be unblocked from now on, and is reported as blocked from [`Client::wait_over`] on.
    pub(crate) fn block(&self) -> Blocked<'_> {
        self.waiting
            .store(Waiting::Starting as u8, Ordering::Relaxed);
        Blocked(self)
    }

    /// It begins to wait for the end of a pause.
    pub(crate) fn pause(&self) -> Blocked<'_> {
        self.waiting.store(Waiting::Paused as u8, Ordering::Relaxed);
        Blocked(self)
    }

    /// Whether `INFO` and `CLIENT LIST` report it as blocked. Its command is queued by then, on this node at least.
    pub(crate) fn is_blocked(&self) -> bool {
        let waiting = self.waiting.load(Ordering::Relaxed);
        waiting != Waiting::No as u8 && waiting != Waiting::Starting as u8
    }

    pub(crate) fn is_blocked_or_starting(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) != Waiting::No as u8
    }

    /// Ends its waiting for a key; false if it does not wait.
    pub(crate) fn unblock(&self, with_error: bool) -> bool {
        let ends = match with_error {
            true => Waiting::EndsWithError,
            false => Waiting::EndsInTime,
        };
        // In this order, because the client's own thread goes from the first state to the second.
        let changed =
            self.change_waiting(Waiting::Starting, ends) || self.change_waiting(Waiting::Yes, ends);
        if changed {
            self.unblocked.notify_one();
        }
        changed
    }

    fn change_waiting(&self, from: Waiting, to: Waiting) -> bool {
        let (from, to, order) = (from as u8, to as u8, Ordering::Relaxed);
        let changed = self.waiting.compare_exchange(from, to, order, order);
        changed.is_ok()
    }

    /// Resolves when it was unblocked; whether it is to be told.
    async fn unblocked(&self) -> bool {
        loop {
            self.unblocked.notified().await;
            // What was meant for an earlier wait may have come too late for that.
            match self.waiting.load(Ordering::Relaxed) {
                ends if ends == Waiting::EndsInTime as u8 => return false,
                ends if ends == Waiting::EndsWithError as u8 => return true,
                _ => {}
            }
        }
    }

    /// Resolves when the client is to wait no longer, with its reply.
    pub(crate) async fn wait_over(&self, timeout: Option<Duration>) -> Reply<'static> {
        self.change_waiting(Waiting::Starting, Waiting::Yes);
        let with_error = match timeout {
            Some(timeout) => tokio::time::timeout(timeout, self.unblocked())
                .await
                .unwrap_or(false),
            None => self.unblocked().await,
        };
        match with_error {
            true => self.blocked_call.refusal().unwrap_or(UNBLOCKED),
            false => Reply::NullArray,
        }
    }

    /// Ends the connection as soon as it has nothing to wait for but its socket. A write in flight still gets its reply.
    pub(crate) fn kill(&self) {
        self.flags.killed.set(true);
        self.kill.notify_one();
        self.blocked_call.withdraw();
    }

    pub(crate) fn killed(&self) -> Notified<'_> {
        self.kill.notified()
    }
}

/// All clients of the node, by id; an id is not used again while the node runs.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// What all ids here have in common, so that clients of other nodes have others.
    of_node: u64,
    connected: Mutex<BTreeMap<u64, Arc<Client>>>,
    last_id: AtomicU64,
    emptied: Notify,
    pub(crate) draining: draining::Draining,
    pub(crate) memory: Arc<ClientMemory>,
}

/// An id is some bits of the node's and a count. They fit into 53 bits, as numbers of many programs do.
const NODE_BITS: u64 = 0xf_ffff;
const COUNT_BITS: u32 = 32;

impl Clients {
    /// Acts on a client at the request of another node. Returns whether there was anything to do.
    pub(crate) fn act_on(&self, id: u64, action: ClientAction) -> bool {
        self.get(id).is_some_and(|client| match action {
            ClientAction::EndWait => client.unblock(false),
            ClientAction::Unblock => client.unblock(true),
            ClientAction::Kill => {
                self.kill(&client);
                true
            }
        })
    }

    /// Those of that node.
    pub(crate) fn of(node: NodeId) -> Clients {
        let of_node = (node.0 & NODE_BITS) << COUNT_BITS;
        Clients {
            of_node,
            last_id: AtomicU64::new(of_node),
            ..Clients::default()
        }
    }

    /// Whether a client of that id would be one of another node.
    pub(crate) fn is_elsewhere(&self, id: u64) -> bool {
        // A node that has had more than four billion clients counts on into the bits of others.
        id >> COUNT_BITS != self.of_node >> COUNT_BITS && !self.has(id)
    }

    /// Adds a client, unless `most` are there already.
    pub(crate) fn add(
        &self,
        address: SocketAddr,
        local_address: SocketAddr,
        descriptor: i32,
        now: Timestamp,
        most: usize,
    ) -> Option<Arc<Client>> {
        let mut connected = lock(&self.connected);
        if connected.len() >= most {
            return None;
        }
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let client = Arc::new(Client {
            id,
            account: Account::new(&self.memory, id),
            address,
            local_address,
            descriptor,
            since: now,
            active: AtomicU64::new(now.millis()),
            flags: Flags::default(),
            queued: AtomicI64::new(-1),
            redirect: AtomicI64::new(-1),
            described: Mutex::new(Described {
                user: DEFAULT.to_owned(),
                ..Described::default()
            }),
            counters: Counters::default(),
            over_soft_limit: Counter::default(),
            kill: Notify::new(),
            pushes: Mutex::default(),
            pushed: Notify::new(),
            subscriptions: Default::default(),
            waiting: AtomicU8::new(Waiting::No as u8),
            unblocked: Notify::new(),
            blocking_keys: BlockingKeys::default(),
            blocked_call: BlockedCall::default(),
        });
        connected.insert(client.id, Arc::clone(&client));
        self.memory.register(&client);
        Some(client)
    }

    /// Ends the connection, and shows it no more from now on.
    pub(crate) fn kill(&self, client: &Client) {
        self.remove(client.id);
        client.kill();
    }

    pub(crate) fn remove(&self, id: u64) {
        let mut connected = lock(&self.connected);
        connected.remove(&id);
        if connected.is_empty() {
            self.emptied.notify_waiters();
        }
    }

    /// Waits until there are none.
    pub(crate) async fn emptied(&self) {
        loop {
            // Registered before the look, so that no change between the two is missed.
            let emptied = self.emptied.notified();
            if self.len() == 0 {
                return;
            }
            emptied.await;
        }
    }

    /// Whether the client of that id is connected.
    pub(crate) fn has(&self, id: u64) -> bool {
        lock(&self.connected).contains_key(&id)
    }

    /// All that are connected, by id.
    pub(crate) fn list(&self) -> Vec<Arc<Client>> {
        lock(&self.connected).values().cloned().collect()
    }

    /// Those of that number, if it is connected.
    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        lock(&self.connected).get(&id).cloned()
    }

    /// How many wait for a key, for replicas or for the end of a pause.
    pub(crate) fn blocked(&self) -> usize {
        let connected = lock(&self.connected);
        connected
            .values()
            .filter(|client| client.is_blocked())
            .count()
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.connected).len()
    }
}
