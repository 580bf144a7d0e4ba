use base::{Db, NodeId};
use engine::Reply;
use proptest::prelude::*;
use shard::{Commands, Refusal};

use super::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const SHARD: ShardId = ShardId(7);

fn some_commands() -> Commands {
    let mut commands = Commands::default();
    for call in [&[&b"set"[..], b"k", b"v"][..], &[b"get", b"k"]] {
        let command = engine::by_name(call[0]).unwrap();
        commands.push(command, Db::default(), call);
    }
    commands
}

fn outcomes() -> Vec<Outcome> {
    let leader = Some(NodeId(9));
    vec![
        Ok(vec![Reply::Ok, Reply::Array(vec![Reply::bulk(b"x")])]),
        Ok(Vec::new()),
        Err(Refusal::NotLeader { leader }),
        Err(Refusal::NotLeader { leader: None }),
        Err(Refusal::DiskFull),
        Err(Refusal::Busy),
        Err(Refusal::Unreachable),
        Err(Refusal::Uncertain),
    ]
}

fn payload() -> Vec<u8> {
    let mut outbox = Outbox::default();
    outbox.put_raft(A, SHARD, b"message".to_vec());
    outbox.put_forward(A, Kind::Forward, SHARD, 5, 3, |out| {
        some_commands().encode(out);
    });
    outbox.put_forward(A, Kind::ForwardAgain, SHARD, 6, 3, |out| {
        some_commands().encode(out);
    });
    for (id, outcome) in outcomes().iter().enumerate() {
        outbox.put_forwarded(A, SHARD, id as u64, outcome);
    }
    outbox.put(A, Kind::Control, |out| out.extend_from_slice(b"control"));
    outbox.put(A, Kind::Fetch, |_| {});
    outbox.put(A, Kind::Chunk, |out| out.extend_from_slice(b"chunk"));
    let mut envelopes = outbox.drain();
    let envelope = envelopes.next().unwrap();
    assert!(envelopes.next().is_none());
    envelope.payload
}

#[test]
fn items_read_back_in_order() {
    let payload = payload();
    let mut read = items(&payload).unwrap().map(Result::unwrap);
    let message = &b"message"[..];
    let raft = Item::Raft {
        shard: SHARD,
        bytes: message,
    };
    assert_eq!(read.next(), Some(raft));
    for sent in [(5, 3, false), (6, 3, true)] {
        match read.next().unwrap().for_shard(B).unwrap() {
            Some((
                SHARD,
                FromPeer::Forward {
                    from,
                    id,
                    last_term,
                    commands,
                    has_waited,
                },
            )) => {
                assert_eq!((from, commands.len()), (B, 2));
                assert_eq!((id, last_term, has_waited), sent);
            }
            other => panic!("{other:?}"),
        }
    }
    for (sent, expected) in outcomes().into_iter().enumerate() {
        match read.next().unwrap().for_shard(B).unwrap() {
            Some((SHARD, FromPeer::Forwarded { from, id, outcome })) => {
                assert_eq!((from, id, outcome), (B, sent as u64, expected));
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(read.next(), Some(Item::Control(b"control")));
    assert_eq!(read.next(), Some(Item::Fetch(b"")));
    assert_eq!(read.next(), Some(Item::Chunk(b"chunk")));
    assert_eq!(read.next(), None);
}

#[test]
fn a_payload_that_is_cut_off_is_refused_after_what_is_whole() {
    let payload = payload();
    let whole = items(&payload).unwrap().count();
    let mut ends = 0;
    for cut in 1..payload.len() {
        let read: Vec<_> = items(&payload[..cut]).unwrap().collect();
        match read.iter().position(Result::is_err) {
            Some(at) => assert_eq!(at, read.len() - 1),
            None => ends += 1,
        }
    }
    assert_eq!(ends, whole, "only between items");
    assert_eq!(items(&[]).unwrap_err(), WireError::Truncated);
}

#[test]
fn kinds_of_later_versions_are_passed_over_and_other_versions_refused() {
    let bytes = [VERSION, 99, 2, 0, 0, 0, 1, 2, 4, 1, 0, 0, 0, 42];
    let read: Vec<_> = items(&bytes).unwrap().collect();
    assert_eq!(read, [Ok(Item::Control(&[42]))]);
    assert_eq!(items(&[2]).unwrap_err(), WireError::Version(2));
}

#[test]
fn nodes_get_payloads_of_their_own_with_the_forwards_in_them() {
    let mut outbox = Outbox::default();
    assert!(outbox.is_empty());
    for (to, id) in [(A, 3), (B, 4), (A, 7)] {
        outbox.put_forward(to, Kind::Forward, SHARD, id, 3, |out| {
            some_commands().encode(out);
        });
    }
    outbox.put_raft(NodeId(3), SHARD, Vec::new());
    let envelopes: Vec<_> = outbox
        .drain()
        .map(|envelope| (envelope.to, envelope.forwards))
        .collect();
    assert_eq!(envelopes, [(A, 3..8), (B, 4..5), (NodeId(3), 0..0)]);
}

#[test]
fn a_payload_ends_once_it_is_large() {
    let mut outbox = Outbox::default();
    for id in 0..3 {
        outbox.put(A, Kind::Chunk, |out| out.resize(out.len() + (40 << 20), 0));
        outbox.put_forward(A, Kind::Forward, SHARD, id, 3, |out| {
            some_commands().encode(out);
        });
    }
    let envelopes: Vec<_> = outbox.drain().map(|envelope| envelope.forwards).collect();
    assert_eq!(envelopes, [0..1, 1..3]);
}

#[test]
fn commands_that_cannot_be_run_are_refused() {
    let mut body = Vec::new();
    some_commands().encode(&mut body);
    fn forward(commands: &[u8]) -> Result<(), WireError> {
        let (shard, id) = (SHARD, 1);
        let item = Item::Forward {
            shard,
            id,
            last_term: u64::MAX,
            has_waited: false,
            commands,
        };
        item.for_shard(A).map(drop)
    }
    assert!(forward(&body).is_ok());
    for cut in 0..body.len() {
        assert!(forward(&body[..cut]).is_err());
    }
    // The first command's id is that of no command.
    body[8] = 0x7f;
    assert!(matches!(forward(&body), Err(WireError::Commands(_))));
}

#[test]
fn an_outcome_has_its_length_and_no_other() {
    for outcome in outcomes() {
        let mut body = Vec::new();
        outcome::encode(&outcome, &mut body);
        assert_eq!(outcome::decode(&body), Ok(outcome));
        body.push(1);
        assert!(outcome::decode(&body).is_err());
    }
    // More replies than there are bytes.
    assert!(outcome::decode(&[0, 255, 255, 255, 255, 1]).is_err());
}

proptest! {
    #[test]
    fn random_bytes_never_panic(bytes in proptest::collection::vec(0..12_u8, 0..80)) {
        let payload = [&[VERSION], &bytes[..]].concat();
        for item in items(&payload).unwrap().flatten() {
            drop(item.for_shard(A));
        }
    }
}

#[test]
fn a_raft_message_with_a_tail_becomes_its_own_payload() {
    let (mut outbox, sizes) = (Outbox::default(), [1, 100, 2]);
    for size in sizes {
        let tail = vec![0; size / 3];
        outbox.put_raft_with_tail(A, SHARD, vec![0; size - tail.len()], tail.into());
    }
    let mut envelopes: Vec<_> = outbox.drain().collect();
    envelopes.iter_mut().for_each(Envelope::join);
    let size = |envelope: &Envelope| match items(&envelope.payload).unwrap().collect::<Vec<_>>()[..]
    {
        [
            Ok(Item::Raft {
                shard: SHARD,
                bytes,
            }),
        ] => bytes.len(),
        _ => 0,
    };
    assert_eq!(envelopes.iter().map(size).collect::<Vec<_>>(), sizes);
}

#[test]
fn large_replies_go_in_pieces_that_no_queue_drops() {
    let large = vec![Reply::Bulk(vec![7; 5 << 20].into()), Reply::ONE];
    let envelopes = |is_owed| {
        let (mut outbox, origin) = (Outbox::default(), shard::Origin { node: A, id: 1 });
        outbox.put_replies(origin, SHARD, large.clone(), is_owed);
        outbox.drain().collect::<Vec<_>>()
    };
    let message = |mut envelope: Envelope| {
        envelope.join();
        let item = items(&envelope.payload).unwrap().next().unwrap().unwrap();
        item.for_shard(A).unwrap().unwrap().1
    };
    for is_owed in [false, true] {
        let mut pieces = Vec::new();
        for envelope in envelopes(is_owed) {
            assert!(envelope.is_owed);
            let FromPeer::Piece { piece, .. } = message(envelope) else {
                panic!("it is a piece");
            };
            pieces.push(piece);
        }
        let (last, mut earlier) = (pieces.pop().unwrap(), Pieces::default());
        assert_eq!(
            last.clone().join(&mut earlier),
            Some(Err(Refusal::Uncertain))
        );
        for piece in pieces {
            assert_eq!(piece.join(&mut earlier), None);
        }
        assert!(last.join(&mut earlier) == Some(Ok(large.clone())));
    }
}

#[test]
fn refusals_and_updates_of_blocked_commands_keep_their_bytes() {
    use crate::pins::{check, written};

    let refusals = [
        Refusal::NotLeader {
            leader: Some(NodeId(9)),
        },
        Refusal::NotLeader { leader: None },
        Refusal::DiskFull,
        Refusal::Busy,
        Refusal::Unreachable,
        Refusal::Uncertain,
        Refusal::ScriptBusy,
        Refusal::OtherTerm,
    ];
    let encode = |outcome: Outcome| written(|out| outcome::encode(&outcome, out));
    check("refusals", refusals.map(Err).map(encode), |bytes| {
        outcome::decode(bytes).ok().map(encode)
    });

    let update = [
        WaitUpdate::Begun,
        WaitUpdate::Called { term: 7 },
        WaitUpdate::Accepted {
            of: 8,
            last_term: 9,
        },
        WaitUpdate::Over,
        WaitUpdate::Queued,
        WaitUpdate::Dropped,
        WaitUpdate::Withdrawn,
    ];
    let encode = |update: WaitUpdate| written(|out| update.encode(out));
    check("waits", update.map(encode), |bytes| {
        WaitUpdate::decode(bytes).map(encode)
    });

    let inquiries = [
        Inquiry::Question {
            last_term: 7,
            after_term: 6,
            after_index: 9,
            final_at: 11,
        },
        Inquiry::Pending,
        Inquiry::Final {
            index: 8,
            outcome: vec![5],
        },
    ];
    let encode = |it: Inquiry| written(|out| it.encode(out));
    check("inquiries", inquiries.map(encode), |bytes| {
        Inquiry::decode(bytes).map(encode)
    });
}
