//! Answers the requests of a capture, each in a task on the first core.

use std::rc::Rc;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use base::{Db, NodeId};
use shard::Commands;
use tracing::debug;
use wal::{RealDisk, SnapshotReader};

use super::CAPTURES_MAX;
use super::message::{Body, Message};
use crate::cell::Cell;
use crate::{Core, SnapshotFailure, Store, mailbox};

/// How often a replica that lags behind the read index is checked.
const POLL: Duration = Duration::from_millis(5);

/// Empty until the snapshot is complete.
pub(super) type OpenFile = Arc<OnceLock<Mutex<SnapshotReader<RealDisk>>>>;

/// A request of this node or another.
#[derive(Debug)]
pub(crate) struct Request {
    from: NodeId,
    message: Message,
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
            Body::Open { .. } => {
                let mut open = state.files.range((from, 0)..=(from, u64::MAX));
                // Only closes that were lost can lead to this many.
                if let Some((&oldest, _)) = open.nth_back(CAPTURES_MAX * self.shards()) {
                    state.files.remove(&oldest);
                }
                state.files.insert(key, OpenFile::default());
            }
            Body::ReadIndex | Body::Read { .. } | Body::Close => {}
            reply => {
                if let Some(caller) = state.pending.remove(&key) {
                    caller.send(reply).ok();
                }
                return;
            }
        }
        drop(state);
        let request = Box::new(Request { from, message });
        self.mailbox(0).post(mailbox::Message::Capture(request));
    }
}

impl Request {
    pub(crate) async fn answer(self, core: Rc<Core>) {
        let (from, Message { id, shard, body }) = (self.from, self.message);
        let store = core.store();
        let body = match (body, store.cell_of(shard)) {
            (Body::Close, _) => {
                let file = store.captures.lock().files.remove(&(from, id));
                // Closing a file that was deleted meanwhile frees its blocks, which takes time.
                tokio::task::spawn_blocking(move || drop(file));
                return;
            }
            (Body::ReadIndex, Some(cell)) => read_index(&core, cell).await,
            (Body::Open { index }, Some(cell)) => {
                let Some(file) = store.captures.file(from, id) else {
                    return;
                };
                open(store, cell, index, &file).await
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

async fn open(store: &Store, cell: &Cell, index: u64, file: &OpenFile) -> Body {
    let lags = || Body::Unavailable("the replica lags behind its leader".into());
    let started = Instant::now();
    while cell.status().applied < index {
        if started.elapsed() > store.config().patience {
            return lags();
        }
        tokio::time::sleep(POLL).await;
    }
    match store.snapshot(cell.shard()).await {
        _ if cell.status().quarantined => Body::Unavailable("the replica has diverged".into()),
        // The replica was replaced meanwhile.
        Ok(snapshot) if snapshot.id.index < index => lags(),
        Ok(snapshot) => {
            file.get_or_init(|| Mutex::new(snapshot.reader));
            Body::Index(snapshot.id.index)
        }
        Err(SnapshotFailure::Disk(reason)) => Body::Disk(reason),
        Err(failure) => Body::Unavailable(failure.to_string()),
    }
}

/// Blocks.
pub(super) fn read(file: Option<OpenFile>, chunk: u64) -> Body {
    let file = file.unwrap_or_default();
    let Some(reader) = file.get() else {
        return Body::Unavailable("the snapshot was closed when the connection was lost".into());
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
