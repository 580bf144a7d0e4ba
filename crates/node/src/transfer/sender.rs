//! The sending side of snapshot transfers.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::NodeId;
use wal::{Disk, SnapshotError, SnapshotId, Snapshots};

use super::stream::Source;
use super::{Chunk, Content, Fetch, Kind, Letter, MessageError, Settings};
use crate::tiering::Tiering;

/// The most queued requests from one node, which bounds the window. Further requests are dropped, and the receiver repeats them.
const WAITING_MAX: usize = 1024;

/// Answers requests for this node's snapshots. Call [`Sender::poll`] after [`Sender::fetch`].
pub struct Sender<D: Disk> {
    snapshots: Arc<Snapshots<D>>,
    tiering: Arc<Tiering<D>>,
    settings: Settings,
    /// Files that are being sent.
    open: BTreeMap<(NodeId, SnapshotId), Open<D>>,
    waiting: VecDeque<(NodeId, Fetch)>,
    /// The end offset and the length of each transfer that has advanced since the last [`Sender::take_sent`].
    sent: BTreeMap<(NodeId, SnapshotId), (u64, u64)>,
    /// When the rate limit allows the next piece.
    free_at: Duration,
}

struct Open<D: Disk> {
    source: Source<D>,
    used: Duration,
}

impl<D: Disk> Sender<D> {
    /// Creates a sender that reads from `snapshots`.
    pub fn new(
        snapshots: Arc<Snapshots<D>>,
        tiering: Arc<Tiering<D>>,
        settings: Settings,
    ) -> Sender<D> {
        Sender {
            snapshots,
            tiering,
            settings,
            open: BTreeMap::new(),
            waiting: VecDeque::new(),
            sent: BTreeMap::new(),
            free_at: Duration::ZERO,
        }
    }

    /// Queues a [`Fetch`], which [`Sender::poll`] answers.
    ///
    /// # Errors
    /// The message is malformed, and has no effect.
    pub fn fetch(&mut self, from: NodeId, body: &[u8]) -> Result<(), MessageError> {
        let fetch = Fetch::decode(body)?;
        let of_node = self.waiting.iter().filter(|(node, _)| *node == from);
        if of_node.count() < WAITING_MAX {
            self.waiting.push_back((from, fetch));
        }
        Ok(())
    }

    /// Drops the queued requests of a node whose connection has broken. Its files stay open, since it may reconnect.
    pub fn lost(&mut self, node: NodeId) {
        self.waiting.retain(|(from, _)| *from != node);
    }

    /// Closes the files of unwanted snapshots, so that deleting them frees their disk space.
    pub fn close(&mut self, mut unwanted: impl FnMut(SnapshotId) -> bool) {
        self.open.retain(|(_, id), _| !unwanted(*id));
    }

    /// The transfers that have advanced since the last call, each with the end offset of the sent bytes and its total length.
    pub fn take_sent(&mut self) -> BTreeMap<(NodeId, SnapshotId), (u64, u64)> {
        std::mem::take(&mut self.sent)
    }

    /// How many files are being sent.
    pub fn sending(&self) -> usize {
        self.open.len()
    }

    /// Answers the queued requests as far as the rate limit allows, and closes idle files. Returns when to poll again if no request
    /// arrives earlier. Damaged files are appended to `damaged`; the caller should take new snapshots of those shards.
    pub fn poll(
        &mut self,
        now: Duration,
        letters: &mut Vec<Letter>,
        damaged: &mut Vec<(SnapshotId, SnapshotError)>,
    ) -> Option<Duration> {
        let idle = self.settings.idle;
        self.open.retain(|_, open| now < open.used + idle);
        while self.free_at <= now
            && let Some((to, fetch)) = self.waiting.pop_front()
        {
            let mut body = Vec::new();
            self.answer(now, to, fetch, &mut body, damaged);
            letters.push(Letter {
                to,
                kind: Kind::Chunk,
                body,
            });
        }
        let closing = self.open.values().map(|open| open.used + idle).min();
        if self.waiting.is_empty() {
            return closing;
        }
        Some(closing.unwrap_or(self.free_at).min(self.free_at))
    }

    fn answer(
        &mut self,
        now: Duration,
        to: NodeId,
        fetch: Fetch,
        body: &mut Vec<u8>,
        damaged: &mut Vec<(SnapshotId, SnapshotError)>,
    ) {
        let Fetch { id, offset, bytes } = fetch;
        let mut say = |content| {
            let chunk = Chunk {
                id,
                offset,
                content,
            };
            chunk.encode(body);
        };
        let open = match self.opened(now, to, id) {
            Ok(Ok(open)) => open,
            Ok(Err(refusal)) => return say(refusal),
            Err(error) => {
                if !is_missing(&error) {
                    damaged.push((id, error));
                }
                return say(Content::Gone);
            }
        };
        open.used = now;
        let bytes = bytes.min(Settings::CHUNK_BYTES_MAX);
        match open.source.read(offset, bytes) {
            Ok(piece) => {
                let (length, checksum) = (open.source.length(), open.source.checksum());
                say(Content::Piece {
                    length,
                    checksum,
                    bytes: &piece,
                });
                let end = offset.saturating_add(piece.len() as u64);
                let sent = self.sent.entry((to, id)).or_insert((0, length));
                *sent = (sent.0.max(end), length);
                if end >= length {
                    // Pieces are requested in order, so close the file after the last one to make way for another transfer. A repeated
                    // request reopens it.
                    self.open.remove(&(to, id));
                }
                self.spend(now, piece.len() as u64);
            }
            Err(error) => {
                self.open.remove(&(to, id));
                damaged.push((id, error));
                say(Content::Gone);
            }
        }
    }

    /// The open file for that node, or the refusal to send.
    fn opened(
        &mut self,
        now: Duration,
        to: NodeId,
        id: SnapshotId,
    ) -> Result<Result<&mut Open<D>, Content<'static>>, SnapshotError> {
        let key = (to, id);
        if !self.open.contains_key(&key) {
            // A node that requests another snapshot of a shard no longer needs the previous one.
            self.open
                .retain(|(node, open), _| (*node, open.shard) != (to, id.shard));
            if self.open.len() >= self.settings.sending {
                return Ok(Err(Content::Busy));
            }
            let source = Source::new(self.snapshots.read(id)?, &self.tiering);
            if source.is_damaged() {
                // Refuse a snapshot with a damaged segment. A new snapshot is taken once compaction has moved that segment's intact
                // values.
                return Ok(Err(Content::Gone));
            }
            self.open.insert(key, Open { source, used: now });
        }
        Ok(self.open.get_mut(&key).ok_or(Content::Gone))
    }

    fn spend(&mut self, now: Duration, bytes: u64) {
        let rate = self.settings.bytes_per_second;
        if rate > 0 {
            let takes = Duration::from_secs_f64(bytes as f64 / rate as f64);
            self.free_at = self.free_at.max(now) + takes;
        }
    }
}

fn is_missing(error: &SnapshotError) -> bool {
    matches!(error, SnapshotError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
}
