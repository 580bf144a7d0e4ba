//! Captures all shards at one moment, for a backup through this node (docs/adr/0021-backups.md).
//!
//! 1. Each shard gets a source: the local replica if possible, otherwise the leader. It catches up, and finishes the snapshots of
//!    other captures.
//! 2. Within a [`Cut`](coordinator::Cut), each leader confirms its leadership with a read and reports its applied index: the read
//!    index. The source applies that index and begins an ordinary copy-on-write snapshot. Only this step may pause writes.
//! 3. The sources write their snapshots and keep the files open.
//! 4. The caller reads the files chunk by chunk, at its own pace.
//!
//! This file and `sources` are the calling side, and block. `service` answers, for this node and for others alike.

pub(crate) mod message;
mod service;
mod sources;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base::{Clock, NodeId, ShardId};
use node::wire::{Kind, Outbox};
use shard::{SnapshotMeta, SnapshotMetaError};
use thiserror::Error;
use wal::{RealDisk, SnapshotReader};

use self::message::{Body, Message};
use crate::clock::SystemClock;
use crate::store::Store;

/// The most captures that callers may hold on one node at a time. Each keeps a snapshot file of every shard open.
pub const CAPTURES_MAX: usize = 4;

const CHUNK_BYTES: u64 = SnapshotReader::<RealDisk>::CHUNK_BYTES as u64;
/// A reader that seeks back by less than so many chunks does not fetch them again.
const CACHED_CHUNKS: usize = 4;
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const KEEPALIVE: Duration = Duration::from_secs(1);

/// Why the shards were not captured.
#[derive(Debug, Error)]
pub enum CaptureError {
    /// Some node would not answer the requests.
    #[error("snapshots can be exported once every node is upgraded")]
    OldFormat,
    /// A leader or a replica cannot be reached now; another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// A snapshot file cannot be written or read.
    #[error("{0}")]
    Disk(String),
    /// The caller gave up.
    #[error("the export was cancelled")]
    Cancelled,
}

/// The requests of this node that are in flight, and the files that it keeps open for any node.
#[derive(Default)]
pub(crate) struct Captures(Mutex<State>);

#[derive(Default)]
struct State {
    last_id: u64,
    /// By the node that was asked, and the request's id.
    pending: BTreeMap<(NodeId, u64), Sender<Body>>,
    /// By the node that asked, and the id of its [`Body::Begin`].
    files: BTreeMap<(NodeId, u64), service::OpenFile>,
}

impl Captures {
    /// Fails the requests to a node, and closes its files.
    pub(crate) fn lost(&self, node: NodeId) {
        let mut state = self.lock();
        state.pending.retain(|(other, _), _| *other != node);
        state.files.retain(|(other, _), _| *other != node);
    }

    fn file(&self, node: NodeId, id: u64) -> Option<service::OpenFile> {
        self.lock().files.get(&(node, id)).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store {
    /// Whether the message was queued.
    fn send_capture(&self, to: NodeId, message: Message) -> bool {
        if to == self.config().node {
            self.dispatch_capture(to, message);
            return true;
        }
        let mut outbox = Outbox::default();
        outbox.put(to, Kind::Capture, |out| message.encode(out));
        self.traffic.send_all(&mut outbox)
    }
}

/// A request. Dropping it closes the snapshot that it began, if any.
struct Call<'s> {
    store: &'s Store,
    node: NodeId,
    shard: ShardId,
    id: u64,
    opens: bool,
    reply: Receiver<Body>,
}

impl<'s> Call<'s> {
    fn start(store: &'s Store, node: NodeId, shard: ShardId, body: Body) -> Call<'s> {
        let (sender, reply) = mpsc::channel();
        let mut state = store.captures.lock();
        // From the clock, so that a late reply to this node's previous process matches no request.
        let id = (state.last_id + 1).max(SystemClock.now().millis() << 16);
        state.last_id = id;
        state.pending.insert((node, id), sender);
        drop(state);
        let opens = matches!(body, Body::Begin { .. });
        if !store.send_capture(node, Message { id, shard, body }) {
            store.captures.lock().pending.remove(&(node, id));
        }
        Call {
            store,
            node,
            shard,
            id,
            opens,
            reply,
        }
    }

    fn reply(&self, timeout: Duration, keepalive: &dyn Fn() -> bool) -> Result<Body, CaptureError> {
        let started = Instant::now();
        while keepalive() {
            return match self.reply.recv_timeout(KEEPALIVE) {
                Ok(body) => self.check(body),
                Err(RecvTimeoutError::Timeout) if started.elapsed() < timeout => continue,
                Err(RecvTimeoutError::Timeout) => Err(self.unavailable("the request timed out")),
                Err(RecvTimeoutError::Disconnected) => {
                    Err(self.unavailable("the node cannot be reached"))
                }
            };
        }
        Err(CaptureError::Cancelled)
    }

    fn check(&self, reply: Body) -> Result<Body, CaptureError> {
        match reply {
            Body::Unavailable(reason) => Err(self.unavailable(&reason)),
            Body::Disk(reason) => Err(CaptureError::Disk(self.locate(&reason))),
            reply => Ok(reply),
        }
    }

    fn locate(&self, reason: &str) -> String {
        format!("shard {} on node {}: {reason}", self.shard.0, self.node)
    }

    fn unavailable(&self, reason: &str) -> CaptureError {
        CaptureError::Unavailable(self.locate(reason))
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let Call {
            store,
            node,
            shard,
            id,
            ..
        } = *self;
        store.captures.lock().pending.remove(&(node, id));
        if self.opens {
            let body = Body::Close;
            store.send_capture(node, Message { id, shard, body });
        }
    }
}

/// A shard's snapshot file, on this node or another. Reads block.
pub struct CapturedShard<'s> {
    file: Call<'s>,
    index: u64,
    position: u64,
    /// The last chunks that were fetched, with their numbers.
    cache: VecDeque<(u64, Vec<u8>)>,
}

impl<'s> CapturedShard<'s> {
    fn new(file: Call<'s>, index: u64) -> CapturedShard<'s> {
        CapturedShard {
            file,
            index,
            position: 0,
            cache: VecDeque::new(),
        }
    }

    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.file.shard
    }

    /// The last log entry that the snapshot includes.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Skips the snapshot's header. What follows is for [`keyspace::scan_snapshot`].
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn into_keyspace(mut self) -> io::Result<impl Read + Seek + use<'s>> {
        let mut head = Vec::new();
        loop {
            let read = self.by_ref().take(CHUNK_BYTES).read_to_end(&mut head)?;
            match SnapshotMeta::decode(&head) {
                Ok((_, length)) => {
                    self.position = length as u64;
                    return Ok(self);
                }
                Err(SnapshotMetaError::Truncated) if read > 0 => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }

    fn chunk(&mut self, chunk: u64) -> Result<&[u8], CaptureError> {
        if let Some(at) = self.cache.iter().position(|(number, _)| *number == chunk) {
            return Ok(&self.cache[at].1);
        }
        let Call {
            store,
            node,
            shard,
            id: file,
            ..
        } = self.file;
        let reply = if node == store.config().node {
            self.file
                .check(service::read(store.captures.file(node, file), chunk))
        } else {
            Call::start(store, node, shard, Body::Read { file, chunk })
                .reply(REPLY_TIMEOUT, &|| true)
        };
        let Body::Chunk(bytes) = reply? else {
            return Err(self.file.unavailable("unexpected reply"));
        };
        self.cache.truncate(CACHED_CHUNKS - 1);
        self.cache.push_front((chunk, bytes));
        Ok(&self.cache[0].1)
    }
}

impl Read for CapturedShard<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let offset = (self.position % CHUNK_BYTES) as usize;
        let chunk = self
            .chunk(self.position / CHUNK_BYTES)
            .map_err(io::Error::other)?;
        let read = chunk.get(offset..).unwrap_or_default().read(out)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Seek for CapturedShard<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
            SeekFrom::End(_) => None,
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
