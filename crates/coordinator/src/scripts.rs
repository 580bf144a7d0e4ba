//! SCRIPT KILL, FUNCTION KILL and FUNCTION STATS: a script may run at any shard, so all leaders are asked.

use std::collections::BTreeMap;

use base::ShardId;
use engine::Reply;
use engine::watch::{ASK, NOTBUSY, Question};

use crate::futures::join_all;
use crate::host::{Host, call};

/// Asks all shards, and merges their answers. Returns `None` for FUNCTION STATS while no function is running long: shard 0 then answers as
/// usual.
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
        // A script that moves between shards is identified by its `seed`. Each shard that it has visited gives a verdict: `OK` if it may be
        // killed, or an error, as when it has written there. Any error overrides `OK`.
        for (seed, verdict) in each {
            if let Reply::Integer(seed) = seed
                && (verdict.is_error() || !verdicts.contains_key(&seed))
            {
                verdicts.insert(seed, verdict);
            }
        }
    }
    // The shard at which a script is running now knows of its latest writes, but its `UNKILLABLE` names no seed. It could concern any of
    // the scripts, so kill none.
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
    // If no shard has succeeded, return the first answer, which best explains why no script was killed. The error of a leaderless shard
    // arrives last.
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
