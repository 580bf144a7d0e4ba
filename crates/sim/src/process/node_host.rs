//! The coordinator's [`NodeHost`] and [`Files`] in a simulated process.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use base::{Moment, NodeId, ShardId, Timestamp};
use coordinator::NodeHost;
use coordinator::calls::Endpoint;
use coordinator::capture::{FileId, Files};
use coordinator::message::Capture;
use coordinator::read_index::ReadIndexes;
use node::{EraseError, EraseStep, Eraser, Fsync, PlainFile, Position, SnapshotFailure};
use wal::testing::MemDisk;

use super::Process;
use super::host::Port;
use super::snapshots::{Slot, Written};
use crate::planted::Planted;
use crate::scene::Scene;

/// Work for a future, which is tried until it returns true. It gets the monotonic time.
type Errand = Box<dyn FnMut(&mut Process, &mut Scene, Duration) -> bool>;

/// What the futures know of their process, and what they want of it.
#[derive(Default)]
pub(super) struct NodeState {
    pub(super) timeout: Duration,
    pub(super) fsync: Option<Fsync>,
    pub(super) shards: u32,
    pub(super) leaders: BTreeMap<ShardId, NodeId>,
    pub(super) files: BTreeMap<FileId, File>,
    pub(super) cluster: Option<(base::ClusterId, base::Format)>,
    pub(super) kept_logs: BTreeMap<ShardId, u64>,
    pub(super) archive_error: Option<String>,
    tiering: Option<Arc<node::tiering::Tiering<MemDisk>>>,
    errands: Vec<Errand>,
    pub(super) has_new_errands: bool,
    /// For [`Planted::StaleReadIndex`].
    first_positions: BTreeMap<ShardId, Position>,
}

pub(super) enum File {
    Pending,
    Pinned(Slot<Written>),
    Open(Box<PlainFile<MemDisk>>),
}

impl Port {
    /// Has the process try `work` at each of its steps, until that returns something.
    pub(super) async fn on_process<T: 'static>(
        &self,
        mut work: impl FnMut(&mut Process, &mut Scene, Duration) -> Option<T> + 'static,
    ) -> T {
        let output = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&output);
        self.node.borrow_mut().has_new_errands = true;
        (self.node.borrow_mut().errands).push(Box::new(move |process, scene, now| {
            slot.replace(work(process, scene, now));
            slot.borrow().is_some()
        }));
        poll_fn(|_| output.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    async fn filled<T: 'static>(&self, slot: Slot<T>) -> T {
        self.on_process(move |_, _, _| slot.take()).await
    }

    /// Does nothing if the file was closed.
    fn replace_file(&self, file: FileId, state: File) -> Option<File> {
        let files = &mut self.node.borrow_mut().files;
        Some(std::mem::replace(files.get_mut(&file)?, state))
    }
}

impl Process {
    /// Returns whether one has ended.
    pub(super) fn run_errands(&mut self, now: Duration, scene: &mut Scene) -> bool {
        self.follow_archiver(scene);
        let mut errands = std::mem::take(&mut self.front.port.node.borrow_mut().errands);
        let before = errands.len();
        errands.retain_mut(|errand| !errand(self, scene, now));
        let has_ended = errands.len() < before;
        self.front.port.node.borrow_mut().errands = errands;
        self.front.is_due |= has_ended;
        has_ended
    }
}

impl NodeHost for Port {
    fn calls(&self) -> &Arc<Endpoint> {
        &self.calls
    }

    fn timeout(&self) -> Duration {
        self.node.borrow().timeout
    }

    fn cluster(&self) -> Option<(base::ClusterId, base::Format)> {
        self.node.borrow().cluster
    }

    fn fsync(&self) -> Fsync {
        self.node
            .borrow()
            .fsync
            .expect("futures are informed before they are polled")
    }

    fn shard_count(&self) -> u32 {
        self.node.borrow().shards
    }

    fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        self.node.borrow().leaders.get(&shard).copied()
    }

    fn read_indexes(&self) -> &ReadIndexes {
        &self.read_indexes
    }

    async fn term_report(&self, shard: ShardId) -> Option<shard::TermReport> {
        self.on_process(move |process, _, _| {
            let replica = process.shard(shard).and_then(|(turn, _)| turn.shard());
            Some(replica.map(|replica| {
                let mut report = shard::TermReport::default();
                replica.report_term(&mut report);
                report
            }))
        })
        .await
    }

    fn applied_index(&self, shard: ShardId) -> u64 {
        self.reads
            .borrow()
            .applied
            .get(&shard)
            .copied()
            .unwrap_or(0)
    }

    async fn position(&self, shard: ShardId) -> Option<Position> {
        let probe = move |process: &Process, scene: &Scene, now| {
            let replica = process.shard(shard)?.0.shard()?;
            let position = Position::of(replica, now);
            if !scene.has(Planted::StaleReadIndex) || now >= replica.lease_until() {
                return Some(position);
            }
            let first = &mut process.front.port.node.borrow_mut().first_positions;
            Some(first.entry(shard).or_insert(position).clone())
        };
        self.on_process(move |process, scene, now| Some(probe(process, scene, now)))
            .await
    }

    async fn sync_log(&self) -> bool {
        let mut number = None;
        self.on_process(move |process, _, _| {
            let Some(log) = &mut process.log else {
                return Some(true);
            };
            let number = *number.get_or_insert_with(|| log.request_sync());
            (log.durable() >= number).then_some(true)
        })
        .await
    }

    async fn snapshot(&self, shard: ShardId) -> Result<u64, SnapshotFailure> {
        let slot = self.on_process(move |process, _, _| {
            Some(process.tasks.as_mut().map(|it| it.request(shard)))
        });
        let slot = slot.await.ok_or(SnapshotFailure::NoReplica)?;
        self.filled(slot).await.map(|(index, _)| index)
    }

    async fn erase_step(&self, eraser: Eraser) -> Result<(Eraser, EraseStep), EraseError> {
        let mut eraser = Some(eraser);
        self.on_process(move |process, scene, monotonic| {
            let Some((tiering, files)) = process.tiering.clone().zip(process.snapshots.clone())
            else {
                return Some(Err(SnapshotFailure::NoReplica.into()));
            };
            // The thread would wait for the keyspace.
            let is_free = !process.shards.values().any(|it| it.turn.is_applying());
            let mut eraser = eraser.take_if(|_| is_free && process.doom.is_none())?;
            let stamps = process.shards.values().map(|it| it.keyspace.stamp());
            let wall = stamps.min().unwrap_or(Timestamp::ZERO);
            let (now, driver) = (Moment { wall, monotonic }, &mut process.driver(scene));
            let step = eraser.step(now, (&tiering, &files), driver);
            Some(step.map(|step| (eraser, step)))
        })
        .await
    }
}

impl Files for Port {
    async fn unpinned(&self, shard: ShardId) {
        self.on_process(move |process, _, _| {
            let is_pinned = process.tasks.as_ref().is_some_and(|it| it.is_pinned(shard));
            (!is_pinned).then_some(())
        })
        .await;
    }

    fn create(&self, file: FileId) {
        self.node.borrow_mut().files.insert(file, File::Pending);
    }

    async fn begin(
        &self,
        file: FileId,
        shard: ShardId,
        index: u64,
    ) -> Result<Option<u64>, SnapshotFailure> {
        let slot = self.on_process(move |process, _, _| {
            process
                .front
                .port
                .node
                .borrow_mut()
                .tiering
                .clone_from(&process.tiering);
            Some(process.tasks.as_mut().map(|it| it.begin(shard, index)))
        });
        let slot = slot.await.ok_or(SnapshotFailure::NoReplica)?;
        Ok(self.filled(slot).await?.map(|(at, pin)| {
            self.replace_file(file, File::Pinned(pin));
            at
        }))
    }

    async fn open(&self, file: FileId, shard: ShardId) -> Capture {
        let Some(File::Pinned(pin)) = self.replace_file(file, File::Pending) else {
            return Capture::Unavailable("closed".into());
        };
        match self.filled(pin).await {
            Ok((index, reader)) => {
                let tiering = self
                    .node
                    .borrow()
                    .tiering
                    .clone()
                    .expect("a snapshot was taken");
                match PlainFile::new(reader, shard, &tiering) {
                    Ok(plain) => self.replace_file(file, File::Open(Box::new(plain))),
                    Err(error) => return Capture::Disk(error.to_string()),
                };
                Capture::Index(index)
            }
            Err(failure) => Capture::Disk(failure.to_string()),
        }
    }

    async fn read_chunk(&self, file: FileId, chunk: u64) -> Capture {
        match self.node.borrow_mut().files.get_mut(&file) {
            Some(File::Open(reader)) => {
                match super::tiering::with_disk(true, || reader.chunk(chunk)) {
                    Ok(bytes) => Capture::Chunk(bytes),
                    Err(error) => Capture::Disk(error.to_string()),
                }
            }
            _ => Capture::Unavailable("closed".into()),
        }
    }

    fn close(&self, file: FileId) {
        self.node.borrow_mut().files.remove(&file);
    }
}
