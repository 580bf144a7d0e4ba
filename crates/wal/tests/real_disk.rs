//! The whole round on the file system of this machine.

use std::path::Path;
use std::sync::Arc;

use base::{ClusterId, Incarnation, Lineage, NodeId, ReplicaId, ShardId};
use wal::{
    Body, DataDir, Identity, Options, RealDisk, Record, Recovery, RunId, SnapshotId, Snapshots, Wal,
};

fn open(dir: &Path) -> (Wal<RealDisk>, Recovery, Vec<u64>) {
    let mut indexes = Vec::new();
    let mut replay = |record: Record<'_>| {
        if let Body::Entry { index, .. } = record.body {
            indexes.push(index);
        }
        Ok(())
    };
    let options = Options {
        segment_size_bytes: 64 << 10,
    };
    let disk = Arc::new(RealDisk);
    let (wal, recovery) = Wal::open(disk, dir, options, &mut replay, &mut |_| {}).unwrap();
    (wal, recovery, indexes)
}

fn append(wal: &mut Wal<RealDisk>, body: Body<'_>) {
    let mut bytes = Vec::new();
    Record {
        shard: ShardId(0),
        replica: ReplicaId(1),
        body,
    }
    .encode(&mut bytes);
    wal.append([&bytes[..]]).unwrap();
}

#[test]
fn a_node_keeps_its_log_its_snapshots_and_its_identity() {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(&folder.path().join("node-19919")).unwrap();
    let identity = Identity {
        node: NodeId(1),
        run: RunId([2; 20]),
        incarnation: Incarnation(3),
        lineage: Lineage::default(),
        cluster: Some(ClusterId(4)),
    };
    data_dir.store_identity(&identity).unwrap();

    let (mut wal, recovery, indexes) = open(&data_dir.log_dir());
    assert_eq!((recovery, indexes), (Recovery::default(), Vec::new()));
    for index in 1..=300 {
        append(
            &mut wal,
            Body::Entry {
                term: 1,
                index,
                payload: &[index as u8; 1000],
            },
        );
        if index % 10 == 0 {
            wal.sync().unwrap();
            wal.mark_synced().unwrap();
        }
        if let Some(upkeep) = wal.upkeep() {
            std::thread::spawn(move || upkeep.run())
                .join()
                .unwrap()
                .unwrap();
        }
    }
    drop(wal);

    let snapshots = Snapshots::open(Arc::new(RealDisk), &data_dir.snapshot_dir()).unwrap();
    let id = SnapshotId {
        shard: ShardId(0),
        replica: ReplicaId(1),
        term: 1,
        index: 250,
    };
    let mut writer = snapshots.create(id).unwrap();
    writer.write(&[7; 1_000_000]).unwrap();
    assert_eq!(writer.finish().unwrap(), 1_000_000);

    let (mut wal, recovery, indexes) = open(&data_dir.log_dir());
    assert_eq!(recovery.torn, None);
    assert_eq!(indexes, (1..=300).collect::<Vec<_>>());
    let before = wal.log_bytes();
    append(
        &mut wal,
        Body::Snapshot {
            term: 1,
            index: 250,
        },
    );
    append(&mut wal, Body::Purge { index: 250 });
    let job = wal.sync_job().unwrap().unwrap();
    let position = std::thread::spawn(move || job.run())
        .join()
        .unwrap()
        .unwrap();
    wal.synced(position);
    assert_eq!(wal.synced_upto(), wal.end());
    wal.upkeep().unwrap().run().unwrap();
    assert!(wal.log_bytes() < before);
    drop(wal);

    let (_, _, indexes) = open(&data_dir.log_dir());
    assert!(indexes[0] > 1 && indexes[0] <= 251);
    assert_eq!(indexes.last(), Some(&300));
    assert_eq!(snapshots.list().unwrap(), [id]);
    let mut reader = snapshots.read(id).unwrap();
    let mut bytes = 0;
    while let Some(chunk) = reader.next_chunk().unwrap() {
        assert!(chunk.iter().all(|&byte| byte == 7));
        bytes += chunk.len();
    }
    assert_eq!(bytes, 1_000_000);
    assert_eq!(data_dir.load_identity().unwrap(), Some(identity));
}

#[cfg(target_os = "linux")]
#[test]
fn a_start_reads_large_entries_once() {
    let read_bytes = || -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let (folder, payload) = (tempfile::tempdir().unwrap(), &vec![7; 600 << 10]);
    let options = Options {
        segment_size_bytes: 8 << 20,
    };
    let open = || {
        let disk = Arc::new(RealDisk);
        Wal::open(disk, folder.path(), options, &mut |_| Ok(()), &mut |_| {}).unwrap()
    };
    let (mut wal, _) = open();
    for index in 1..=12 {
        let term = 1;
        append(
            &mut wal,
            Body::Entry {
                term,
                index,
                payload,
            },
        );
        wal.sync().unwrap();
        wal.mark_synced().unwrap();
    }
    drop(wal);
    let before = read_bytes();
    assert_eq!(open().1.records, 12);
    let read = read_bytes() - before;
    // The rest of the last segment is searched for torn blocks, which reads one window again.
    let files = std::fs::read_dir(folder.path()).unwrap();
    let size: u64 = files.map(|it| it.unwrap().metadata().unwrap().len()).sum();
    assert!(read < size + (1 << 20), "{read} of {size}");
}
