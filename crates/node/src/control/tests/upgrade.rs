//! How a cluster leaves a format in which this version does not serve.

use base::{Format, NodeId};
use cluster_map::Change;

use super::spread::{Member, founder, status};
use crate::control::{ControlInput, ShardOrder};

const ABSENT: NodeId = NodeId(7);

/// The leader of shard 0 in a cluster that one absent node holds at format 3.
fn leader() -> Member {
    let mut member = Member::new(1, false);
    member.map.apply(&Change::Join(founder(ABSENT.0))).unwrap();
    let entry = member.map.nodes.get_mut(&ABSENT).unwrap();
    (entry.formats, entry.mark, member.map.formats) = (3, 11, 3);
    let replica = member.allocate();
    member.receive(ControlInput::Map(member.map.clone()));
    let mut own = status(&[(0, replica.0)]);
    own.replicas[0].leads = true;
    member.receive(ControlInput::Status(own));
    member
}

/// Lets a second pass, applies the joins that the leader proposes, and returns the format.
fn next_format(member: &mut Member) -> Format {
    for order in member.orders() {
        if let ShardOrder::Change { change, .. } = order
            && matches!(change, Change::Join(_))
        {
            member.map.apply(&change).unwrap();
        }
    }
    member.map.format()
}

#[test]
fn an_absent_node_delays_the_format_only_briefly() {
    let mut member = leader();
    let mut expected = member.map.nodes[&ABSENT].clone();
    let formats = [(); 4].map(|()| next_format(&mut member).number());
    assert_eq!(formats, [3, 3, 3, 4]);
    expected.formats = 4;
    assert_eq!(member.map.nodes[&ABSENT], expected);
}

#[test]
fn the_shards_learn_whether_an_older_member_is_running() {
    let mut member = leader();
    let is_running = |member: &mut Member| {
        member.orders().into_iter().find_map(|order| match order {
            ShardOrder::OldMember(is_running) => Some(is_running),
            _ => None,
        })
    };
    assert_eq!(is_running(&mut member), Some(false));
    member.receive(ControlInput::OldRelease(ABSENT, "refused".into()));
    assert_eq!(is_running(&mut member), Some(true));
}

#[test]
fn only_a_running_member_of_an_older_release_holds_the_format() {
    for (refused, expected) in [(ABSENT, Format::V3), (NodeId(8), Format::V4)] {
        let mut member = leader();
        for _ in 0..20 {
            member.receive(ControlInput::OldRelease(refused, "refused".into()));
            next_format(&mut member);
        }
        assert_eq!(member.map.format(), expected);
        let formats = [(); 4].map(|()| next_format(&mut member));
        assert_eq!(formats[3], Format::V4);
    }
}
