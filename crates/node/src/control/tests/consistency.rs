//! When `PICCOLO VERIFY` is done with a shard.

use base::NodeId;
use cluster_map::{Membership, ReplicaDigest, Role};
use serde_json::Value;
use shard::Ticket;

use super::spread::{Member, status};
use crate::control::{Action, AdminCommand, ControlInput, META, ShardOrder};

/// The commit index when the operator first asked.
const AFTER: u64 = 10;

#[derive(Debug, PartialEq)]
enum Progress {
    /// The node has ordered a check that begins after this index.
    Checks(u64),
    Done(String),
}

/// A node that leads shard 0 and has completed the check that began at `begin`. The other voter has applied the log up to
/// `applied`, and reports that check's digest or none.
fn verify(member: &mut Member, begin: u64, applied: u64, has_digest: bool) -> Progress {
    let (end, value) = (begin + 1, 7);
    let digest = Some(ReplicaDigest { begin, end, value });
    let voters = [(2, 9), (1, 1)].map(|(replica, node)| cluster_map::Member {
        replica: base::ReplicaId(replica),
        node: NodeId(node),
        role: Role::Voter,
    });
    let [mut own, mut other] = voters.map(|voter| status(&[(0, voter.replica.0)]));
    let (leader, follower) = (&mut own.replicas[0], &mut other.replicas[0]);
    (leader.leads, leader.membership) = (true, Some(Membership::new(voters)));
    (leader.applied, leader.digest) = (end, digest);
    (follower.applied, follower.digest) = (applied, digest.filter(|_| has_digest));
    member.receive_status(&other);
    member.receive(ControlInput::Status(own));
    member.orders();
    member.actions.clear();
    let (ticket, command) = (Ticket(1), AdminCommand::Verify(vec![AFTER]));
    member.receive(ControlInput::Admin { ticket, command });
    let progress = member.actions.iter().find_map(|action| match action {
        Action::Shard {
            shard: META,
            order: ShardOrder::Check(request),
        } => Some(Progress::Checks(request.after)),
        Action::AdminReply { answer, .. } => {
            let answer: Value = serde_json::from_str(answer.as_ref().unwrap()).unwrap();
            let result = answer["shards"][0]["result"].as_str()?;
            Some(Progress::Done(result.to_owned()))
        }
        _ => None,
    });
    progress.unwrap()
}

fn member() -> Member {
    let mut member = Member::new(1, false);
    member.allocate();
    member.receive_map();
    member
}

#[test]
fn a_check_that_a_replica_skipped_by_snapshot_is_repeated_once() {
    for (has_digest, result) in [(true, "consistent"), (false, "incomplete")] {
        let member = &mut member();
        assert_eq!(verify(member, 20, 0, false), Progress::Checks(AFTER));
        assert_eq!(verify(member, 20, 21, false), Progress::Checks(20));
        assert_eq!(verify(member, 30, 21, false), Progress::Checks(20));
        let done = Progress::Done(result.into());
        assert_eq!(verify(member, 30, 31, has_digest), done);
    }
}

#[test]
fn a_check_is_not_repeated_for_a_replica_that_does_not_catch_up() {
    let member = &mut member();
    let mut seconds = (0..40).map(|_| verify(member, 20, 0, false));
    let end = seconds.find(|progress| *progress != Progress::Checks(AFTER));
    assert_eq!(end, Some(Progress::Done("incomplete".into())));
}
