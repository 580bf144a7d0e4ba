//! Turns the replies to a [`Work`] into the transactions of a history.

use std::str::FromStr;
use std::time::Duration;

use engine::Reply;

use super::search::UNKNOWN_INDEX;
use super::{BUDGET, Bank, FAILURE, FLOOR, Pool, Via, Work, list};
use crate::op::Failure;
use crate::serializability::{Op, Outcome, Transaction};

/// One connection, from its first command until it is closed.
#[derive(Debug)]
pub struct Dialog {
    /// Unique in a run.
    pub number: u64,
    /// Its client.
    pub client: u32,
    /// When it began.
    pub called: Duration,
    /// The number of commands sent.
    pub sent: usize,
    /// The replies received.
    pub replies: Vec<Reply<'static>>,
    /// When the last of them was received.
    pub returned: Duration,
}

impl Dialog {
    /// Whether a command has a cluster error or no reply, or a search lacks the index that it has just created.
    pub fn has_failed(&self) -> bool {
        let is_failure = |reply| Failure::of(reply).is_some();
        self.replies.len() < self.sent
            || self.replies.iter().any(is_failure)
            || self.replies.get(2) == Some(&UNKNOWN_INDEX)
    }

    /// `None` if a reply is impossible for its command.
    pub fn transactions(&self, work: &Work) -> Option<Vec<Transaction>> {
        let (outcome, reply) = self.result(self.sent - 1);
        let op = match (work, reply) {
            (Work::Table(_) | Work::Fill(_), _) => return Some(Vec::new()),
            (Work::Lists(via, ops), _) => return self.lists(*via, ops),
            (Work::Search(work), _) => {
                return Some(vec![self.transaction(outcome, work.ops(reply)?)]);
            }
            (Work::Rename(..), Some(Reply::Error(text))) if text == "ERR no such key" => None,
            _ if self.replies.iter().any(is_command_error) => return None,
            (Work::Mint(pool, _, token), _) => Some(Op::Mint {
                pool: format!("{pool:?}"),
                token: *token,
            }),
            // A timeout shows that all queues were empty at one moment.
            (Work::Take(_), _) if self.replies == [Reply::NullArray] => {
                let empty = census(Pool::Queues, &Reply::Array(Vec::new()))?;
                let outcome = Outcome::Committed(self.returned.as_micros() as u64);
                return Some(vec![self.transaction(outcome, vec![empty])]);
            }
            (Work::Take(_), reply) => Some(Op::Take {
                pool: format!("{:?}", Pool::Queues),
                token: match reply {
                    None => None,
                    Some(Reply::Array(popped)) => numbers(popped.get(1)?)?.pop(),
                    Some(_) => return None,
                },
            }),
            (Work::Audit(bank), Some(reply)) => Some(Op::Audit {
                balances: numbers(reply)?,
                floor: (*bank == Bank::Guarded).then_some(FLOOR),
            }),
            (Work::Census(pool), Some(reply)) => Some(census(*pool, reply)?),
            (Work::Union, Some(reply)) => Some(census(Pool::Sets, reply)?),
            (Work::Follow, Some(reply)) if self.sent == 2 => Some(Op::Job {
                number: *numbers(&self.replies[0])?.first()?,
                exists: *reply != Reply::Null,
            }),
            _ => None,
        };
        Some(vec![self.transaction(outcome, op.into_iter().collect())])
    }

    /// The outcome of a command, and its reply if it ran.
    fn result(&self, position: usize) -> (Outcome, Option<&Reply<'static>>) {
        let reply = self.replies.get(position);
        match reply.map(|reply| (reply, Failure::of(reply))) {
            None | Some((_, Some(Failure::Uncertain))) => (Outcome::Unknown, None),
            Some((Reply::NullArray, _) | (_, Some(Failure::Refused))) => (Outcome::Aborted, None),
            Some(_) => (Outcome::Committed(self.returned.as_micros() as u64), reply),
        }
    }

    fn transaction(&self, outcome: Outcome, ops: Vec<Op>) -> Transaction {
        Transaction {
            client: self.client,
            pipeline: None,
            called_us: self.called.as_micros() as u64,
            outcome,
            ops,
        }
    }

    fn lists(&self, via: Via, ops: &[(u8, Option<u64>)]) -> Option<Vec<Transaction>> {
        let (mut transactions, mut atomic) = (Vec::new(), Vec::new());
        let (mut ops, mut observed) = (ops.to_vec(), Vec::new());
        match via {
            Via::Pipeline | Via::ScriptPipeline => {}
            Via::Watch => atomic.extend(ops.extract_if(.., |(_, value)| value.is_some())),
            _ => atomic.append(&mut ops),
        }
        for (op, position) in ops.iter().zip(usize::from(via == Via::Watch)..) {
            let (outcome, reply) = self.result(position);
            let ops = Vec::from_iter(list_op(*op, reply)?);
            // EXEC succeeds only if the watched reads are still current, so they are also a part of it.
            observed.extend(ops.clone());
            transactions.push(Transaction {
                pipeline: Some(self.number),
                ..self.transaction(outcome, ops)
            });
        }
        if matches!(via, Via::Pipeline | Via::ScriptPipeline)
            || via == Via::Watch && self.sent == 1 + ops.len()
        {
            return Some(transactions);
        }
        let (mut outcome, reply) = self.result(self.sent - 1);
        let replies = match (via, reply) {
            (_, None) => &[][..],
            (Via::FailingScript, Some(Reply::Error(text))) if text.starts_with(FAILURE) => &[],
            (Via::GreedyScript, Some(Reply::Error(text))) if text.contains(BUDGET) => {
                outcome = Outcome::Aborted;
                &[]
            }
            (Via::FailingScript | Via::GreedyScript, _) => return None,
            (_, Some(Reply::Array(replies))) if replies.len() == atomic.len() => replies,
            _ => return None,
        };
        for (position, op) in atomic.iter().enumerate() {
            observed.extend(list_op(*op, replies.get(position))?);
        }
        transactions.push(self.transaction(outcome, observed));
        Some(transactions)
    }
}

fn is_command_error(reply: &Reply<'_>) -> bool {
    match reply {
        Reply::Array(replies) => replies.iter().any(Reply::is_error),
        reply => reply.is_error() && Failure::of(reply).is_none(),
    }
}

/// The inner option is empty for a read without a result.
#[allow(clippy::option_option, reason = "the outer one is for `?`")]
fn list_op((number, value): (u8, Option<u64>), reply: Option<&Reply<'_>>) -> Option<Option<Op>> {
    let key = list(number);
    let (value, length) = match (value, reply) {
        (None, None) => return Some(None),
        (None, Some(reply @ Reply::Array(_))) => {
            let values = numbers(reply)?;
            return Some(Some(Op::Read { key, values }));
        }
        (Some(value), None) => (value, None),
        (Some(value), Some(Reply::Integer(length))) => (value, Some(*length as usize)),
        _ => return None,
    };
    Some(Some(Op::Append { key, value, length }))
}

fn census(pool: Pool, reply: &Reply<'_>) -> Option<Op> {
    Some(Op::Census {
        pool: format!("{pool:?}"),
        tokens: numbers(reply)?,
    })
}

/// All numbers in a reply, at any depth. A missing key counts as zero.
fn numbers<T: FromStr + Default>(reply: &Reply<'_>) -> Option<Vec<T>> {
    match reply {
        Reply::Null => Some(vec![T::default()]),
        Reply::Bulk(text) => Some(vec![str::from_utf8(text).ok()?.parse().ok()?]),
        Reply::Array(replies) | Reply::Set(replies) => {
            let nested: Option<Vec<_>> = replies.iter().map(numbers).collect();
            Some(nested?.into_iter().flatten().collect())
        }
        _ => None,
    }
}
