//! The encoding of messages.

use std::time::Duration;

use base::layout::Versioned;
use base::{ClusterId, Incarnation, Lineage, NodeId, ReplicaId, ShardId};
use cluster_map::{ClusterMap, Founder, Member, NodeStatus, Role};
use proptest::prelude::*;
use shard::CheckRequest;

use crate::control::comparison::Comparison;
use crate::control::history::{Event, Kind};
use crate::control::holds::Holds;
use crate::control::message::{HOSTS_MAX, Introduction, Message, Shape};
use crate::control::old_copy::{Position, Positions};
use crate::control::proposal::Proposal;
use crate::control::{AdminCommand, ShardOrder};
use crate::pins;

fn founder() -> Founder {
    Founder {
        node: NodeId(7),
        incarnation: Incarnation(2),
        lineage: Lineage {
            mark: 11,
            noted: 12,
            noted_at: Incarnation(13),
        },
        name: "näme".into(),
        address: "a:1".into(),
        redis: "a:2".into(),
        version: "1.2".into(),
        formats: 3,
        zone: Some("east".into()),
    }
}

fn map() -> ClusterMap {
    ClusterMap::founding(ClusterId(5), &[founder()], 2, 3, 9)
}

fn introduction(hosts: Vec<String>) -> Message {
    Message::Hosts(Introduction {
        local: founder(),
        is_founder: true,
        hosts,
        agreed: Some(ClusterId(6)),
        shape: Some(Shape {
            shards: 7,
            replicas: 5,
        }),
    })
}

fn all() -> Vec<Message> {
    let node = || "node".to_owned();
    let shard = ShardId(3);
    let replica = ReplicaId(4);
    let orders = [
        ShardOrder::AddLearner {
            replica,
            node: NodeId(8),
        },
        ShardOrder::Promote { replica },
        ShardOrder::Remove { replica, voters: 3 },
        ShardOrder::Lead { to: replica },
        ShardOrder::Check(CheckRequest {
            after: 9,
            step_bytes: 10,
        }),
    ];
    let commands = [
        AdminCommand::NodeRemove(node()),
        AdminCommand::NodeDrain(node()),
        AdminCommand::Replicas(5),
        AdminCommand::Resize {
            workload: cluster_map::Workload::default(),
            shards: 7,
            dry_run: true,
            slot_bytes: vec![8, 9],
        },
        AdminCommand::NodeUndrain(node()),
        AdminCommand::ShardMove {
            shard,
            from: node(),
            to: "other".into(),
        },
        AdminCommand::ShardLead {
            shard,
            node: node(),
        },
        AdminCommand::Families {
            change: Some(cluster_map::RuleChange::Spread(vec![
                base::Prefix::stem_of(b"a:1"),
            ])),
            dry_run: true,
            slot_bytes: vec![8],
            workload: cluster_map::Workload::default(),
        },
    ];
    let mut all = vec![
        introduction(vec!["a:1".into(), "b:1".into()]),
        Message::Proposal(Proposal {
            hosts: vec!["a:1".into()],
            proposer: NodeId(7),
            map: map(),
        }),
        Message::Accepted {
            cluster: ClusterId(5),
        },
        Message::Declined {
            cluster: ClusterId(5),
            why: "because".into(),
        },
        Message::Join(founder()),
        Message::Joined(map()),
        Message::NotJoined {
            incarnation: Incarnation(3),
            node: NodeId(7),
            forever: true,
            why: "because".into(),
        },
        Message::Status(NodeStatus {
            epoch: 1,
            incarnation: Incarnation(2),
            disk_free_bytes: 3,
            disk_total_bytes: 4,
            memory_bytes: 5,
            memory_limit_bytes: 6,
            used_memory_bytes: 0,
            refuses_writes: false,
            set_aside: String::new(),
            tier: None,
            replicas: Vec::new(),
        }),
        Message::Map(map()),
        Message::Answer {
            id: 6,
            answer: Ok("{}".into()),
        },
        Message::Answer {
            id: 6,
            answer: Err("ERR no".into()),
        },
    ];
    all.extend(orders.map(|order| Message::Order {
        term: 2,
        shard,
        order,
    }));
    all.extend(commands.map(|command| Message::Command { id: 6, command }));
    all
}

#[test]
fn messages_keep_their_bytes() {
    let bare = Message::Hosts(Introduction {
        local: Founder {
            zone: None,
            ..founder()
        },
        is_founder: false,
        hosts: Vec::new(),
        agreed: None,
        shape: None,
    });
    let recover = Message::Recover([NodeId(7), NodeId(8)].into());
    let event = Event::new(Kind::Script, ("fact", &[7]), "text");
    let event = Event {
        order: 8,
        time: base::Timestamp::from_millis(9),
        transition: 10,
        ..event
    };
    let events = Message::Events(vec![
        event
            .of_node(NodeId(11))
            .of_shard(ShardId(12))
            .warning(true),
    ]);
    let health = Message::Health(crate::control::health::Health {
        delays_us: [13, 14, 15],
        cpu_limit: 16,
        asks: true,
        refuses_for_memory: false,
        slowness: Some(cluster_map::Slowness {
            resource: cluster_map::Resource::Disk,
            is_sick: true,
        }),
    });
    let samples = all()
        .into_iter()
        .chain([bare, recover, Message::EventDigest([7; 32]), events])
        .chain([health, Message::KeepLeading(ShardId(17))])
        .chain([Message::Positions(Positions {
            epoch: 18,
            replicas: vec![Position {
                shard: ShardId(19),
                replica: ReplicaId(20),
                term: 21,
                commit: 22,
                forked: true,
            }],
        })]);
    let samples = samples.map(|it| it.encode());
    pins::check("control", samples, |bytes| {
        Some(
            Message::decode(bytes)
                .ok()?
                .map_or_else(Vec::new, |it| it.encode()),
        )
    });
}

#[test]
fn holds_keep_their_bytes() {
    let member = |replica, node, role| Member {
        replica: ReplicaId(replica),
        node: NodeId(node),
        role,
    };
    let seen_at = Duration::from_secs(1);
    let holds = Holds {
        damaged: [].into(),
        forks: [(ShardId(2), ReplicaId(3)), (ShardId(4), ReplicaId(5))].into(),
        checks: vec![Comparison {
            shard: ShardId(6),
            begin: 7,
            end: 8,
            seen_at,
            digests: vec![
                (member(9, 10, Role::Voter), None),
                (member(11, 12, Role::Learner), Some(13)),
            ],
        }],
        quarantined: [].into(),
    };
    assert_eq!(Holds::decode(&holds.encode(), seen_at), Ok(holds.clone()));
    let newer = Holds {
        quarantined: [(ShardId(14), ReplicaId(15))].into(),
        ..holds.clone()
    };
    pins::check("holds", [holds.encode(), newer.encode()], |bytes| {
        Some(Holds::decode(bytes, seen_at).ok()?.encode())
    });
}

#[test]
fn messages_read_back_and_their_prefixes_do_not() {
    for message in all() {
        let bytes = message.encode();
        assert_eq!(Message::decode(&bytes), Ok(Some(message.clone())));
        for length in 0..bytes.len() {
            assert!(Message::decode(&bytes[..length]).is_err(), "{message:?}");
        }
    }
}

#[test]
fn newer_messages_may_say_more_and_newer_kinds_are_passed_over() {
    for mut message in all() {
        // A later version that appends a field also writes the one that this version omits while it is empty.
        if let Message::Command {
            command: AdminCommand::Resize { workload, .. },
            ..
        } = &mut message
        {
            workload.sizes.add(base::Prefix::stem_of(b"a:1"), 1);
        }
        let mut bytes = message.encode();
        bytes.extend_from_slice(b"more");
        let length = u32::try_from(bytes.len() - 5).unwrap();
        bytes[1..5].copy_from_slice(&length.to_le_bytes());
        assert_eq!(Message::decode(&bytes), Ok(Some(message)));
        bytes[0] = 200;
        assert_eq!(Message::decode(&bytes), Ok(None));
    }
}

#[test]
fn what_is_shown_to_people_forges_no_lines() {
    let forged = Message::Declined {
        cluster: ClusterId(5),
        why: "a\nb".into(),
    };
    assert!(Message::decode(&forged.encode()).is_err());
    let mut named = founder();
    named.name = "a\r\nb".into();
    assert!(Message::decode(&Message::Join(named).encode()).is_err());
    assert!(Message::decode(&introduction(vec!["a\u{7}".into()]).encode()).is_err());
}

#[test]
fn a_list_of_hosts_has_a_limit() {
    let hosts = |count| vec!["a:1".to_owned(); count];
    assert!(Message::decode(&introduction(hosts(HOSTS_MAX)).encode()).is_ok());
    assert!(Message::decode(&introduction(hosts(HOSTS_MAX + 1)).encode()).is_err());
}

#[test]
fn a_long_name_is_refused_and_a_long_reason_is_truncated() {
    let is_read = |bytes| Message::decode(&introduction(vec!["a".repeat(bytes)]).encode()).is_ok();
    assert_eq!([512, 513].map(is_read), [true, false]);
    let declined = |bytes| Message::Declined {
        cluster: ClusterId(5),
        why: "a".repeat(bytes),
    };
    let received = Message::decode(&declined(5000).encode());
    assert_eq!(received, Ok(Some(declined(4096))));
}

#[test]
fn a_proposal_is_read_whole_and_names_its_proposer_among_the_founders() {
    let mut proposal = Proposal {
        hosts: vec!["a:1".into()],
        proposer: NodeId(7),
        map: map(),
    };
    let mut bytes = Vec::new();
    proposal.encode(&mut bytes);
    assert_eq!(Proposal::decode(&bytes), Ok(proposal.clone()));
    bytes.push(0);
    assert!(Proposal::decode(&bytes).is_err());
    proposal.proposer = NodeId(8);
    let mut bytes = Vec::new();
    proposal.encode(&mut bytes);
    assert!(Proposal::decode(&bytes).is_err());
}

proptest! {
    #[test]
    fn no_bytes_make_it_panic(kind in 0u8..14, body in proptest::collection::vec(any::<u8>(), 0..300)) {
        let mut bytes = vec![kind];
        bytes.extend(u32::try_from(body.len()).unwrap().to_le_bytes());
        bytes.extend(body);
        if let Ok(Some(message)) = Message::decode(&bytes) {
            prop_assert_eq!(Message::decode(&message.encode()), Ok(Some(message)));
        }
    }
}
