//! What is pushed to a queue goes to one of those who wait there, once; nobody waits while something lies there; and
//! nothing is taken for who has hung up.
//!
//! The log tells what was taken in the end, the clients what they got.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::replay::Executed;
use super::{Invariant, Violation, violated};
use crate::history::{Call, History, Outcome};
use crate::op::{Answer, OTHER_QUEUE, Op};
use crate::workload::PREFIX;

/// Once nothing goes wrong, a value reaches who waits for it within this time; and what was under way when a client
/// hung up is over.
const SOON: Duration = Duration::from_secs(1);

type Value = Vec<u8>;

/// What the log says of the queues.
#[derive(Default)]
struct Taken {
    /// What was taken.
    taken: BTreeSet<Value>,
    /// What was not.
    left: BTreeSet<Value>,
}

/// `quiet` is since when nothing goes wrong.
pub(super) fn check(
    history: &History,
    executed: &[Executed],
    quiet: Duration,
) -> Result<(), Violation> {
    let pops = || {
        let calls = history.calls.iter();
        calls.filter(|call| call.op.waits().is_some())
    };
    if pops().next().is_none() {
        return Ok(());
    }
    let Taken { taken, left } = taken(executed);
    let pushes: BTreeMap<Value, &Call> = history
        .calls
        .iter()
        .filter_map(|call| match call.op {
            Op::Push(value) => Some((value.to_string().into_bytes(), call)),
            _ => None,
        })
        .collect();
    let mut delivered = BTreeSet::new();
    for call in pops() {
        if let Outcome::Answered(_, Answer::Value(value)) = &call.outcome
            && !(taken.contains(value) && delivered.insert(value.clone()))
        {
            return broken(format!("{} was given to two, or to nobody", text(value)));
        }
    }
    for (call, answer) in &history.too_late {
        let Answer::Value(value) = answer else {
            continue;
        };
        delivered.insert(value.clone());
        let hung_up = history.hung_up.get(call);
        if let Some(at) = hung_up
            && pushes[value].called > history.heard(*at, SOON)
        {
            return broken(format!(
                "{} was taken for a client that had hung up at {:.4}",
                text(value),
                at.as_secs_f64()
            ));
        }
    }
    let lost = taken.difference(&delivered).count();
    let unknown = pops()
        .filter(|call| call.outcome == Outcome::Unknown)
        .count();
    if lost > unknown {
        return broken(format!(
            "{lost} values were taken and reached nobody, and {unknown} calls ended without an answer"
        ));
    }
    for value in &left {
        let push = pushes[value];
        let Some(pushed) = push.returned() else {
            continue;
        };
        let missed = pops().find(|pop| {
            let looks_there = push.key == pop.key
                || push.key == OTHER_QUEUE && matches!(pop.op, Op::PopEither(_));
            let Outcome::Answered(returned, Answer::Nil) = pop.outcome else {
                return false;
            };
            let lay_there = pop.called > pushed;
            let came_in_time = pop.called > quiet && returned > pushed + SOON;
            looks_there && (lay_there || came_in_time)
        });
        if let Some(pop) = missed {
            return broken(format!(
                "{} was there from {:.4} on, and who waited from {:.4} on got nothing",
                text(value),
                pushed.as_secs_f64(),
                pop.called.as_secs_f64()
            ));
        }
    }
    Ok(())
}

fn broken(text: String) -> Result<(), Violation> {
    violated(Invariant::Queues, text)
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

fn taken(executed: &[Executed]) -> Taken {
    let mut all = Taken::default();
    let is_other = |word: &Vec<u8>| word.starts_with(PREFIX.as_bytes());
    for Executed { words, reply, .. } in executed {
        match &words[0][..] {
            _ if words.iter().any(is_other) => {}
            b"rpush" => {
                all.left.insert(words[2].clone());
            }
            b"blpop" | b"take" => {
                if let Some(Answer::Value(value)) = Answer::of(reply) {
                    all.left.remove(&value);
                    all.taken.insert(value);
                }
            }
            _ => {}
        }
    }
    all
}
