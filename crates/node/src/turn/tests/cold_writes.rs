//! Writes of values that are on disk.

use std::sync::Arc;

use base::Db;
use engine::Reply;
use engine::transaction::EXEC;
use keyspace::tier::testing::MemoryStore;
use shard::Commands;

use super::world::{At, World};

/// Calls end with `;`, and `~` is a space within an argument. After `multi;` they are one transaction.
pub(super) fn request(calls: &str) -> Commands {
    let (mut pipeline, mut queued, db) = (Commands::default(), Vec::new(), Db::default());
    for call in calls.trim_start_matches("multi;").split_terminator(';') {
        let words = Vec::from_iter(call.split(' ').map(|it| it.replace('~', " ")));
        let args = Vec::from_iter(words.iter().map(String::as_bytes));
        let command = engine::by_name(args[0]).unwrap();
        pipeline.push(command, db, &args);
        engine::log::encode(&mut queued, command.id, db, &args[1..]);
    }
    match calls.starts_with("multi;") {
        true => Commands::at_once(&EXEC, db, &[b"exec", b"", &queued]),
        false => pipeline,
    }
}

/// The calls for the numbers from 1 on, which replace each `#`.
pub(super) fn numbered(calls: &str, count: usize) -> String {
    (1..=count)
        .map(|it| calls.replace('#', &it.to_string()))
        .collect()
}

/// A list `q` and a stream `x` of many parts, and small values of each type.
pub(super) fn all_types() -> String {
    let pad = "x".repeat(1000);
    numbered(&format!("rpush q #{pad};xadd x #-0 f {pad};"), 100)
        + "set n 1;set m 2;set w_1 5;hset h a 1;sadd s 1 2;zadd z 1 a 2 b;rpush l 2 1;json.set j $ [1];xgroup create x g 50;"
}

pub(super) struct Tiered {
    pub(super) world: World,
    pub(super) leader: At,
    pub(super) stores: Vec<Arc<MemoryStore>>,
    /// The number of jobs that all nodes have run so far.
    jobs: usize,
}

impl Tiered {
    pub(super) fn hot(voters: usize, calls: &str) -> Tiered {
        let ((world, leader), stores) = (World::led(voters, voters), Vec::new());
        let mut it = Tiered {
            world,
            leader,
            stores,
            jobs: 0,
        };
        it.run(calls);
        it.world.tick();
        it.world.tick();
        it
    }

    pub(super) fn cold(voters: usize, calls: &str) -> Tiered {
        let mut it = Tiered::hot(voters, calls);
        for node in &mut it.world.nodes {
            it.stores.push(MemoryStore::attach(&mut node.env.keyspace));
            node.env.keyspace.relieve().unwrap();
        }
        it.world.tick();
        it
    }

    fn reads(&self) -> usize {
        self.stores.iter().map(|it| it.reads()).sum()
    }

    /// Runs turns, fetches and jobs until nothing is left. No turn may read the disk.
    pub(super) fn settle(&mut self) {
        let mut has_worked = true;
        while std::mem::take(&mut has_worked) {
            let reads = self.reads();
            self.world.settle();
            assert_eq!(self.reads(), reads, "a turn has read the disk");
            for node in &mut self.world.nodes {
                for fetch in (node.out.fetches.drain(..)).chain(node.out.read_fetches.drain(..)) {
                    fetch.run();
                    has_worked = true;
                }
                if let Some(job) = node.out.job.take() {
                    node.inputs.job = Some(job.run(&mut node.env.keyspace));
                    (self.jobs, has_worked) = (self.jobs + 1, true);
                }
            }
        }
    }

    pub(super) fn ask(&mut self, calls: &str) -> u64 {
        let ticket = self.world.submit(self.leader, request(calls));
        self.settle();
        ticket
    }

    #[track_caller]
    pub(super) fn run(&mut self, calls: &str) -> Vec<Reply<'static>> {
        let ticket = self.ask(calls);
        self.world.replies(ticket).to_vec()
    }
}

#[test]
fn cold_values_give_the_same_replies_and_no_turn_reads_them() {
    let (pops, reads) = (
        "lpop q 3;".repeat(20),
        "xreadgroup group g c count 3 streams x >;".repeat(9),
    );
    for calls in [
        "incr n;get m;append m 1;hset h b 2;spop s 2;zpopmin z 2;json.arrappend j $ 2;getset w_1 1",
        "rename n o;incr o",
        "copy h o;hincrby o a 1",
        "rename q o;lindex o 50;lset o 60 v",
        "move n 1;swapdb 0 1;incr n",
        "sort l by w_* store o;lrange o 0 -1",
        "del l;lmpop 2 l q left count 40",
        "lrem q 0 none;ltrim q 40 60;rpop q;xtrim x maxlen 55;xdel x 60-0;xrange x - + count 1",
        &pops,
        &reads,
    ] {
        let called = calls
            .split_terminator(';')
            .map(|it| format!("redis.call('{}')", it.replace(' ', "','")));
        let script = format!("eval return~{{{}}} 0", Vec::from_iter(called).join(","));
        for calls in [calls, &format!("multi;{calls}"), &script] {
            println!("{calls}");
            let (mut hot, mut cold) = (Tiered::hot(1, &all_types()), Tiered::cold(1, &all_types()));
            hot.world.tick();
            assert_eq!(cold.run(calls), hot.run(calls));
        }
    }
}

#[test]
fn blocked_clients_are_served_from_cold_values() {
    let mut it = Tiered::cold(1, &all_types());
    let waiting = [
        it.ask("bzpopmin o 0"),
        it.ask("bzpopmin o 0"),
        it.ask("bzpopmin o 0"),
    ];
    it.run("eval redis.call('incr','n')~redis.call('rename','z','o') 0");
    assert_eq!(
        waiting.map(|ticket| it.world.answer(ticket).is_some()),
        [true, true, false]
    );
    let read = it.run("xreadgroup group g c count 1 block 0 streams x >");
    assert!(matches!(read[..], [Reply::ByKey(_)]), "{read:?}");
}

#[test]
fn known_keys_are_fetched_together_while_hot_reads_go_on() {
    let mut it = Tiered::cold(3, &numbered("hset h# a 1;set s# 1;", 500));
    it.run("set hot 1");
    let ticket = (it.world).submit(it.leader, request(&numbered("hset h# b 2;get s#;", 500)));
    (0..3).for_each(|_| it.world.tick());
    for (at, node) in it.world.nodes.iter().enumerate() {
        assert_eq!(
            node.out.fetches.len(),
            if at == it.leader { 1000 } else { 500 }
        );
    }
    assert!(it.world.answer(ticket).is_none());
    let read = it.world.ask(it.leader, &[&["get", "hot"]]);
    it.world.turn(it.leader);
    assert_eq!(it.world.replies(read), [Reply::bulk(b"1")]);
    it.settle();
    assert_eq!(
        (it.world.replies(ticket).len(), it.reads(), it.jobs),
        (1000, 2000, 0)
    );
}

#[test]
fn blind_writes_read_nothing() {
    let mut it = Tiered::cold(1, &all_types());
    it.run("set n 2;mset m 1 h 1;expire s 100;rename z o;del q");
    it.run("multi;set l 1;unlink x j");
    assert_eq!((it.reads(), it.jobs), (0, 0));
}

#[test]
fn a_backlog_of_undeclared_keys_is_read_ahead() {
    let mut it = Tiered::cold(1, &numbered("lpush wait #;hset job:# data #;", 100));
    for job in 1..=100 {
        let script = "eval return~redis.call('hincrby','job:'..redis.call('rpoplpush',KEYS[1],KEYS[2]),'data',0) 2 wait active";
        assert_eq!(it.run(script), [Reply::Integer(job)]);
    }
    assert_eq!(it.jobs, 1);
}

#[test]
fn a_job_spills_what_it_has_touched() {
    for calls in [
        "eval for~i=1,50~do~redis.call('append',i,'x')~end 0",
        &("multi;swapdb 1 2;".to_owned() + &numbered("append # x;", 50)),
    ] {
        let mut it = Tiered::cold(1, &numbered("set # value;", 50));
        let before = it.stores[0].segments().len();
        it.run(calls);
        assert_eq!(it.stores[0].segments().len() - before, 50);
    }
}
