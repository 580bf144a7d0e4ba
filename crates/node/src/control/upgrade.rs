//! Raises the format of a cluster whose format is too old for this version to serve clients. See ADR 68.
//!
//! The cluster's format is the lowest among the nodes' entries in the map, so it rises when the last node has joined with a newer
//! binary. A node that is down would keep the format low, and so keep all clients from being served. So the other nodes repeat that
//! node's last join on its behalf, changed to name [`Format::OLDEST_SERVED`]. That is safe because the handshake refuses the node until
//! it runs a release that has this format.
//!
//! The format is not raised this way while a member that runs an older release keeps connecting, because the operator may still want to
//! go back to that release.

use std::time::Duration;

use base::{Format, Lineage, NodeId};
use cluster_map::{Change, Founder, NodeEntry};

use super::action::{Action, ShardOrder};
use super::input::ControlConfig;
use super::message::Message;
use super::orders::{Orders, Purpose};
use super::output::Output;
use super::recovery::LostNodes;
use super::view::View;

/// The last refusal of a peer that runs a release before 0.4.0.
#[derive(Debug, Default)]
pub(super) struct Upgrade {
    /// The text of the refusal, and its time.
    refusal: Option<(String, Duration)>,
}

/// Whether the cluster's format keeps this node from serving clients.
pub(super) fn is_pending(view: &View) -> bool {
    (view.map()).is_some_and(|map| map.format() < Format::OLDEST_SERVED)
}

impl Upgrade {
    /// Records that the handshake refused `node` for its old release. A node that is not in the map is ignored, since it does not affect
    /// the format.
    pub(super) fn note_refusal(&mut self, view: &View, node: NodeId, text: String) {
        if view.map().is_none_or(|map| map.nodes.contains_key(&node)) {
            self.refusal = Some((text, view.now()));
        }
    }

    /// The text of the last refusal, if the refused node is probably still running.
    pub(super) fn refusal(&self, view: &View) -> Option<&str> {
        let (text, at) = self.refusal.as_ref()?;
        (view.now() < *at + ControlConfig::LISTENING).then_some(text)
    }

    /// Why this node serves no clients while the upgrade [is pending](is_pending).
    pub(super) fn reason(&self, view: &View) -> String {
        let waiting = "the node is starting: it serves once shard 0 has a quorum and has raised the cluster's format";
        self.refusal(view).unwrap_or(waiting).into()
    }

    /// While the upgrade is pending, tells all shards whether an older member delays it. Call it each second.
    pub(super) fn report_old_member(&self, view: &View, out: &mut Output) {
        let Some(map) = view.map().filter(|_| is_pending(view)) else {
            return;
        };
        out.extend(map.shard_ids().map(|shard| Action::Shard {
            shard,
            order: ShardOrder::OldMember(self.refusal(view).is_some()),
        }));
    }

    /// Asks the leader of shard 0 to raise the formats of the nodes that are down. Call it each second.
    pub(super) fn raise_absent_nodes(
        &self,
        view: &View,
        lost: &LostNodes,
        orders: &mut Orders,
        out: &mut Output,
    ) {
        let (Some(map), Some(leader)) = (view.map(), view.meta_leader()) else {
            return;
        };
        let has_listened = view.now() >= view.started() + ControlConfig::LISTENING;
        if !is_pending(view) || !has_listened || self.refusal(view).is_some() {
            return;
        }
        let formats = Format::OLDEST_SERVED.number().into();
        for (&node, entry) in &map.nodes {
            // Skip nodes that a recovery has declared lost: it removes them anyway, and the format must not change while it runs.
            if entry.formats >= formats || view.is_up(node) || lost.is_fenced(view, node) {
                continue;
            }
            let join = last_join(node, entry, formats);
            if leader == view.node() {
                orders.propose(view, Change::Join(join), Purpose::Plan, out);
            } else {
                out.send(leader, &Message::Join(join));
            }
        }
    }
}

/// A join that changes only the formats of this entry. The map rejects it if the node has joined again meanwhile.
fn last_join(node: NodeId, entry: &NodeEntry, formats: u32) -> Founder {
    Founder {
        node,
        incarnation: entry.incarnation,
        lineage: Lineage {
            mark: entry.mark,
            ..Lineage::default()
        },
        name: entry.name.clone(),
        address: entry.address.clone(),
        redis: entry.redis.clone(),
        version: entry.version.clone(),
        formats,
        zone: entry.zone.clone(),
    }
}
