//! The effects of the map: replicas, leaders, the balancer's work, and the cluster state.

use std::time::Duration;

use base::{Incarnation, Lineage, Moment, NodeId, ReplicaId, ShardId, Timestamp};
use cluster_map::{
    Change, ClusterMap, Founder, Membership, NodeState, NodeStatus, ReplicaStatus, Role,
};

use super::network::{DOWN_AFTER, Network, address};
use crate::control::message::Message;
use crate::control::output::Output;
use crate::control::status_diff::has_other_voters;
use crate::control::{
    Action, ClusterSide, ClusterState, Control, ControlConfig, ControlInput, META, PeerInfo,
    Restored, ShardOrder,
};

pub(super) fn founder(node: u64) -> Founder {
    Founder {
        node: NodeId(node),
        incarnation: Incarnation(1),
        lineage: Lineage::default(),
        name: format!("node-{node}"),
        address: format!("host-{node}:1"),
        redis: format!("host-{node}:2"),
        version: "1".into(),
        formats: 4,
        zone: None,
    }
}

pub(super) fn status(replicas: &[(u32, u64)]) -> NodeStatus {
    NodeStatus {
        epoch: 0,
        incarnation: Incarnation(1),
        disk_free_bytes: 0,
        disk_total_bytes: 0,
        memory_bytes: 0,
        memory_limit_bytes: 0,
        used_memory_bytes: 0,
        refuses_writes: false,
        set_aside: String::new(),
        tier: None,
        replicas: replicas
            .iter()
            .map(|&(shard, replica)| ReplicaStatus {
                digest: None,
                quarantined: false,
                damage: None,
                indexing: cluster_map::Indexing::Done,
                forked: false,
                busy: false,
                data_bytes: 0,
                keys_in_doubt: Vec::new(),
                imports: Vec::new(),
                term_starts: cluster_map::TermStarts::default(),
                end: None,
                shard: ShardId(shard),
                replica: ReplicaId(replica),
                leads: false,
                leader: None,
                term: 1,
                last: 0,
                commit: 0,
                applied: 0,
                membership: None,
                progress: Vec::new(),
                change_pending: false,
            })
            .collect(),
    }
}

/// Node 9 of a cluster that node 1 bootstrapped, as it starts with a cached map.
pub(super) struct Member {
    pub(super) control: Control,
    pub(super) map: ClusterMap,
    pub(super) actions: Vec<Action>,
    now: Moment,
}

const AT: Moment = Moment {
    wall: Timestamp::ZERO,
    monotonic: Duration::from_secs(5),
};

impl Member {
    pub(super) fn new(shards: u32, cached: bool) -> Member {
        let mut map = ClusterMap::founding(base::ClusterId(4), &[founder(1)], shards, 3, 5);
        map.apply(&Change::Join(founder(9))).unwrap();
        let config = ControlConfig {
            verify_interval: Duration::ZERO,
            local: founder(9),
            hosts: vec!["host-1:1".into()],
            shards,
            replicas: 3,
            down_after: DOWN_AFTER,
            election: Duration::from_millis(500),
            listens_first: Duration::ZERO,
            places_libraries: true,
            seed: 1,
            key: cluster_map::ClusterKey { bytes: [1; 16] },
        };
        let restored = Restored {
            cluster: Some(map.cluster),
            founding: None,
            map: cached.then(|| map.clone()),
        };
        let mut member = Member {
            control: Control::new(config, restored, AT).unwrap(),
            map,
            actions: Vec::new(),
            now: AT,
        };
        member.receive(ControlInput::Greeted(PeerInfo {
            node: NodeId(1),
            name: "node-1".into(),
            address: "host-1:1".into(),
            incarnation: Incarnation(1),
            cluster: Some(member.map.cluster),
        }));
        member
    }

    pub(super) fn receive(&mut self, input: ControlInput) {
        self.control.handle(self.now, input, &mut self.actions);
    }

    /// The orders for shard 0 in the next second.
    pub(super) fn orders(&mut self) -> Vec<ShardOrder> {
        self.now.monotonic += Duration::from_secs(1);
        self.actions.clear();
        self.receive(ControlInput::Tick);
        let orders = self.actions.iter().filter_map(|action| match action {
            Action::Shard { order, .. } => Some(order.clone()),
            _ => None,
        });
        orders.collect()
    }

    pub(super) fn receive_map(&mut self) {
        let bytes = Message::Map(self.map.clone()).encode();
        let from = NodeId(1);
        self.receive(ControlInput::Message { from, bytes });
    }

    /// The orders to create and destroy replicas since the last call.
    fn moves(&mut self) -> Vec<ShardOrder> {
        std::mem::take(&mut self.actions)
            .into_iter()
            .filter_map(|action| match action {
                Action::Shard { order, .. } => Some(order),
                _ => None,
            })
            .filter(|order| {
                matches!(
                    order,
                    ShardOrder::Create { .. } | ShardOrder::Destroy { .. }
                )
            })
            .collect()
    }

    pub(super) fn allocate(&mut self) -> ReplicaId {
        let (shard, node) = (META, NodeId(9));
        match self.map.apply(&Change::Allocate { shard, node }).unwrap() {
            cluster_map::Outcome::Allocated(replica) => replica,
            cluster_map::Outcome::Done => panic!("it has an id"),
        }
    }
}

#[test]
fn a_learner_of_the_map_that_is_not_there_is_created_once_the_replicas_are_known() {
    let mut member = Member::new(1, false);
    let replica = member.allocate();
    member.receive_map();
    assert_eq!(member.moves(), []);
    member.receive(ControlInput::Status(status(&[])));
    assert_eq!(member.moves(), [ShardOrder::Create { replica }]);
    member.receive(ControlInput::Status(status(&[(0, replica.0)])));
    assert_eq!(member.moves(), []);
}

#[test]
fn a_shard_that_was_removed_during_an_upgrade_gets_the_format_when_it_returns() {
    let mut member = Member::new(2, true);
    for (shards, formats) in [(2, 2), (1, 2), (1, 3), (2, 3)] {
        (member.map.shards, member.map.formats) = (shards, formats);
        member.map.epoch += 1;
        let mut out = Output::new(std::mem::take(&mut member.actions));
        (member.control).adopt(member.map.clone(), &mut out);
        member.actions = out.into_actions();
    }
    let last = member.actions.iter().rev().find_map(|action| match action {
        Action::Shard {
            shard: ShardId(1),
            order: ShardOrder::Format(format),
        } => Some(*format),
        _ => None,
    });
    assert_eq!(last, Some(base::Format::V3));
}

#[test]
fn a_voter_is_never_created() {
    let mut member = Member::new(1, false);
    let replica = member.allocate();
    let (shard, role) = (META, Role::Voter);
    let place = Change::Place {
        shard,
        replica,
        role,
    };
    member.map.apply(&place).unwrap();
    member.receive_map();
    member.receive(ControlInput::Status(status(&[])));
    assert_eq!(member.moves(), []);
}

#[test]
fn a_replica_that_the_map_gave_up_is_destroyed_and_one_that_it_does_not_know_yet_is_not() {
    let mut member = Member::new(1, false);
    let replica = member.allocate();
    let shard = META;
    member
        .map
        .apply(&Change::Unplace { shard, replica })
        .unwrap();
    let next = member.map.next_replica;
    member.receive_map();
    member.receive(ControlInput::Status(status(&[(0, replica.0), (0, next)])));
    assert_eq!(member.moves(), [ShardOrder::Destroy { replica }]);
}

#[test]
fn nothing_is_created_by_a_map_that_may_be_old() {
    let mut member = Member::new(1, true);
    let replica = member.allocate();
    member.control.view.set_map(member.map.clone());
    member.receive(ControlInput::Status(status(&[])));
    assert_eq!(member.moves(), []);
    // A peer reports that it has no newer map.
    let mut theirs = status(&[]);
    theirs.epoch = member.map.epoch;
    let bytes = Message::Status(theirs).encode();
    let from = NodeId(1);
    member.receive(ControlInput::Message { from, bytes });
    assert_eq!(member.moves(), [ShardOrder::Create { replica }]);
}

#[test]
fn who_has_an_older_map_is_sent_the_newer_one_and_an_older_one_is_not_taken() {
    let mut member = Member::new(1, true);
    member.actions.clear();
    let bytes = Message::Status(status(&[])).encode();
    let from = NodeId(1);
    member.receive(ControlInput::Message { from, bytes });
    let sent = Action::Send {
        to: NodeId(1),
        bytes: Message::Map(member.map.clone()).encode(),
    };
    assert!(member.actions.contains(&sent), "{:?}", member.actions);
    let newer = member.map.clone();
    member.map.epoch -= 1;
    member.map.nodes.remove(&NodeId(1));
    member.receive_map();
    assert_eq!(member.control.map(), Some(&newer));
}

#[test]
fn a_follower_sends_a_new_map_only_to_a_node_that_stays_behind() {
    let mut member = Member::new(1, true);
    let mut theirs = status(&[]);
    theirs.epoch = member.map.epoch;
    let is_sent_map = |member: &mut Member| {
        member.actions.clear();
        let (from, bytes) = (NodeId(1), Message::Status(theirs.clone()).encode());
        member.receive(ControlInput::Message { from, bytes });
        let bytes = Message::Map(member.map.clone()).encode();
        member.actions.contains(&Action::Send { to: from, bytes })
    };
    assert!(!is_sent_map(&mut member));
    member.allocate();
    member.receive_map();
    assert!(!is_sent_map(&mut member), "the leader's copy is in flight");
    assert!(is_sent_map(&mut member));
}

/// The most shards, so that the throttles of two nodes have a pause.
const MANY_SHARDS: u32 = cluster_map::SHARDS_MAX;

impl Member {
    pub(super) fn receive_status(&mut self, status: &NodeStatus) {
        let (from, bytes) = (NodeId(1), Message::Status(status.clone()).encode());
        self.receive(ControlInput::Message { from, bytes });
    }

    /// The epochs of the maps that were sent since the last call.
    fn sent_maps(&mut self) -> Vec<u64> {
        let sent = self.actions.drain(..).filter_map(|action| match action {
            Action::Send { bytes, .. } => Message::decode(&bytes).unwrap(),
            _ => None,
        });
        let maps = sent.filter_map(|message| match message {
            Message::Map(map) => Some(map.epoch),
            _ => None,
        });
        maps.collect()
    }

    /// Makes a new map, and returns its epoch.
    fn change_map(&mut self) -> u64 {
        self.map
            .set_settings(cluster_map::Settings::encoded(self.map.epoch, Vec::new()));
        self.receive(ControlInput::Map(self.map.clone()));
        self.map.epoch
    }

    fn pause(&mut self) {
        self.now.monotonic += self.control.view.pause();
        self.receive(ControlInput::Tick);
    }
}

#[test]
fn the_leader_of_a_large_cluster_plans_and_sends_the_map_once_per_pause() {
    let mut member = Member::new(MANY_SHARDS, true);
    let replica = member.allocate();
    member.receive(ControlInput::Map(member.map.clone()));
    let mut theirs = status(&[]);
    theirs.epoch = member.map.epoch;
    member.receive_status(&theirs);
    let mut own = status(&[(0, replica.0)]);
    own.replicas[0].leads = true;
    own.replicas[0].membership = Some(member.map.membership_at_founding(META));
    own.replicas[0].membership.as_mut().unwrap().remove(replica);
    member.receive(ControlInput::Status(own));
    member.actions.clear();
    // Each plan asks again for the learner that the shard lacks.
    let plans = |member: &Member| {
        let order = ShardOrder::AddLearner {
            replica,
            node: NodeId(9),
        };
        let action = Action::Shard { shard: META, order };
        member.actions.iter().filter(|it| **it == action).count()
    };

    let first = member.change_map();
    assert_eq!((plans(&member), member.sent_maps()), (1, vec![first]));
    member.change_map();
    let last = member.change_map();
    member.receive_status(&theirs);
    assert_eq!((plans(&member), member.sent_maps()), (0, vec![]));
    member.pause();
    assert_eq!((plans(&member), member.sent_maps()), (1, vec![last]));
    member.pause();
    assert_eq!((plans(&member), member.sent_maps()), (0, vec![]));
}

#[test]
fn a_follower_in_a_large_cluster_waits_for_the_leaders_pause_before_it_sends_a_map() {
    let mut member = Member::new(MANY_SHARDS, true);
    let mut theirs = status(&[]);
    theirs.epoch = member.map.epoch;
    member.receive_status(&theirs);
    let epoch = member.change_map();
    let sent = [(); 4].map(|()| {
        member.pause();
        member.receive_status(&theirs);
        member.sent_maps()
    });
    assert_eq!(sent, [vec![], vec![], vec![], vec![epoch]]);
}

#[test]
fn a_large_cluster_passes_on_changes_of_leaders_without_a_pause() {
    let mut member = Member::new(MANY_SHARDS, true);
    let (shard, node) = (ShardId(7), NodeId(1));
    let (replica, _) = member.map.placed_on(shard, node).unwrap();
    let follows = status(&[(shard.0, replica.0)]);
    let mut leads = follows.clone();
    leads.replicas[0].leads = true;
    member.receive_status(&follows);
    for (status, leader) in [
        (&leads, Some(node)),
        (&follows, None),
        (&leads, Some(node)),
        (&status(&[]), None),
    ] {
        member.actions.clear();
        member.receive_status(status);
        let order = ShardOrder::Hint { leader };
        assert!(member.actions.contains(&Action::Shard { shard, order }));
    }
}

#[test]
fn messages_of_non_members_are_ignored() {
    let mut member = Member::new(1, true);
    member.receive(ControlInput::Greeted(PeerInfo {
        node: NodeId(7),
        name: "node-7".into(),
        address: "host-7:1".into(),
        incarnation: Incarnation(1),
        cluster: None,
    }));
    member.map.epoch += 1;
    let bytes = Message::Map(member.map.clone()).encode();
    let from = NodeId(7);
    member.receive(ControlInput::Message { from, bytes });
    assert_eq!(member.control.view.epoch(), member.map.epoch - 1);
}

#[test]
fn orders_of_a_deposed_leader_are_ignored() {
    let mut member = Member::new(1, true);
    let mut own = status(&[(0, 1)]);
    own.replicas[0].leads = true;
    own.replicas[0].term = 3;
    member.receive(ControlInput::Status(own));
    let replica = ReplicaId(8);
    let order = ShardOrder::Promote { replica };
    let from = NodeId(1);
    for (term, is_heard) in [(4, true), (2, false), (3, false), (4, true)] {
        let shard = META;
        let bytes = Message::Order {
            term,
            shard,
            order: order.clone(),
        };
        let bytes = bytes.encode();
        member.actions.clear();
        member.receive(ControlInput::Message { from, bytes });
        let heard = Action::Shard {
            shard,
            order: order.clone(),
        };
        assert_eq!(member.actions.contains(&heard), is_heard, "{term}");
    }
}

#[test]
fn nothing_is_planned_with_a_map_that_shard_0_has_not_applied_here() {
    let mut member = Member::new(1, true);
    let replica = member.allocate();
    member.control.view.set_map(member.map.clone());
    let mut own = status(&[(0, replica.0)]);
    own.replicas[0].leads = true;
    member.receive(ControlInput::Status(own.clone()));
    let map = member.map.clone();
    assert_eq!(member.orders(), []);
    member.receive(ControlInput::Map(map));
    assert_eq!(member.orders(), [], "no entry of its term is applied");
    own.replicas[0].membership = Some(Membership::new([cluster_map::Member {
        replica,
        node: NodeId(9),
        role: Role::Voter,
    }]));
    member.receive(ControlInput::Status(own));
    assert_ne!(member.orders(), []);
}

#[test]
fn changed_voters_wake_the_balancer_and_a_new_leader_does_not() {
    let led = |voters: u64| {
        let mut status = status(&[(0, 1)]);
        status.replicas[0].membership = Some(Membership::new((1..=voters).map(|id| {
            cluster_map::Member {
                replica: ReplicaId(id),
                node: NodeId(id),
                role: Role::Voter,
            }
        })));
        status
    };
    let follows = status(&[(0, 1)]);
    for (before, now, is_newer) in [
        (&led(1), &led(2), true),
        (&led(2), &led(2), false),
        (&led(2), &follows, false),
        (&follows, &led(2), false),
    ] {
        assert_eq!(has_other_voters(Some(before), now), is_newer);
    }
    assert!(!has_other_voters(None, &led(1)));
}

#[test]
fn members_are_dialled_where_the_map_says() {
    let mut member = Member::new(1, true);
    let dial = |address: &str| Action::Dial {
        node: NodeId(1),
        address: address.into(),
    };
    assert!(member.actions.contains(&dial("host-1:1")));
    let moved = Founder {
        address: "other:1".into(),
        ..founder(1)
    };
    member.map.apply(&Change::Join(moved)).unwrap();
    member.actions.clear();
    member.receive_map();
    assert!(member.actions.contains(&dial("other:1")));
}

#[test]
fn one_node_becomes_three_and_each_shard_has_three_voters() {
    let mut network = Network::new(3, 1);
    network.shards = 4;
    network.start(0);
    network.run(3);
    assert_eq!(network.voters(0), [0]);
    assert_eq!(network.machines[0].voters, 1);
    network.start(1);
    network.start(2);
    network.run(60);
    for shard in 0..4 {
        assert_eq!(network.voters(shard), [0, 1, 2]);
    }
    for at in 0..3 {
        assert_eq!(
            network.machines[at].states.last().copied(),
            Some(ClusterState::Ok),
            "{at}"
        );
        assert_eq!(network.machines[at].voters, 3);
        assert_eq!(network.machines[at].disk.replicas.len(), 4);
        assert_eq!(network.machines[at].disk.map, network.machines[0].disk.map);
    }
    let mut led = [0; 3];
    (0..4).for_each(|shard| led[network.leader(shard).unwrap()] += 1);
    assert!(led.iter().all(|&led| led >= 1), "{led:?}");
}

#[test]
fn what_the_balancer_wants_comes_about_though_half_of_the_messages_get_lost() {
    let mut network = Network::new(5, 1);
    network.lossy = true;
    network.shards = 3;
    (0..5).for_each(|at| network.start(at));
    network.run_until("balance", |network| {
        (0..3).all(|shard| network.toy.is_some() && network.voters(shard).len() == 3)
            && network
                .machines
                .iter()
                .all(|machine| machine.states.last().copied() == Some(ClusterState::Ok))
    });
}

#[test]
fn a_node_that_stays_away_is_replaced() {
    let mut network = Network::started(4, 4, 2);
    network.run(30);
    let away = network.voters(0)[2];
    network.crash(away);
    network.run(DOWN_AFTER.as_secs() / 2);
    assert!(network.voters(0).contains(&away));
    let watcher = (0..4).find(|&at| at != away).unwrap();
    assert_eq!(
        network.machines[watcher].states.last().copied(),
        Some(ClusterState::Degraded)
    );
    network.run(DOWN_AFTER.as_secs() + 30);
    for shard in 0..2 {
        let voters = network.voters(shard);
        assert!(voters.len() == 3 && !voters.contains(&away), "{voters:?}");
    }
    assert_eq!(
        network.machines[watcher].states.last().copied(),
        Some(ClusterState::Ok)
    );
    // The node's old replicas are destroyed when it comes back.
    network.start(away);
    network.run(60);
    let map = network.map(watcher);
    for &(shard, replica) in &network.machines[away].disk.replicas {
        assert!(map.placements[&shard].contains_key(&replica));
    }
}

#[test]
fn a_replaced_machine_takes_the_place_of_the_old_one_without_waiting() {
    let mut network = Network::started(3, 3, 2);
    let at = (network.leader(0).unwrap() + 1) % 3;
    let old = network.node(at);
    network.wipe(at);
    network.start(at);
    network.run(DOWN_AFTER.as_secs() - 10);
    for shard in 0..2 {
        assert_eq!(network.voters(shard), [0, 1, 2]);
    }
    let map = network.map(at);
    assert!(map.removed.contains_key(&old));
    assert_eq!(map.nodes.len(), 3);
}

#[test]
fn a_rolling_replacement_that_waits_for_readiness_keeps_all_votes() {
    for nodes in [3, 5] {
        let mut network = Network::started(nodes, nodes, 2);
        for at in 0..nodes {
            let began = network.now;
            network.wipe(at);
            network.start(at);
            network.run_until("readiness", |network| network.machines[at].is_ready);
            assert!((0..2).all(|shard| network.voters(shard).len() >= 3));
            assert!(network.now - began < Duration::from_secs(9));
        }
    }
}

#[test]
fn a_node_that_was_wiped_while_all_were_down_votes_again_at_once() {
    let mut network = Network::started(3, 3, 1);
    (0..3).for_each(|at| network.crash(at));
    network.wipe(2);
    (0..3).for_each(|at| network.start(at));
    network.run(9);
    assert_eq!(network.voters(0), [0, 1, 2]);
    assert!(network.machines.iter().all(|machine| machine.is_ready));
    network.run(9);
    assert_eq!(network.map(0).nodes.len(), 3, "the old node has left");
}

#[test]
fn who_has_just_joined_is_not_taken_for_the_one_that_is_gone() {
    let mut network = Network::started(3, 3, 1);
    network.run(30);
    let leader = network.leader(0).unwrap();
    let (at, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let old = PeerInfo {
        node: network.node(at),
        name: "old".into(),
        address: network.machines[at].address.clone(),
        incarnation: Incarnation(1),
        cluster: network.machines[at].disk.cluster,
    };
    network.wipe(at);
    // The leader has not noticed yet that the old node is gone, and the new node reaches another member first.
    network.handle(leader, ControlInput::Greeted(old));
    network.start_alone(at);
    network.connect(at, other);
    network.run(5);
    let map = network.map(leader);
    assert_eq!(map.nodes[&network.node(at)].state, NodeState::Member);
}

#[test]
fn members_that_share_an_address_do_not_count_as_replaced() {
    let mut network = Network::new(4, 3);
    // This happens if machines are cloned with their host name.
    network.machines[3].address = network.machines[1].address.clone();
    (0..4).for_each(|at| network.start(at));
    network.run(30);
    for machine in &network.machines {
        let mut log = machine.log.iter();
        assert!(log.any(|line| line.contains("discovery.advertise")));
    }
    for at in [1, 3] {
        network.crash(at);
        network.run(DOWN_AFTER.as_secs() / 2);
        assert_eq!(network.map(0).nodes.len(), 4);
        assert!(!network.map(0).removed.contains_key(&network.node(at)));
        network.start(at);
        network.run(10);
    }
}

#[test]
fn a_member_that_restarts_is_not_taken_for_replaced() {
    let mut network = Network::started(3, 3, 1);
    let at = (network.leader(0).unwrap() + 1) % 3;
    network.crash(at);
    network.run(30);
    network.start(at);
    network.run(10);
    assert_eq!(network.map(0).nodes.len(), 3);
    assert_eq!(network.voters(0), [0, 1, 2]);
}

#[test]
fn the_state_tells_what_is_missing() {
    let mut network = Network::started(3, 3, 1);
    let states = |network: &Network| -> Vec<Option<ClusterState>> {
        network
            .machines
            .iter()
            .map(|machine| machine.states.last().copied())
            .collect()
    };
    assert_eq!(states(&network), [Some(ClusterState::Ok); 3]);
    network.crash(2);
    network.run(3);
    assert_eq!(states(&network)[..2], [Some(ClusterState::Degraded); 2]);
    network.crash(1);
    network.run(3);
    assert_eq!(states(&network)[0], Some(ClusterState::NoQuorum));
    network.start(1);
    network.start(2);
    network.run(5);
    assert_eq!(states(&network), [Some(ClusterState::Ok); 3]);
}

#[test]
fn a_conflict_degrades_the_cluster_until_the_other_side_has_gone() {
    let mut network = Network::started(1, 1, 1);
    let side = |id| ClusterSide {
        cluster: base::ClusterId(id),
        age: None,
        keys: 0,
        has_all_shards: true,
        claims_address: false,
    };
    let met = || vec![(address(7), side(2))];
    for (foreign, state) in [
        (met(), ClusterState::Degraded),
        (met(), ClusterState::Degraded),
        (Vec::new(), ClusterState::Degraded),
        (Vec::new(), ClusterState::Ok),
    ] {
        network.handle(
            0,
            ControlInput::Clusters {
                own: side(1),
                foreign,
            },
        );
        assert_eq!(network.machines[0].states.last(), Some(&state));
        network.run(4);
    }
    let log = network.machines[0].log.iter();
    assert_eq!(log.filter(|line| line.contains("conflict")).count(), 1);
}

#[test]
fn an_election_is_no_loss_of_a_quorum() {
    let mut network = Network::started(3, 3, 1);
    let leader = network.leader(0).unwrap();
    for machine in &mut network.machines {
        machine.states.clear();
    }
    network.crash(leader);
    network.run(5);
    for at in (0..3).filter(|&at| at != leader) {
        assert_eq!(network.machines[at].states, [ClusterState::Degraded]);
    }
}

#[test]
fn shards_get_hints_about_their_leaders() {
    let mut network = Network::started(4, 3, 1);
    let leader = network.leader(0).unwrap();
    let node = network.node(leader);
    for machine in &network.machines[..4] {
        assert_eq!(machine.hints[&META], Some(node));
    }
    network.crash(leader);
    network.run(3);
    let node = network.node(network.leader(0).unwrap());
    for at in (0..4).filter(|&at| at != leader) {
        assert_eq!(network.machines[at].hints[&META], Some(node));
    }
}

#[test]
fn a_follower_that_reaches_the_leader_can_tell_who_leads() {
    let mut network = Network::started(4, 3, 1);
    let leader = network.leader(0).unwrap();
    network.cut(3, leader);
    network.run(3);
    let node = network.node(leader);
    assert_eq!(network.machines[3].hints[&META], Some(node));
    assert_eq!(network.machines[3].hosts[0], address(0));
}

#[test]
fn a_voter_leaves_the_map_only_on_a_report_that_is_newer_than_its_placement() {
    let mut member = Member::new(2, true);
    let (shard, node, role) = (ShardId(1), NodeId(9), Role::Voter);
    let meta_replica = member.allocate();
    let founded = member.map.membership_at_founding(shard);
    let replica = ReplicaId(member.map.next_replica);
    member.map.apply(&Change::Allocate { shard, node }).unwrap();
    let place = Change::Place {
        shard,
        replica,
        role,
    };
    member.map.apply(&place).unwrap();
    member.receive(ControlInput::Map(member.map.clone()));
    let mut own = status(&[(0, meta_replica.0)]);
    own.replicas[0].leads = true;
    own.replicas[0].membership = Some(member.map.membership_at_founding(META));
    member.receive(ControlInput::Status(own));

    let placed = member.map.epoch;
    let mut unplaces = |epoch, membership: &Membership| {
        let mut theirs = status(&[(1, founded.members()[0].replica.0)]);
        theirs.epoch = epoch;
        theirs.replicas[0].leads = true;
        theirs.replicas[0].membership = Some(membership.clone());
        member.actions.clear();
        member.receive_status(&theirs);
        member.now.monotonic += Duration::from_secs(1);
        member.receive(ControlInput::Tick);
        member.actions.iter().any(|action| {
            matches!(action, Action::Shard { order: ShardOrder::Change { change, .. }, .. }
                if *change == Change::Unplace { shard, replica })
        })
    };
    assert!(!unplaces(placed - 1, &founded), "it may predate the voter");
    let mut without_majority = founded.clone();
    without_majority.insert(cluster_map::Member {
        replica: ReplicaId(77),
        node: NodeId(7),
        role,
    });
    assert!(!unplaces(placed, &without_majority), "it may be deposed");
    assert!(unplaces(placed, &founded));
}

#[test]
fn large_settings_are_in_force_at_once_but_stored_once_per_pause() {
    let mut member = Member::new(1, true);
    let outcome = |member: &mut Member| {
        let (mut in_force, mut stored) = (Vec::new(), Vec::new());
        for action in member.actions.drain(..) {
            match action {
                Action::Settings(settings) => in_force.push(settings.version()),
                Action::KeepMap(map) => stored.push(map.settings.version),
                _ => {}
            }
        }
        (in_force, stored)
    };
    member.actions.clear();
    let (mut settings, rules) = (keyspace::Settings::default(), [b'x'; 30 << 10]);
    let mut change = |member: &mut Member, name, rules| {
        settings = settings.changed(&[(name, rules)]).unwrap();
        (member.map).set_settings(cluster_map::Settings::encoded(
            settings.version(),
            settings.encoded().to_vec(),
        ));
        member.receive_map();
    };
    for name in ["user a", "user b", "user c"] {
        change(&mut member, name, Some(&rules[..]));
    }
    assert_eq!(outcome(&mut member), (vec![1, 2, 3], vec![1]));
    member.now.monotonic += Duration::from_millis(100);
    member.receive(ControlInput::Tick);
    assert_eq!(outcome(&mut member), (vec![], vec![3]));
    member.allocate();
    member.receive_map();
    assert_eq!(outcome(&mut member), (vec![], vec![3]), "other changes");
    for (version, name, rules) in [
        (4, "user a", None),
        (5, "user b", Some(&b"off"[..])),
        (6, "user default", Some(b"off")),
        (7, "requirepass", Some(b"#")),
    ] {
        change(&mut member, name, rules);
        assert_eq!(outcome(&mut member), (vec![], vec![version]), "{name}");
    }
}
