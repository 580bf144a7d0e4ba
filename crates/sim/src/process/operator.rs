//! Runs a [`NodeCall`] through the coordinator, and shows its result to the witness.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use base::ShardId;
use coordinator::calls::Link;
use coordinator::capture::{CaptureError, capture};
use coordinator::erase::erase;
use coordinator::message::Message;
use coordinator::replication::Replication;
use coordinator::save::{SaveScope, save};
use coordinator::{Host, NodeHost};
use node::Copies;
use shard::SnapshotMeta;

use super::Process;
use super::host::Port;
use crate::clock::MachineClock;
use crate::fault::NodeCall;
use crate::invariants::calls::Indexes;
use crate::invariants::{Invariant, violated};
use crate::scene::Scene;

const WAIT_TIMEOUT: Duration = Duration::from_secs(1);

impl Process {
    /// A client sends that command.
    pub fn operate(&mut self, call: NodeCall, clock: &MachineClock, scene: &mut Scene) {
        if self.is_serving() {
            self.begin_call(call, scene);
            self.wake(clock, scene);
        }
    }

    pub(super) fn begin_call(&mut self, call: NodeCall, scene: &Scene) {
        let (port, seed) = (self.front.port.clone(), self.chance.draw());
        let mut before = scene.witness.calls.acknowledged.clone();
        if call != NodeCall::Export {
            before.retain(|shard, _| shard.0 < self.known.shards());
        }
        self.spawn(async move {
            match call {
                NodeCall::Export => port.export(seed, before).await,
                NodeCall::Save => {
                    port.save(before).await;
                    if seed.is_multiple_of(2) {
                        port.erase().await;
                    }
                }
                NodeCall::Wait { followers, on_disk } => {
                    port.wait_for(followers, on_disk, before).await;
                }
                NodeCall::Broadcast => port.echo(seed).await,
            }
        });
    }
}

impl Port {
    async fn report(&self, report: impl FnOnce(&mut Scene) + 'static) {
        let mut report = Some(report);
        self.on_process(move |_, scene, _| report.take().map(|report| report(scene)))
            .await;
    }

    async fn export(&self, seed: u64, before: Indexes) {
        let read = async {
            let mut indexes = Indexes::new();
            for snapshot in capture(self, seed, pending).await? {
                let mut file = Vec::new();
                for chunk in 0.. {
                    match snapshot.read(chunk, None).await? {
                        bytes if bytes.is_empty() => break,
                        bytes => file.extend(bytes),
                    }
                }
                let (meta, _) = SnapshotMeta::decode(&file).expect("an export reads snapshots");
                assert_eq!(
                    meta.index, snapshot.index,
                    "an export reads the snapshot that it began"
                );
                indexes.insert(snapshot.shard, meta.index);
            }
            Ok::<_, CaptureError>(indexes)
        };
        let slots = self.routing();
        let outcome = read.await;
        let has_resized = slots.epoch() != self.routing().epoch();
        let owners: Vec<_> = (0..slots.shards())
            .map(ShardId)
            .filter(|shard| !has_resized && slots.owners().contains(shard))
            .collect();
        self.report(move |scene| {
            scene.note(|| format!("an export ends with {outcome:?}"));
            if let Ok(indexes) = outcome {
                scene.witness.calls.exported(&before, indexes, &owners);
            }
        })
        .await;
    }

    async fn save(&self, before: Indexes) {
        let started = self.wire.monotonic();
        let outcome = save(self, SaveScope::Cluster).await;
        // After its timeout, a save promises only what the replicas have.
        let is_prompt = self.wire.monotonic() - started < self.timeout();
        self.report(move |scene| {
            scene.note(|| format!("a save ends with {outcome:?}"));
            if outcome.is_ok() && is_prompt {
                scene.witness.calls.saved(&before);
            }
        })
        .await;
    }

    /// Only the other invariants judge it: no file that is needed may go.
    async fn erase(&self) {
        let members = || {
            self.calls
                .reachable()
                .map(|it| (it, it.to_string()))
                .collect()
        };
        let outcome = erase(self, members).await;
        self.report(move |scene| scene.note(|| format!("an erasure ends with {outcome:?}")))
            .await;
    }

    async fn wait_for(&self, followers: u8, on_disk: bool, before: Indexes) {
        let goal = Replication {
            shards: before.keys().copied().chain([ShardId(0)]).collect(),
            wanted: Copies {
                leader: on_disk,
                followers: followers.into(),
            },
            on_disk,
        };
        let copies = goal.wait(self, self.wire.sleep(WAIT_TIMEOUT)).await;
        self.report(move |scene| {
            scene.note(|| format!("a wait ends with {copies:?}"));
            if copies != Copies::default() {
                let copies = usize::from(copies.leader) + copies.followers;
                scene.witness.calls.waited(&before, copies);
            }
        })
        .await;
    }

    /// Each node answers with its id and the token.
    async fn echo(&self, token: u64) {
        let token = token.to_le_bytes();
        let question = Message::Clients(vec![&token]).encode();
        let answers = self.calls.broadcast(&question).await;
        self.report(move |scene| {
            scene.witness.calls.completed.broadcasts += u64::from(!answers.is_empty());
            let nodes: BTreeSet<_> = answers
                .iter()
                .filter_map(|it| it.strip_suffix(&token))
                .collect();
            if nodes.len() != answers.len() {
                let text = format!("the broadcast of {token:?} has the answers {answers:?}");
                scene.judge(violated(Invariant::Calls, text));
            }
        })
        .await;
    }
}
