//! Answers the requests of a capture, each in a task on the first core.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use base::{Db, NodeId};
use shard::Commands;
use tracing::debug;
use wal::{RealDisk, SnapshotReader};

use super::CAPTURES_MAX;
use super::message::{Body, Message};
use crate::cell::Cell;
use crate::snapshots::Pin;
use crate::{Core, SnapshotFailure, Store};

/// How often a replica that lags behind the read index is checked. Writes may be paused meanwhile.
const LAG_POLL: Duration = Duration::from_millis(1);
/// How often a replica that writes the snapshot of another capture is checked.
const PIN_POLL: Duration = Duration::from_millis(20);

const CLOSED: &str = "the snapshot was closed when the connection was lost";
const LAGS: &str = "the replica lags behind its leader";

pub(super) type OpenFile = Arc<Snapshot>;

/// The snapshot of a capture.
#[derive(Default)]
pub(super) struct Snapshot {
    /// From [`Body::Begin`] until [`Body::Open`].
    pin: Mutex<Option<Pin>>,
    /// From then on.
    reader: OnceLock<Mutex<SnapshotReader<RealDisk>>>,
}

impl Snapshot {
    fn replace_pin(&self, pin: Option<Pin>) -> Option<Pin> {
        let mut kept = self.pin.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut kept, pin)
    }
}

impl Store {
    /// Takes a capture message of another node.
    pub(crate) fn receive_capture(&self, from: NodeId, bytes: &[u8]) {
        match Message::decode(bytes) {
            Some(message) => self.dispatch_capture(from, message),
            None => debug!(node = %from, "dropped an unreadable capture message"),
        }
    }

    pub(super) fn dispatch_capture(&self, from: NodeId, message: Message) {
        let (mut state, key) = (self.captures.lock(), (from, message.id));
        match message.body {
            // Registered at once, so that a close or a lost connection cannot overtake it.
            Body::Begin { .. } => {
                let mut open = state.files.range((from, 0)..=(from, u64::MAX));
                // Only closes that were lost can lead to this many.
                if let Some((&oldest, _)) = open.nth_back(CAPTURES_MAX * self.shards()) {
                    state.files.remove(&oldest);
                }
                state.files.insert(key, OpenFile::default());
            }
            Body::ReadIndex
            | Body::Ready { .. }
            | Body::Open { .. }
            | Body::Read { .. }
            | Body::Close => {}
            reply => {
                if let Some(caller) = state.pending.remove(&key) {
                    caller.send(reply).ok();
                }
                return;
            }
        }
        drop(state);
        self.spawn_on_core(async move |core| answer(core, from, message).await);
    }
}

async fn answer(core: &Core, from: NodeId, Message { id, shard, body }: Message) {
    let store = core.store();
    let body = match (body, store.cell_of(shard)) {
        (Body::Close, _) => {
            let file = store.captures.lock().files.remove(&(from, id));
            // At once, because the next attempt of the same capture must be able to replace the snapshot.
            drop(file.as_ref().and_then(|file| file.replace_pin(None)));
            // Closing a file that was deleted meanwhile frees its blocks, which takes time.
            tokio::task::spawn_blocking(move || drop(file));
            return;
        }
        (Body::ReadIndex, Some(cell)) => read_index(core, cell).await,
        (Body::Ready { index }, Some(cell)) => ready(store, cell, index).await,
        (Body::Begin { index }, Some(cell)) => {
            let Some(file) = store.captures.file(from, id) else {
                return;
            };
            begin(store, cell, index, &file).await
        }
        (Body::Open { file }, Some(cell)) => {
            if let Some(threads) = store.traffic.snapshots() {
                threads.resume();
            }
            open(cell, &store.captures.file(from, file).unwrap_or_default()).await
        }
        (Body::Read { file, chunk }, _) => {
            let file = store.captures.file(from, file);
            let read = tokio::task::spawn_blocking(move || read(file, chunk));
            read.await
                .unwrap_or_else(|_| Body::Unavailable("the node is stopping".into()))
        }
        _ => Body::Unavailable(store.why_not()),
    };
    store.send_capture(from, Message { id, shard, body });
}

/// A linearizable read that begins and ends in one term of this node's leadership was served here. The applied index
/// then covers every write that was acknowledged before. Elsewhere, the read finds the leader.
async fn read_index(core: &Core, cell: &Cell) -> Body {
    let led_term = || {
        let status = cell.replica_status()?;
        status.leads.then_some(status.term)
    };
    let before = led_term();
    let mut commands = Commands::default();
    let dbsize = commands::by_name(b"dbsize").expect("DBSIZE is a command");
    commands.push(dbsize, Db::default(), &[b"dbsize"]);
    let response = core.submit(cell.shard().0 as usize, commands).await;
    let status = cell.status();
    match (response.outcome, status.leader) {
        (Ok(_), _) if before.is_some() && before == led_term() => Body::Index(status.applied),
        (Ok(_), Some(leader)) => Body::Redirect(leader),
        _ => Body::Unavailable("no leader can be reached".into()),
    }
}

/// Whether the replica applies the index in time.
async fn catches_up(store: &Store, cell: &Cell, index: u64) -> bool {
    let started = Instant::now();
    while cell.status().applied < index {
        if started.elapsed() > store.config().patience {
            return false;
        }
        tokio::time::sleep(LAG_POLL).await;
    }
    true
}

async fn ready(store: &Store, cell: &Cell, index: u64) -> Body {
    let threads = store.traffic.snapshots();
    while threads.is_some_and(|threads| threads.is_pinned(cell.shard())) {
        tokio::time::sleep(PIN_POLL).await;
    }
    match catches_up(store, cell, index).await {
        true => Body::Index(index),
        false => Body::Unavailable(LAGS.into()),
    }
}

async fn begin(store: &Store, cell: &Cell, index: u64, file: &Snapshot) -> Body {
    let Some(threads) = store.traffic.snapshots() else {
        return Body::Unavailable(store.why_not());
    };
    if !catches_up(store, cell, index).await {
        return Body::Unavailable(LAGS.into());
    }
    match threads.begin(cell.shard(), index).await {
        // The replica was replaced meanwhile.
        Ok(Some((at, _))) if at < index => Body::Unavailable(LAGS.into()),
        Ok(Some((at, pin))) => {
            file.replace_pin(Some(pin));
            Body::Index(at)
        }
        Ok(None) => Body::Occupied,
        Err(failure) => Body::Unavailable(failure.to_string()),
    }
}

async fn open(cell: &Cell, file: &Snapshot) -> Body {
    let Some(pin) = file.replace_pin(None) else {
        return Body::Unavailable(CLOSED.into());
    };
    match pin.await.unwrap_or(Err(SnapshotFailure::Stopping)) {
        _ if cell.status().quarantined => Body::Unavailable("the replica has diverged".into()),
        Ok(snapshot) => {
            file.reader.get_or_init(|| Mutex::new(snapshot.reader));
            Body::Index(snapshot.id.index)
        }
        Err(SnapshotFailure::Disk(reason)) => Body::Disk(reason),
        Err(failure) => Body::Unavailable(failure.to_string()),
    }
}

/// Blocks.
pub(super) fn read(file: Option<OpenFile>, chunk: u64) -> Body {
    let file = file.unwrap_or_default();
    let Some(reader) = file.reader.get() else {
        return Body::Unavailable(CLOSED.into());
    };
    let mut reader = reader.lock().unwrap_or_else(PoisonError::into_inner);
    if chunk >= reader.chunks() {
        return Body::Chunk(Vec::new());
    }
    match reader.chunk(chunk) {
        Ok(bytes) => Body::Chunk(bytes.to_vec()),
        Err(error) => Body::Disk(error.to_string()),
    }
}
