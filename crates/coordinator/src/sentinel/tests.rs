use std::net::IpAddr;

use super::Transport::{Plain, Tls};
use super::*;
use crate::message::Message;

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Only node 3 has a TLS port.
fn node(id: u64, health: Health) -> Announcement {
    let endpoints = Endpoints {
        host: format!("n{id}"),
        client: [Some(6379), (id == 3).then_some(6380)],
        sentinel: [Some(26379), None],
        cluster: [None; 2],
    };
    Announcement {
        node: NodeId(id),
        run_id: id.to_string(),
        endpoints,
        was_named: false,
        health,
        roles: Roles::default(),
    }
}

/// Node 2 of three, with an election timeout of one second.
fn discovery(others: Health) -> Discovery {
    let own = node(2, Health::Down);
    let mut discovery = Discovery::new(own.node, own.run_id, own.endpoints, at(1));
    discovery.receive(node(1, others));
    discovery.receive(node(3, others));
    discovery
}

fn seen(has_quorum: bool, leader: Option<u64>, reachable: &[u64]) -> Observation {
    Observation {
        is_sick: false,
        is_running: true,
        has_quorum,
        leaders: vec![leader.map(NodeId)],
        reachable: reachable.iter().copied().map(NodeId).collect(),
        members: 3,
    }
}

fn master(discovery: &Discovery, transport: Transport) -> Option<u64> {
    discovery.master(transport).map(|master| master.node.0)
}

#[test]
fn the_leader_is_named_if_it_serves_the_clients_transport() {
    let mut discovery = discovery(Health::Serving);
    for leader in 1..=3 {
        discovery.observe(at(0), &seen(true, Some(leader), &[1, 2, 3]));
        assert_eq!(
            (master(&discovery, Plain), master(&discovery, Tls)),
            (Some(leader), Some(3))
        );
    }
    discovery.receive(node(3, Health::Down));
    assert_eq!(
        (master(&discovery, Plain), master(&discovery, Tls)),
        (Some(1), None)
    );
}

#[test]
fn a_sick_node_is_named_only_if_no_other_serves() {
    let sick = Observation {
        is_sick: true,
        ..seen(true, Some(2), &[1, 2, 3])
    };
    for (others, named) in [(Health::Serving, 1), (Health::Down, 2)] {
        let mut discovery = discovery(others);
        discovery.observe(at(0), &sick);
        assert_eq!(master(&discovery, Plain), Some(named));
    }
}

#[test]
fn a_failover_is_one_switch() {
    let mut discovery = discovery(Health::Serving);
    let mut step = |now, leader, reachable: &[u64]| {
        discovery.observe(at(now), &seen(true, leader, reachable));
        let switch = discovery.take_switch(at(now), Plain);
        (
            master(&discovery, Plain),
            switch.map(|nodes| nodes.map(|it| it.node.0)),
        )
    };
    assert_eq!(step(0, Some(3), &[1, 2, 3]), (Some(3), None));
    assert_eq!(step(1, None, &[1, 2, 3]), (Some(3), None));
    assert_eq!(step(2, Some(3), &[1, 2]), (Some(1), None));
    assert_eq!(step(3, Some(1), &[1, 2]), (Some(1), Some([3, 1])));
    assert_eq!(step(4, Some(1), &[1, 2]), (Some(1), None));
    // A leader of an older version never announces itself.
    assert_eq!(step(5, Some(4), &[2, 4]), (Some(2), None));
    assert_eq!(step(9, Some(4), &[2, 4]), (Some(2), Some([1, 2])));
}

#[test]
fn the_loss_of_a_follower_is_a_switch_only_if_it_was_named() {
    for was_named in [false, true] {
        let mut discovery = discovery(Health::Serving);
        let sent = Message::Announce(Announcement {
            was_named,
            ..node(1, Health::Serving)
        })
        .encode();
        let Some(Message::Announce(received)) = Message::decode(&sent) else {
            panic!("it does not decode");
        };
        discovery.receive(received);
        let switches = [&[1, 2, 3][..], &[2, 3], &[2, 3]].map(|reachable| {
            discovery.observe(at(0), &seen(true, Some(3), reachable));
            let switch = discovery.take_switch(at(0), Plain);
            switch.map(|nodes| nodes.map(|it| it.node.0))
        });
        assert_eq!(switches, [None, was_named.then_some([1, 3]), None]);
    }
}

#[test]
fn a_node_is_cut_off_after_an_election_timeout_without_quorum() {
    let mut discovery = discovery(Health::Serving);
    for (now, has_quorum, is_cut_off) in [
        (0, false, false),
        (1, true, false),
        (2, false, false),
        (3, false, true),
        (4, true, false),
    ] {
        discovery.observe(at(now), &seen(has_quorum, None, &[2]));
        assert_eq!(discovery.is_cut_off(at(now)), is_cut_off, "{now}");
        assert_eq!(master(&discovery, Plain), has_quorum.then_some(2));
    }
    discovery.observe(
        at(5),
        &Observation {
            is_running: false,
            ..seen(true, Some(2), &[2])
        },
    );
    assert_eq!(
        (master(&discovery, Plain), discovery.is_cut_off(at(9))),
        (None, false)
    );
}

#[test]
fn one_unavailable_shard_moves_clients_only_if_another_node_may_do_better() {
    let cases: [(_, &[u64], _, _); 3] = [
        (Health::Partial, &[1, 2], Some(2), false),
        (Health::Serving, &[1, 2], Some(1), true),
        (Health::Partial, &[2], None, true),
    ];
    for (others, reachable, named, is_cut_off) in cases {
        let (mut discovery, mut seen) = (discovery(others), seen(false, Some(2), reachable));
        seen.leaders.push(None);
        discovery.observe(at(0), &seen);
        assert_eq!(
            (master(&discovery, Plain), discovery.is_cut_off(at(1))),
            (named, is_cut_off)
        );
    }
}

#[test]
fn only_a_lasting_minority_turns_lookups_away() {
    for (reachable, turns_away) in [(&[2][..], true), (&[1, 2], false)] {
        let mut discovery = discovery(Health::Down);
        assert!(discovery.closes_on_failed_lookup(at(0)), "it is loading");
        discovery.observe(at(0), &seen(false, None, reachable));
        assert!(!discovery.closes_on_failed_lookup(at(0)));
        assert_eq!(discovery.closes_on_failed_lookup(at(1)), turns_away);
    }
}

#[test]
fn a_referral_covers_one_host_for_a_while() {
    let (host, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
    for is_behind_nat in [false, true] {
        let mut referrals = Referrals::new(is_behind_nat);
        assert!(!referrals.contains(host));
        referrals.add("::ffff:10.0.0.1".parse().unwrap(), at(0));
        assert!(referrals.is_recent(host, at(10)));
        assert!(!referrals.is_recent(host, at(11)) && referrals.contains(host));
        assert_eq!(referrals.is_recent(other, at(0)), is_behind_nat);
        for number in 0..referrals::HOSTS_MAX as u32 {
            referrals.add(number.to_be_bytes().into(), at(1));
        }
        assert_eq!(referrals.contains(host), is_behind_nat);
    }
}

#[test]
fn messages_round_trip_and_truncated_ones_are_rejected() {
    let referral = |host: &str| Message::Referral(host.parse().unwrap());
    for message in [
        Message::Announce(node(3, Health::Partial)),
        referral("10.0.0.1"),
        referral("fd00::1"),
    ] {
        let bytes = message.encode();
        assert!((0..bytes.len()).all(|end| Message::decode(&bytes[..end]).is_none()));
        assert_eq!(Message::decode(&bytes), Some(message));
    }
}
