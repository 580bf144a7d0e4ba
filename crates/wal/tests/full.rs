//! A disk that the log itself has filled.

use std::sync::Arc;

use base::{ReplicaId, ShardId};
use wal::testing::MemDisk;
use wal::{Body, Disk, Wal, WalError};

use crate::support::{SMALL, encode, entry, files, open, upkeep};

const SEGMENT: u64 = SMALL.segment_size_bytes;

/// Appends entries of shard 0 until one does not fit; the last index that did.
fn fill(wal: &mut Wal<MemDisk>) -> u64 {
    let state = Body::HardState {
        term: 1,
        vote: 7,
        commit: 0,
    };
    wal.append([&encode(0, state)[..]]).unwrap();
    for index in 1..1000 {
        match wal.append([&entry(0, index, 700)[..]]) {
            Ok(_) => {}
            Err(WalError::NoSpace { .. }) => return index - 1,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("the disk is never full")
}

#[test]
fn what_a_snapshot_has_goes_before_the_log_can_say_so() {
    for large in [1000, 40_000] {
        let disk = Arc::new(MemDisk::new());
        let (mut wal, _, _) = open(&disk).unwrap();
        disk.set_free_bytes(Some(5 * SEGMENT));
        let last = fill(&mut wal);
        wal.sync().unwrap();
        // The record that purges would have to stand behind this one.
        let waits = entry(0, last + 1, large);
        assert!(matches!(
            wal.append([&waits[..]]),
            Err(WalError::NoSpace { .. })
        ));
        let pin = wal.pinned().unwrap();
        wal.purge(pin.shard, pin.replica, last);
        assert_eq!(wal.pinned(), None);
        upkeep(&mut wal);
        wal.append([&waits[..], &encode(0, Body::Purge { index: last })[..]])
            .unwrap();
        wal.sync().unwrap();

        disk.crash(large as u64);
        let (_, recovery, seen) = open(&disk).unwrap();
        assert_eq!(recovery.torn, None);
        assert_eq!(seen.hard_states[&0], (1, 7, 0));
        assert_eq!(seen.indexes(0).last(), Some(&(last + 1)));
    }
}

#[test]
fn of_a_replica_that_is_not_known_nothing_is_purged() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, _, _) = open(&disk).unwrap();
    wal.purge(ShardId(0), ReplicaId(7), 100);
    wal.append([&entry(0, 1, 700)[..]]).unwrap();
    disk.set_free_bytes(Some(SEGMENT));
    fill(&mut wal);
    wal.sync().unwrap();
    assert!(wal.pinned().is_some());
}

#[test]
fn the_log_leaves_room_for_the_snapshot_that_lets_it_be_cut() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, _, _) = open(&disk).unwrap();
    disk.set_free_bytes(Some(10 * SEGMENT));
    wal.leave_free(3 * SEGMENT);
    let last = fill(&mut wal);
    let refused = wal.upkeep().unwrap().run().unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("the next snapshot needs 98304"),
        "{refused}"
    );
    let free = disk.free_bytes(crate::support::dir()).unwrap();
    assert_eq!((files(&disk).len(), free), (5, 6 * SEGMENT));
    // A file that is used again takes no more room.
    wal.sync().unwrap();
    wal.purge(ShardId(0), ReplicaId(7), last);
    upkeep(&mut wal);
    wal.append([&entry(0, last + 1, 700)[..]]).unwrap();
}

#[test]
fn segments_that_are_kept_for_reuse_are_freed_for_a_snapshot() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, _, _) = open(&disk).unwrap();
    disk.set_free_bytes(Some(10 * SEGMENT));
    let last = fill(&mut wal);
    wal.sync().unwrap();
    wal.purge(ShardId(0), ReplicaId(7), last);
    upkeep(&mut wal);
    let free = || disk.free_bytes(crate::support::dir()).unwrap();
    let before = free();
    wal.give_room().unwrap();
    assert!(free() >= before + SEGMENT);
}

#[test]
fn a_large_segment_in_use_is_not_taken_for_one_that_can_be_cut() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, _, _) = open(&disk).unwrap();
    disk.set_free_bytes(Some(24 * SEGMENT));
    let state = Body::HardState {
        term: 1,
        vote: 7,
        commit: 0,
    };
    let large = entry(0, 1, 10 * SEGMENT as usize);
    wal.append([&encode(0, state)[..], &large[..]]).unwrap();
    // Ten segments are taken by what is not needed, and go with the segment in use.
    disk.set_free_bytes(Some(4 * SEGMENT));
    wal.sync().unwrap();
    wal.purge(ShardId(0), ReplicaId(7), 1);
    upkeep(&mut wal);
    // It is too large for the segment that is prepared.
    let next = entry(0, 2, 2 * SEGMENT as usize);
    wal.append([&next[..]]).unwrap();
}

/// A log that is full, with entries of shard 3 at its beginning that no snapshot has.
fn held_by(disk: &Arc<MemDisk>, entries: &[(u64, usize)]) -> (Wal<MemDisk>, u64) {
    let (mut wal, _, _) = open(disk).unwrap();
    for &(index, length) in entries {
        wal.append([&entry(3, index, length)[..]]).unwrap();
    }
    disk.set_free_bytes(Some(4 * SEGMENT));
    let last = fill(&mut wal);
    wal.purge(ShardId(0), ReplicaId(7), last);
    wal.sync().unwrap();
    assert!(wal.upkeep().unwrap().run().is_err());
    (wal, last)
}

/// Whether what keeps the oldest segment was written again.
fn carry_over(wal: &mut Wal<MemDisk>) -> bool {
    let mut carry = wal.carry().unwrap();
    carry.read().unwrap();
    wal.carry_over(carry).unwrap()
}

#[test]
fn what_no_snapshot_has_does_not_keep_a_full_log_from_being_cut() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, last) = held_by(&disk, &[(1, 10), (2, 10), (3, 10), (2, 20)]);
    assert!(carry_over(&mut wal));
    assert!(wal.upkeep().unwrap().run().is_err(), "it may be lost yet");
    wal.sync().unwrap();
    upkeep(&mut wal);
    assert_eq!(wal.pinned(), None);
    wal.append([&entry(0, last + 1, 3000)[..]]).unwrap();
    wal.sync().unwrap();

    disk.crash(5);
    let (_, recovery, seen) = open(&disk).unwrap();
    assert_eq!(recovery.torn, None);
    assert!(!files(&disk).contains(&"log-0000000001.seg".to_owned()));
    let kept: Vec<_> = seen.entries.iter().filter(|entry| entry.0 == 3).collect();
    let found: Vec<_> = kept.iter().map(|entry| (entry.2, entry.3.len())).collect();
    assert_eq!(found, [(1, 10), (2, 20)]);
}

#[test]
fn what_came_while_they_were_read_counts() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, _) = held_by(&disk, &[(1, 10), (2, 10), (3, 10)]);
    let mut carry = wal.carry().unwrap();
    carry.read().unwrap();
    wal.append([&entry(3, 2, 30)[..]]).unwrap();
    assert!(wal.carry_over(carry).unwrap());
    drop(wal);
    let (_, _, seen) = open(&disk).unwrap();
    let carried: Vec<_> = seen.entries.iter().rev().take(2).collect();
    assert_eq!((carried[1].2, carried[1].3.len()), (1, 10));
    assert_eq!((carried[0].2, carried[0].3.len()), (2, 30));
}

#[test]
fn what_has_no_room_stays_where_it_is() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, _) = held_by(&disk, &[(1, 3500)]);
    let end = wal.end();
    assert!(!carry_over(&mut wal));
    assert_eq!(wal.end(), end);
    assert!(wal.pinned().is_some());
}

#[test]
fn damage_is_not_taken_for_the_end_of_what_is_needed() {
    let disk = Arc::new(MemDisk::new());
    let (wal, _) = held_by(&disk, &[(5, 10), (6, 10), (7, 10)]);
    let name = crate::support::segment(1);
    let mut bytes = disk.contents(&name);
    let last = bytes.iter().rposition(|&byte| byte != 0).unwrap();
    bytes[last] ^= 1;
    disk.set_contents(&name, &bytes);
    assert!(wal.carry().unwrap().read().is_err());
}

#[test]
fn damage_to_the_first_block_of_all_is_seen_too() {
    let disk = Arc::new(MemDisk::new());
    let (wal, _) = held_by(&disk, &[(1, 10)]);
    disk.flip(&crate::support::segment(1), 3 * 4096 + 40, 1);
    assert!(wal.carry().unwrap().read().is_err());
}

#[test]
fn nothing_is_written_again_that_would_not_let_the_segment_go() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, _) = held_by(&disk, &[(5, 10)]);
    assert!(!carry_over(&mut wal), "nobody has said that 1 to 4 may go");
}

#[test]
fn what_was_replaced_needs_no_room() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, _) = held_by(&disk, &[(1, 10), (2, 3000), (2, 10)]);
    assert!(carry_over(&mut wal));
}
