//! Every replica reports the events of each entry exactly once.

use keyspace::Classes;

use super::world::{ELECTION, World};

#[test]
fn each_replica_reports_the_events_of_each_entry_once() {
    let (mut world, leader) = World::led(4, 3);
    for at in 0..4 {
        world.want_notices(at, Classes::ALL);
    }
    let write = world.ask(3, &[&["set", "k", "v"], &["get", "k"], &["del", "k"]]);
    world.settle();
    assert!(world.answer(write).is_some_and(Result::is_ok));
    world.pass(ELECTION);
    for (at, node) in world.nodes.iter().enumerate() {
        let told = node.out.notices.iter().flat_map(|(_, notices)| notices);
        let events: Vec<_> = told.map(|notice| notice.event).collect();
        let expected: &[&str] = if at < 3 { &["set", "del"] } else { &[] };
        assert_eq!(events, expected, "node {at}");
    }
    for at in 0..4 {
        world.nodes[at].out.notices.clear();
        world.want_notices(at, Classes::default());
    }
    world.ask(leader, &[&["set", "k", "v"]]);
    world.settle();
    assert!(world.nodes.iter().all(|node| node.out.notices.is_empty()));
}
