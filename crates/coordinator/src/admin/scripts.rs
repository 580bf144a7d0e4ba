//! SCRIPT KILL, FUNCTION KILL and FUNCTION STATS: a script may run at any shard, so all leaders are asked.

use std::collections::BTreeMap;

use base::ShardId;
use commands::Reply;
use commands::watch::{ASK, NOTBUSY, Question};

use crate::Host;
use crate::host::{call, join_all};

/// The reply to a question. `None` for FUNCTION STATS while no function runs for long: shard 0 answers that as usual.
pub async fn ask(host: &impl Host, question: Question) -> Option<Reply<'static>> {
    let (mut answers, mut verdicts) = (Vec::new(), BTreeMap::new());
    for answer in ask_all(host, question).await {
        let each = match answer {
            Reply::Map(each) if question != Question::Stats => each,
            other => {
                answers.push(other);
                continue;
            }
        };
        // A script that goes from shard to shard has written if any of them has seen that.
        for (seed, verdict) in each {
            if let Reply::Integer(seed) = seed
                && (verdict.is_error() || !verdicts.contains_key(&seed))
            {
                verdicts.insert(seed, verdict);
            }
        }
    }
    // The shard at which a script runs now has seen its latest writes, but does not name it.
    let has_written =
        |it: &Reply<'_>| matches!(it, Reply::Error(text) if text.starts_with("UNKILLABLE"));
    if matches!(question, Question::Kill { force: false, .. }) && answers.iter().any(has_written) {
        verdicts.clear();
    }
    for (seed, verdict) in verdicts {
        match verdict {
            Reply::Ok => answers.extend(ask_all(host, Question::End(seed.cast_unsigned())).await),
            objection => answers.insert(0, objection),
        }
    }
    // Otherwise the first answer tells why a script was not killed, and that of a shard without a leader comes last.
    let succeeded = answers.iter().position(|answer| !answer.is_error());
    let mut answers = answers.into_iter();
    match question {
        Question::Stats => answers.nth(succeeded?),
        _ => answers.nth(succeeded.unwrap_or(0)).or(Some(NOTBUSY)),
    }
}

/// The answers that are not null, in the order of their arrival.
async fn ask_all(host: &impl Host, question: Question) -> Vec<Reply<'static>> {
    let argument = question.encode();
    let args = [&argument[..]];
    let shards = (0..host.routing().shards()).map(ShardId);
    let mut answers = join_all(shards.map(|shard| call(host, shard, &ASK, &args))).await;
    answers.retain(|answer| *answer != Reply::Null);
    answers
}
