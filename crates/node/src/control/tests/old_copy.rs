//! A sole voter that starts, and a node that has taken the place of another cluster's.

use std::time::Duration;

use base::{ClusterId, NodeId, ReplicaId, ShardId};
use cluster_map::{Change, NodeStatus, Outcome, TermStarts};
use shard::SoleLog;

use super::spread::{Member, status};
use crate::control::message::Message;
use crate::control::{Action, ClusterSide, ControlInput};

const OTHER: NodeId = NodeId(1);

/// The node is the sole voter of that shard. Term 3 began at index 10, and this start has begun term 5 at index 21.
/// Also returns the other node's replica.
fn sole_voter(shard: u32, is_lossy: bool) -> (Member, u64) {
    let (mut member, shard) = (Member::new(2, true), ShardId(shard));
    let mut term_starts = TermStarts::default();
    term_starts.note(10, 3);
    term_starts.note(21, 5);
    let log = SoleLog {
        term_starts,
        epoch: (shard.0 == 0).then_some(member.map.epoch),
        is_lossy,
    };
    let logs = [(shard, (ReplicaId(77), log))].into();
    assert!(
        !member
            .control
            .copy_check
            .await_reports(logs, Vec::new(), &member.map)
    );
    let (replica, _) = member.map.placed_on(shard, OTHER).unwrap();
    member.actions.clear();
    (member, replica.0)
}

fn standby(shard: u32, replica: u64, term: u64, commit: u64) -> NodeStatus {
    let mut status = status(&[(shard, replica)]);
    (status.replicas[0].term, status.replicas[0].commit) = (term, commit);
    status
}

/// Delivers the message, and returns the node's reaction since the last call.
fn receive(member: &mut Member, message: &Message) -> &'static str {
    let bytes = message.encode();
    member.receive(ControlInput::Message { from: OTHER, bytes });
    outcome(member)
}

fn outcome(member: &mut Member) -> &'static str {
    let actions = std::mem::take(&mut member.actions);
    match &actions[..] {
        [.., Action::Bar(kept), Action::Stop(why)] if kept == why => "barred",
        _ if actions.contains(&Action::StartShards) => "starts",
        _ => "nothing",
    }
}

/// The seconds until the shards start.
fn wait(member: &mut Member) -> Option<usize> {
    (0..60).position(|_| {
        member.orders();
        outcome(member) == "starts"
    })
}

#[test]
fn a_sole_voter_starts_only_if_its_log_has_all_that_is_committed_elsewhere() {
    for (term, commit, is_lossy, expected) in [
        (3, 20, false, "starts"),
        (2, 9, false, "starts"),
        (3, 21, false, "barred"),
        (7, 21, false, "barred"),
        // The voter has served on the old copy, and its log is the longer one by now.
        (2, 10, false, "barred"),
        (3, 21, true, "starts"),
    ] {
        let (mut member, replica) = sole_voter(1, is_lossy);
        let status = Message::Status(standby(1, replica, term, commit));
        assert_eq!(receive(&mut member, &status), expected, "{term} {commit}");
    }
}

#[test]
fn a_member_that_is_down_is_awaited_briefly_and_compared_when_it_returns() {
    for (term, commit, forked, expected) in [
        (5, 90, false, "nothing"),
        (3, 20, false, "nothing"),
        (3, 21, false, "barred"),
        (5, 30, true, "barred"),
    ] {
        let (mut member, replica) = sole_voter(1, false);
        let info = member.control.view.peers().get(OTHER).unwrap().info.clone();
        member.receive(ControlInput::Lost(OTHER));
        assert_eq!(wait(&mut member), Some(2));
        member.receive(ControlInput::Greeted(info));
        let mut status = standby(1, replica, term, commit);
        status.replicas[0].forked = forked;
        assert_eq!(receive(&mut member, &Message::Status(status)), expected);
    }
}

#[test]
fn a_member_that_is_connected_is_awaited_for_longer() {
    assert_eq!(wait(&mut sole_voter(1, false).0), Some(30));
}

#[test]
fn a_member_that_is_still_joining_is_not_awaited() {
    let (mut member, _) = sole_voter(0, false);
    let mut info = member.control.view.peers().get(OTHER).unwrap().info.clone();
    info.cluster = None;
    member.receive(ControlInput::Greeted(info));
    assert_eq!(outcome(&mut member), "starts");
}

#[test]
fn a_member_is_sent_the_map_without_which_it_cannot_report() {
    let (mut member, _) = sole_voter(0, false);
    let info = member.control.view.peers().get(OTHER).unwrap().info.clone();
    member.receive(ControlInput::Greeted(info));
    let bytes = Message::Map(member.map.clone()).encode();
    assert!(member.actions.contains(&Action::Send { to: OTHER, bytes }));
}

#[test]
fn a_newer_map_shows_an_old_copy_only_of_shard_0() {
    for (shard, expected) in [(0, "barred"), (1, "nothing")] {
        let (mut member, _) = sole_voter(shard, false);
        let mut status = status(&[]);
        status.epoch = member.map.epoch + 1;
        assert_eq!(receive(&mut member, &Message::Status(status)), expected);
    }
}

#[test]
fn a_replica_that_was_added_after_the_copy_counts_once_a_map_has_it() {
    let (mut member, former) = sole_voter(1, false);
    let (shard, replica) = (ShardId(1), ReplicaId(former));
    member
        .map
        .apply(&Change::Unplace { shard, replica })
        .unwrap();
    let Ok(Outcome::Allocated(added)) = member.map.apply(&Change::Allocate { shard, node: OTHER })
    else {
        panic!("no replica was allocated");
    };
    let mut status = standby(1, added.0, 4, 50);
    status.epoch = member.map.epoch;
    assert_eq!(receive(&mut member, &Message::Status(status)), "nothing");
    let map = Message::Map(member.map.clone());
    assert_eq!(receive(&mut member, &map), "barred");
}

#[test]
fn only_an_older_cluster_with_as_many_nodes_that_claim_the_address_stops_a_node() {
    let side = |id, age: Option<u64>, claims_address| ClusterSide {
        cluster: ClusterId(id),
        age: age.map(Duration::from_secs),
        keys: 1,
        has_all_shards: true,
        claims_address,
    };
    // This node's cluster has two members, and is 100 s old.
    for (age, claims, expected) in [
        (Some(900), [true, true], "barred"),
        (Some(99), [true, true], "barred"),
        (Some(90), [true, true], "nothing"),
        (None, [true, true], "nothing"),
        (Some(900), [true, false], "nothing"),
    ] {
        let mut member = Member::new(1, true);
        let foreign = (0..2).map(|at| (format!("old-{at}:1"), side(8, age, claims[at])));
        member.receive(ControlInput::Clusters {
            own: side(4, Some(100), false),
            foreign: foreign.collect(),
        });
        assert_eq!(outcome(&mut member), expected, "{age:?} {claims:?}");
    }
}
