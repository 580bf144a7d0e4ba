//! Snapshots all shards at one moment, for a backup through this node (docs/adr/0021-backups.md).
//!
//! 1. Each shard gets a *source* to snapshot: the local replica if possible, otherwise the leader. The source catches up, and finishes the
//!    snapshots that other backups (*captures*) have requested.
//! 2. Within a [`Cut`], which proves that all shards are seen at one moment, a read barrier yields an index for each shard that covers all
//!    acknowledged writes. The source applies that index and begins an ordinary copy-on-write snapshot. Only this step may pause writes.
//! 3. The sources write their snapshots and keep the files open.
//! 4. The caller reads the files chunk by chunk, at its own pace.
//!
//! Local replicas are reached through the same calls as remote ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::{NodeId, Rng, ShardId};
use node::SnapshotFailure;
use node::wire::Kind;
use shard::Refusal;
use thiserror::Error;

use crate::calls::{CallError, Endpoint};
use crate::cross::Cut;
use crate::durability::replication::read_barrier;
use crate::futures::{until, within};
use crate::host::NodeHost;
use crate::message::Capture;

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
/// The longest time for which a capture pauses writes. Beginning the snapshots normally takes milliseconds.
const LOCK_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// How often a capture starts over, because another one came first, a local replica failed or shards changed.
const ROUNDS_MAX: usize = 20;
/// The longest pause before a restart. The pause is random, so that two captures do not collide again.
const BACKOFF_MAX: Duration = Duration::from_millis(200);
const LAGS: &str = "the replica lags behind its leader";
const NO_LEADER: &str = "no leader can be reached";

/// Why the shards were not captured.
#[derive(Debug, Error)]
pub enum CaptureError {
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

type Result<T, E = CaptureError> = std::result::Result<T, E>;

/// The node that began a snapshot, and the id of its [`Capture::Begin`].
pub type FileId = (NodeId, u64);

/// The snapshot files that a node keeps for captures. It closes those of a node whose connection is lost.
pub trait Files: NodeHost {
    /// Resolves once no other capture waits for a snapshot of the shard.
    fn unpinned(&self, shard: ShardId) -> impl Future<Output = ()>;
    /// Registers a file without a snapshot.
    fn create(&self, file: FileId);
    /// Begins the file's snapshot immediately, or shares one in progress that covers `index`. Resolves to the snapshot's index, or to
    /// `None` if another capture waits for an older snapshot.
    fn begin(
        &self,
        file: FileId,
        shard: ShardId,
        index: u64,
    ) -> impl Future<Output = Result<Option<u64>, SnapshotFailure>>;
    /// Answers [`Capture::Open`].
    fn open(&self, file: FileId, shard: ShardId) -> impl Future<Output = Capture>;
    /// Answers [`Capture::Read`].
    fn read_chunk(&self, file: FileId, chunk: u64) -> impl Future<Output = Capture>;
    /// Closes the file, and lets other snapshots replace an unfinished one.
    fn close(&self, file: FileId);
}

/// A shard's snapshot on some node. Dropping it closes the file there.
pub struct Snapshot {
    calls: Arc<Endpoint>,
    /// The shard that the snapshot belongs to.
    pub shard: ShardId,
    /// The node of the replica.
    pub node: NodeId,
    /// The id part of the [`FileId`], once the snapshot has begun.
    pub file: Option<u64>,
    /// The last log index included. Until the snapshot is written, this is a lower bound.
    pub index: u64,
    /// The source is a local follower, so the leader can replace it after a failure.
    has_fallback: bool,
}

impl Snapshot {
    /// Reads a chunk of the file; past the end, the chunk is empty. For a local file, the caller may have done the read itself, and passes
    /// the result as `answer`, which is then only checked.
    ///
    /// # Errors
    /// The node cannot be reached, or cannot read the file.
    pub async fn read(&self, chunk: u64, answer: Option<Capture>) -> Result<Vec<u8>> {
        let request = Capture::Read(self.file.unwrap_or_default(), chunk);
        match self.check(match answer {
            Some(answer) => answer,
            None => self.call(&request, REPLY_TIMEOUT).1.await,
        })? {
            Capture::Chunk(bytes) => Ok(bytes),
            _ => Err(self.unavailable("unexpected reply")),
        }
    }

    /// Sends a request to the source. Returns the call's id and the future answer.
    fn call(
        &self,
        request: &Capture,
        timeout: Duration,
    ) -> (u64, impl Future<Output = Capture> + use<>) {
        let send = |id| send(&self.calls, (self.node, id), self.shard, request);
        let (id, call) = self.calls.begin(self.node, timeout, &send);
        (id, async {
            match call.await.map(|answer| Capture::decode(&answer)) {
                Ok(Some((_, _, answer))) => answer,
                Ok(None) => Capture::Unavailable("unexpected reply".into()),
                Err(error) => Capture::Unavailable(error.to_string()),
            }
        })
    }

    fn check(&self, answer: Capture) -> Result<Capture> {
        match answer {
            Capture::Unavailable(reason) => Err(self.unavailable(&reason)),
            Capture::Disk(reason) => Err(CaptureError::Disk(self.locate(&reason))),
            answer => Ok(answer),
        }
    }

    fn locate(&self, reason: &str) -> String {
        format!("shard {} on node {}: {reason}", self.shard.0, self.node)
    }

    fn unavailable(&self, reason: &str) -> CaptureError {
        CaptureError::Unavailable(self.locate(reason))
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if let Some(file) = self.file {
            send(&self.calls, (self.node, file), self.shard, &Capture::Close);
        }
    }
}

fn send(calls: &Endpoint, (to, id): (NodeId, u64), shard: ShardId, message: &Capture) -> bool {
    (calls.link).send(to, Kind::Capture, &[&message.encode(id, shard)])
}

/// Takes snapshots of all shards at one moment, in shard order. They include every write that was acknowledged before this call. The future
/// must be run to its end, so that it releases its locks; it ends early once `cancelled` resolves.
///
/// # Errors
/// A shard is unavailable, a disk fails, or the capture is cancelled.
pub async fn capture(
    host: &impl NodeHost,
    seed: u64,
    cancelled: impl AsyncFn(),
) -> Result<Vec<Snapshot>> {
    let (mut rng, remote) = (Rng::new(seed), BTreeSet::new());
    let mut attempt = Attempt {
        host,
        cancelled,
        remote,
    };
    for _ in 0..ROUNDS_MAX {
        let before = (attempt.remote.len(), host.shard_count());
        match attempt.round(rng.draw()).await {
            Ok(Some(snapshots)) => return Ok(snapshots),
            // The error is final unless a retry would differ: a failed local replica was replaced by its leader, or a resize has changed
            // the shards.
            Err(error) if (attempt.remote.len(), host.shard_count()) == before => {
                return Err(error);
            }
            _ => host.sleep(rng.between(Duration::ZERO, BACKOFF_MAX)).await,
        }
    }
    let reason = "other exports keep using the same replicas, or slots keep moving";
    Err(CaptureError::Unavailable(reason.into()))
}

struct Attempt<'h, H, C> {
    host: &'h H,
    cancelled: C,
    /// The shards whose local replica has failed, so that their leader is asked.
    remote: BTreeSet<ShardId>,
}

impl<H: NodeHost, C: AsyncFn()> Attempt<'_, H, C> {
    /// Makes one attempt. Returns `None` if another capture has taken one of the replicas first, or if the set of shards has changed.
    async fn round(&mut self, seed: u64) -> Result<Option<Vec<Snapshot>>> {
        let (host, mut cut) = (self.host, Cut::new(self.host, seed, LOCK_TIMEOUT_MAX));
        let shards = cut.shards().to_vec();
        let mut sources = Vec::new();
        for (shard, (leader, index)) in self.barrier(&shards).await? {
            let is_local = host.applied_index(shard) > 0
                && !self.remote.contains(&shard)
                && !host.calls().is_sick(host.calls().node);
            let node = if is_local { host.calls().node } else { leader };
            sources.push(self.snapshot(shard, node, (leader, index)));
        }
        let ready = |source: &Snapshot| Capture::Ready(source.index);
        self.call_all(&mut sources, ready, SNAPSHOT_TIMEOUT).await?;
        loop {
            let started = host.calls().link.monotonic();
            cut.begin(host).await.map_err(refused)?;
            let begun = match cut.shards() == shards {
                true => self.begin(&sources).await,
                false => Ok(None),
            };
            let holds = cut.end(host).await;
            let Some(mut files) = begun? else {
                return Ok(None);
            };
            if holds.map_err(refused)? {
                let millis = (host.calls().link.monotonic() - started).as_millis() as u64;
                tracing::info!(millis, "began the snapshots of an export");
                let open = |it: &Snapshot| Capture::Open(it.file.unwrap_or_default());
                let is_open = self.call_all(&mut files, open, SNAPSHOT_TIMEOUT).await?;
                return Ok(is_open.then_some(files));
            }
        }
    }

    /// Runs a read barrier, and has each source begin a snapshot at or after its index. Returns `None` if another capture has taken a
    /// source first.
    async fn begin(&mut self, sources: &[Snapshot]) -> Result<Option<Vec<Snapshot>>> {
        let shards: Vec<_> = sources.iter().map(|source| source.shard).collect();
        let barrier = self.barrier(&shards).await?;
        let at_source = |it: &Snapshot| self.snapshot(it.shard, it.node, barrier[&it.shard]);
        let mut snapshots: Vec<_> = sources.iter().map(at_source).collect();
        let begin = |source: &Snapshot| Capture::Begin(source.index);
        let have_begun = self.call_all(&mut snapshots, begin, REPLY_TIMEOUT).await?;
        Ok(have_begun.then_some(snapshots))
    }

    fn snapshot(&self, shard: ShardId, node: NodeId, (leader, index): (NodeId, u64)) -> Snapshot {
        let calls = Arc::clone(self.host.calls());
        Snapshot {
            has_fallback: node == calls.node && node != leader,
            calls,
            shard,
            node,
            file: None,
            index,
        }
    }

    /// A [`read_barrier`] for all of these shards.
    async fn barrier(&self, shards: &[ShardId]) -> Result<BTreeMap<ShardId, (NodeId, u64)>> {
        let host = self.host;
        let mut barrier = self
            .unless_cancelled(read_barrier(host, shards.iter().copied().collect()))
            .await?;
        for &shard in shards {
            if barrier.contains_key(&shard) {
                continue;
            }
            // The barrier has confirmed no leader for this shard, so ask the leader itself. It may only be applying a slow command, or may
            // reach voters that this node does not.
            let leader = host.leader_of(shard).unwrap_or(host.calls().node);
            let asked = self.snapshot(shard, leader, (leader, 0));
            match self
                .unless_cancelled(asked.call(&Capture::ReadIndex, REPLY_TIMEOUT).1)
                .await?
            {
                Capture::Index(index) => barrier.insert(shard, (leader, index)),
                _ => return Err(asked.unavailable(NO_LEADER)),
            };
        }
        Ok(barrier)
    }

    /// Runs `work` until the capture is cancelled, and does not begin it if the capture is cancelled already.
    async fn unless_cancelled<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut done = None;
        until(async { done = Some(work.await) }, (self.cancelled)()).await;
        done.ok_or(CaptureError::Cancelled)
    }

    /// Sends a request to each source. Returns whether all answered with an index, and records every local replica that failed.
    async fn call_all(
        &mut self,
        sources: &mut [Snapshot],
        request: impl Fn(&Snapshot) -> Capture,
        timeout: Duration,
    ) -> Result<bool> {
        let mut calls = Vec::new();
        for source in sources {
            let request = request(source);
            let (id, call) = source.call(&request, Duration::MAX);
            source.file = (source.file).or(matches!(request, Capture::Begin(_)).then_some(id));
            calls.push((source, call));
        }
        let mut outcome = Ok(true);
        for (source, call) in calls {
            // A node writes its snapshots sequentially, so each timeout starts at the previous answer.
            let answer = self
                .unless_cancelled(within(self.host, timeout, call))
                .await?;
            let timed_out = || Capture::Unavailable(CallError::TimedOut.to_string());
            match source.check(answer.unwrap_or_else(timed_out)) {
                Ok(Capture::Index(index)) => source.index = index,
                Ok(_) => outcome = outcome.and(Ok(false)),
                Err(error) if source.has_fallback => {
                    self.remote.insert(source.shard);
                    outcome = outcome.and(Err(error));
                }
                Err(error) => return Err(error),
            }
        }
        outcome
    }
}

pub(crate) fn refused(refusal: Refusal) -> CaptureError {
    let reason = match refusal {
        Refusal::DiskFull => {
            let reason = "a shard keeps changing, and its disk is too full to pause its writes";
            return CaptureError::Disk(reason.into());
        }
        Refusal::Busy => {
            "the shards could not be paused at one moment: keys stayed locked, or slots moved"
        }
        Refusal::ScriptBusy => "a shard is busy with a script",
        _ => "a shard has no reachable leader",
    };
    CaptureError::Unavailable(reason.into())
}

/// Repeats the read barrier while this node leads, because a leader confirms nothing before it has applied the entries of earlier terms.
async fn read_index(host: &impl NodeHost, shard: ShardId) -> Option<Capture> {
    let own = host.calls().node;
    while host.leader_of(shard) == Some(own) {
        if let Some((leader, index)) = read_barrier(host, [shard].into()).await.remove(&shard) {
            return Some(if leader == own {
                Capture::Index(index)
            } else {
                Capture::Redirect(leader)
            });
        }
        host.sleep(BACKOFF_MAX).await;
    }
    host.leader_of(shard).map(Capture::Redirect)
}

/// Answers a request of a capture.
pub(crate) async fn serve(
    host: &impl Files,
    from: NodeId,
    (id, shard, request): (u64, ShardId, Capture),
) {
    let catches_up = |index| within(host, host.timeout(), host.applied(shard, index));
    let unavailable = |reason: &str| Capture::Unavailable(reason.into());
    let answer = match request {
        Capture::Close => return host.close((from, id)),
        Capture::Read(file, chunk) => host.read_chunk((from, file), chunk).await,
        _ if shard.0 >= host.shard_count() => unavailable(&SnapshotFailure::NoReplica.to_string()),
        Capture::ReadIndex => (within(host, REPLY_TIMEOUT, read_index(host, shard)).await)
            .flatten()
            .unwrap_or_else(|| unavailable(NO_LEADER)),
        Capture::Ready(index) => {
            host.unpinned(shard).await;
            (catches_up(index).await).map_or(unavailable(LAGS), |()| Capture::Index(index))
        }
        Capture::Begin(index) => {
            // Registered before the wait, so that a `Close` finds the file.
            host.create((from, id));
            match catches_up(index).await {
                None => unavailable(LAGS),
                Some(()) => match host.begin((from, id), shard, index).await {
                    // The replica was replaced meanwhile.
                    Ok(Some(at)) if at < index => unavailable(LAGS),
                    Ok(at) => at.map_or(Capture::Occupied, Capture::Index),
                    Err(failure) => unavailable(&failure.to_string()),
                },
            }
        }
        Capture::Open(file) => host.open((from, file), shard).await,
        _ => return,
    };
    send(host.calls(), (from, id), shard, &answer);
}
