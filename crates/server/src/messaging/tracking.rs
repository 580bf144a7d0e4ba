//! Client-side caching (`CLIENT TRACKING`): records which clients have read which keys, and sends invalidations.
//!
//! Changes arrive from every shard, as keyspace events do. A key is recorded before it is read, and stays recorded until the reader has its
//! reply, even if it is invalidated meanwhile. So no change after the read is missed, while an earlier one may cause a needless
//! invalidation.
//!
//! The keys that a script reads are recorded as it calls commands. If the script is forwarded to another node, its keys are known only from
//! its reply. So the keys that change during the wait are remembered, and those that the script has read are invalidated as soon as the
//! reply arrives.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use base::lock;
use keyspace::{CLIENT_EVENT, Class, event_client};
use resp::{Protocol, encode};
use runtime::EventRef;

use super::key_events::KeyEvents;
use crate::clients::{Client, Clients};

/// The minimum number of keys that are scanned for eviction from the tracking table.
const SCAN_LENGTH: usize = 1000;

/// The most changed keys that are remembered while a client waits for a forwarded script. If more keys change, all keys that the script has
/// read count as changed.
const RECENT_MAX: usize = 4096;

/// The channel on which a RESP2 client receives the invalidations that are redirected to it.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// The tracking table of a node.
pub(crate) struct Tracking {
    events: Arc<KeyEvents>,
    clients: Arc<Clients>,
    /// The limit of queued invalidations for one client.
    limit_bytes: usize,
    state: Mutex<State>,
    any: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// For each key, the ids of the clients that have read it.
    keys: HashMap<Vec<u8>, Vec<u64>>,
    trackers: BTreeMap<u64, Tracker>,
    /// The open [`InvalidationBatch`]es, by the id of the writing client.
    batched: BTreeMap<u64, Batched>,
}

/// The flushes and broadcasts that an [`InvalidationBatch`] holds back.
#[derive(Debug, Default)]
struct Batched {
    has_flushed: bool,
    keys: BTreeSet<Vec<u8>>,
}

#[derive(Debug)]
struct Tracker {
    client: Arc<Client>,
    redirect: Option<Arc<Client>>,
    /// The node's clients, to check that the redirect target is still connected.
    clients: Arc<Clients>,
    limit_bytes: usize,
    /// In `BCAST` mode, the client is notified of all keys with these prefixes, whether it has read them or not.
    prefixes: Option<Vec<Vec<u8>>>,
    /// The client is not notified of its own writes.
    no_loop: bool,
    /// The client's cache was flushed, and it has read nothing since.
    is_flushed: bool,
    /// The keys that have changed while the client waits for a forwarded script; `None` at other times.
    recent: Option<Recent>,
}

/// The hashes of keys that have changed.
#[derive(Debug, Default)]
struct Recent {
    hashes: HashSet<u64>,
    has_all: bool,
}

impl Recent {
    fn insert(&mut self, key: &[u8]) {
        self.has_all |= self.hashes.len() >= RECENT_MAX;
        if !self.has_all {
            self.hashes.insert(self.hashes.hasher().hash_one(key));
        }
    }

    fn may_contain(&self, key: &[u8]) -> bool {
        self.has_all || self.hashes.contains(&self.hashes.hasher().hash_one(key))
    }
}

/// The keys that one entry changed. Each has its *author*: the id of the client that made all its changes, or 0 if that is unknown.
type Changes<'k> = BTreeMap<&'k [u8], u64>;

/// Collects the changed keys of one entry, and the author of each flush.
fn changes<'k>(notifications: &[EventRef<'k>]) -> (Changes<'k>, Vec<u64>) {
    let (mut changes, mut flushes, mut client) = (Changes::new(), Vec::new(), 0);
    for notification in notifications {
        let is = |class| notification.class.contains(class);
        if is(Class::Called) && notification.event == CLIENT_EVENT {
            client = event_client(notification.text);
        }
        if is(Class::Flushed) {
            flushes.push(client);
        }
        if is(Class::Called) || is(Class::Published) || is(Class::Flushed) {
            continue;
        }
        // Expiry and eviction happen during a client's command, but are not its own writes.
        let is_own = !is(Class::Expired) && !is(Class::Evicted) && notification.event != "hexpired";
        let author = if is_own { client } else { 0 };
        let known = changes.entry(notification.key).or_insert(author);
        if *known != author {
            *known = 0;
        }
    }
    (changes, flushes)
}

/// Metrics for `INFO`. `items` counts the pairs of a key and a client that has read it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrackingMetrics {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

impl Tracking {
    pub(crate) fn new(
        events: Arc<KeyEvents>,
        clients: Arc<Clients>,
        limit_bytes: usize,
    ) -> Arc<Tracking> {
        Arc::new(Tracking {
            events,
            clients,
            limit_bytes,
            state: Mutex::default(),
            any: AtomicBool::new(false),
        })
    }

    /// Receives the changes of one log entry.
    pub(crate) fn receive(&self, notifications: &[EventRef<'_>]) {
        let (changes, flushes) = changes(notifications);
        if !flushes.iter().all(|author| self.batch_flush(*author)) {
            let store = self.events.store.upgrade();
            self.all_changed(store.is_some_and(|store| store.shards() > 1));
        }
        self.changed(&changes);
    }

    /// Whether any client has tracking on.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Adds or removes a tracker. The shards report all changes while there is any.
    fn change_trackers(&self, change: impl FnOnce(&mut BTreeMap<u64, Tracker>)) {
        let mut state = lock(&self.state);
        change(&mut state.trackers);
        if state.trackers.is_empty() {
            state.keys = HashMap::new();
        }
        self.any
            .store(!state.trackers.is_empty(), Ordering::Relaxed);
        drop(state);
        self.events.set(&self.events.tracked, || self.any());
    }

    /// Records keys that a client is about to read.
    pub(crate) fn note<'k>(&self, client: &Client, keys: impl Iterator<Item = &'k [u8]>) {
        client.flags.reading.set(true);
        lock(&self.state).note(client.id, keys);
    }

    /// Begins or ends recording the changes that [`Tracking::note_late`] needs.
    pub(crate) fn record_changes(&self, client: &Client, is_on: bool) {
        if let Some(tracker) = lock(&self.state).trackers.get_mut(&client.id) {
            tracker.recent = is_on.then(|| tracker.recent.take().unwrap_or_default());
        }
    }

    /// Records the keys that a client's script has read on another node; `None` if they are unknown.
    pub(crate) fn note_late(&self, client: &Client, keys: Option<&[&[u8]]>) {
        let mut state = lock(&self.state);
        state.note(client.id, keys.into_iter().flatten().copied());
        let Some(tracker) = state.trackers.get(&client.id) else {
            return;
        };
        let (Some(keys), Some(recent)) = (keys, &tracker.recent) else {
            return tracker.notify(None);
        };
        for key in keys.iter().filter(|key| recent.may_contain(key)) {
            tracker.notify(Some(&[*key]));
        }
    }

    /// Invalidates changed keys. A client gets one message for each key that it has read, or one for each prefix that it tracks.
    fn changed(&self, changes: &Changes<'_>) {
        let mut state = lock(&self.state);
        for (key, author) in changes {
            state.invalidate(key, *author);
        }
        for tracker in state.trackers.values_mut() {
            if let Some(mut recent) = tracker.recent.take() {
                let keys = changes.iter().filter(|(_, by)| !tracker.ignores(**by));
                keys.for_each(|(key, _)| recent.insert(key));
                tracker.recent = Some(recent);
            }
        }
        if state.trackers.values().all(|it| it.prefixes.is_none()) {
            return;
        }
        let mut due = Vec::new();
        for (key, author) in changes {
            match state.batched.get_mut(author) {
                Some(batched) => drop(batched.keys.insert(key.to_vec())),
                None => due.push((*key, *author)),
            }
        }
        state.broadcast(&due);
    }

    /// Adds a flush to its author's [`InvalidationBatch`]. Returns false if there is none.
    fn batch_flush(&self, author: u64) -> bool {
        let mut state = lock(&self.state);
        let batched = state.batched.get_mut(&author);
        batched.map(|it| it.has_flushed = true).is_some()
    }

    /// Invalidates all keys, as after a flush. With `is_sharded`, every shard reports the same `FLUSHALL`, so a client is not notified
    /// again if it has read nothing since its last such invalidation.
    fn all_changed(&self, is_sharded: bool) {
        let State { keys, trackers, .. } = &mut *lock(&self.state);
        // Keep tracking the keys of clients that await a reply or are in `MULTI`: their reads may run after the flush.
        let waiting = trackers
            .iter()
            .filter(|(_, one)| one.client.flags.reading.get());
        let waiting: HashSet<u64> = waiting.map(|(id, _)| *id).collect();
        keys.retain(|_, readers| {
            readers.retain(|id| waiting.contains(id));
            !readers.is_empty()
        });
        for (id, tracker) in trackers {
            if !(is_sharded && tracker.is_flushed) {
                tracker.notify(None);
            }
            tracker.is_flushed = tracker.prefixes.is_none() && !waiting.contains(id);
            if let Some(recent) = &mut tracker.recent {
                recent.has_all = true;
            }
        }
    }

    /// Invalidates keys until at most `most` are tracked, except keys whose read is in flight. Call it whenever a client has all its
    /// replies, so that each client evicts about as many keys as it has added.
    pub(crate) fn evict_beyond(&self, most: usize) {
        let mut state = lock(&self.state);
        let over = state.keys.len().saturating_sub(most);
        let can_go = |readers: &[u64]| !readers.iter().any(|id| state.waits(*id));
        let scanned = state.keys.iter().take((2 * over).max(SCAN_LENGTH));
        let keys = scanned.filter(|(_, readers)| can_go(readers));
        let keys: Vec<Vec<u8>> = keys.map(|(key, _)| key.clone()).take(over).collect();
        for key in keys {
            state.invalidate(&key, 0);
        }
    }

    pub(crate) fn metrics(&self) -> TrackingMetrics {
        let state = lock(&self.state);
        let prefixes = state.trackers.values();
        TrackingMetrics {
            clients: state.trackers.len(),
            keys: state.keys.len(),
            items: state.keys.values().map(Vec::len).sum(),
            prefixes: prefixes
                .filter_map(|tracker| tracker.prefixes.as_ref())
                .map(Vec::len)
                .sum(),
        }
    }
}

/// While this lives, the flushes and the broadcast invalidations that a client of this node causes are held back. Each shard
/// reports its own part of a command, and tracking clients get them as one message, before the writer gets its reply.
pub(crate) struct InvalidationBatch {
    tracking: Arc<Tracking>,
    author: u64,
}

impl InvalidationBatch {
    pub(crate) fn begin(tracking: &Arc<Tracking>, author: u64) -> InvalidationBatch {
        let batched = Batched::default();
        lock(&tracking.state).batched.insert(author, batched);
        let tracking = Arc::clone(tracking);
        InvalidationBatch { tracking, author }
    }
}

impl Drop for InvalidationBatch {
    fn drop(&mut self) {
        let tracking = &self.tracking;
        let batched = lock(&tracking.state).batched.remove(&self.author);
        let Batched { has_flushed, keys } = batched.unwrap_or_default();
        if has_flushed {
            tracking.all_changed(true);
        }
        let keys: Vec<_> = keys.iter().map(|key| (&key[..], self.author)).collect();
        lock(&tracking.state).broadcast(&keys);
    }
}

/// The options of `CLIENT TRACKING`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrackingOptions {
    /// The id of the client that receives the invalidations; 0 for the client itself.
    pub(crate) redirect: u64,
    /// The prefixes of `BCAST` mode. With `None`, the keys that the client reads are tracked.
    pub(crate) prefixes: Option<Vec<Vec<u8>>>,
    /// Only reads after `CLIENT CACHING YES` count, or all but those after `CLIENT CACHING NO`.
    pub(crate) opt_in: bool,
    pub(crate) opt_out: bool,
    pub(crate) no_loop: bool,
    /// `CLIENT CACHING` was called, and applies to the next command.
    pub(crate) caching: bool,
}

impl TrackingOptions {
    /// Whether `word` is a valid argument of `CLIENT CACHING` in this mode.
    pub(crate) fn takes_caching(&self, word: &[u8]) -> bool {
        self.opt_in && word.eq_ignore_ascii_case(b"yes")
            || self.opt_out && word.eq_ignore_ascii_case(b"no")
    }

    /// Whether the keys of the current command are tracked.
    pub(crate) fn notes(&self) -> bool {
        self.prefixes.is_none() && (!self.opt_in || self.caching) && !(self.opt_out && self.caching)
    }
}

/// A guard that keeps tracking on for a client.
pub(crate) struct Tracked {
    tracking: Arc<Tracking>,
    client: Arc<Client>,
    pub(crate) options: TrackingOptions,
}

impl Tracked {
    /// Begins to track the client, or changes the options of the `old` one; the keys that it has read stay tracked.
    pub(crate) fn begin(
        old: Option<Tracked>,
        tracking: &Arc<Tracking>,
        client: &Arc<Client>,
        options: TrackingOptions,
        redirect: Option<Arc<Client>>,
    ) -> Tracked {
        client.note_redirect(redirect.as_ref().map_or(0, |to| to.id as i64));
        client.info().broadcast = options.prefixes.is_some();
        let tracker = Tracker {
            client: Arc::clone(client),
            redirect,
            clients: Arc::clone(&tracking.clients),
            limit_bytes: tracking.limit_bytes,
            prefixes: options.prefixes.clone(),
            no_loop: options.no_loop,
            is_flushed: false,
            recent: None,
        };
        tracking.change_trackers(|trackers| drop(trackers.insert(client.id, tracker)));
        match old {
            Some(mut old) => {
                old.options = options;
                old
            }
            None => Tracked {
                tracking: Arc::clone(tracking),
                client: Arc::clone(client),
                options,
            },
        }
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.client.note_redirect(-1);
        self.client.info().broadcast = false;
        let id = self.client.id;
        self.tracking
            .change_trackers(|trackers| drop(trackers.remove(&id)));
    }
}

impl State {
    fn note<'k>(&mut self, id: u64, keys: impl Iterator<Item = &'k [u8]>) {
        if let Some(tracker) = self.trackers.get_mut(&id) {
            tracker.is_flushed = false;
        }
        for key in keys {
            match self.keys.get_mut(key) {
                Some(readers) if readers.contains(&id) => {}
                Some(readers) => readers.push(id),
                None => {
                    self.keys.insert(key.to_vec(), vec![id]);
                }
            }
        }
    }

    /// Notifies the clients that have read the key.
    fn invalidate(&mut self, key: &[u8], author: u64) {
        for id in self.readers_to_notify(key, author) {
            if let Some(reader) = self.trackers.get(&id)
                && reader.prefixes.is_none()
                && !reader.ignores(author)
            {
                reader.notify(Some(&[key]));
            }
        }
    }

    /// Sends one message for each prefix that some of these keys have. Each key comes with its author.
    fn broadcast(&self, changes: &[(&[u8], u64)]) {
        for tracker in self.trackers.values() {
            for prefix in tracker.prefixes.iter().flatten() {
                let keys = changes
                    .iter()
                    .filter(|(key, author)| key.starts_with(prefix) && !tracker.ignores(*author));
                let keys: Vec<&[u8]> = keys.map(|(key, _)| *key).collect();
                if !keys.is_empty() {
                    tracker.notify(Some(&keys));
                }
            }
        }
    }

    /// Whether the client waits for a reply.
    fn waits(&self, id: u64) -> bool {
        let tracker = self.trackers.get(&id);
        tracker.is_some_and(|tracker| tracker.client.flags.reading.get())
    }

    /// Returns the clients that have read the key, and stops tracking it for them, with two exceptions. One is a client with a read in
    /// flight, which may get and cache the new value. The other is a `NOLOOP` client that wrote the key itself. It is not notified, and it
    /// may have read and cached the key again before this node's follower applied the write.
    fn readers_to_notify(&mut self, key: &[u8], author: u64) -> Vec<u64> {
        let Some(readers) = self.keys.remove(key) else {
            return Vec::new();
        };
        let ignores = |id: &u64| self.trackers.get(id).is_some_and(|it| it.ignores(author));
        let waiting = readers
            .iter()
            .copied()
            .filter(|id| ignores(id) || self.waits(*id));
        let waiting: Vec<u64> = waiting.collect();
        if !waiting.is_empty() {
            self.keys.insert(key.to_vec(), waiting);
        }
        readers
    }
}

impl Tracker {
    fn ignores(&self, author: u64) -> bool {
        self.no_loop && author == self.client.id
    }

    /// Sends an invalidation of these keys, or of all keys for `None`.
    fn notify(&self, keys: Option<&[&[u8]]>) {
        let Some(to) = &self.redirect else {
            let frame = frame(true, keys);
            self.client
                .push(|resp3| if resp3 { &frame } else { &[] }, self.limit_bytes);
            return;
        };
        if self.clients.has(to.id) {
            let frames = [false, true].map(|resp3| frame(resp3, keys));
            let listens = to.subscriptions() != [0; 3];
            let frame = |resp3: bool| match (resp3, listens) {
                (false, false) => &[][..],
                (resp3, _) => &frames[usize::from(resp3)],
            };
            to.push(frame, self.limit_bytes);
            return;
        }
        let mut broken = Vec::new();
        encode::push_header(&mut broken, Protocol::Resp3, 2);
        encode::bulk(&mut broken, b"tracking-redir-broken");
        encode::integer(&mut broken, to.id as i64);
        self.client
            .push(|resp3| if resp3 { &broken } else { &[] }, self.limit_bytes);
    }
}

fn frame(resp3: bool, keys: Option<&[&[u8]]>) -> Vec<u8> {
    let mut out = Vec::new();
    let protocol = if resp3 {
        encode::push_header(&mut out, Protocol::Resp3, 2);
        encode::bulk(&mut out, b"invalidate");
        Protocol::Resp3
    } else {
        encode::array_header(&mut out, 3);
        encode::bulk(&mut out, b"message");
        encode::bulk(&mut out, CHANNEL);
        Protocol::Resp2
    };
    match keys {
        Some(keys) => {
            encode::array_header(&mut out, keys.len());
            keys.iter().for_each(|key| encode::bulk(&mut out, key));
        }
        None => encode::null(&mut out, protocol),
    }
    out
}
