//! Stores new cluster maps, and sends them to the nodes that lack them.

use std::time::Duration;

use base::NodeId;
use cluster_map::{ClusterMap, Rejected};

use super::action::Action;
use super::message::Message;
use super::output::Output;
use super::throttle::Throttle;
use super::view::View;

/// After a change of settings alone, the map is not stored or broadcast again for one millisecond per this many bytes of settings. So a
/// series of changes causes a bounded rate of writes, however large the settings are.
const SETTINGS_BYTES_PER_MILLISECOND: usize = 1024;
/// That pause is never shorter, because a store takes two syncs however small the map is.
const SETTINGS_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Limits how often this node stores and sends the map.
#[derive(Debug, Default)]
pub(super) struct Spread {
    /// The rate limit for sending a new map to all nodes.
    broadcast: Throttle,
    /// The rate limit for storing and sending a map that only changes settings, and revokes no access.
    new_settings: Throttle,
}

impl Spread {
    /// Stores a map that is about to be adopted. Returns whether that is deferred, because only settings change and no access is revoked.
    pub(super) fn store(
        &mut self,
        view: &View,
        map: &ClusterMap,
        keeps_access: bool,
        out: &mut Output,
    ) -> bool {
        let before = view.map().filter(|_| keeps_access);
        let is_deferred = before.is_some_and(|before| before.differs_only_in_settings(map));
        if is_deferred {
            out.push(Action::Settings(view.settings().clone()));
            self.new_settings.request();
        } else {
            out.push(Action::KeepMap(map.clone()));
        }
        is_deferred
    }

    /// Stores and broadcasts a map whose storing was deferred, if that is due.
    pub(super) fn store_deferred(&mut self, view: &View, out: &mut Output) {
        let Some(map) = view.map() else { return };
        let pause = Duration::from_millis(
            (map.settings.source.size_bytes() / SETTINGS_BYTES_PER_MILLISECOND) as u64,
        );
        if self
            .new_settings
            .take(view.now(), pause.max(SETTINGS_PAUSE_MIN))
        {
            out.push(Action::KeepMap(map.clone()));
            if view.leads_meta() {
                self.broadcast.request();
            }
        }
    }

    /// Sends the map to all members that lack it, now or when the throttle allows.
    pub(super) fn broadcast(&mut self, view: &View, out: &mut Output) {
        self.broadcast.request();
        self.broadcast_if_due(view, out);
    }

    /// Sends a new map to members that are not known to have it, if that is due.
    pub(super) fn broadcast_if_due(&mut self, view: &View, out: &mut Output) {
        if !self.broadcast.take(view.now(), view.pause()) {
            return;
        }
        let Some(map) = view.map() else { return };
        let peers = view.peers().of_cluster(map.cluster);
        let behind = peers.filter(|(_, peer)| peer.status().is_none_or(|it| it.epoch < map.epoch));
        out.send_to_all(behind.map(|(node, _)| node), &Message::Map(map.clone()));
    }

    /// Sends the map to a peer whose status has an older epoch, unless a broadcast is still expected to reach it.
    pub(super) fn send_if_behind(
        &self,
        view: &View,
        to: NodeId,
        epoch: u64,
        has_missed_map: bool,
        out: &mut Output,
    ) {
        let has_broadcast = view.leads_meta() && !self.broadcast.is_requested();
        if let Some(map) = view.map()
            && epoch < map.epoch
            && (has_missed_map || has_broadcast)
        {
            out.send(to, &Message::Map(map.clone()));
        }
    }
}

/// Whether the map is a newer one of this cluster. Stops the node if the map shows that it was removed or runs on old data.
pub(super) fn is_adoptable(view: &View, map: &ClusterMap, out: &mut Output) -> bool {
    if view.cluster() != Some(map.cluster) || map.epoch <= view.epoch() {
        return false;
    }
    let local = view.local();
    if map.removed.contains_key(&local.node) {
        let why = format!(
            "this node was removed from cluster {}; to reuse the machine, start it with an empty data directory",
            map.cluster
        );
        out.stop(why);
        return false;
    }
    if let Some(entry) = map.nodes.get(&local.node)
        && entry.incarnation > local.incarnation
    {
        let why = format!(
            "this node has incarnation {}, but the cluster has seen incarnation {}: its data directory is an \
             old copy; move it aside, and start the node with an empty data directory",
            local.incarnation.0, entry.incarnation.0
        );
        out.bar(why);
        return false;
    }
    if let Some(entry) = map.nodes.get(&local.node)
        && !local.lineage.includes(entry.mark, entry.incarnation)
    {
        out.bar(Rejected::OldCopy(local.node).to_string());
        return false;
    }
    true
}
