//! The history of events.

use base::{Rng, Timestamp};
use serde_json::Value;

use super::network::Network;
use crate::control::AdminCommand::{Events, NodeRemove, Status};
use crate::control::history::{EVENTS_MAX, Event, History, Kind, MESSAGE_BYTES_MAX, REPEATS_MAX};
use crate::control::{AuditClass, ControlInput};

/// The messages that contain `text`, once all running nodes have the same history.
fn agreed(network: &mut Network, text: &str) -> Vec<String> {
    network.run(6);
    let on: Vec<_> = (0..network.machines.len())
        .filter(|at| network.is_on(*at))
        .collect();
    let all: Vec<_> = on
        .iter()
        .map(|at| network.ask(*at, Events(usize::MAX)).unwrap())
        .collect();
    assert!(all.iter().all(|it| *it == all[0]), "{all:#?}");
    let events = all[0]["events"].as_array().unwrap().iter();
    let messages = events.map(|it| it["message"].as_str().unwrap());
    messages
        .filter(|it| it.contains(text))
        .map(|it| it.split(", as seen").next().unwrap().to_owned())
        .collect()
}

fn down_since(network: &mut Network, at: usize, name: &str) -> Option<u64> {
    let status = network.ask(at, Status).unwrap();
    let is_it = |node: &&Value| node["name"] == name;
    status["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .find(is_it)
        .unwrap()["down_since_unix_ms"]
        .as_u64()
}

#[test]
fn each_outage_is_recorded_once_and_a_restarted_node_learns_its_start() {
    let mut network = Network::started(5, 5, 1);
    network.run(30);
    for round in 1..=2 {
        let crashed = network.moment().wall.millis();
        network.crash(4);
        network.run(3);
        network.crash(0);
        network.start(0);
        network.run(3);
        assert_eq!(down_since(&mut network, 0, "node-4"), Some(crashed));
        network.start(4);
        let expected = ["node-4 is down", "node-4 is up again"].repeat(round);
        let mut messages = agreed(&mut network, "node-4 is ");
        messages.retain(|it| !it.contains("replica"));
        assert_eq!(messages, expected);
        assert_eq!(down_since(&mut network, 0, "node-4"), None);
    }
}

#[test]
fn one_broken_link_neither_floods_the_history_nor_hides_a_later_crash() {
    let mut network = Network::started(3, 3, 1);
    network.run(30);
    network.cut(0, 2);
    network.run(20);
    assert_eq!(agreed(&mut network, "is down").len(), 2);
    assert_eq!(agreed(&mut network, "is up").len(), 0);
    let crashed = network.moment().wall.millis();
    network.crash(2);
    assert_eq!(agreed(&mut network, "node-2 is down").len(), 2);
    assert_eq!(down_since(&mut network, 1, "node-2"), Some(crashed));
}

#[test]
fn a_node_that_has_stalled_blames_only_peers_that_stay_away() {
    let mut network = Network::started(3, 3, 1);
    network.run(30);
    network.now += std::time::Duration::from_secs(20);
    network.crash(2);
    network.disconnect(0, 1);
    network.handle(0, ControlInput::ShareEvents);
    network.connect(0, 1);
    assert_eq!(agreed(&mut network, "is down"), ["node-2 is down"]);
}

#[test]
fn a_node_that_crashes_right_after_connecting_has_reported_its_start() {
    let mut network = Network::started(3, 3, 1);
    network.run(30);
    network.crash(2);
    network.start_alone(2);
    network.handle(2, ControlInput::ShareEvents);
    network.connect(2, 0);
    network.handle(2, ControlInput::ShareEvents);
    while !network.in_flight.is_empty() {
        network.deliver();
    }
    network.crash(2);
    assert_eq!(agreed(&mut network, "node-2 started").len(), 2);
}

#[test]
fn a_removal_is_recorded_once_with_its_moves() {
    let mut network = Network::started(4, 4, 1);
    network.run(30);
    let voters = network.voters(0);
    let (old, new) = (voters[0], (0..4).find(|it| !voters.contains(it)).unwrap());
    network.insist(new, &NodeRemove(format!("node-{old}")));
    let mut messages = agreed(&mut network, "");
    messages.retain(|it| {
        !["started", "elected", "is down"]
            .iter()
            .any(|word| it.contains(word))
    });
    let expected = [
        format!("node-{new} is receiving a replica of shard 0"),
        format!("node-{new} became a voter of shard 0"),
        format!("node-{old} no longer has a replica of shard 0"),
        format!("node-{old} left the cluster"),
    ];
    assert_eq!(messages, expected);
}

#[test]
fn a_flood_of_admin_commands_displaces_only_its_own_kind() {
    let mut network = Network::started(3, 3, 1);
    network.run(30);
    for number in 0..3 * EVENTS_MAX {
        network.handle(
            number % 3,
            ControlInput::Audited(AuditClass::Other, format!("sent\n{}", "é".repeat(number))),
        );
    }
    let commands = agreed(&mut network, "sent\u{fffd}");
    assert_eq!(commands.len(), EVENTS_MAX);
    assert!(commands.iter().all(|it| it.len() <= MESSAGE_BYTES_MAX));
    assert_eq!(agreed(&mut network, "started").len(), 3);
}

#[test]
fn all_nodes_keep_the_same_repeats_of_a_change_beside_an_earlier_one() {
    let mut network = Network::started(3, 3, 1);
    network.run(30);
    let set = |text: &str| ControlInput::Audited(AuditClass::Settings, format!("SET {text}"));
    network.handle(0, set("maxmemory 1"));
    for number in 0..3 * EVENTS_MAX {
        network.handle(number % 3, set(&format!("timeout {number}")));
    }
    assert_eq!(agreed(&mut network, "SET timeout").len(), 3 * REPEATS_MAX);
    assert_eq!(agreed(&mut network, "SET maxmemory").len(), 1);
}

#[test]
fn histories_converge_and_a_wrong_clock_blocks_no_later_event() {
    for seed in 0..10 {
        let (mut rng, mut all) = (Rng::new(seed), <[History; 3]>::default());
        let pull = |all: &mut [History; 3], to: usize, from: usize| {
            for event in all[from].beyond(&all[to].digest()) {
                all[to].merge(event);
            }
        };
        let record = |history: &mut History, millis, fact, text| {
            let order = history.next_order(Timestamp::from_millis(millis));
            history.merge(Event {
                order,
                ..Event::new(Kind::Node, ("", &[fact]), text)
            });
        };
        for millis in 0..1000 {
            let at = rng.draw() % 3;
            record(
                &mut all[at as usize],
                millis + at * 1_000_000,
                rng.draw() % 500,
                "old",
            );
            if rng.per_mille(20) {
                pull(&mut all, at as usize, rng.draw() as usize % 3);
            }
        }
        pull(&mut all, 0, 1);
        pull(&mut all, 0, 2);
        record(&mut all[0], 1000, 500, "new");
        for turn in 0..12 {
            pull(&mut all, (turn + 1) % 3, turn % 3);
        }
        for history in &all {
            assert!(history.events().eq(all[0].events()), "seed {seed}");
            assert_eq!(history.beyond(&all[0].digest()), []);
            assert_eq!(history.events().filter(|it| it.message == "new").count(), 1);
        }
    }
}
