//! Replies to blocking commands whose key is named twice or has another type, or that serve another blocked client.

use engine::Reply;

use super::waiting::read;
use super::world::{At, World};

impl World {
    fn call(&mut self, at: At, line: &str) -> u64 {
        let words: Vec<&str> = line.split(' ').collect();
        let ticket = self.ask(at, &[&words]);
        self.settle();
        ticket
    }
}

#[test]
fn a_stream_that_is_named_twice_is_read_from_the_earlier_id_as_well() {
    for beside in [false, true] {
        let (mut world, leader) = World::led(3, 3);
        let at = if beside { world.follower() } else { leader };
        let reader = world.call(at, "xread block 0 streams s s 5-0 0-0");
        world.call(leader, "xadd s 1-1 f v");
        assert_eq!(read(&world, reader), ["1-1"]);
        let reader = world.call(at, "xread block 0 streams s s 9-9 0-0");
        assert_eq!(read(&world, reader), ["1-1"]);
    }
}

#[test]
fn a_client_that_reads_a_stream_passes_over_another_type() {
    let (mut world, leader) = World::led(3, 3);
    for at in [leader, world.follower()] {
        let reader = world.call(at, "xread block 0 streams s 0-0");
        for write in ["lpush s 1", "del s", "zadd s 1 a", "del s"] {
            world.call(leader, write);
            assert!(world.answer(reader).is_none(), "{write}");
        }
        world.call(leader, "xadd s 1-1 f v");
        assert_eq!(read(&world, reader), ["1-1"]);
        world.call(leader, "del s");
    }
}

#[test]
fn all_who_wait_for_a_key_come_before_those_who_wait_for_what_they_pass_on() {
    let (mut world, leader) = World::led(3, 3);
    for _ in 0..2 {
        world.call(leader, "blmove q r left right 0");
    }
    let last = world.call(leader, "brpop r 0");
    world.call(leader, "rpush q 1 2");
    let bulk = |text: &str| Reply::Bulk(text.as_bytes().to_vec().into());
    let expected = Reply::Array(vec![bulk("r"), bulk("2")]);
    assert_eq!(world.replies(last), [expected]);
}
