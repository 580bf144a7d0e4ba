//! A shard's protocol responses to a coordinator. They are encoded as replies, in forms that only this module knows.

use base::Timestamp;
use command_spec::argument::owned;
use command_spec::{Command, Halt, Reply};
use keyspace::TransactionId;

use super::protocol::{self, AWAIT, COMMIT, HOLDING, MALFORMED, RESOLVE};

/// The outcome of a step of [two-phase commit](protocol), or of a [handover](super::handover).
#[derive(Debug, PartialEq)]
pub enum Outcome {
    /// The vote to commit, with the shard's time. For `DECIDE`, it holds the transaction's time and the replies to its commands on that
    /// shard.
    Yes(Timestamp, Vec<Reply<'static>>),
    /// A key is locked or has changed.
    Conflict,
    /// The transaction's epoch is too old, because recovery has aborted a transaction here since. The shard accepts only ids with at least
    /// this epoch.
    Stale(u64),
    /// The locks that the transaction queued for have timed out.
    Expired,
    /// A key with a shared lock expires by the transaction's time; see [`Terms::expires_at`](protocol::Terms::expires_at).
    Expiring,
    /// A watched key has changed.
    Watched,
    /// [`COMMIT`] has run the staged commands, which gave these replies.
    Applied(Vec<Reply<'static>>),
    /// [`RESOLVE`] has found a commit at that time.
    Committed(Timestamp),
    /// [`COMMIT`] or [`RESOLVE`] has not found the transaction.
    Absent,
    /// The transaction that [`AWAIT`] waits for is gone, or has its locks if the request accepts that too. Holds the shard's time.
    Ready(Timestamp),
    /// The transaction that [`AWAIT`] waits for still holds or awaits its locks.
    Pending,
    /// The reply of [`HOLDING`]: transactions that hold or await locks on the shard.
    Holders(Vec<TransactionId>),
    /// The step must be sent again.
    Halted(Halt),
    /// The error for the client.
    Refused(Reply<'static>),
}

impl Outcome {
    /// Encodes the outcome as a reply.
    pub fn reply(self) -> Reply<'static> {
        let integer = |time: Timestamp| Reply::Integer(time.millis().cast_signed());
        match self {
            Outcome::Yes(time, mut replies) => {
                replies.push(integer(time));
                Reply::Array(replies)
            }
            Outcome::Conflict | Outcome::Absent => Reply::Null,
            Outcome::Stale(epoch) => Reply::Integer(epoch.cast_signed()),
            Outcome::Expired => Reply::Boolean(false),
            Outcome::Expiring => Reply::Ok,
            Outcome::Watched => Reply::NullArray,
            Outcome::Applied(replies) => Reply::Array(replies),
            Outcome::Committed(time) | Outcome::Ready(time) => integer(time),
            Outcome::Pending => Reply::Queued,
            Outcome::Holders(ids) => owned(protocol::ids_argument(ids)),
            Outcome::Halted(halt) => halt.reply(),
            Outcome::Refused(refusal) => refusal,
        }
    }

    /// Decodes the reply to the command `step`.
    pub fn of(step: &Command, reply: Reply<'static>) -> Outcome {
        let is = |other: &Command| step.id == other.id;
        let time = |millis: i64| Timestamp::from_millis(millis.cast_unsigned());
        match reply {
            Reply::Array(replies) if is(&COMMIT) => Outcome::Applied(replies),
            Reply::Integer(at) if is(&RESOLVE) => Outcome::Committed(time(at)),
            Reply::Null if is(&COMMIT) || is(&RESOLVE) => Outcome::Absent,
            Reply::Integer(now) if is(&AWAIT) => Outcome::Ready(time(now)),
            Reply::Queued if is(&AWAIT) => Outcome::Pending,
            Reply::Bulk(ids) if is(&HOLDING) => Outcome::Holders(protocol::ids(&ids).collect()),
            Reply::Array(mut replies) => match replies.pop() {
                Some(Reply::Integer(at)) => Outcome::Yes(time(at), replies),
                _ => Outcome::Refused(MALFORMED),
            },
            Reply::Null => Outcome::Conflict,
            Reply::Integer(epoch) => Outcome::Stale(epoch.cast_unsigned()),
            Reply::Boolean(_) => Outcome::Expired,
            Reply::Ok => Outcome::Expiring,
            Reply::NullArray => Outcome::Watched,
            other => Halt::of(&other).map_or(Outcome::Refused(other), Outcome::Halted),
        }
    }

    /// Whether these are the replies to a pending [`AWAIT`]. A leader then holds the request for a while and retries it, instead of
    /// replying at once.
    pub fn is_pending(replies: &[Reply<'_>]) -> bool {
        matches!(replies, [Reply::Queued])
    }
}

#[cfg(test)]
mod tests {

    use base::ShardId;

    use super::protocol::PREPARE;
    use super::*;

    /// Nodes of released formats send and expect these forms.
    #[test]
    fn each_outcome_has_its_released_form() {
        let (at, seven) = (Timestamp::from_millis(7), Reply::Integer(7));
        let id = TransactionId {
            nonce: 1,
            home: ShardId(2),
            epoch: 3,
        };
        let encoded = owned(protocol::ids_argument([id]));
        let yes = Reply::Array(vec![Reply::Ok, seven.clone()]);
        let forms = [
            (&PREPARE, Outcome::Yes(at, vec![Reply::Ok]), yes),
            (&PREPARE, Outcome::Conflict, Reply::Null),
            (&PREPARE, Outcome::Stale(7), seven.clone()),
            (&PREPARE, Outcome::Expired, Reply::Boolean(false)),
            (&PREPARE, Outcome::Expiring, Reply::Ok),
            (&PREPARE, Outcome::Watched, Reply::NullArray),
            (&PREPARE, Outcome::Refused(MALFORMED), MALFORMED),
            (&PREPARE, Outcome::Halted(Halt::Again), Halt::Again.reply()),
            (
                &COMMIT,
                Outcome::Applied(vec![seven.clone()]),
                Reply::Array(vec![seven.clone()]),
            ),
            (&COMMIT, Outcome::Absent, Reply::Null),
            (&RESOLVE, Outcome::Committed(at), seven.clone()),
            (&RESOLVE, Outcome::Absent, Reply::Null),
            (&AWAIT, Outcome::Ready(at), seven),
            (&AWAIT, Outcome::Pending, Reply::Queued),
            (&HOLDING, Outcome::Holders(vec![id]), encoded),
        ];
        for (step, outcome, reply) in forms {
            assert_eq!(Outcome::of(step, reply.clone()), outcome);
            assert_eq!(outcome.reply(), reply);
        }
    }
}
