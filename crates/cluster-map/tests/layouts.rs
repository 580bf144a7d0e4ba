//! The exact bytes of every value, with a different number in each field.

use base::layout::Versioned;
use base::{
    ClusterId, Incarnation, Lineage, NodeId, ReplicaId, ShardId, Slot, SlotRange, Timestamp,
};
use cluster_map::{
    AddedShard, Change, ClusterKey, ClusterMap, Founder, Member, Membership, NodeState, NodeStatus,
    ReplicaDigest, ReplicaProgress, ReplicaStatus, Resize, ResizeChange, Resizing, Role, SlotMove,
    Task, Work,
};

use crate::pins::{check, written};

fn founder(node: u64, formats: u32) -> Founder {
    Founder {
        node: NodeId(node),
        incarnation: Incarnation(0x21),
        lineage: Lineage {
            mark: 0x22,
            noted: 0x23,
            noted_at: Incarnation(0x24),
        },
        name: "n".into(),
        address: "a".into(),
        redis: "r".into(),
        version: "v".into(),
        formats,
        zone: (formats > 1).then(|| "z".into()),
    }
}

fn slot_move() -> SlotMove {
    SlotMove {
        first: Slot::new(0x31),
        last: Slot::new(0x32),
        from: ShardId(0x33),
        to: ShardId(0x34),
        bytes: 0x35,
        family: base::Prefix::EMPTY,
    }
}

#[test]
fn changes() {
    let (node, shard, replica) = (NodeId(0x11), ShardId(0x12), ReplicaId(0x13));
    let mut changes = vec![
        Change::Join(founder(0x11, 1)),
        Change::Join(founder(0x11, 3)),
        Change::Remove { node },
        Change::Allocate { shard, node },
        Change::Unplace { shard, replica },
        Change::SetReplicas { replicas: 0x14 },
    ];
    let states = [NodeState::Member, NodeState::Draining, NodeState::Leaving];
    changes.extend(states.map(|state| Change::SetState { node, state }));
    changes.extend([Role::Voter, Role::Learner].map(|role| Change::Place {
        shard,
        replica,
        role,
    }));
    let steps = [
        ResizeChange::Start {
            shards: 0x15,
            moves: vec![slot_move()],
            rules: cluster_map::Rules::default(),
        },
        ResizeChange::AddShards(vec![vec![node, NodeId(0x16)], Vec::new()]),
        ResizeChange::Begin(Work::Equip),
        ResizeChange::Begin(Work::Move(slot_move())),
        ResizeChange::Begin(Work::Retire { keep: 0x17 }),
        ResizeChange::Fail("f".into()),
        ResizeChange::End,
        ResizeChange::RemoveShards {
            keep: 0x18,
            reached: (0x19, 0x1a),
        },
        ResizeChange::Finish,
    ];
    changes.extend(steps.map(|change| Change::Resize {
        version: 0x1b,
        change,
    }));
    changes.push(Change::SetKey(ClusterKey { bytes: [0x1c; 16] }));
    let encode = |change: Change| written(|out| change.encode(out));
    check("changes", changes.into_iter().map(encode), |bytes| {
        Some(encode(Change::decode_front(bytes).ok()?.0))
    });
}

#[test]
fn maps() {
    let founded = |formats| {
        let founders = [founder(0x11, formats), founder(0x12, formats)];
        ClusterMap::founding(ClusterId(0x13), &founders, 2, 5, 0x14)
    };
    let mut resized = founded(3);
    resized.set_settings(cluster_map::Settings::encoded(0x15, b"settings".to_vec()));
    (resized.epoch, resized.next_replica, resized.first_format) = (0x16, 0x17, 4);
    resized.founded_at = Some(Timestamp::from_millis(0x18));
    resized.removed = [0x19, 0x1a]
        .map(|node| (NodeId(node), Incarnation(0x1b)))
        .into();
    resized.slots = resized
        .slots
        .with_owner(SlotRange::new(3, 9).unwrap(), ShardId(1));
    let added = AddedShard {
        first_replica: ReplicaId(0x41),
        voters: vec![NodeId(0x42)],
        term: 0x43,
        index: 0x44,
        is_unused: true,
    };
    *resized.resizing = Resizing {
        version: 0x45,
        routed_at: 0x46,
        floor: (0x47, 0x48),
        added: [(ShardId(0x49), added.clone()), (ShardId(0x4a), added)].into(),
        current: None,
        recovery: cluster_map::Recoveries::default(),
        rules: cluster_map::Rules::default(),
    };
    let mut resizing = resized.clone();
    resizing.resizing.current = Some(Resize {
        moving_keys: base::KeyFilter::ALL,
        shards: 0x51,
        slots: 0x52,
        bytes: 0x53,
        remaining: vec![slot_move()],
        task: Some(Task {
            number: 0x54,
            shards: 0x55,
            work: Work::Retire { keep: 0x56 },
        }),
        is_equipped: true,
        is_retired: false,
        failure: "f".into(),
    });
    let encode = |map: ClusterMap| written(|out| map.encode(out));
    let mut with_key = founded(5);
    for key in [0x61, 0x62] {
        let change = Change::SetKey(ClusterKey { bytes: [key; 16] });
        with_key.apply(&change).unwrap();
    }
    let maps = [founded(1), founded(2), resized, resizing, with_key];
    check("maps", maps.map(encode), |bytes| {
        Some(encode(ClusterMap::decode_front(bytes).ok()?.0))
    });
}

#[test]
fn statuses() {
    let member = |replica, node, role| Member {
        replica: ReplicaId(replica),
        node: NodeId(node),
        role,
    };
    let members = [
        member(0x11, 0x12, Role::Voter),
        member(0x13, 0x14, Role::Learner),
    ];
    // Each flag is set in another subset of the three replicas.
    let replica = |bit: u32| {
        let has = |subset: u32| subset >> bit & 1 == 1;
        ReplicaStatus {
            shard: ShardId(0x21 + bit),
            replica: ReplicaId(0x24),
            leads: has(1),
            leader: has(2).then_some(ReplicaId(0x25)),
            term: 0x26,
            last: 0x27,
            commit: 0x28,
            applied: 0x29,
            membership: has(4).then(|| Membership::new(members)),
            progress: vec![ReplicaProgress {
                replica: ReplicaId(0x2a),
                matched: 0x2b,
                active: true,
            }],
            change_pending: has(3),
            digest: has(5).then_some(ReplicaDigest {
                begin: 0x2c,
                end: 0x2d,
                value: 0x2e,
            }),
            quarantined: has(6),
            damage: None,
            indexing: cluster_map::Indexing::Done,
            forked: has(7),
            busy: has(0),
            data_bytes: 0x2f,
            keys_in_doubt: Vec::new(),
            imports: Vec::new(),
            term_starts: cluster_map::TermStarts::default(),
            end: None,
        }
    };
    let status = NodeStatus {
        epoch: 0x31,
        incarnation: Incarnation(0x32),
        disk_free_bytes: 0x33,
        disk_total_bytes: 0x34,
        memory_bytes: 0x35,
        memory_limit_bytes: 0x36,
        used_memory_bytes: 0,
        refuses_writes: true,
        set_aside: String::new(),
        tier: None,
        replicas: (0..3).map(replica).collect(),
    };
    let mut busy = status.clone();
    busy.replicas = vec![ReplicaStatus {
        busy: true,
        ..replica(1)
    }];
    let mut leaderless = busy.clone();
    leaderless.replicas[0].end = Some(cluster_map::LogEnd {
        term: 0x41,
        time: base::Timestamp::from_millis(0x42),
        share: 0x43,
        is_member: true,
    });
    leaderless.replicas[0].term_starts.note(0x44, 0x45);
    let mut importing = busy.clone();
    importing.replicas[0].imports = vec![cluster_map::ImportStatus {
        name: "i".into(),
        reported_at: base::Timestamp::from_millis(0x51),
        refused: 0x52,
        lag_millis: Some(0x53),
    }];
    let encode = |status: NodeStatus| written(|out| status.encode(out));
    check(
        "statuses",
        [status, busy, leaderless, importing].map(encode),
        |bytes| Some(encode(NodeStatus::decode_front(bytes).ok()?.0)),
    );
}

#[test]
fn families() {
    let [a, ab] = [&b"a"[..], b"ab"].map(|it| base::Prefix::new(it).unwrap());
    let rules = (cluster_map::Rules::default()
        .changed(&cluster_map::RuleChange::Together(vec![a])))
    .changed(&cluster_map::RuleChange::Spread(vec![ab]));
    let mut map = ClusterMap::founding(ClusterId(0x13), &[founder(0x11, 3)], 2, 1, 0x14);
    let layout = map.plan_layout(2, &rules, &[], &cluster_map::Workload::default());
    let (shards, moves) = (2, layout.moves);
    let begin = ResizeChange::Begin(Work::Move(moves[0]));
    let start = ResizeChange::Start {
        shards,
        moves,
        rules,
    };
    let (mut changes, mut maps) = (Vec::new(), Vec::new());
    for change in [
        start,
        ResizeChange::Begin(Work::Equip),
        ResizeChange::End,
        begin,
        ResizeChange::End,
    ] {
        let version = map.resizing.version;
        let change = Change::Resize { version, change };
        map.apply(&change).unwrap();
        changes.push(written(|out| change.encode(out)));
        maps.push(written(|out| map.encode(out)));
    }
    let pinned = changes.into_iter().step_by(3).chain(maps.split_off(3));
    check("families", pinned, |bytes| {
        let change = Change::decode(bytes).map(|it| written(|out| it.encode(out)));
        change
            .or_else(|_| ClusterMap::decode(bytes).map(|it| written(|out| it.encode(out))))
            .ok()
    });
}
