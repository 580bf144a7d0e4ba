use cluster_map::Role;
use engine::log::BatchHeader;
use keyspace::ShardState;

use super::*;
use crate::entry::batch;
use crate::in_flight::{SHARED_BYTES, share_writes};
use crate::{Commands, MemberChange, Ticket};

fn settle(shard: &mut Shard, keyspace: &mut ShardState) {
    let mut effects = Effects::default();
    shard.advance(&mut effects);
    shard.persisted(effects.mark.take().expect("an entry is to be written"));
    shard.advance(&mut effects);
    shard.apply(keyspace, usize::MAX, |_| None, &mut effects);
}

fn after_first_entry() -> Start {
    Start {
        applied: 1,
        ..Start::default()
    }
}

/// A replica that leads, as it is the only one.
fn sole_leader() -> Shard {
    let config = Config {
        shard: ShardId(0),
        replica: ReplicaId(1),
        node: NodeId(1),
        heartbeat: Duration::from_millis(100),
        election: Duration::from_millis(500),
        patience: Duration::from_secs(2),
        seed: 0,
        lease: true,
    };
    let sole = Member {
        replica: ReplicaId(1),
        node: NodeId(1),
        role: Role::Voter,
    };
    let log = LogStore::new(1, 1, Membership::new([sole]));
    Shard::start(config, log, after_first_entry(), Duration::ZERO)
}

#[test]
fn a_new_term_reads_nothing_before_its_first_entry_is_applied() {
    let mut shard = sole_leader();
    let mut keyspace = ShardState::new(0);
    settle(&mut shard, &mut keyspace);
    assert_eq!(shard.lease_until(), Duration::MAX);
    let term = shard.term();
    shard.raft.raft.become_follower(term + 1, 0);
    shard.raft.campaign().unwrap();
    assert!(shard.is_leader() && shard.lease_until() == Duration::ZERO);
    settle(&mut shard, &mut keyspace);
    assert_eq!(shard.lease_until(), Duration::MAX);
}

#[test]
fn a_sole_voter_sends_no_entries_before_its_term_is_durable() {
    let members = [(1, Role::Voter), (2, Role::Learner)].map(|(id, role)| Member {
        replica: ReplicaId(id),
        node: NodeId(id),
        role,
    });
    let (config, log) = (
        *sole_leader().raft.config(),
        LogStore::new(1, 1, Membership::new(members)),
    );
    let mut shard = Shard::start(config, log, after_first_entry(), Duration::ZERO);
    let mut effects = Effects::default();
    shard.advance(&mut effects);
    assert!(shard.is_leader() && effects.messages.is_empty());
    shard.persisted(effects.mark.take().expect("the term is to be written"));
    shard.advance(&mut effects);
    assert!(!effects.messages.is_empty());
}

#[test]
fn a_leader_that_is_removed_leads_no_more() {
    let mut shard = sole_leader();
    let mut keyspace = ShardState::new(0);
    settle(&mut shard, &mut keyspace);
    let (replica, node) = (ReplicaId(2), NodeId(2));
    shard.apply_members(MemberChange::AddLearner { replica, node });
    shard.apply_members(MemberChange::Promote { replica });
    assert!(shard.is_leader());
    let replica = ReplicaId(1);
    shard.apply_members(MemberChange::Remove { replica });
    assert!(!shard.is_leader());
}

#[test]
fn leaders_of_a_node_beat_in_the_same_moments() {
    for began in [210, 270] {
        let mut shard = sole_leader();
        shard.tick(Duration::from_millis(began), &mut Effects::default());
        assert_eq!(shard.raft.next_heartbeat(), Duration::from_millis(300));
    }
}

#[test]
fn a_request_that_fills_its_entry_shares_it_and_can_still_be_changed() {
    let (set, db) = (engine::by_name(b"set").unwrap(), base::Db::default());
    let request = |(ticket, size)| {
        let mut commands = Commands::default();
        commands.push(set, db, &[b"set", b"key", &vec![7; size]]);
        let ticket = Ticket(ticket);
        Request { ticket, commands }
    };
    let mut requests = [(0, 10), (1, SHARED_BYTES), (2, 20)].map(request);
    let writes = requests.iter().map(|request| &request.commands.writes[..]);
    let data = batch(&[], BatchHeader::new(Timestamp::ZERO, 1), writes).into();
    share_writes(&mut requests, &data);
    let is_shared = |request: &Request| {
        let writes = request.commands.writes.as_ptr();
        data.as_ptr_range().contains(&writes)
    };
    assert_eq!(requests.each_ref().map(is_shared), [false, true, false]);
    let (commands, mut sizes) = (&mut requests[1].commands, Vec::new());
    commands.push(set, db, &[b"set", b"key", b"1"]);
    commands.for_each(|_, _, args| sizes.push(args[2].len()));
    assert_eq!(sizes, [SHARED_BYTES, 1]);
    assert!(data.is_unique());
}

#[test]
fn checks_and_snapshot_headers_keep_their_bytes() {
    use crate::check::CheckEntry;
    use crate::pins::{check, written};

    let entries = [
        CheckEntry::Begin(4),
        CheckEntry::Step(5),
        CheckEntry::End,
        CheckEntry::BeginHashes(6),
    ];
    let encode = |entry: CheckEntry| written(|out| entry.encode(out));
    check("checks", entries.map(encode), |bytes| {
        CheckEntry::decode(bytes).map(encode)
    });

    let founder = cluster_map::Founder {
        node: NodeId(6),
        incarnation: base::Incarnation(7),
        lineage: base::Lineage::default(),
        name: "n".into(),
        address: "a".into(),
        redis: "r".into(),
        version: "v".into(),
        formats: 2,
        zone: None,
    };
    let map = cluster_map::ClusterMap::founding(base::ClusterId(8), &[founder], 1, 3, 9);
    let member = cluster_map::Member {
        replica: ReplicaId(10),
        node: NodeId(11),
        role: cluster_map::Role::Voter,
    };
    let headers = [None, Some(map)].map(|map| crate::SnapshotMeta {
        term: 12,
        index: 13,
        membership: cluster_map::Membership::new([member]),
        map,
        term_starts: cluster_map::TermStarts::default(),
    });
    let encode = |header: crate::SnapshotMeta| written(|out| header.encode(out));
    check("snapshots", headers.map(encode), |bytes| {
        Some(encode(crate::SnapshotMeta::decode(bytes).ok()?.0))
    });
}
