//! One budget for the buffers of all clients of a node: `maxmemory-clients`.
//!
//! Each client has an [`Account`] of its large buffers. When their sum exceeds the budget, the clients with the largest buffers are
//! evicted, which means disconnected. There are two exemptions.
//!
//! A client is exempt while its write is in flight or it is receiving the reply, because that reply may be the only copy of the data that
//! the write removed. To keep such replies from piling up, further writes that return data wait while the node
//! [is congested](Account::is_congested).
//!
//! A client is also exempt while it is receiving any other large reply. To bound these, each such reply first
//! [waits for budget](Account::await_budget).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use base::spare::GRANTED_BYTES;
use base::{Clock, lock};
use runtime::SystemClock;

use crate::clients::Client;

/// Buffers count in multiples of this, rounded down, so that ordinary requests never touch the shared sum.
const UNIT_BYTES: usize = 16 << 10;
/// The smallest budget, as in Redis.
const BUDGET_BYTES_MIN: usize = 128 << 10;
/// Unsent replies below this total never delay writes, however small the budget is.
const CONGESTED_BYTES: usize = 64 << 20;
/// A client that is receiving the reply to a write loses its exemption from eviction if it reads nothing for this long.
pub(crate) const STALL: Duration = Duration::from_secs(10);
/// A client that is receiving the large reply to a read loses its exemption from eviction if it reads nothing for this long.
const IDLE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);

/// The kinds of buffers that a client has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Buffer {
    /// Commands that were received and are not answered.
    Input,
    /// Commands since `MULTI`.
    Queued,
    /// Unsent replies.
    Output,
    /// Queued messages, invalidations and `MONITOR` lines.
    Pushes,
}

/// A class of `client-output-buffer-limit`.
#[derive(Clone, Copy)]
pub(crate) enum Class {
    Normal,
    PubSub,
}

/// The total size of all clients' buffers, and its limits.
#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    used_bytes: AtomicUsize,
    /// The part of `used_bytes` in [`Buffer::Output`].
    output_bytes: AtomicUsize,
    /// The configured budget; 0 for no limit.
    limit_bytes: AtomicUsize,
    /// How far the resident memory is above five eighths of the process limit.
    shortage_bytes: AtomicUsize,
    /// The hard limits of `client-output-buffer-limit`, by [`Class`]; 0 where it is not set.
    class_limits: [AtomicUsize; 2],
    evicted: AtomicU64,
    clients: Mutex<BTreeMap<u64, Weak<Client>>>,
    /// Held while clients are chosen, so that two threads do not evict for the same excess.
    evicting: Mutex<()>,
}

/// One client's share of [`ClientMemory`].
#[derive(Debug)]
pub(crate) struct Account {
    pub(super) memory: Arc<ClientMemory>,
    client: u64,
    bytes: [AtomicUsize; 4],
    awaits_write: AtomicBool,
    /// The output contains a large reply.
    has_reply: AtomicBool,
    is_evicted: AtomicBool,
}

/// The budget for a value of `maxmemory-clients`. With 0, it follows from `process_bytes`, the memory limit of the process.
pub(crate) fn limit_bytes(setting: &str, maxmemory: usize, process_bytes: usize) -> usize {
    let bytes = match setting.strip_suffix('%') {
        Some(percent) => maxmemory / 100 * percent.parse().unwrap_or(0),
        None => setting.parse().unwrap_or(0),
    };
    match bytes {
        0 => (process_bytes / 8).max((process_bytes / 4).min(1 << 30)),
        bytes => bytes.max(BUDGET_BYTES_MIN),
    }
}

impl ClientMemory {
    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    /// The effective budget, which shrinks by up to three quarters when the process is short of memory.
    pub(crate) fn limit_bytes(&self) -> usize {
        let limit = self.limit_bytes.load(Relaxed);
        limit - (self.shortage_bytes.load(Relaxed) / 2 * 3).min(limit / 4 * 3)
    }

    /// Records the resident memory, and enforces the budget. `process_bytes` is the limit of the process, 0 if it has none.
    pub(crate) fn note_resident(&self, bytes: usize, process_bytes: usize) {
        let shortage = match process_bytes {
            0 => 0,
            limit => bytes.saturating_sub(limit / 8 * 5),
        };
        self.shortage_bytes.store(shortage, Relaxed);
        self.enforce();
    }

    pub(crate) fn set_limit(&self, bytes: usize) {
        self.limit_bytes.store(bytes, Relaxed);
        self.enforce();
    }

    pub(crate) fn set_class_limit(&self, class: Class, bytes: Option<usize>) {
        self.class_limits[class as usize].store(bytes.unwrap_or(0), Relaxed);
    }

    /// The output limit for one client of this class, or `configured_bytes` if the class has none.
    #[inline]
    pub(crate) fn class_limit(&self, class: Class, configured_bytes: usize) -> usize {
        match self.class_limits[class as usize].load(Relaxed) {
            0 => configured_bytes,
            bytes => bytes,
        }
    }

    /// How many clients were disconnected since the node started.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted.load(Relaxed)
    }

    /// Makes a client with an [`Account`] a candidate for eviction.
    pub(crate) fn register(&self, client: &Arc<Client>) {
        self.clients().insert(client.id, Arc::downgrade(client));
    }

    fn clients(&self) -> MutexGuard<'_, BTreeMap<u64, Weak<Client>>> {
        lock(&self.clients)
    }

    /// Evicts clients until the budget holds. Evictable clients may keep a quarter of the budget, however much the exempt ones use.
    pub(crate) fn enforce(&self) {
        let limit = self.limit_bytes();
        if limit == 0 || self.used_bytes() <= limit {
            return;
        }
        let _evicting = lock(&self.evicting);
        let clients: Vec<_> = self.clients().values().filter_map(Weak::upgrade).collect();
        let (mut used, mut evictable, mut candidates) = (0, 0, Vec::new());
        for client in &clients {
            let bytes = client.account.total_bytes();
            if bytes == 0 || client.account.is_evicted.load(Relaxed) {
                continue;
            }
            used += bytes;
            if !is_spared(client) {
                evictable += bytes;
                candidates.push((bytes, client));
            }
        }
        candidates.sort_by_key(|(bytes, _)| *bytes);
        while used > limit
            && evictable > limit / 4
            && let Some((bytes, client)) = candidates.pop()
        {
            tracing::warn!(
                client = client.id,
                address = %client.address,
                bytes,
                limit_bytes = limit,
                "disconnecting a client: the buffers of all clients exceed maxmemory-clients, and it has the largest"
            );
            client.account.is_evicted.store(true, Relaxed);
            client.evict();
            self.evicted.fetch_add(1, Relaxed);
            (used, evictable) = (used - bytes, evictable - bytes);
        }
    }
}

fn is_spared(client: &Client) -> bool {
    let account = &client.account;
    let is_stalled = || {
        account.bytes[Buffer::Output as usize].load(Relaxed) > 0
            && SystemClock.now().since(client.active()) > STALL
    };
    account.awaits_write.load(Relaxed) && !is_stalled()
        || is_reading(client)
        || client.info().no_evict
}

fn is_reading(client: &Client) -> bool {
    client.account.has_reply.load(Relaxed) && SystemClock.now().since(client.active()) <= IDLE
}

impl Account {
    pub(crate) fn new(memory: &Arc<ClientMemory>, client: u64) -> Account {
        Account {
            memory: Arc::clone(memory),
            client,
            bytes: Default::default(),
            awaits_write: AtomicBool::new(false),
            has_reply: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
        }
    }

    /// Records the size of a buffer, and enforces the budget.
    #[inline]
    pub(crate) fn hold(&self, buffer: Buffer, bytes: usize) {
        if self.record(buffer, bytes) {
            self.enforce();
        }
    }

    /// Records the size of a buffer without enforcing the budget, for a caller that holds a lock of the client. Returns whether
    /// [`Account::enforce`] is due. Calls for the same buffer must not overlap.
    #[inline]
    pub(crate) fn record(&self, buffer: Buffer, bytes: usize) -> bool {
        let (known, bytes) = (&self.bytes[buffer as usize], bytes & !(UNIT_BYTES - 1));
        let before = known.load(Relaxed);
        if bytes != before {
            known.store(bytes, Relaxed);
            let change = bytes.wrapping_sub(before);
            self.memory.used_bytes.fetch_add(change, Relaxed);
            if let Buffer::Output = buffer {
                self.memory.output_bytes.fetch_add(change, Relaxed);
                self.has_reply.fetch_and(bytes > 0, Relaxed);
            }
        }
        bytes > before
    }

    #[cold]
    pub(crate) fn enforce(&self) {
        self.memory.enforce();
    }

    /// Whether a write of the client is in flight, or its reply is not sent yet.
    #[inline]
    pub(crate) fn awaits_write(&self) -> bool {
        self.awaits_write.load(Relaxed)
    }

    #[inline]
    pub(crate) fn set_awaits_write(&self, awaits: bool) {
        self.awaits_write.store(awaits, Relaxed);
    }

    /// Whether the unsent replies of all clients exceed the budget. Only clients that are exempt from eviction can cause that for long.
    #[inline]
    pub(crate) fn is_congested(&self) -> bool {
        let bytes = self.memory.output_bytes.load(Relaxed);
        bytes > CONGESTED_BYTES && (1..bytes).contains(&self.memory.limit_bytes())
    }

    /// Whether other clients have large unsent replies.
    #[inline]
    pub(crate) fn shares_output(&self) -> bool {
        self.memory.output_bytes.load(Relaxed) > self.bytes[Buffer::Output as usize].load(Relaxed)
    }

    /// Counts output that ends with a large reply, and enforces the budget.
    pub(crate) fn hold_reply(&self, output_bytes: usize) {
        let is_more = self.record(Buffer::Output, output_bytes);
        self.has_reply.store(output_bytes > GRANTED_BYTES, Relaxed);
        if is_more {
            self.enforce();
        }
    }

    /// Whether a reply of `bytes` fits into the budget together with the large replies that other clients are receiving. If there are none,
    /// a reply of any size fits.
    pub(crate) fn fits_budget(&self, bytes: usize) -> bool {
        let (memory, limit) = (&self.memory, self.memory.limit_bytes());
        if bytes <= GRANTED_BYTES || limit == 0 || memory.used_bytes() + bytes <= limit {
            return true;
        }
        let clients: Vec<_> = memory
            .clients()
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        let readers = (clients.iter()).filter(|it| it.id != self.client && is_reading(it));
        let read_bytes: usize = readers.map(|it| it.account.total_bytes()).sum();
        read_bytes == 0 || read_bytes + bytes <= limit
    }

    /// Waits until a reply of `bytes` [fits the budget](Account::fits_budget). Returns false if it still does not at `until`.
    pub(crate) async fn await_budget(&self, bytes: usize, until: Instant) -> bool {
        while !self.fits_budget(bytes) {
            if Instant::now() >= until {
                return false;
            }
            tokio::time::sleep(POLL).await;
        }
        true
    }

    /// The size of the unsent output, or 0 if it may hold the reply to a write.
    pub(crate) fn droppable_bytes(&self) -> usize {
        match self.awaits_write.load(Relaxed) {
            true => 0,
            false => self.bytes[Buffer::Output as usize].load(Relaxed),
        }
    }

    fn total_bytes(&self) -> usize {
        self.bytes.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.memory.clients().remove(&self.client);
        self.record(Buffer::Output, 0);
        self.memory
            .used_bytes
            .fetch_sub(self.total_bytes(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use base::Timestamp;

    use super::*;
    use crate::clients::Clients;

    const MIB: usize = 1 << 20;

    #[test]
    fn the_budget_follows_the_setting_or_the_process() {
        for (setting, maxmemory, process, expected) in [
            ("0", 100, 1024, 256),
            ("0", 0, 6144, 1024),
            ("0", 0, 16_384, 2048),
            ("10%", 100, 1024, 10),
            ("10%", 0, 1024, 256),
            ("5242880", 0, 1024, 5),
        ] {
            let limit = limit_bytes(setting, maxmemory * MIB, process * MIB);
            assert_eq!(limit / MIB, expected, "{setting}");
        }
        assert_eq!(limit_bytes("1", 0, 0), BUDGET_BYTES_MIN);
    }

    #[test]
    fn most_of_the_budget_gives_way_to_resident_memory() {
        let memory = ClientMemory::default();
        memory.set_limit(256 * MIB);
        for (resident, process, expected) in [
            (640, 1024, 256),
            (672, 1024, 208),
            (1000, 1024, 64),
            (1000, 0, 256),
        ] {
            memory.note_resident(resident * MIB, process * MIB);
            assert_eq!(memory.limit_bytes() / MIB, expected);
        }
    }

    #[test]
    fn the_reply_to_a_write_is_spared_until_its_client_stalls() {
        let (clients, address) = (Clients::default(), ([127, 0, 0, 1], 1).into());
        clients.memory.set_limit(8 * MIB);
        let add = || {
            clients
                .add(address, address, 0, SystemClock.now(), 9)
                .unwrap()
        };
        let (writer, small, large) = (add(), add(), add());
        let evicted = || [&writer, &small, &large].map(|it| it.account.is_evicted.load(Relaxed));
        writer.account.set_awaits_write(true);
        writer.account.hold(Buffer::Output, 20 * MIB);
        small.account.hold(Buffer::Input, MIB);
        large.account.hold(Buffer::Queued, 2 * MIB);
        assert_eq!(evicted(), [false, false, true]);
        writer.note_activity(Timestamp::ZERO);
        clients.memory.enforce();
        assert_eq!(evicted(), [true, false, true]);
        for client in [writer, large] {
            clients.remove(client.id);
        }
        assert_eq!(clients.memory.used_bytes(), MIB);
    }
}
