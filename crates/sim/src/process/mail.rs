//! What the connections of a node bring, handed to whom it concerns.

use base::{NodeId, ShardId};
use node::dispatch::{self, Driver};
use node::wire::{Item, WaitUpdate, items};
use node::{ControlInput, PeerInfo};
use peer::Event as PeerEvent;

use super::{Process, orders};
use crate::clock::MachineClock;
use crate::planted::Planted;
use crate::scene::{Event, Scene};

/// What breaks it is a finding.
const UNDERSTOOD: &str = "nodes of one version understand each other";

impl Process {
    /// Tells control how dialling the hosts goes, if that has changed.
    pub(super) fn tell_hosts(&mut self, now: base::Moment) {
        let changes = self.peers.hub().changes();
        if self.changes_told == Some(changes) {
            return;
        }
        self.changes_told = Some(changes);
        self.compare_clocks(now);
        let known = self.peers.hub().directory().hosts();
        let views = known.iter().map(orders::host_view).collect();
        self.control_inputs.push_back(ControlInput::Hosts(views));
        if let Some(peer::HangUp::OldCopy(by)) = self.peers.take_refusal() {
            (self.control_inputs).push_back(ControlInput::RefusedAsCopy(by.to_string()));
        }
    }

    pub(super) fn hear_peer(&mut self, event: PeerEvent, clock: &MachineClock, scene: &mut Scene) {
        match &event {
            PeerEvent::Greeted(peer) => self.on_connected(peer.node_id, scene),
            PeerEvent::Lost { node_id, .. } => self.on_lost(*node_id),
            _ => {}
        }
        let driver = &mut self.driver(scene);
        match event {
            PeerEvent::Greeted(peer) => {
                let peer = PeerInfo {
                    node: peer.node_id,
                    name: peer.name,
                    address: peer.address.to_string(),
                    incarnation: peer.incarnation,
                    cluster: peer.cluster_id,
                };
                dispatch::greeted(driver, peer);
            }
            PeerEvent::Joined {
                node_id: node,
                cluster_id: cluster,
            } => driver.control(ControlInput::PeerCluster { node, cluster }),
            PeerEvent::Lost { node_id, .. } => dispatch::lost(driver, node_id),
            PeerEvent::Payload { from, bytes } => self.hear_payload(from, &bytes, clock, scene),
        }
    }

    fn hear_payload(
        &mut self,
        from: NodeId,
        payload: &[u8],
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        for item in items(payload).expect(UNDERSTOOD) {
            let item = item.expect(UNDERSTOOD);
            let times = match (item, scene.planted) {
                (Item::Raft { shard, bytes }, _) => {
                    u8::from(self.passes_noise(shard, from, bytes, scene))
                }
                (Item::Question(_) | Item::Answer(_) | Item::Capture(_), _) => {
                    self.receive_call(from, item, clock, scene);
                    0
                }
                (Item::Inquiry { .. }, Some(Planted::LostInquiries))
                | (Item::Chunk(_), Some(Planted::LostPieces)) => 0,
                (Item::Forward { .. }, Some(Planted::RetriedForward)) => 2,
                (Item::Waiting { update, .. }, Some(bug)) => {
                    match (WaitUpdate::decode(update), bug) {
                        (Some(WaitUpdate::Accepted { .. }), Planted::RetriedTake) => 2,
                        (Some(WaitUpdate::Called { .. }), Planted::LostCall) => 0,
                        _ => 1,
                    }
                }
                _ => 1,
            };
            for _ in 0..times {
                dispatch::item(&mut self.driver(scene), from, item).expect(UNDERSTOOD);
            }
        }
    }

    /// Whether a Raft message arrives now. Noise drops, doubles or delays it.
    fn passes_noise(
        &mut self,
        shard: ShardId,
        from: NodeId,
        bytes: &[u8],
        scene: &mut Scene,
    ) -> bool {
        if scene.deaf.contains(&(self.home.machine, shard)) {
            return false;
        }
        let noise = scene.noise;
        if noise.dropped == 0 && noise.doubled == 0 && noise.late == 0 {
            return true;
        }
        if scene.chance.per_mille(u32::from(noise.dropped)) {
            return false;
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
        !late
    }
}
