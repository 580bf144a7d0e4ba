//! Which nodes count as slow.

use std::time::Duration;

use super::network::Network;
use crate::AdminCommand::Status;
use crate::{ControlInput, Vitals};

const MS: Duration = Duration::from_millis(1);

/// Runs for `seconds`, in which `change` alters the healthy vitals of each node. Returns the slow nodes that the last node reports.
fn run(network: &mut Network, seconds: u32, change: impl Fn(usize, &mut Vitals)) -> String {
    let (nodes, end) = (network.machines.len(), network.now + MS * 1000 * seconds);
    while network.now < end {
        for at in 0..nodes {
            let mut vitals = Vitals {
                round_trips: vec![MS; nodes - 1],
                cpu_used: 100,
                cpu_limit: 2000,
                ..Vitals::default()
            };
            vitals.disk.time = 2 * MS;
            change(at, &mut vitals);
            network.handle(at, ControlInput::Vitals(vitals));
        }
        network.step();
    }
    let status = network.ask(nodes - 1, Status).unwrap();
    let slow = status["nodes"].as_array().unwrap().iter().filter_map(|it| {
        let sick = if it["sick"] == true { " sick" } else { "" };
        Some(format!(
            "{} {}{sick}",
            it["name"].as_str()?,
            it["slow"].as_str()?
        ))
    });
    Vec::from_iter(slow).join(", ")
}

fn formed(nodes: usize) -> Network {
    let mut network = Network::started(nodes, nodes, 1);
    network.run(30);
    network
}

fn on_first(change: impl Fn(&mut Vitals)) -> impl Fn(usize, &mut Vitals) {
    move |at, vitals| {
        if at == 0 {
            change(vitals);
        }
    }
}

fn far(vitals: &mut Vitals) {
    vitals.round_trips.fill(200 * MS);
}

fn slow_disk(vitals: &mut Vitals) {
    vitals.disk.time = 200 * MS;
}

fn throttled(vitals: &mut Vitals) {
    (vitals.scheduling_delay, vitals.cpu_limit) = (70 * MS, 100);
}

#[test]
fn a_node_is_slow_only_while_it_is_much_slower_than_its_peers() {
    let faults: [fn(&mut Vitals); 3] = [slow_disk, far, throttled];
    for (fault, expected) in
        faults
            .into_iter()
            .zip(["node-0 disk sick", "node-0 network sick", "node-0 cpu"])
    {
        let network = &mut formed(3);
        assert_eq!(run(network, 4, |_, _| {}), "");
        assert_eq!(network.machines[0].probes, 0);
        assert_eq!(run(network, 1, on_first(fault)), "");
        assert_eq!(run(network, 2, on_first(fault)), expected);
        assert_eq!(run(network, 4, |_, _| {}), "");
        for _ in 0..10 {
            assert_eq!(run(network, 1, |_, it| fault(it)), "");
        }
    }
}

#[test]
fn load_makes_no_node_slow() {
    let network = &mut formed(3);
    run(network, 1, |_, _| {});
    let loads: [fn(&mut Vitals); 3] = [
        |it| (it.round_trips, it.peer_bytes) = (vec![100 * MS; 2], 10_000_000),
        |it| (it.round_trips, it.tick_delay) = (vec![200 * MS; 2], 60 * MS),
        |it| (it.disk.time, it.disk.allowance) = (2000 * MS, 4000 * MS),
    ];
    for load in loads {
        assert_eq!(run(network, 5, on_first(load)), "");
    }
    let equal_quotas = |at, it: &mut Vitals| {
        it.cpu_limit = 100;
        on_first(throttled)(at, it);
    };
    assert_eq!(run(network, 5, equal_quotas), "");

    // Most nodes have no replica, and so idle disks.
    let network = &mut formed(7);
    let voters = network.voters(0);
    assert_eq!(
        run(network, 5, |at, it| it.disk.time =
            200 * MS * u32::from(voters.contains(&at))),
        ""
    );
}

#[test]
fn traffic_that_a_link_has_carried_before_does_not_excuse_it() {
    let network = &mut formed(3);
    run(network, 5, |_, it| it.peer_bytes = 2_000_000);
    let loaded_and_far =
        on_first(|it| (it.round_trips, it.peer_bytes) = (vec![200 * MS; 2], 1_000_000));
    assert_eq!(run(network, 3, loaded_and_far), "node-0 network sick");
}

#[test]
fn a_node_that_was_always_far_away_stays_ready() {
    let network = &mut formed(3);
    assert_eq!(run(network, 10, on_first(far)), "node-0 network");
    assert_eq!(network.ask(1, Status).unwrap()["cluster"]["state"], "ok");
}

#[test]
fn a_hung_disk_counts_at_once_and_after_long_even_without_peers() {
    let hung = |seconds| {
        on_first(move |it| {
            (it.disk.time, it.disk.is_unfinished) = (Duration::from_secs(seconds), true);
        })
    };
    let network = &mut formed(3);
    run(network, 1, on_first(slow_disk));
    assert_eq!(run(network, 1, hung(1)), "node-0 disk sick");
    assert!(network.machines.iter().all(|it| it.probes > 0));
    let network = &mut formed(1);
    assert_eq!(run(network, 3, hung(9)), "");
    assert_eq!(run(network, 1, hung(10)), "node-0 disk sick");
}

#[test]
fn after_relapses_a_node_is_ready_at_once_and_leads_later() {
    let network = &mut formed(3);
    for (wait, expected) in [(0, ""), (2, "node-0 disk"), (6, "node-0 disk")] {
        assert_eq!(run(network, 4, on_first(slow_disk)), "node-0 disk sick");
        assert_eq!(run(network, 4, |_, _| {}), expected);
        assert_eq!(run(network, wait, |_, _| {}), "");
    }
}
