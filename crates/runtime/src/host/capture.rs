//! The snapshot files of a *capture* ([`coordinator::capture`]), which is a consistent set of snapshots of all shards. Also gives the
//! thread of an export blocking access to them.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Seek, SeekFrom};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::{NodeId, ShardId, lock};
use coordinator::Replicas;
use coordinator::capture::{CaptureError, FileId, Files, Snapshot, capture};
use coordinator::message::Capture;
use node::PlainFile;
use shard::{SnapshotMeta, SnapshotMetaError};
use tokio::runtime::{Builder, Runtime};
use wal::{RealDisk, SnapshotReader};

use crate::snapshots::Pin;
use crate::{Core, SnapshotFailure, Store};

/// The most captures that callers may hold on one node at a time. Each keeps a snapshot file of every shard open.
pub const CAPTURES_MAX: usize = 4;

const CHUNK_BYTES: u64 = SnapshotReader::<RealDisk>::CHUNK_BYTES as u64;
/// The number of chunks that are cached, so that a reader which seeks back a little does not fetch them again.
const CACHED_CHUNKS: usize = 4;
const KEEPALIVE: Duration = Duration::from_secs(1);
/// The polling interval while a replica is still writing the snapshot of another capture.
const PIN_POLL: Duration = Duration::from_millis(20);
const CLOSED: &str = "the snapshot was closed when the connection was lost";

/// The snapshot files that this node keeps open for captures, its own or those of other nodes.
pub(crate) type OpenFiles = Mutex<BTreeMap<FileId, File>>;

pub(crate) enum File {
    /// The snapshot has not begun, or `open` has taken the `Pin` and is waiting for the snapshot to finish.
    Pending,
    Pinned(Pin),
    Open(Arc<Mutex<PlainFile<RealDisk>>>),
}

impl Files for Core {
    async fn unpinned(&self, shard: ShardId) {
        let threads = self.store().traffic.snapshots();
        while threads.is_some_and(|threads| threads.is_pinned(shard)) {
            tokio::time::sleep(PIN_POLL).await;
        }
    }

    fn create(&self, file @ (node, _): FileId) {
        let mut files = lock(&self.store().files);
        let mut open = files.range((node, 0)..=(node, u64::MAX));
        // A node holds at most `CAPTURES_MAX` captures, with one file per shard each. If it has more files open here, its close requests
        // were lost, so drop the oldest file.
        if let Some((&oldest, _)) = open.nth_back(CAPTURES_MAX * self.store().shards()) {
            files.remove(&oldest);
        }
        files.insert(file, File::Pending);
    }

    async fn begin(
        &self,
        file: FileId,
        shard: ShardId,
        index: u64,
    ) -> Result<Option<u64>, SnapshotFailure> {
        let threads = self.store().traffic.snapshots();
        let begun = threads
            .ok_or(SnapshotFailure::NoReplica)?
            .begin(shard, index);
        Ok(begun.await?.map(|(at, pin)| {
            self.store().replace_file(file, File::Pinned(pin));
            at
        }))
    }

    async fn open(&self, file: FileId, shard: ShardId) -> Capture {
        let store = self.store();
        store.traffic.snapshots().inspect(|it| it.resume());
        let Some(File::Pinned(pin)) = store.replace_file(file, File::Pending) else {
            return Capture::Unavailable(CLOSED.into());
        };
        match pin.await.unwrap_or(Err(SnapshotFailure::Stopping)) {
            _ if store.cell(shard.0 as usize).status().quarantined => {
                Capture::Unavailable("the replica has diverged".into())
            }
            Ok(snapshot) => {
                let tiering = &store.running().expect("a snapshot was taken").tiering;
                match PlainFile::new(snapshot.reader, shard, tiering) {
                    Ok(plain) => store.replace_file(file, File::Open(Arc::new(plain.into()))),
                    Err(error) => return Capture::Disk(error.to_string()),
                };
                Capture::Index(snapshot.id.index)
            }
            Err(SnapshotFailure::Disk(reason)) => Capture::Disk(reason),
            Err(failure) => Capture::Unavailable(failure.to_string()),
        }
    }

    async fn read_chunk(&self, file: FileId, chunk: u64) -> Capture {
        let store = Arc::clone(self.store());
        let read = tokio::task::spawn_blocking(move || store.read_chunk(file, chunk));
        (read.await).unwrap_or_else(|_| Capture::Unavailable("the node is stopping".into()))
    }

    fn close(&self, file: FileId) {
        // A `File::Pinned` is dropped right here. Its pin keeps the snapshot from being replaced, and a retry of the capture must be able
        // to replace it.
        if let Some(File::Open(reader)) = lock(&self.store().files).remove(&file) {
            // Closing a file that was deleted meanwhile frees its blocks, which takes time.
            tokio::task::spawn_blocking(move || drop(reader));
        }
    }
}

impl Store {
    /// Closes the files that are open for `node`. This runs as a task on the first core, so that it comes after the requests from that node
    /// which are already queued there.
    pub(crate) fn close_files(&self, node: NodeId) {
        self.spawn_on_core(async move |core| {
            let files = Vec::from_iter(lock(&core.store().files).keys().copied());
            (files.into_iter().filter(|file| file.0 == node)).for_each(|file| core.close(file));
        });
    }

    /// Replaces the state of a file, and returns the previous one. Does nothing if the file was closed.
    fn replace_file(&self, file: FileId, state: File) -> Option<File> {
        Some(std::mem::replace(lock(&self.files).get_mut(&file)?, state))
    }

    /// Reads a chunk of an open file. Blocks on the disk.
    fn read_chunk(&self, file: FileId, chunk: u64) -> Capture {
        let reader = match lock(&self.files).get(&file) {
            Some(File::Open(reader)) => Arc::clone(reader),
            _ => return Capture::Unavailable(CLOSED.into()),
        };
        match lock(&reader).chunk(chunk) {
            Ok(bytes) => Capture::Chunk(bytes),
            Err(error) => Capture::Disk(error.to_string()),
        }
    }

    /// Runs a [`capture`] on the first core. Blocks, so it must not run on a core. `keepalive` is called once a second; false
    /// cancels.
    ///
    /// # Errors
    /// [`CaptureError`] if the capture fails or is cancelled.
    pub fn capture(
        &self,
        keepalive: &dyn Fn() -> bool,
    ) -> Result<Vec<CapturedShard<'_>>, CaptureError> {
        if self.shards() == 0 {
            return Err(CaptureError::Unavailable(self.why_not()));
        }
        let timers = Builder::new_current_thread().enable_time().build();
        let timers = Rc::new(timers.map_err(|it| CaptureError::Unavailable(it.to_string()))?);
        let (sender, mut outcome) = tokio::sync::mpsc::channel(1);
        self.spawn_on_core(async move |core| {
            drop(sender.try_send(capture(core, core.random(), || sender.closed()).await));
        });
        let captured = |snapshot| CapturedShard {
            store: self,
            timers: Rc::clone(&timers),
            snapshot,
            position: 0,
            cache: VecDeque::new(),
        };
        while keepalive() {
            match timers.block_on(async { tokio::time::timeout(KEEPALIVE, outcome.recv()).await }) {
                Ok(Some(snapshots)) => return Ok(snapshots?.into_iter().map(captured).collect()),
                Ok(None) => return Err(CaptureError::Unavailable("the node is stopping".into())),
                Err(_) => {}
            }
        }
        Err(CaptureError::Cancelled)
    }
}

/// A shard's snapshot file, on this node or another. Reads block.
pub struct CapturedShard<'s> {
    store: &'s Store,
    timers: Rc<Runtime>,
    /// The snapshot's shard, node and log index.
    pub snapshot: Snapshot,
    position: u64,
    /// The last chunks that were fetched, with their numbers.
    cache: VecDeque<(u64, Vec<u8>)>,
}

impl<'s> CapturedShard<'s> {
    /// Skips the snapshot's header, and returns a reader of the rest for [`keyspace::scan_snapshot`].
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
        let (store, own) = (self.store, self.store.config().node);
        // A local file is read on this thread, so that a busy core does not slow the export down.
        let local = self.snapshot.file.filter(|_| self.snapshot.node == own);
        let answer = local.map(|file| store.read_chunk((own, file), chunk));
        let bytes = self.timers.block_on(self.snapshot.read(chunk, answer))?;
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
