//! The clients of a node, as `CLIENT LIST` and `CLIENT KILL` see them.

pub(crate) mod blocked;
pub(crate) mod blocking_keys;
mod draining;
pub(crate) mod logins;
pub(crate) mod memory;
pub(crate) mod pause;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base::{Db, NodeId, Timestamp, lock};
use coordinator::acl::DEFAULT;
use coordinator::message::ClientAction;
use coordinator::sentinel::Transport;
use engine::Reply;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::clients::blocked::BlockedCall;
use crate::clients::blocking_keys::BlockingKeys;
use crate::clients::logins::Login;
use crate::clients::memory::{Account, Buffer, Class, ClientMemory};

const UNBLOCKED: Reply<'static> = Reply::Error(std::borrow::Cow::Borrowed(
    "UNBLOCKED client unblocked via CLIENT UNBLOCK",
));

/// The shared state of one client. Its own core writes it, and any core may read it.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) address: SocketAddr,
    pub(crate) local_address: SocketAddr,
    /// The file descriptor of its socket.
    pub(crate) descriptor: i32,
    pub(crate) since: Timestamp,
    active: AtomicU64,
    /// The number of commands queued since `MULTI`; -1 outside a transaction.
    queued: AtomicI64,
    /// The id of the client that receives its invalidations: 0 for itself, -1 if tracking is off.
    redirect: AtomicI64,
    info: Mutex<ClientInfo>,
    pub(crate) flags: Flags,
    pub(crate) counters: Counters,
    pub(crate) account: Account,
    /// The number of consecutive checks, a second apart, that found its output above the soft limit.
    pub(crate) over_soft_limit: Counter,
    kill: Notify,
    /// The encoded messages that are queued for the client.
    pushes: Mutex<Pushes>,
    pushed: Notify,
    /// The number of subscribed channels, patterns and shard channels.
    subscriptions: [AtomicU32; 3],
    /// A [`Waiting`]: whether the client is blocked, and whether it was asked to unblock.
    waiting: AtomicU8,
    unblocked: Notify,
    pub(crate) blocking_keys: BlockingKeys,
    pub(crate) blocked_call: BlockedCall,
}

/// The facts about a client that other threads read without a lock.
#[derive(Debug, Default)]
pub(crate) struct Flags {
    pub(crate) encrypted: Flag,
    /// The client found this node by Sentinel discovery.
    pub(crate) referred: Flag,
    /// The client has sent a Sentinel lookup to this node.
    pub(crate) looks_up: Flag,
    /// The client has sent `INFO`, so it may be monitoring this particular node.
    pub(crate) inspects: Flag,
    pub(crate) on_cluster_port: Flag,
    pub(crate) on_sentinel_port: Flag,
    /// [`Client::kill`] was called.
    pub(crate) killed: Flag,
    /// The client was killed for its memory use, so it gets no further reply.
    pub(crate) evicted: Flag,
    /// The client has lost its access: the commands that it has already sent do not run.
    pub(crate) revoked: Flag,
    /// The client awaits the reply to a read of tracked keys.
    pub(crate) reading: Flag,
    /// The client has flooded the audit log, so its next command waits.
    pub(crate) throttled: Flag,
    /// The client is the in-process importer that loads the data of a Redis.
    pub(crate) is_loader: Flag,
    /// The client has sent `MONITOR`.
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
    /// `pipelined` counts the commands received, and `pipelines` the passes over the input buffer that dispatched them.
    pub(crate) pipelined: Counter,
    pub(crate) pipelines: Counter,
    pub(crate) watched_keys: Counter,
    pub(crate) queued_bytes: Counter,
    /// The index of the core that serves it.
    pub(crate) thread: Counter,
    pub(crate) db: Counter,
    /// The bytes of buffered input from the current command on (`qbuf`). It is set only while a command runs that the session handles
    /// itself, without a shard, because that command may be `CLIENT LIST`.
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

/// The blocking state of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Waiting {
    No,
    Yes,
    /// Unblocked, with the reply for a timeout.
    EndsWithTimeout,
    /// Unblocked, with an error.
    EndsWithError,
    /// Waiting for the end of `CLIENT PAUSE`, which `CLIENT UNBLOCK` cannot end.
    Paused,
    /// The command is not yet queued at a shard. It is still trying keys in several shards, resolving a stream's `$`, or setting up a
    /// subscription.
    Starting,
}

/// A guard that marks the client as blocked until it is dropped.
pub(crate) struct Blocked<'c>(&'c Client);

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.0.waiting.store(Waiting::No as u8, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
struct Pushes {
    bytes: Vec<u8>,
    /// No more messages are accepted, because the connection is closing.
    over: bool,
}

/// A client's name, user, library, options and last command.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientInfo {
    pub(crate) name: String,
    /// The name of its ACL user.
    pub(crate) user: String,
    /// `None` until the client is authenticated.
    pub(crate) login: Option<Login>,
    pub(crate) library_name: String,
    pub(crate) library_version: String,
    pub(crate) last_command: &'static str,
    pub(crate) resp3: bool,
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    /// The client has sent `READONLY`.
    pub(crate) read_only: bool,
    /// The client tracks keys by prefix (`BCAST`).
    pub(crate) broadcast: bool,
    /// The client has sent `CLIENT CAPA redirect`.
    pub(crate) follows_redirects: bool,
}

impl ClientInfo {
    /// Whether the client has not identified its library, which may then be phpredis or redisc. If there is only one primary, the cluster
    /// port shows such clients a replica as a second primary. ioredis before version 5.8 sends no library name, and is recognized by its
    /// connection names.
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

    pub(crate) fn info(&self) -> MutexGuard<'_, ClientInfo> {
        lock(&self.info)
    }

    pub(crate) fn note_activity(&self, now: Timestamp) {
        self.active.store(now.millis(), Ordering::Relaxed);
    }

    pub(crate) fn note_command(&self, name: &'static str, db: Db) {
        self.counters.db.set(db.number().into());
        self.info().last_command = name;
    }

    /// Counts one read of `bytes` from the socket.
    #[inline]
    pub(crate) fn note_read(&self, bytes: usize) {
        self.counters.input_bytes.add(bytes);
        self.counters.reads.add(1);
    }

    /// The size of the queued messages.
    pub(crate) fn waiting_bytes(&self) -> usize {
        let pushes = lock(&self.pushes);
        pushes.bytes.len()
    }

    /// Records the number of queued commands; `None` outside a transaction.
    pub(crate) fn note_queued(&self, commands: Option<usize>) {
        let queued = commands.map_or(-1, |queued| queued as i64);
        self.queued.store(queued, Ordering::Relaxed);
    }

    /// The number of queued commands; -1 outside a transaction.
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
        let mut info = self.info();
        info.name.clear();
        (info.no_evict, info.no_touch) = (false, false);
    }

    /// Queues a message, which `frame` encodes for RESP3 (`true`) or RESP2. Kills the client if its queue would exceed the limit of its
    /// class, or `limit_bytes` if the class has none.
    pub(crate) fn push<'f>(&self, frame: impl FnOnce(bool) -> &'f [u8], limit_bytes: usize) {
        let frame = frame(self.info().resp3);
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

    /// Moves the queued messages to the end of `out`.
    pub(crate) fn take_pushes(&self, out: &mut Vec<u8>) {
        let mut pushes = lock(&self.pushes);
        if out.is_empty() {
            std::mem::swap(out, &mut pushes.bytes);
        } else {
            out.append(&mut std::mem::take(&mut pushes.bytes));
        }
        self.account.record(Buffer::Pushes, 0);
    }

    /// Makes [`Client::pushed`] resolve again, for a caller that was woken by it but has left the messages in the queue.
    pub(crate) fn keep_pushes(&self) {
        self.pushed.notify_one();
    }

    /// If the client found this node by Sentinel discovery, makes [`Client::pushed`] resolve without a message. Its connection then wakes
    /// up and notices that the node is cut off from the cluster.
    pub(crate) fn wake_if_referred(&self) {
        if self.flags.referred.get() {
            self.pushed.notify_one();
        }
    }

    /// Resolves when messages are queued.
    pub(crate) fn pushed(&self) -> Notified<'_> {
        self.pushed.notified()
    }

    pub(crate) fn note_subscriptions(&self, counts: [usize; 3]) {
        for (kept, count) in self.subscriptions.iter().zip(counts) {
            kept.store(u32::try_from(count).unwrap_or(u32::MAX), Ordering::Relaxed);
        }
    }

    /// The number of subscribed channels, patterns and shard channels.
    pub(crate) fn subscriptions(&self) -> [u32; 3] {
        self.subscriptions
            .each_ref()
            .map(|count| count.load(Ordering::Relaxed))
    }

    /// Starts a blocking command. The client can be unblocked from now on, but is reported as blocked only once [`Client::wait_over`] runs.
    pub(crate) fn block(&self) -> Blocked<'_> {
        self.waiting
            .store(Waiting::Starting as u8, Ordering::Relaxed);
        Blocked(self)
    }

    /// Marks the client as waiting for the end of a pause.
    pub(crate) fn pause(&self) -> Blocked<'_> {
        self.waiting.store(Waiting::Paused as u8, Ordering::Relaxed);
        Blocked(self)
    }

    /// Whether `INFO` and `CLIENT LIST` report the client as blocked. If so, its command is already queued on this node, though it may not
    /// have reached the leader yet.
    pub(crate) fn is_blocked(&self) -> bool {
        let waiting = self.waiting.load(Ordering::Relaxed);
        waiting != Waiting::No as u8 && waiting != Waiting::Starting as u8
    }

    pub(crate) fn is_blocked_or_starting(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) != Waiting::No as u8
    }

    /// Unblocks the client. Returns false if it is not blocked.
    pub(crate) fn unblock(&self, with_error: bool) -> bool {
        let ends = match with_error {
            true => Waiting::EndsWithError,
            false => Waiting::EndsWithTimeout,
        };
        // Try `Starting` before `Yes`. The client's own thread may change `Starting` to `Yes` at any time, and in the other order both
        // attempts could miss.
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

    /// Resolves when the client is unblocked. Returns whether it gets an error.
    async fn unblocked(&self) -> bool {
        loop {
            self.unblocked.notified().await;
            // The notification may be a late one for an earlier wait.
            match self.waiting.load(Ordering::Relaxed) {
                ends if ends == Waiting::EndsWithTimeout as u8 => return false,
                ends if ends == Waiting::EndsWithError as u8 => return true,
                _ => {}
            }
        }
    }

    /// Resolves at the timeout or when the client is unblocked, with the reply for that case.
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

    /// Ends the connection the next time that it would wait for its socket, and cancels a blocked command. A write in flight still gets its
    /// reply first.
    pub(crate) fn kill(&self) {
        self.flags.killed.set(true);
        self.kill.notify_one();
        self.blocked_call.withdraw();
    }

    pub(crate) fn killed(&self) -> Notified<'_> {
        self.kill.notified()
    }
}

/// All clients of the node, by id. Ids are not reused while the node runs.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// The high bits of this node's client ids, which distinguish them from those of other nodes.
    of_node: u64,
    connected: Mutex<BTreeMap<u64, Arc<Client>>>,
    last_id: AtomicU64,
    emptied: Notify,
    pub(crate) draining: draining::Draining,
    pub(crate) memory: Arc<ClientMemory>,
}

/// A client id consists of bits of the node id and a counter. It fits into 53 bits, because many clients store numbers as doubles.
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

    /// An empty table, whose client ids derive from `node`.
    pub(crate) fn of(node: NodeId) -> Clients {
        let of_node = (node.0 & NODE_BITS) << COUNT_BITS;
        Clients {
            of_node,
            last_id: AtomicU64::new(of_node),
            ..Clients::default()
        }
    }

    /// Whether the id belongs to a client of another node.
    pub(crate) fn is_elsewhere(&self, id: u64) -> bool {
        // After four billion clients, the counter overflows into the node bits.
        id >> COUNT_BITS != self.of_node >> COUNT_BITS && !self.has(id)
    }

    /// Adds a client, unless `most` are connected already.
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
            info: Mutex::new(ClientInfo {
                user: DEFAULT.to_owned(),
                ..ClientInfo::default()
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

    /// Ends the connection, and removes it from `CLIENT LIST` at once.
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

    /// Waits until no client is connected.
    pub(crate) async fn emptied(&self) {
        loop {
            // Registered before the check, so that no change between the two is missed.
            let emptied = self.emptied.notified();
            if self.len() == 0 {
                return;
            }
            emptied.await;
        }
    }

    /// Whether the client with this id is connected.
    pub(crate) fn has(&self, id: u64) -> bool {
        lock(&self.connected).contains_key(&id)
    }

    /// All connected clients, ordered by id.
    pub(crate) fn list(&self) -> Vec<Arc<Client>> {
        lock(&self.connected).values().cloned().collect()
    }

    /// The client with this id, if it is connected.
    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        lock(&self.connected).get(&id).cloned()
    }

    /// The number of clients that wait for a key, for replicas or for the end of a pause.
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
