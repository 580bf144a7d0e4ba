//! What the connections of a node bring, handed to whom it concerns.

use base::{NodeId, ShardId};
use node::wire::{Item, WaitNews, items};
use node::{ControlInput, FromPeer, HostView, PeerInfo};
use peer::Event as PeerEvent;

use super::{Process, orders};
use crate::planted::Planted;
use crate::scene::{Event, Scene};

/// What breaks it is a finding.
const UNDERSTOOD: &str = "nodes of one version understand each other";

impl Process {
    /// Tells control how dialling the hosts goes, if that has changed.
    pub(super) fn tell_hosts(&mut self) {
        let changes = self.peers.hub().changes();
        if self.changes_told == Some(changes) {
            return;
        }
        self.changes_told = Some(changes);
        let known = self.peers.hub().directory().hosts();
        let views: Vec<HostView> = known.iter().map(orders::host_view).collect();
        if views != self.hosts_told {
            self.hosts_told.clone_from(&views);
            self.control_inputs.push_back(ControlInput::Hosts(views));
        }
    }

    pub(super) fn hear_peer(&mut self, event: PeerEvent, scene: &mut Scene) {
        match event {
            PeerEvent::Greeted(status) => {
                let node = status.node_id;
                self.control_inputs
                    .push_back(ControlInput::Greeted(PeerInfo {
                        node,
                        name: status.name,
                        address: status.address.to_string(),
                        incarnation: status.incarnation,
                        cluster: status.cluster_id,
                    }));
                for host in self.shards.values_mut() {
                    host.inputs.from_peers.push(FromPeer::Greeted(node));
                    host.is_due = true;
                }
                if let Some(transfers) = &mut self.transfers {
                    transfers.greeted(node);
                }
            }
            PeerEvent::Joined {
                node_id: node,
                cluster_id: cluster,
            } => self
                .control_inputs
                .push_back(ControlInput::PeerCluster { node, cluster }),
            PeerEvent::Lost { node_id, .. } => {
                self.control_inputs.push_back(ControlInput::Lost(node_id));
                for host in self.shards.values_mut() {
                    host.inputs.from_peers.push(FromPeer::Lost(node_id));
                    host.is_due = true;
                }
                if let Some(transfers) = &mut self.transfers {
                    transfers.lost(node_id);
                }
            }
            PeerEvent::Payload { from, bytes } => self.hear_payload(from, &bytes, scene),
        }
    }

    fn hear_payload(&mut self, from: NodeId, payload: &[u8], scene: &mut Scene) {
        for item in items(payload).expect(UNDERSTOOD) {
            let item = item.expect(UNDERSTOOD);
            match item {
                Item::Control(bytes) => self.control_inputs.push_back(ControlInput::Message {
                    from,
                    bytes: bytes.to_vec(),
                }),
                Item::Fetch(body) => {
                    if let Some(transfers) = &mut self.transfers {
                        transfers.fetch(from, body);
                    }
                }
                Item::Chunk(body) => {
                    if let Some(transfers) = &mut self.transfers
                        && !scene.has(Planted::LostPieces)
                    {
                        transfers.chunk(from, body);
                    }
                }
                Item::Raft { shard, bytes } => {
                    if let Some(bytes) = self.through_noise(shard, from, bytes, scene) {
                        self.hear(shard, FromPeer::Raft { from, bytes });
                    }
                }
                // They are between sessions, which the simulator has none of.
                Item::Question(_) | Item::Answer(_) | Item::Capture(_) | Item::Notices(_) => {}
                Item::Forward { .. }
                | Item::Forwarded { .. }
                | Item::Working { .. }
                | Item::Waiting { .. } => {
                    let news = || item.for_shard(from).expect(UNDERSTOOD);
                    let is_wait = |wanted: fn(&WaitNews) -> bool| match news() {
                        Some((_, FromPeer::Waiting { news, .. })) => wanted(&news),
                        _ => false,
                    };
                    let is_accepted = |news: &WaitNews| matches!(news, WaitNews::Accepted { .. });
                    let times = match scene.planted {
                        Some(Planted::RetriedForward) if matches!(item, Item::Forward { .. }) => 2,
                        Some(Planted::RetriedTake) if is_wait(is_accepted) => 2,
                        Some(Planted::LostCall)
                            if is_wait(|news| matches!(news, WaitNews::Called { .. })) =>
                        {
                            0
                        }
                        _ => 1,
                    };
                    for _ in 0..times {
                        if let Some((shard, news)) = news() {
                            self.hear(shard, news);
                        }
                    }
                }
            }
        }
    }

    /// What comes of a Raft message now: dropped, doubled or late as the noise has it.
    fn through_noise(
        &mut self,
        shard: ShardId,
        from: NodeId,
        bytes: &[u8],
        scene: &mut Scene,
    ) -> Option<Vec<u8>> {
        let noise = scene.noise;
        if noise.dropped == 0 && noise.doubled == 0 && noise.late == 0 {
            return Some(bytes.to_vec());
        }
        if scene.chance.per_mille(u32::from(noise.dropped)) {
            return None;
        }
        let late = scene.chance.per_mille(u32::from(noise.late));
        if late || scene.chance.per_mille(u32::from(noise.doubled)) {
            let wait = scene.chance.millis(0, 700);
            scene.after(
                wait,
                Event::Late {
                    machine: self.home.machine,
                    process: self.home.process,
                    shard,
                    from,
                    bytes: bytes.to_vec(),
                },
            );
        }
        (!late).then(|| bytes.to_vec())
    }
}
