//! The same entries give the same state, whether a replica applies all of them or loads a snapshot and applies the rest.

use base::{Db, Timestamp};
use engine::log::{self, BatchHeader};
use engine::transaction::{EXEC, Watched};
use engine::{Meter, Reply, WriteContext, apply, by_name, eviction};
use keyspace::{Budget, ShardState, SnapshotLoader};

use crate::random_calls::{Random, RandomCalls};

/// Random encoded log entries, with an occasional empty one, which only sweeps expired keys.
fn entries(seed: u64, count: usize) -> Vec<Vec<u8>> {
    let mut random = Random::new(seed);
    let mut calls = RandomCalls::new(random.next());
    let mut stamp = 1_750_000_000_000;
    let mut entries = Vec::new();
    for _ in 0..count {
        stamp += random.pick(&[0, 0, 1, 20, 1000, 150_000_000]);
        let mut entry = Vec::new();
        BatchHeader::new(Timestamp::from_millis(stamp), random.next()).encode(&mut entry);
        for _ in 0..random.below(4) {
            let call = if random.one_in(3) {
                calls.next()
            } else {
                calls.generated(|_| true)
            };
            let args: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
            let db = Db::new(random.below(3) as u8);
            if let Some(command) = by_name(args[0])
                && command.handler.is_write()
                && command.spec.check(&args).is_ok()
            {
                log::encode(&mut entry, command.id, db, &args[1..]);
            }
        }
        if random.one_in(3) {
            let (watched, commands) = (watched(&mut random), queued(&mut random, &mut calls));
            let args: [&[u8]; 2] = [watched.bytes(), &commands];
            log::encode(&mut entry, EXEC.id, Db::default(), &args);
        }
        entries.push(entry);
    }
    entries
}

/// Occasionally watch a key, at a plausible version.
fn watched(random: &mut Random) -> Watched {
    let mut watched = Watched::default();
    if random.one_in(2) {
        let mut version = vec![0];
        version.extend_from_slice(&(random.below(1500) as u64).to_le_bytes());
        let reply = Reply::Array(vec![Reply::Bulk(version.into())]);
        let key = format!("k{}", random.below(6)).into_bytes();
        assert!(watched.push(Db::default(), &[key], &reply));
    }
    watched
}

/// The commands of a transaction, including reads.
fn queued(random: &mut Random, calls: &mut RandomCalls) -> Vec<u8> {
    let mut commands = Vec::new();
    for _ in 0..random.below(5) {
        // A key's last access time is not replicated state.
        let call = calls.generated(|spec| spec.name != "object");
        let args: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
        if let Some(command) = by_name(args[0])
            && command.spec.check(&args).is_ok()
        {
            let db = Db::new(random.below(3) as u8);
            log::encode(&mut commands, command.id, db, &args[1..]);
        }
    }
    commands
}

/// Applies an entry and gives its replies as text.
fn apply_entry(keyspace: &mut ShardState, mut entry: &[u8]) -> String {
    let header = BatchHeader::decode(&mut entry).unwrap();
    keyspace.set_stamp(header.stamp);
    keyspace.set_budget(header.budget);
    let mut replies = format!("{} swept\n", keyspace.sweep(8));
    let mut args = Vec::new();
    let mut seed = header.seed;
    while !entry.is_empty() {
        let (command, db) = log::decode(&mut entry, &mut args).unwrap();
        let meter = Meter::default();
        let context = WriteContext::new(db, header.stamp, seed, &meter);
        eviction::admit(keyspace, command, &args, context);
        let reply = apply(keyspace, command, &args, context).reply;
        replies.push_str(&format!("{reply:?}\n"));
        seed = seed.wrapping_add(1);
    }
    replies
}

pub(crate) fn snapshot(keyspace: &mut ShardState) -> Vec<u8> {
    let mut bytes = Vec::new();
    keyspace.begin_snapshot();
    while !keyspace.snapshot_step(4096, &mut bytes) {}
    bytes
}

/// The state of another replica that loads a snapshot in pieces of any size.
pub(crate) fn load(bytes: &[u8], random: &mut Random) -> ShardState {
    let mut loader = SnapshotLoader::new();
    let mut rest = bytes;
    while !rest.is_empty() {
        let (piece, tail) = rest.split_at(1 + random.below(rest.len().min(3000)));
        loader.feed(piece).unwrap();
        rest = tail;
    }
    loader.finish().unwrap()
}

#[test]
fn replicas_agree_whether_they_came_through_a_snapshot_or_not() {
    for seed in 0..40 {
        let mut random = Random::new(seed);
        let entries = entries(seed, 400);
        let cut = random.below(entries.len());
        let mut whole = ShardState::new(7);
        for entry in &entries[..cut] {
            apply_entry(&mut whole, entry);
        }
        let mut restored = load(&snapshot(&mut whole), &mut random);
        assert_eq!(restored.stamp(), whole.stamp(), "seed {seed}");
        for (index, entry) in entries[cut..].iter().enumerate() {
            let replies = apply_entry(&mut whole, entry);
            assert_eq!(
                apply_entry(&mut restored, entry),
                replies,
                "seed {seed}, entry {}",
                cut + index
            );
        }
        assert!(
            snapshot(&mut whole) == snapshot(&mut restored),
            "seed {seed}: the states differ"
        );
    }
}

#[test]
fn the_same_entries_give_the_same_bytes() {
    for seed in 100..110 {
        let mut replicas = [ShardState::new(9), ShardState::new(9)];
        for entry in entries(seed, 400) {
            let [one, other] = replicas
                .each_mut()
                .map(|replica| apply_entry(replica, &entry));
            assert_eq!(one, other, "seed {seed}");
        }
        let [one, other] = replicas.each_mut().map(snapshot);
        assert!(one == other, "seed {seed}: the states differ");
    }
}

/// Commands that give values of every type their large form, whose allocations depend on their history.
fn push_large_write(random: &mut Random, entry: &mut Vec<u8>) {
    let line = random.pick(&[
        "append a# LONG",
        "set a# LONG ex 9000#",
        "setbit a# #0000 1",
        "copy l# c# replace",
        "rpush l# LONG LONG LONG",
        "lpop l#",
        "lset l# 1 LONG",
        "hset h# f# LONG",
        "hdel h# f#",
        "sadd s# LONG",
        "spop s#",
        "zadd z# # LONG",
        "zunionstore z# 2 z# s#",
        "xadd x# maxlen 5 * f LONG",
        "xgroup create x# g 0",
        "xreadgroup group g c# streams x# >",
        "expire l# 9000#",
        "eval for/i=1,9/do/redis.call('append','e#','LONG')end 0",
    ]);
    let words = line.split(' ').map(|word| {
        let word = word.replace('#', &(1 + random.below(3)).to_string());
        word.replace("LONG", &"x".repeat(random.below(4000)))
            .replace('/', " ")
    });
    let words: Vec<String> = words.collect();
    let args: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
    log::encode(
        entry,
        by_name(args[0]).unwrap().id,
        Db::default(),
        &args[1..],
    );
}

#[test]
fn replicas_refuse_and_evict_alike_although_their_memory_differs() {
    let (mut refused, mut evicted, mut differed) = (0, 0, 0);
    for seed in 0..32 {
        let (mut random, has_tiering) = (Random::new(seed), seed >= 24);
        let policy =
            ["noeviction", "allkeys-lru", "volatile-lfu", "volatile-ttl"][seed as usize % 4];
        let mut whole = ShardState::new(7);
        whole
            .change_settings(&[("maxmemory-policy", Some(policy.as_bytes()))])
            .unwrap();
        let mut restored = load(&snapshot(&mut whole), &mut random);
        for (index, plain) in entries(seed, 300).iter().enumerate() {
            let mut commands = &plain[..];
            let mut header = BatchHeader::decode(&mut commands).unwrap();
            let limit = (whole.data_bytes() + random.below(20_000)).saturating_sub(1000);
            let pinned = (whole.pinned_bytes() + index * 37 % 3000).saturating_sub(500);
            header.budget = Budget {
                refuse_bytes: limit,
                evict_bytes: limit + 500,
                hard_bytes: limit + 5000,
                string_bytes: 30_000,
                tier: has_tiering.then(|| keyspace::TierBudget {
                    refuse_bytes: pinned,
                    evict_bytes: pinned + 200,
                    spillable_bytes: whole.tier_sizes().spillable,
                    is_disk_limit: true,
                    rewrite_ceiling: whole.rewrites.total_bytes + 2000,
                    rewrite_bytes: 0,
                    hot_bytes: 40_000,
                }),
            };
            let mut entry = Vec::new();
            header.encode(&mut entry);
            (0..3).for_each(|_| push_large_write(&mut random, &mut entry));
            entry.extend_from_slice(commands);
            if random.one_in(40) {
                whole.abandon_snapshot();
                restored = load(&snapshot(&mut whole), &mut random);
                // One replica keeps old values for a snapshot in progress.
                whole.begin_snapshot();
            }
            if has_tiering && !restored.tier.is_on() {
                keyspace::tier::testing::MemoryStore::attach(&mut restored);
            }
            restored.relieve().unwrap();
            let [one, other] = [&mut whole, &mut restored]
                .map(|it| (apply_entry(it, &entry), it.data_bytes(), it.pinned_bytes()));
            assert_eq!(one, other, "seed {seed}, entry {index}");
            refused += one.0.matches("OOM").count();
            differed += usize::from(whole.memory_used() != restored.memory_used());
        }
        evicted += whole.metrics.evicted_keys;
        whole.abandon_snapshot();
        // A snapshot of cold values holds stubs.
        assert!(
            has_tiering || snapshot(&mut whole) == snapshot(&mut restored),
            "seed {seed}: the states differ"
        );
    }
    assert!(
        refused > 500 && evicted > 500 && differed > 500,
        "{refused} {evicted} {differed}"
    );
}
