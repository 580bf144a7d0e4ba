//! Has one replica of each shard take its snapshot within a [`Cut`].

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use base::{Feature, NodeId, Rng, ShardId};
use coordinator::{Cut, Replicas};
use shard::Refusal;
use tracing::info;

use super::message::Body;
use super::{Call, CaptureError, CapturedShard, REPLY_TIMEOUT};
use crate::{Core, Store};

const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Beginning the snapshots takes milliseconds, so writes never wait for longer than this.
const LOCK_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// How many nodes are asked for a read index, while the leader changes.
const REDIRECTS_MAX: usize = 5;
/// How often a capture starts over, because another one came first, a local replica failed or shards changed.
const ROUNDS_MAX: usize = 20;
/// The longest pause before that. It is random, so that two captures do not meet again.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// Where a shard's snapshot comes from.
struct Source {
    shard: ShardId,
    /// The node of the replica.
    node: NodeId,
    leader: NodeId,
    /// The last read index.
    index: u64,
}

struct Capture<'s, 'k> {
    store: &'s Store,
    keepalive: &'k dyn Fn() -> bool,
    sources: Vec<Source>,
    /// The shards whose local replica has failed, so that their leader is asked.
    remote: BTreeSet<ShardId>,
}

impl Store {
    /// Snapshots of all shards at one moment, in order. They include every write that was acknowledged before this call. Blocks,
    /// so it must not run on a core. `keepalive` is called about once a second or more often; false cancels.
    ///
    /// # Errors
    /// [`CaptureError`].
    pub fn capture(
        &self,
        keepalive: &dyn Fn() -> bool,
    ) -> Result<Vec<CapturedShard<'_>>, CaptureError> {
        if self.shards() == 0 {
            return Err(CaptureError::Unavailable(self.why_not()));
        }
        if self.format().lacks(Feature::Capture) {
            return Err(CaptureError::OldFormat);
        }
        let mut rng = Rng::new(self.on_core(async |core| core.random())?);
        let mut capture = Capture {
            store: self,
            keepalive,
            sources: Vec::new(),
            remote: BTreeSet::new(),
        };
        for _ in 0..ROUNDS_MAX {
            let before = (capture.remote.len(), self.shards());
            match capture.round(rng.draw()) {
                Ok(Some(shards)) => return Ok(shards),
                // Otherwise a local replica has failed, or a resize has removed a shard.
                Err(error) if (capture.remote.len(), self.shards()) == before => return Err(error),
                _ => std::thread::sleep(rng.between(Duration::ZERO, BACKOFF_MAX)),
            }
        }
        Err(CaptureError::Unavailable(
            "other exports keep using the same replicas, or slots keep moving".into(),
        ))
    }

    /// Runs the task on a core, and blocks until it ends.
    fn on_core<T: Send + 'static>(
        &self,
        task: impl AsyncFnOnce(&Core) -> T + Send + 'static,
    ) -> Result<T, CaptureError> {
        let (sender, output) = mpsc::channel();
        self.spawn_on_core(async move |core| drop(sender.send(task(core).await)));
        let output = output.recv();
        output.map_err(|_| CaptureError::Unavailable("the node is stopping".into()))
    }
}

impl<'s> Capture<'s, '_> {
    /// `None` if another capture has taken one of the replicas first, or if the store has other shards now.
    fn round(&mut self, seed: u64) -> Result<Option<Vec<CapturedShard<'s>>>, CaptureError> {
        let cut = async move |core: &Core| Cut::new(core, seed, LOCK_TIMEOUT_MAX);
        let cut = self.store.on_core(cut)?;
        self.choose_sources(cut.shards())?;
        let ready = self.call_all(|source| Body::Ready {
            index: source.index,
        });
        self.replies(&ready, SNAPSHOT_TIMEOUT)?;
        let Some(files) = self.begin_within(cut)? else {
            return Ok(None);
        };
        let open = |file: &Call<'s>| {
            let body = Body::Open { file: file.id };
            Call::start(self.store, file.node, file.shard, body)
        };
        let opening: Vec<_> = files.iter().map(open).collect();
        let opened = self.replies(&opening, SNAPSHOT_TIMEOUT)?;
        let captured = files.into_iter().zip(opened).map(|pair| match pair {
            (file, Body::Index(index)) => Ok(CapturedShard::new(file, index)),
            (file, _) => Err(file.unavailable("unexpected reply")),
        });
        captured.collect::<Result<_, _>>().map(Some)
    }

    fn choose_sources(&mut self, shards: &[ShardId]) -> Result<(), CaptureError> {
        let own = self.store.config().node;
        let sources = shards.iter().map(|shard| Source {
            shard: *shard,
            node: own,
            leader: own,
            index: 0,
        });
        self.sources = sources.collect();
        self.read_indexes()?;
        for source in &mut self.sources {
            let cell = self.store.cell_of(source.shard);
            if cell.is_none_or(|cell| cell.status().applied == 0)
                || self.remote.contains(&source.shard)
            {
                source.node = source.leader;
            }
        }
        Ok(())
    }

    /// Begins the snapshots, until an attempt of the cut holds.
    fn begin_within(&mut self, mut cut: Cut) -> Result<Option<Vec<Call<'s>>>, CaptureError> {
        loop {
            let (started, begun, holds);
            started = Instant::now();
            (begun, cut) = self
                .store
                .on_core(async move |core| (cut.begin(core).await, cut))?;
            begun.map_err(refused)?;
            let known = self.sources.iter().map(|source| &source.shard);
            let files = match known.eq(cut.shards()) {
                true => self.begin_snapshots(),
                false => Ok(None),
            };
            (holds, cut) = self
                .store
                .on_core(async move |core| (cut.end(core).await, cut))?;
            let files = files?;
            if files.is_none() {
                return Ok(None);
            }
            if holds.map_err(refused)? {
                let millis = started.elapsed().as_millis() as u64;
                info!(millis, "began the snapshots of an export");
                return Ok(files);
            }
        }
    }

    /// The calls that keep the snapshots, each of which begins between a read index and the end of this function.
    fn begin_snapshots(&mut self) -> Result<Option<Vec<Call<'s>>>, CaptureError> {
        self.read_indexes()?;
        let files = self.call_all(|source| Body::Begin {
            index: source.index,
        });
        let replies = self.replies(&files, REPLY_TIMEOUT)?;
        let has_begun = |reply: &Body| matches!(reply, Body::Index(_));
        Ok(replies.iter().all(has_begun).then_some(files))
    }

    /// Finds each shard's leader, and gets a read index from it.
    fn read_indexes(&mut self) -> Result<(), CaptureError> {
        let store = self.store;
        let ask =
            |source: &Source| Call::start(store, source.leader, source.shard, Body::ReadIndex);
        let mut calls: Vec<_> = self.sources.iter().map(ask).enumerate().collect();
        for _ in 0..REDIRECTS_MAX {
            for (at, call) in std::mem::take(&mut calls) {
                let source = &mut self.sources[at];
                match call.reply(REPLY_TIMEOUT, self.keepalive)? {
                    Body::Index(index) => source.index = index,
                    Body::Redirect(leader) => {
                        source.leader = leader;
                        calls.push((at, ask(source)));
                    }
                    _ => return Err(call.unavailable("unexpected reply")),
                }
            }
        }
        calls.first().map_or(Ok(()), |(_, call)| {
            Err(call.unavailable("the leader keeps changing"))
        })
    }

    fn call_all(&self, body: impl Fn(&Source) -> Body) -> Vec<Call<'s>> {
        let call =
            |source: &Source| Call::start(self.store, source.node, source.shard, body(source));
        self.sources.iter().map(call).collect()
    }

    /// The replies to one call for each source. Notes all local replicas that failed, if their leader is elsewhere.
    fn replies(
        &mut self,
        calls: &[Call<'s>],
        timeout: Duration,
    ) -> Result<Vec<Body>, CaptureError> {
        let (mut replies, own) = (Vec::new(), self.store.config().node);
        for (call, source) in calls.iter().zip(&self.sources) {
            let reply = call.reply(timeout, self.keepalive);
            match reply {
                Err(CaptureError::Unavailable(_) | CaptureError::Disk(_))
                    if source.node == own && source.leader != own =>
                {
                    self.remote.insert(source.shard);
                }
                Err(error) => return Err(error),
                Ok(_) => {}
            }
            replies.push(reply);
        }
        replies.into_iter().collect()
    }
}

fn refused(refusal: Refusal) -> CaptureError {
    match refusal {
        Refusal::DiskFull => CaptureError::Disk(
            "a shard keeps changing, and its disk is too full to pause its writes".into(),
        ),
        Refusal::Busy => CaptureError::Unavailable(
            "the shards could not be paused at one moment: keys stayed locked, or slots moved"
                .into(),
        ),
        Refusal::ScriptBusy => CaptureError::Unavailable("a shard is busy with a script".into()),
        _ => CaptureError::Unavailable("a shard has no reachable leader".into()),
    }
}
