//! Blocked clients that disconnect, alone or together with their node.

use engine::Reply;
use shard::Ticket;

use super::world::{At, World};
use crate::Cancellation;

impl World {
    fn length(&mut self, at: At, key: &str) -> Reply<'static> {
        let ticket = self.ask(at, &[&["llen", key]]);
        self.settle();
        self.replies(ticket)[0].clone()
    }
}

#[test]
fn nothing_is_taken_for_who_hung_up_in_the_moment_of_the_push() {
    let (mut world, leader) = World::led(3, 3);
    let waiting = world.ask(leader, &[&["blpop", "q", "0"]]);
    world.settle();
    let ticket = Ticket(waiting);
    let is_gone = true;
    let cancellations = &mut world.nodes[leader].inputs.cancellations;
    cancellations.push(Cancellation { ticket, is_gone });
    world.ask(leader, &[&["rpush", "q", "1"]]);
    world.settle();
    assert_eq!(world.length(leader, "q"), Reply::Integer(1));
}

#[test]
fn a_client_that_is_tried_when_its_node_goes_does_not_stay_in_the_queue() {
    for has_come in [false, true] {
        let (mut world, leader) = World::led(4, 3);
        world.ask(leader, &[&["rpush", "q", "1"]]);
        world.settle();
        world.ask(3, &[&["blpop", "q", "0"]]);
        world.turn(3);
        while world.deliver() {}
        // The attempt no longer finds an element.
        world.ask(leader, &[&["lpop", "q"]]);
        if has_come {
            world.turn(leader);
        }
        world.disconnect(leader, 3);
        world.settle();
        let turn = &world.nodes[leader].turn;
        assert!(turn.waits.is_empty() && turn.remotes.is_empty());
    }
}
