//! Client-side caching: who has read which keys, and is told when they change (CLIENT TRACKING).
//!
//! What changes is heard from every shard, as keyspace events are. A key is noted before it is read, and for as
//! long as the client that reads it waits for the reply it stays noted whatever is heard: so no change after the read is missed,
//! while one that came before it may be told needlessly.
//!
//! The keys that a script reads are noted as it calls the commands. If it is forwarded, they come with its reply, and
//! those that have changed meanwhile are invalidated at once. In format 1, its declared keys stand in for them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use keyspace::{CLIENT_EVENT, Class, REPLICA_GONE, noticed_client};
use resp::{Protocol, encode};
use runtime::{Heard, Store};

use crate::clients::{Client, Clients};
use crate::server::Shared;
use crate::session::handlers::Tracked;

/// Of so many keys at least it is looked which can go.
const LOOKED_AT: usize = 1000;

/// With more changes during a forwarded script, all keys that it has read count as changed.
const RECENT_MAX: usize = 4096;

/// The channel on which a client of RESP2 is told, if another one redirects to it.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    state: Mutex<State>,
    any: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// Who has read a key.
    keys: HashMap<Vec<u8>, Vec<u64>>,
    trackers: BTreeMap<u64, Tracker>,
    /// By the client that writes: see [`Gathering`].
    gathered: BTreeMap<u64, Gathered>,
}

/// The flushes and broadcasts that a [`Gathering`] holds back.
#[derive(Debug, Default)]
struct Gathered {
    has_flushed: bool,
    keys: BTreeSet<Vec<u8>>,
}

#[derive(Debug)]
struct Tracker {
    client: Arc<Client>,
    redirect: Option<Arc<Client>>,
    /// It is told of all keys that begin with one of these, whether it has read them or not.
    prefixes: Option<Vec<Vec<u8>>>,
    /// It is not told of its own writes.
    no_loop: bool,
    /// Its cache was flushed, and it has read nothing since.
    is_flushed: bool,
    /// Present while it waits for a forwarded script.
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

/// The keys that one entry changed, each with the marked client that made all its changes, or 0.
type Changes<'k> = BTreeMap<&'k [u8], u64>;

/// Also returns the author of each flush.
fn changes<'k>(heard: &[Heard<'k>]) -> (Changes<'k>, Vec<u64>) {
    let (mut changes, mut flushes, mut client) = (Changes::new(), Vec::new(), 0);
    for heard in heard {
        let is = |class| heard.class.contains(class);
        if is(Class::Called) && heard.event == CLIENT_EVENT {
            client = noticed_client(heard.text);
        }
        if is(Class::Flushed) {
            flushes.push(client);
        }
        if is(Class::Called) || is(Class::Published) || is(Class::Flushed) {
            continue;
        }
        // These happen during a client's command without being its doing.
        let is_own = !is(Class::Expired) && !is(Class::Evicted) && heard.event != "hexpired";
        let author = if is_own { client } else { 0 };
        let known = changes.entry(heard.key).or_insert(author);
        if *known != author {
            *known = 0;
        }
    }
    (changes, flushes)
}

/// Figures for INFO: clients, keys, and how often a client has read one, and prefixes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Figures {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

impl Tracking {
    /// What is to hear of all changes, those that were made together at once.
    pub(crate) fn listener(
        tracking: &Arc<Tracking>,
        clients: &Arc<Clients>,
        store: &Arc<Store>,
        limit_bytes: usize,
    ) -> impl Fn(&[Heard<'_>]) + Send + Sync + use<> {
        let (tracking, clients) = (Arc::clone(tracking), Arc::clone(clients));
        let store = Arc::downgrade(store);
        move |heard| {
            let (changes, flushes) = changes(heard);
            if !flushes.iter().all(|author| tracking.gather_flush(*author)) {
                let is_sharded = store.upgrade().is_some_and(|store| store.shards() > 1);
                tracking.all_changed(is_sharded, &clients, limit_bytes);
            }
            if heard.iter().any(|heard| heard.event == REPLICA_GONE) {
                tracking.hang_up(&clients);
            }
            tracking.changed(&changes, &clients, limit_bytes);
        }
    }

    /// Whether anybody is to be told of anything.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// A client is to be told, or another one in its place.
    fn begin(&self, tracker: Tracker) {
        let mut state = self.lock();
        state.trackers.insert(tracker.client.id(), tracker);
        self.any.store(true, Ordering::Relaxed);
    }

    fn end(&self, client: &Client) {
        let mut state = self.lock();
        state.trackers.remove(&client.id());
        if state.trackers.is_empty() {
            state.keys = HashMap::new();
            self.any.store(false, Ordering::Relaxed);
        }
    }

    /// A client is about to read keys.
    pub(crate) fn note<'k>(&self, client: &Client, keys: impl Iterator<Item = &'k [u8]>) {
        client.note_reading(true);
        self.lock().note(client.id(), keys);
    }

    /// Begins or ends recording the changes that [`Tracking::note_late`] needs.
    pub(crate) fn record_changes(&self, client: &Client, is_on: bool) {
        if let Some(tracker) = self.lock().trackers.get_mut(&client.id()) {
            tracker.recent = is_on.then(|| tracker.recent.take().unwrap_or_default());
        }
    }

    /// A client's script has read these keys, or unknown ones, on another node.
    pub(crate) fn note_late(
        &self,
        client: &Client,
        keys: Option<&[&[u8]]>,
        clients: &Clients,
        limit_bytes: usize,
    ) {
        let mut state = self.lock();
        state.note(client.id(), keys.into_iter().flatten().copied());
        let Some(tracker) = state.trackers.get(&client.id()) else {
            return;
        };
        let (Some(keys), Some(recent)) = (keys, &tracker.recent) else {
            return tracker.tell(None, clients, limit_bytes);
        };
        for key in keys.iter().filter(|key| recent.may_contain(key)) {
            tracker.tell(Some(&[*key]), clients, limit_bytes);
        }
    }

    /// Keys have changed. Who has read some is told of each; who is told by prefix, of all with that at once.
    fn changed(&self, changes: &Changes<'_>, clients: &Clients, limit_bytes: usize) {
        let mut state = self.lock();
        for (key, author) in changes {
            state.invalidate(key, *author, clients, limit_bytes);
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
            match state.gathered.get_mut(author) {
                Some(gathered) => drop(gathered.keys.insert(key.to_vec())),
                None => due.push((*key, *author)),
            }
        }
        state.broadcast(&due, clients, limit_bytes);
    }

    /// Whether a flush by that client is reported later.
    fn gather_flush(&self, author: u64) -> bool {
        let mut state = self.lock();
        let gathered = state.gathered.get_mut(&author);
        gathered.map(|it| it.has_flushed = true).is_some()
    }

    /// All keys may have changed. Each of several shards reports a `FLUSHALL`, so empty caches are skipped then.
    fn all_changed(&self, is_sharded: bool, clients: &Clients, limit_bytes: usize) {
        let State { keys, trackers, .. } = &mut *self.lock();
        // A client that waits, or is in MULTI, may read its keys after the flush.
        let waiting = trackers.iter().filter(|(_, one)| one.client.is_reading());
        let waiting: HashSet<u64> = waiting.map(|(id, _)| *id).collect();
        keys.retain(|_, readers| {
            readers.retain(|id| waiting.contains(id));
            !readers.is_empty()
        });
        for (id, tracker) in trackers {
            if !(is_sharded && tracker.is_flushed) {
                tracker.tell(None, clients, limit_bytes);
            }
            tracker.is_flushed = tracker.prefixes.is_none() && !waiting.contains(id);
            if let Some(recent) = &mut tracker.recent {
                recent.has_all = true;
            }
        }
    }

    /// In format 1, this node will not hear of all changes any more. Clients notice that a connection ends, and forget what they keep.
    fn hang_up(&self, clients: &Clients) {
        let told: Vec<Arc<Client>> = {
            let state = self.lock();
            let trackers = state.trackers.values();
            trackers
                .map(|tracker| Arc::clone(&tracker.client))
                .collect()
        };
        told.iter().for_each(|client| clients.kill(client));
    }

    /// Lets go of keys beyond that number, but of none that somebody is waiting for. To be called whenever a client has all that it
    /// has asked for: then each tells of about as many as it has read since.
    pub(crate) fn forget_beyond(&self, most: usize, clients: &Clients, limit_bytes: usize) {
        let mut state = self.lock();
        let over = state.keys.len().saturating_sub(most);
        let can_go = |readers: &[u64]| !readers.iter().any(|id| state.waits(*id));
        let looked_at = state.keys.iter().take((2 * over).max(LOOKED_AT));
        let keys = looked_at.filter(|(_, readers)| can_go(readers));
        let keys: Vec<Vec<u8>> = keys.map(|(key, _)| key.clone()).take(over).collect();
        for key in keys {
            state.invalidate(&key, 0, clients, limit_bytes);
        }
    }

    pub(crate) fn figures(&self) -> Figures {
        let state = self.lock();
        let prefixes = state.trackers.values();
        Figures {
            clients: state.trackers.len(),
            keys: state.keys.len(),
            items: state.keys.values().map(Vec::len).sum(),
            prefixes: prefixes
                .filter_map(|tracker| tracker.prefixes.as_ref())
                .map(Vec::len)
                .sum(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// While this lives, the flushes and the broadcast invalidations that a client of this node causes are held back. Each shard
/// reports its own part of a command, and tracking clients get them as one message, before the writer gets its reply.
pub(crate) struct Gathering {
    shared: Arc<Shared>,
    author: u64,
}

impl Gathering {
    pub(crate) fn begin(shared: &Arc<Shared>, author: u64) -> Gathering {
        let gathered = Gathered::default();
        shared.tracking.lock().gathered.insert(author, gathered);
        let shared = Arc::clone(shared);
        Gathering { shared, author }
    }
}

impl Drop for Gathering {
    fn drop(&mut self) {
        let (tracking, clients) = (&self.shared.tracking, &self.shared.clients);
        let limit_bytes = self.shared.config.pubsub_limit_bytes;
        let gathered = tracking.lock().gathered.remove(&self.author);
        let Gathered { has_flushed, keys } = gathered.unwrap_or_default();
        if has_flushed {
            tracking.all_changed(true, clients, limit_bytes);
        }
        let keys: Vec<_> = keys.iter().map(|key| (&key[..], self.author)).collect();
        tracking.lock().broadcast(&keys, clients, limit_bytes);
    }
}

/// A client is told of changes as long as this is there.
pub(crate) struct Told {
    shared: Arc<Shared>,
    client: Arc<Client>,
}

impl Told {
    /// From now on it is told in that way, or another one in its place.
    pub(crate) fn begin(
        shared: &Arc<Shared>,
        client: &Arc<Client>,
        redirect: Option<Arc<Client>>,
        how: &Tracked,
    ) -> Told {
        let told = Told {
            shared: Arc::clone(shared),
            client: Arc::clone(client),
        };
        told.change(redirect, how);
        shared
            .key_events
            .set_tracked(|| shared.tracking.any(), shared.store());
        told
    }

    /// The same in another way; what was read before counts.
    pub(crate) fn change(&self, redirect: Option<Arc<Client>>, how: &Tracked) {
        let to = redirect.as_ref().map_or(0, |client| client.id() as i64);
        self.client.note_redirect(to);
        let prefixes = how.prefixes();
        self.client.described().broadcast = prefixes.is_some();
        self.shared.tracking.begin(Tracker {
            client: Arc::clone(&self.client),
            redirect,
            prefixes,
            no_loop: how.no_loop,
            is_flushed: false,
            recent: None,
        });
    }
}

impl Drop for Told {
    fn drop(&mut self) {
        self.client.note_redirect(-1);
        self.client.described().broadcast = false;
        let shared = &self.shared;
        shared.tracking.end(&self.client);
        shared
            .key_events
            .set_tracked(|| shared.tracking.any(), shared.store());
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

    /// Tells those who have read the key.
    fn invalidate(&mut self, key: &[u8], author: u64, clients: &Clients, limit_bytes: usize) {
        for id in self.readers_to_tell(key, author) {
            if let Some(reader) = self.trackers.get(&id)
                && reader.prefixes.is_none()
                && !reader.ignores(author)
            {
                reader.tell(Some(&[key]), clients, limit_bytes);
            }
        }
    }

    /// Sends one message for each prefix that some of these keys have. Each key comes with its author.
    fn broadcast(&self, changes: &[(&[u8], u64)], clients: &Clients, limit_bytes: usize) {
        for tracker in self.trackers.values() {
            for prefix in tracker.prefixes.iter().flatten() {
                let keys = changes
                    .iter()
                    .filter(|(key, author)| key.starts_with(prefix) && !tracker.ignores(*author));
                let keys: Vec<&[u8]> = keys.map(|(key, _)| *key).collect();
                if !keys.is_empty() {
                    tracker.tell(Some(&keys), clients, limit_bytes);
                }
            }
        }
    }

    /// Whether the client waits for a reply.
    fn waits(&self, id: u64) -> bool {
        let tracker = self.trackers.get(&id);
        tracker.is_some_and(|tracker| tracker.client.is_reading())
    }

    /// Those who have read the key. It is forgotten, but for those who wait for a reply: it may be of the value that the key
    /// has had since. It also stays for the `NOLOOP` client that wrote it, who is not told, and who may have read it again
    /// before a follower applied that write.
    fn readers_to_tell(&mut self, key: &[u8], author: u64) -> Vec<u64> {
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
        self.no_loop && author == self.client.id()
    }

    /// Tells of these keys, or of all.
    fn tell(&self, keys: Option<&[&[u8]]>, clients: &Clients, limit_bytes: usize) {
        let Some(to) = &self.redirect else {
            let frame = frame(true, keys);
            self.client
                .push(|resp3| if resp3 { &frame } else { &[] }, limit_bytes);
            return;
        };
        if clients.has(to.id()) {
            let frames = [false, true].map(|resp3| frame(resp3, keys));
            let listens = to.subscriptions() != [0; 3];
            let frame = |resp3: bool| match (resp3, listens) {
                (false, false) => &[][..],
                (resp3, _) => &frames[usize::from(resp3)],
            };
            to.push(frame, limit_bytes);
            return;
        }
        let mut broken = Vec::new();
        encode::push_header(&mut broken, Protocol::Resp3, 2);
        encode::bulk(&mut broken, b"tracking-redir-broken");
        encode::integer(&mut broken, to.id() as i64);
        self.client
            .push(|resp3| if resp3 { &broken } else { &[] }, limit_bytes);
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
