//! Budgets, eviction and backpressure with tiering.

use std::sync::Arc;

use base::{Db, Incarnation, ShardId};
use cluster_map::{NodeStatus, ShardTiers, TierDisk};
use keyspace::ShardState;
use keyspace::tier::testing::MemoryStore;

use super::world::{At, ELECTION, World, node_id};
use crate::NodeMemory;
use crate::wire::Outcome;

const MIB: usize = 1 << 20;
/// Its guard is 4.7 MiB, and its spill target 3.5.
const PROCESS: usize = 8 * MIB;
const VALUE: usize = 64 << 10;
const LARGE_DISK: Option<usize> = Some(1 << 40);

struct Cluster {
    world: World,
    /// The leader and its followers. The other fields are in this order too.
    at: [At; 3],
    memory: [Arc<NodeMemory>; 3],
    spills: [bool; 3],
    reports: [bool; 3],
    edit_status: fn(&mut NodeStatus),
    written: usize,
}

fn disk(limit: usize, is_full: bool) -> TierDisk {
    TierDisk {
        limit_bytes: limit as u64,
        used_bytes: 0,
        is_full,
    }
}

impl Cluster {
    fn new(disks: [Option<usize>; 3], settings: &[(&str, &str)]) -> Cluster {
        let mut world = World::new(3, 3);
        let leader = world.elect();
        let at = [0, 1, 2].map(|it| (leader + it) % 3);
        let settings = Vec::from_iter(settings.iter().map(|it| (it.0, Some(it.1.as_bytes()))));
        let memory = [0, 1, 2].map(|role| {
            let (node, memory) = (&mut world.nodes[at[role]], Arc::new(NodeMemory::new(1)));
            memory.note_limit(node_id(at[role]), PROCESS);
            if let Some(limit) = disks[role] {
                memory.note_disk(disk(limit, false));
                MemoryStore::attach(&mut node.env.keyspace);
            }
            node.env.keyspace.change_settings(&settings).unwrap();
            node.turn.config.forward_limit_bytes = usize::MAX / 4;
            node.turn.share_memory(Arc::clone(&memory));
            memory
        });
        let spills = [true; 3];
        let mut cluster = Cluster {
            world,
            at,
            memory,
            spills,
            reports: [true; 3],
            edit_status: |_| {},
            written: 0,
        };
        cluster.tick();
        cluster
    }

    /// Spills, exchanges statuses, and lets half a heartbeat pass.
    fn tick(&mut self) {
        let mut statuses = Vec::new();
        for (role, memory) in self.memory.iter().enumerate() {
            let node = &mut self.world.nodes[self.at[role]];
            let state = &mut node.env.keyspace;
            if self.spills[role] && state.memory_used() > memory.spill_target_bytes() {
                state.relieve().unwrap();
            }
            let mut status = NodeStatus {
                epoch: 0,
                incarnation: Incarnation(1),
                disk_free_bytes: 0,
                disk_total_bytes: 0,
                memory_bytes: 0,
                memory_limit_bytes: PROCESS as u64,
                used_memory_bytes: 0,
                refuses_writes: false,
                replicas: Vec::from_iter(node.turn.status()),
                set_aside: String::new(),
                tier: memory.tier_status(),
            };
            (self.edit_status)(&mut status);
            statuses.extend(self.reports[role].then_some((node_id(self.at[role]), status)));
        }
        for memory in &self.memory {
            memory.note_statuses(statuses.iter().map(|it| (it.0, &it.1)));
        }
        self.world.tick();
        for at in 0..3 {
            self.world.run_fetches(at);
            self.world.run_jobs(at);
        }
    }

    fn await_answer(&mut self, ticket: u64) -> Outcome {
        for _ in 0..200 {
            self.tick();
            if let Some(answer) = self.world.answer(ticket) {
                return answer.clone();
            }
        }
        panic!("no reply");
    }

    fn await_reply(&mut self, ticket: u64) -> String {
        format!("{:?}", self.await_answer(ticket).unwrap().last().unwrap())
    }

    fn call(&mut self, calls: &[&[&str]]) -> String {
        let ticket = self.world.ask(self.at[0], calls);
        self.await_reply(ticket)
    }

    /// Submits a new key. Its bytes are in the name if it `is_pinned`.
    fn add(&mut self, is_pinned: bool) -> u64 {
        self.written += 1;
        let (key, long) = (format!("{{k}}{}", self.written), "v".repeat(VALUE));
        match is_pinned {
            true => self.world.ask(self.at[0], &[&["set", &(key + &long), "v"]]),
            false => self.world.ask(self.at[0], &[&["set", &key, &long]]),
        }
    }

    /// Adds that many MiB, and returns the first error.
    fn fill(&mut self, mib: usize, is_pinned: bool) -> Option<String> {
        (0..mib * MIB / VALUE).find_map(|_| {
            let ticket = self.add(is_pinned);
            Some(self.await_reply(ticket)).filter(|it| it != "Ok")
        })
    }

    /// Adds keys until one is not answered at once.
    fn fill_until_throttled(&mut self) -> u64 {
        for _ in 0..400 {
            let ticket = self.add(false);
            (0..4).for_each(|_| self.tick());
            if self.world.answer(ticket).is_none() {
                return ticket;
            }
            assert_eq!(self.await_reply(ticket), "Ok");
        }
        panic!("no write waits");
    }

    fn state(&self, role: usize) -> &ShardState {
        &self.world.nodes[self.at[role]].env.keyspace
    }

    /// The MiB of data, once all replicas have the same.
    #[track_caller]
    fn data_mib(&mut self) -> usize {
        (0..60).for_each(|_| self.tick());
        let sizes =
            [0, 1, 2].map(|it| (self.state(it).data_bytes(), self.state(it).pinned_bytes()));
        assert_eq!(sizes, [sizes[0]; 3]);
        sizes[0].0 / MIB
    }
}

#[test]
fn the_smallest_disk_refuses_growth_even_while_it_is_down_and_deletes_make_space() {
    let mut cluster = Cluster::new([LARGE_DISK, LARGE_DISK, Some(16 * MIB)], &[]);
    cluster.reports[2] = false;
    assert!(cluster.fill(20, false).unwrap().contains("disk_limit"));
    assert_eq!(cluster.data_mib(), 15);
    assert!(cluster.world.nodes[cluster.at[0]].turn.refuses_for_memory());
    assert_eq!(cluster.call(&[&["del", "{k}1", "{k}2"]]), "Integer(2)");
    assert_eq!(cluster.call(&[&["set", "{k}1", "v"]]), "Ok");
}

#[test]
fn eviction_begins_at_the_disk_limit_and_takes_only_the_excess() {
    let settings = [
        ("maxmemory", "2000000"),
        ("maxmemory-policy", "allkeys-lru"),
    ];
    let mut cluster = Cluster::new([Some(16 * MIB); 3], &settings);
    assert_eq!(cluster.fill(12, false), None);
    // A node that restarts reports nothing at first.
    cluster.edit_status = |status| (status.replicas, status.tier) = (Vec::new(), None);
    assert_eq!(cluster.data_mib(), 12);
    assert_eq!(cluster.state(0).metrics.evicted_keys, 0);
    assert_eq!(cluster.fill(4, false), None);
    assert_eq!(cluster.data_mib(), 13);
}

#[test]
fn a_shard_evicts_its_share_for_a_disk_that_holds_another_one() {
    let mut cluster = Cluster::new([Some(16 * MIB); 3], &[("maxmemory-policy", "allkeys-lru")]);
    assert_eq!(cluster.fill(12, false), None);
    cluster.edit_status = |status| {
        let (shard, cold_bytes) = (ShardId(1), 10 * MIB as u64);
        status.replicas.push(status.replicas[0].clone());
        status.replicas[1].shard = shard;
        let other = ShardTiers {
            shard,
            memory_bytes: 0,
            pinned_bytes: 0,
            cold_bytes,
        };
        status.tier.as_mut().unwrap().shards.push(other);
    };
    assert_eq!(cluster.data_mib(), 7);
}

#[test]
fn pinned_data_is_refused_or_evicted_at_the_memory_limit() {
    for (policy, refuses) in [("noeviction", true), ("allkeys-lru", false)] {
        let settings = [("maxmemory", "3000000"), ("maxmemory-policy", policy)];
        let mut cluster = Cluster::new([LARGE_DISK; 3], &settings);
        assert_eq!(cluster.fill(6, false), None);
        let error = cluster.fill(4, true);
        assert_eq!(
            error.map(|it| it.contains("'maxmemory'")),
            refuses.then_some(true)
        );
        cluster.data_mib();
        let pinned = cluster.state(0).pinned_bytes();
        assert!((2_000_000..3_000_000).contains(&pinned), "{pinned}");
    }
}

#[test]
fn only_a_node_without_tiering_reports_a_lower_guard_for_replication() {
    let kib = [None, LARGE_DISK].map(|disk| {
        let mut cluster = Cluster::new([disk; 3], &[]);
        (0..4).for_each(|_| cluster.tick());
        let turn = &cluster.world.nodes[cluster.at[0]].turn;
        turn.memory_guard_bytes().unwrap() >> 10
    });
    assert_eq!(kib, [3686, 4838]);
}

#[test]
fn a_node_without_tiering_bounds_the_data_whoever_leads() {
    for disks in [
        [None, LARGE_DISK, LARGE_DISK],
        [LARGE_DISK, None, LARGE_DISK],
    ] {
        let mut cluster = Cluster::new(disks, &[]);
        assert!(cluster.fill(8, false).unwrap().contains("memory_guard"));
        assert_eq!(cluster.data_mib(), 4);
    }
}

#[test]
fn removing_cold_data_grants_no_memory_and_costs_a_script_none() {
    let grow = |key| ["setrange", key, "900000", "x"];
    let script = "redis.call('flushdb') for i = 1, ARGV[1] do redis.call('setrange', i, 900000, 'x') end return 1";
    let mut cluster = Cluster::new([LARGE_DISK; 3], &[]);
    assert_eq!(cluster.fill(40, false), None);
    assert!(cluster.call(&[&["eval", script, "0", "3"]]).contains("OOM"));
    assert_eq!(cluster.data_mib(), 40);
    assert_eq!(cluster.call(&[&["eval", script, "0", "1"]]), "Integer(1)");
    assert_eq!(cluster.fill(8, false), None);
    assert!(
        cluster
            .call(&[&["flushdb"], &grow("a"), &grow("b")])
            .contains("OOM")
    );
    assert_eq!(cluster.state(0).len(Db::default()), 1);
}

#[test]
fn writes_wait_for_the_spilling_of_the_leader_or_a_majority() {
    for spills in [[false, true, true], [true, false, false]] {
        let mut cluster = Cluster::new([LARGE_DISK; 3], &[]);
        let term = |it: &Cluster| it.world.nodes[it.at[0]].turn.shard().unwrap().term();
        let before = term(&cluster);
        cluster.spills = spills;
        let ticket = cluster.fill_until_throttled();
        cluster.world.pass(10 * ELECTION);
        assert!((0..3).all(|it| cluster.state(it).memory_used() < 4_600_000));
        cluster.spills = [true; 3];
        assert_eq!(cluster.await_reply(ticket), "Ok");
        assert_eq!((cluster.fill(6, false), term(&cluster)), (None, before));
        assert_eq!(cluster.data_mib(), cluster.written * VALUE / MIB);
    }
}

#[test]
fn a_full_disk_refuses_growth_and_lets_deletes_through() {
    for full in [&[0][..], &[1, 2]] {
        let mut cluster = Cluster::new([LARGE_DISK; 3], &[("maxmemory-policy", "allkeys-lru")]);
        full.iter().for_each(|it| cluster.spills[*it] = false);
        while cluster.state(full[0]).memory_used() < 4_340_000 {
            let ticket = cluster.add(false);
            assert_eq!(cluster.await_reply(ticket), "Ok");
        }
        for role in full {
            cluster.memory[*role].note_disk(disk(1 << 40, true));
        }
        assert!(cluster.fill(1, false).unwrap().contains("disk is full"));
        assert_eq!(cluster.call(&[&["flushdb"]]), "Ok");
        assert_eq!(cluster.data_mib(), 0);
    }
}

#[test]
fn changes_of_cold_values_that_cannot_spill_again_stop_at_the_hard_limit() {
    let mut cluster = Cluster::new([LARGE_DISK; 3], &[]);
    let keys = Vec::from_iter((0..200).map(|it| format!("{{k}}{it}")));
    for key in &keys {
        cluster.call(&[&["hset", key, "short", "1", "long", &"v".repeat(VALUE)]]);
    }
    cluster.spills[0] = false;
    cluster.memory[0].note_disk(disk(1 << 40, true));
    cluster.tick();
    let mut refused = Vec::new();
    for keys in keys.chunks(20) {
        let ask = |key: &String| cluster.world.ask(cluster.at[0], &[&["hdel", key, "short"]]);
        let tickets = Vec::from_iter(keys.iter().map(ask));
        for (key, ticket) in keys.iter().zip(tickets) {
            refused.extend(cluster.await_answer(ticket).is_err().then_some(key));
        }
    }
    assert!(cluster.state(0).memory_used() < 6 * MIB);
    assert!((100..180).contains(&refused.len()), "{}", refused.len());
    let growing = cluster.call(&[&["hset", refused[0], "short", "2"]]);
    assert!(growing.contains("disk is full"), "{growing}");
    assert_eq!(cluster.call(&[&["del", refused[0]]]), "Integer(1)");
    cluster.spills[0] = true;
    cluster.memory[0].note_disk(disk(1 << 40, false));
    cluster.tick();
    assert_eq!(
        cluster.call(&[&["hdel", refused[1], "short"]]),
        "Integer(1)"
    );
}

#[test]
fn one_full_follower_stays_behind_within_its_memory() {
    let mut cluster = Cluster::new([LARGE_DISK; 3], &[]);
    cluster.spills[2] = false;
    cluster.memory[2].note_disk(disk(1 << 40, true));
    assert_eq!(cluster.fill(9, false), None);
    assert!(cluster.state(2).memory_used() < 6 * MIB);
}

#[test]
fn resident_memory_delays_writes_while_values_can_spill() {
    let mut cluster = Cluster::new([LARGE_DISK; 3], &[]);
    assert_eq!(cluster.fill(2, false), None);
    cluster.spills = [false; 3];
    cluster.edit_status = |status| status.memory_bytes = PROCESS as u64;
    let ticket = cluster.fill_until_throttled();
    assert_eq!(cluster.await_reply(ticket), "Ok");
    cluster.spills = [true; 3];
    assert!(cluster.fill(1, false).unwrap().contains("OOM"));
    assert_eq!(cluster.state(0).tier_sizes().hot, 0);
}
