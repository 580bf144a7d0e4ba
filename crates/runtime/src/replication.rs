//! Polls the nodes for the positions of their replicas, on behalf of [`node::Tally`]. Writes pay nothing for this.
//!
//! The request is a record (see [`base::field`]): sync u8, and the list of shards, u32 each. The answer is a record with the
//! list of the node's replicas among them: shard u32 and [`Position`].

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::field::{Fields, put_list, put_record, put_u32};
use base::{NodeId, ShardId};
use meta::DecodeError;
use node::{Copies, Position, Tally};
use tokio::task::JoinSet;

use crate::store::Store;

/// The first byte of the request.
pub(crate) const POSITIONS: u8 = 32;
/// A node is asked again after a quarter of the time waited so far, within these bounds.
const PAUSE_LEAST: Duration = Duration::from_millis(1);
const PAUSE_MOST: Duration = Duration::from_millis(100);

/// What a client waits for.
#[derive(Clone, Debug)]
pub struct Replication {
    /// The shards that it has written to.
    pub shards: BTreeSet<ShardId>,
    /// The copies that each must have.
    pub wanted: Copies,
    /// Whether they must be synced. Nodes then sync at once, whatever `storage.fsync` says.
    pub on_disk: bool,
    /// The least number of voters of a shard; used where a node of format 1 leads.
    pub voters: usize,
}

impl Store {
    /// Waits until all writes that were acknowledged before the call have the wanted copies, or until `over`. Returns the
    /// copies that are confirmed for all of the shards.
    pub async fn replicated(
        self: &Arc<Self>,
        goal: &Replication,
        over: impl Future<Output = ()>,
    ) -> Copies {
        let tallies = self.tally(goal, over).await;
        let least = |one: Copies, other: Copies| Copies {
            leader: one.leader && other.leader,
            followers: one.followers.min(other.followers),
        };
        tallies
            .values()
            .map(Tally::copies)
            .reduce(least)
            .unwrap_or_default()
    }

    /// As [`Store::replicated`], with the tally of each shard.
    pub(crate) async fn tally(
        self: &Arc<Self>,
        goal: &Replication,
        over: impl Future<Output = ()>,
    ) -> BTreeMap<ShardId, Tally> {
        let mut request = vec![POSITIONS];
        put_record(&mut request, |out| {
            out.push(u8::from(goal.on_disk));
            put_list(out, goal.shards.iter(), |out, shard| put_u32(out, shard.0));
        });
        let tallies = goal
            .shards
            .iter()
            .map(|shard| (*shard, Tally::new(goal.on_disk)));
        let mut tallies: BTreeMap<_, _> = tallies.collect();
        // Each node has one request in flight, so a slow one delays no other.
        let (mut calls, mut in_flight) = (JoinSet::new(), BTreeSet::new());
        let (started, mut pause, mut over) = (Instant::now(), None, pin!(over));
        while !tallies.values().all(|tally| tally.is_done(goal.wanted)) {
            for node in self.reachable().filter(|node| in_flight.insert(*node)) {
                let (store, request) = (Arc::clone(self), request.clone());
                calls.spawn(async move {
                    if let Some(pause) = pause {
                        tokio::time::sleep(pause).await;
                    }
                    (node, store.call(node, request).await)
                });
            }
            let (node, answer) = tokio::select! {
                Some(Ok(answered)) = calls.join_next() => answered,
                () = &mut over => break,
            };
            in_flight.remove(&node);
            pause = Some((started.elapsed() / 4).clamp(PAUSE_LEAST, PAUSE_MOST));
            match answer.as_deref() {
                Some([]) => {
                    for (shard, tally) in &mut tallies {
                        let leader = self.cell_of(*shard).and_then(|cell| cell.status().leader);
                        tally.note_old(node, (leader == Some(node)).then_some(goal.voters));
                    }
                }
                Some(answer) => {
                    if let Err(error) = note_positions(node, answer, &mut tallies) {
                        tracing::debug!(%node, %error, "a node did not report its log positions");
                    }
                }
                None => {}
            }
        }
        tallies
    }

    /// Answers a request; `None` if it is malformed or the log failed.
    pub(crate) async fn answer_positions(&self, request: &[u8]) -> Option<Vec<u8>> {
        let (sync, shards) = read_request(request).ok()?;
        let mut probes = Vec::new();
        for cell in shards.into_iter().filter_map(|shard| self.cell_of(shard)) {
            probes.push((cell.shard(), cell.position()));
            self.post_turn(cell.shard().0 as usize);
        }
        let mut positions = Vec::new();
        for (shard, probe) in probes {
            positions.extend(probe.await.ok().map(|position| (shard, position)));
        }
        // With `always` the positions are synced already, and later records may be blocked by a full disk.
        let sync = sync && self.fsync() != crate::Fsync::Always;
        if sync && !positions.is_empty() && !self.running()?.log.synced().await {
            return None;
        }
        let mut answer = Vec::new();
        put_record(&mut answer, |out| {
            put_list(out, positions.iter(), |out, (shard, position)| {
                put_u32(out, shard.0);
                position.encode(out);
            });
        });
        Some(answer)
    }
}

/// Whether to sync the log, and the shards to report.
pub(crate) fn read_request(request: &[u8]) -> Result<(bool, BTreeSet<ShardId>), DecodeError> {
    let mut fields = Fields::of_record(request, "request")?;
    let (sync, mut shards) = (fields.bool("sync")?, BTreeSet::new());
    fields.list("shards", |fields| {
        shards.insert(ShardId(fields.u32("shard")?));
        Ok(())
    })?;
    Ok((sync, shards))
}

pub(crate) fn note_positions(
    node: NodeId,
    answer: &[u8],
    tallies: &mut BTreeMap<ShardId, Tally>,
) -> Result<(), DecodeError> {
    Fields::of_record(answer, "answer")?.list("positions", |fields| {
        if let Some(tally) = tallies.get_mut(&ShardId(fields.u32("shard")?)) {
            tally.note(node, Position::decode(fields)?);
        }
        Ok(())
    })
}
