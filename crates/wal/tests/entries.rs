//! Entries that are read back while the log is in use.

use std::sync::Arc;

use base::{ReplicaId, ShardId};
use wal::testing::MemDisk;
use wal::{Body, Disk, DiskFile, Wal, WalError};

use crate::support::{encode, open, segment, upkeep};

const REPLICA: ReplicaId = ReplicaId(7);

fn append(wal: &mut Wal<MemDisk>, shard: u32, term: u64, index: u64) {
    let payload = payload(shard, term, index);
    let body = Body::Entry {
        term,
        index,
        payload: &payload,
    };
    wal.append([encode(shard, body).as_slice()]).unwrap();
}

fn payload(shard: u32, term: u64, index: u64) -> Vec<u8> {
    format!("{shard} {term} {index} {}", "x".repeat(300)).into_bytes()
}

/// Two shards by turns over many segments. In one, entries from 50 on were voided at entry 90, and again from 70 on.
fn filled(disk: &Arc<MemDisk>) -> Wal<MemDisk> {
    let (mut wal, _, _) = open(disk).unwrap();
    for (term, indexes) in [(1, 1..90), (2, 50..80), (4, 70..150)] {
        for index in indexes {
            append(&mut wal, 0, term, index);
            append(&mut wal, 1, 1, 1000 * term + index);
        }
    }
    wal
}

/// The terms as they are in the end.
fn term(index: u64) -> Option<u64> {
    match index {
        1..50 => Some(1),
        50..70 => Some(2),
        70..140 => Some(4),
        _ => None,
    }
}

fn read(wal: &Wal<MemDisk>, first: u64, bytes: usize) -> Result<Vec<u64>, WalError> {
    let reader = wal.entries(ShardId(0), REPLICA, first).unwrap();
    let entries = reader.read(bytes, term)?;
    let indexes = entries.into_iter().map(|entry| {
        assert_eq!(Some(entry.term), term(entry.index));
        assert_eq!(entry.payload, payload(0, entry.term, entry.index));
        entry.index
    });
    Ok(indexes.collect())
}

#[test]
fn each_entry_is_found_as_it_was_last_written() {
    let disk = Arc::new(MemDisk::new());
    let mut wal = filled(&disk);
    for reopened in [false, true] {
        if reopened {
            wal.sync().unwrap();
            drop(wal);
            wal = open(&disk).unwrap().0;
        }
        for first in 1..140 {
            let all: Vec<u64> = (first..140).collect();
            assert_eq!(read(&wal, first, usize::MAX).unwrap(), all);
            assert_eq!(read(&wal, first, 1).unwrap(), [first]);
        }
        assert!(wal.entries(ShardId(3), REPLICA, 1).is_none());
    }
}

#[test]
fn what_was_purged_is_not_found_and_never_mistaken() {
    let disk = Arc::new(MemDisk::new());
    let mut wal = filled(&disk);
    let late = wal.entries(ShardId(0), REPLICA, 1).unwrap();
    for (shard, index) in [(0, 100), (1, 5000)] {
        let purge = encode(shard, Body::Purge { index });
        wal.append([purge.as_slice()]).unwrap();
    }
    wal.sync().unwrap();
    upkeep(&mut wal);
    // Files of segments that are gone are used again.
    for index in 150..250 {
        append(&mut wal, 0, 4, index);
        upkeep(&mut wal);
    }
    assert!(late.read(usize::MAX, term).is_err());
    assert!(wal.entries(ShardId(0), REPLICA, 1).is_none());
    assert_eq!(read(&wal, 130, usize::MAX).unwrap().len(), 10);
}

#[test]
fn nothing_is_read_past_damage() {
    let disk = Arc::new(MemDisk::new());
    let wal = filled(&disk);
    let file = disk.open(&segment(2)).unwrap();
    let mut byte = [0];
    file.read_at(&mut byte, 13_000).unwrap();
    file.write_at(&[!byte[0]], 13_000).unwrap();
    let before = read(&wal, 1, usize::MAX).unwrap();
    assert!(!before.is_empty() && before.len() < 49, "{before:?}");
    assert_eq!(read(&wal, 100, usize::MAX).unwrap().len(), 40);
}

#[test]
fn a_page_that_a_block_begins_is_written_whole() {
    let disk = Arc::new(MemDisk::new());
    let (mut wal, _, _) = crate::support::open(&disk).unwrap();
    let (name, last) = (crate::support::segment(1), 4 * 4096 - 1);
    disk.flip(&name, last, 1);
    wal.append([&crate::support::entry(0, 1, 10)[..]]).unwrap();
    assert_eq!(disk.contents(&name)[last], 0);
}
