//! Cluster conflicts: nodes of another cluster that dial this node, or that answer at the address of one of its members.
//!
//! Clusters never merge. The usual cause is a `discovery.hosts` with one host, which lost its disk and bootstrapped a new cluster. That
//! node stops once nodes of the first cluster *claim* its address, meaning that their map has a member there ([`Conflict::is_usurper`],
//! ADR 60). In any other conflict both sides keep serving, and report the facts that an operator needs to choose one. Advice appears
//! only in the status, not in the log, because it becomes wrong as soon as a client writes to the empty side.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use base::{ClusterId, NodeId};

use super::output::Output;
use super::view::View;

/// A foreign node is forgotten after this long without a handshake. Nodes redial within two seconds.
const EXPIRES_AFTER: Duration = Duration::from_secs(6);
/// The most foreign nodes that are tracked; further ones are ignored.
const FOREIGN_MAX: usize = 64;
/// The cluster age in a handshake can be too low by this much: it is refreshed each second, and sent in whole seconds.
const AGE_ERROR: Duration = Duration::from_secs(2);

/// One side of a conflict, as one of its nodes sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSide {
    /// The id of that side's cluster.
    pub cluster: ClusterId,
    /// The time since the cluster's bootstrap, if known.
    pub age: Option<Duration>,
    /// The number of keys in the node's replicas.
    pub keys: u64,
    /// Whether the node has a replica of every shard. If not, `keys` is a lower bound.
    pub has_all_shards: bool,
    /// Whether the foreign node's cluster has a member at the local node's address, and the foreign node reached that address through
    /// the same list of hosts.
    pub claims_address: bool,
}

impl ClusterSide {
    /// Whether this cluster is newer than `other` and certainly empty. An older cluster without keys may still have users and functions,
    /// or be replaying its log.
    fn is_expendable_beside(&self, other: &ClusterSide) -> bool {
        let is_newer = self
            .age
            .zip(other.age)
            .is_some_and(|(own, other)| own < other);
        is_newer && self.has_all_shards && self.keys == 0 && other.keys > 0
    }

    fn report(&self) -> status::ConflictSide {
        status::ConflictSide {
            id: self.cluster.to_string(),
            age_seconds: self.age.map(|age| age.as_secs()),
            keys: (self.has_all_shards || self.keys > 0).then_some(self.keys),
            keys_complete: self.has_all_shards,
        }
    }
}

impl fmt::Display for ClusterSide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = match self.age.map(|age| age.as_secs()) {
            None => "unknown".to_owned(),
            Some(seconds @ ..120) => format!("{seconds} s"),
            Some(seconds @ ..7_200) => format!("{} min", seconds / 60),
            Some(seconds @ ..172_800) => format!("{} h", seconds / 3_600),
            Some(seconds) => format!("{} days", seconds / 86_400),
        };
        let keys = match (self.keys, self.has_all_shards) {
            (keys, true) => keys.to_string(),
            (0, false) => "unknown".to_owned(),
            (keys, false) => format!("at least {keys}"),
        };
        write!(f, "{} (age: {age}, keys: {keys})", self.cluster)
    }
}

#[derive(Debug, Default)]
pub(super) struct Conflicts {
    own: Option<ClusterSide>,
    /// The nodes of other clusters by peer address, each with the time of its last handshake.
    foreign: BTreeMap<String, (ClusterSide, Duration)>,
    /// The members that run on an older copy of their data directory, each with the time of its last handshake.
    outdated: BTreeMap<NodeId, Duration>,
}

/// The conflict with one other cluster.
struct Conflict<'a> {
    own: &'a ClusterSide,
    other: &'a ClusterSide,
    addresses: Vec<&'a str>,
    /// The subset of `addresses` whose nodes claim this node's address.
    claimants: Vec<&'a str>,
}

impl Conflicts {
    /// Forgets the foreign node at an address from which a peer has just been admitted.
    pub(super) fn resolve(&mut self, address: &str) {
        self.foreign.remove(address);
    }

    fn by_cluster(&self) -> BTreeMap<ClusterId, Conflict<'_>> {
        let mut all = BTreeMap::new();
        let Some(own) = &self.own else { return all };
        for (address, (other, _)) in &self.foreign {
            let conflict = all.entry(other.cluster).or_insert(Conflict {
                own,
                other,
                addresses: Vec::new(),
                claimants: Vec::new(),
            });
            conflict.addresses.push(address);
            conflict
                .claimants
                .extend(other.claims_address.then_some(address.as_str()));
            conflict.other = std::cmp::max_by_key(conflict.other, other, |side| {
                (side.keys, side.has_all_shards)
            });
        }
        all
    }

    pub(super) fn report(&self) -> Vec<status::Conflict> {
        let report = |conflict: Conflict<'_>| status::Conflict {
            this: conflict.own.report(),
            other: conflict.other.report(),
            addresses: conflict.addresses.iter().map(|&it| it.into()).collect(),
            message: conflict.message(),
            advice: advice(conflict.own, conflict.other),
        };
        self.by_cluster().into_values().map(report).collect()
    }

    pub(super) fn exist(&self) -> bool {
        !self.foreign.is_empty()
    }

    pub(super) fn note_outdated(&mut self, view: &View, nodes: &[NodeId]) {
        let outdated = &mut self.outdated;
        outdated.retain(|_, seen| view.now() < *seen + EXPIRES_AFTER);
        outdated.extend(nodes.iter().map(|node| (*node, view.now())));
    }

    /// A warning for each member that runs on an old copy of its data directory. Such a node normally stops by itself, but not if it
    /// runs an older release. It is then refused here and so appears to be down, but it may form a quorum with other such nodes.
    pub(super) fn outdated_warnings(&self, view: &View) -> impl Iterator<Item = String> {
        let outdated = self.outdated.iter();
        let current = outdated
            .filter(|(node, seen)| view.now() < **seen + EXPIRES_AFTER && !view.is_up(**node));
        current.filter_map(|(node, _)| {
            let name = &view.map()?.nodes.get(node)?.name;
            Some(format!(
                "{name} runs on an older copy of its data directory, and is refused: stop it, move that directory aside, and start it \
                 again. If that leaves no quorum, run `piccolo recover`. Keep the directory: `piccolo import` reads any writes \
                 that it accepted meanwhile"
            ))
        })
    }

    /// Records the foreign nodes that were refused since the last call. Returns `false` if this node has to stop.
    pub(super) fn update(
        &mut self,
        view: &View,
        own: ClusterSide,
        foreign: Vec<(String, ClusterSide)>,
        out: &mut Output,
    ) -> bool {
        let now = view.now();
        let logged: Vec<ClusterId> = self.by_cluster().into_keys().collect();
        self.own = Some(own);
        self.foreign
            .retain(|_, (_, seen)| now < *seen + EXPIRES_AFTER);
        for (address, mut side) in foreign {
            // Keep an earlier claim: the same node may also dial this one as one of its `discovery.hosts`, under another name, and that
            // handshake carries no claim.
            let known = self.foreign.get(&address);
            side.claims_address |=
                known.is_some_and(|(it, _)| it.cluster == side.cluster && it.claims_address);
            if self.foreign.len() < FOREIGN_MAX || self.foreign.contains_key(&address) {
                self.foreign.insert(address, (side, now));
            }
        }
        let members = view.map().map_or(usize::MAX, |map| map.nodes.len());
        for (cluster, conflict) in self.by_cluster() {
            if conflict.is_usurper(members) {
                out.bar(conflict.remedy());
                return false;
            }
            if !logged.contains(&cluster) {
                let text = format!(
                    "cluster conflict: {}; `piccolo status` shows the remedy",
                    conflict.message()
                );
                out.warn(text);
            }
        }
        true
    }
}

impl Conflict<'_> {
    /// Whether this node's cluster, which has `members` nodes, was bootstrapped by accident at an address of the other, older cluster.
    /// After an operator has deliberately rebuilt a cluster, a leftover node of the old one claims addresses too. So that it cannot stop
    /// the new cluster, there must be at least as many claimants as members.
    fn is_usurper(&self, members: usize) -> bool {
        let ages = self.own.age.zip(self.other.age);
        self.claimants.len() >= members.max(1)
            && ages.is_some_and(|(own, other)| own < other + AGE_ERROR)
    }

    fn remedy(&self) -> String {
        format!(
            "this node belongs to cluster {}, which was bootstrapped at an address of the older cluster {}, as after a lost disk. Move \
             its data directory aside, and start it with {} in discovery.hosts. If that cluster has no quorum, first run `piccolo \
             recover` there. Keep the directory: `piccolo import` reads the writes that it has accepted",
            self.own,
            self.other,
            self.claimants.join(", ")
        )
    }

    fn message(&self) -> String {
        format!(
            "this node belongs to cluster {}, but cluster {} runs at {}",
            self.own,
            self.other,
            self.addresses.join(", ")
        )
    }
}

/// The advice for operators. Both sides of the conflict give the same.
fn advice(one: &ClusterSide, other: &ClusterSide) -> String {
    for (empty, kept) in [(one, other), (other, one)] {
        if empty.is_expendable_beside(kept) {
            let (empty, kept) = (empty.cluster, kept.cluster);
            return format!(
                "keep cluster {kept}, which has the data. Cluster {empty} is newer and has no keys: stop its nodes, \
                 move their data directories aside, and start them with discovery.hosts naming a node of {kept}"
            );
        }
    }
    "both clusters may hold data, so delete nothing: save each with `piccolo export` (without a quorum, with \
     `piccolo import --rescue`) before you choose one"
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_cluster_known_to_be_empty_is_given_up() {
        let side = |id, age: Option<u64>, keys, has_all_shards| ClusterSide {
            cluster: ClusterId(id),
            age: age.map(Duration::from_secs),
            keys,
            has_all_shards,
            claims_address: false,
        };
        let old = side(1, Some(900), 50, true);
        for (other, expected) in [
            (side(2, Some(5), 0, true), "keep cluster 0000000000000001"),
            (side(2, Some(5), 1, true), "both"),
            (side(2, Some(5), 0, false), "both"),
            (side(2, Some(901), 0, true), "both"),
            (side(2, None, 0, true), "both"),
        ] {
            assert!(advice(&old, &other).starts_with(expected), "{other}");
            assert_eq!(advice(&old, &other), advice(&other, &old));
        }
    }
}
