//! Repeating a wish until the cluster says that it is done.

use std::io::Write;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{Asker, Ended, NodeToAsk, interrupt, is_silence};
use crate::progress::Status;

/// Between two times that a wish is told.
pub(super) const INTERVAL: Duration = Duration::from_millis(500);
/// A node that was reached once may be away for so many times in a row: it may be the one that is removed, or the
/// cluster elects a leader.
pub(super) const FAILURES: u32 = 20;

/// A first request is retried this often without a leader, which outlasts a leadership transfer or an election.
const LEADERLESS_RETRIES: u32 = 3;

/// What becomes of a wish when nobody repeats it.
fn afterwards(words: &[&str]) -> &'static str {
    match words {
        ["NODE" | "REPLICAS", ..] => {
            "the operation continues in the background; `piccolo status` shows its progress"
        }
        _ => {
            "the cluster will finish the current step; run the same command again to complete the operation"
        }
    }
}

/// How far a wish is.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    done: bool,
    /// For people.
    text: String,
    /// The id of the node that a wish about a node is about.
    node: Option<String>,
}

impl Answer {
    /// Reads an answer: `done`, and more that depends on the wish.
    fn read(json: &str, words: &[&str]) -> Result<Answer> {
        let value: Value = serde_json::from_str(json).context("the node's reply is not JSON")?;
        let done = value["done"].as_bool();
        let done = done.context("the node's reply has no completion status")?;
        Ok(Answer {
            done,
            text: told(&value, words, done),
            node: value["node"].as_str().map(str::to_owned),
        })
    }
}

fn told(answer: &Value, words: &[&str], done: bool) -> String {
    let name = answer["name"].as_str().or(answer["node"].as_str());
    let name = name.unwrap_or_else(|| words.get(2).copied().unwrap_or_default());
    let left = |field: &str| {
        answer[field]
            .as_u64()
            .map_or_else(|| "?".to_owned(), |left| left.to_string())
    };
    match (words, done) {
        (["NODE", "REMOVE", ..], true) => format!("node {name} has left the cluster"),
        (["NODE", "REMOVE", ..], false) => format!(
            "node {name} is leaving; replicas to move: {}, shards led: {}",
            left("remaining_replicas"),
            left("remaining_leaders")
        ),
        (["NODE", "DRAIN", ..], true) => {
            format!("node {name} is drained: it leads no shard and gets no new replicas")
        }
        (["NODE", "DRAIN", ..], false) => format!(
            "node {name} is draining; shards still led: {}{}",
            left("remaining_leaders"),
            stuck(answer)
        ),
        (["NODE", ..], true) => format!("node {name} may lead shards and get replicas again"),
        (["NODE", ..], false) => format!("node {name} is being undrained"),
        (["SHARD", "MOVE", shard, from, to], true) => {
            format!("the replica of shard {shard} moved from {from} to {to}")
        }
        (["SHARD", "MOVE", shard, ..], false) => {
            format!(
                "shard {shard}: {}",
                answer["step"].as_str().unwrap_or("in progress")
            )
        }
        (["SHARD", "LEAD", shard, node], true) => format!("shard {shard} is led by {node}"),
        (["SHARD", "LEAD", shard, node], false) => format!(
            "shard {shard} is still led by {}; transferring leadership to {node}",
            answer["leader_name"].as_str().unwrap_or("another node")
        ),
        (["REPLICAS", count], _) => super::replicas::describe(answer, count, done),
        _ => "in progress".to_owned(),
    }
}

/// Why a drain does not go on.
fn stuck(answer: &Value) -> String {
    let shards = answer["stuck"].as_array().into_iter().flatten();
    let shards: Vec<String> = shards.map(Value::to_string).collect();
    match shards.join(", ") {
        none if none.is_empty() => none,
        shards => format!(
            "; no other node can lead shard {shards} now: its other replicas are on nodes that are down, draining \
             or leaving"
        ),
    }
}

/// Tells the wish until it is done. The answers go to `out`: the last one as it is for `--json`, else those whose text
/// is new, each on a line; on a terminal what is under way is a line on standard error that is written anew.
pub(super) fn repeat(node: &NodeToAsk, words: &[&str], out: &mut dyn Write) -> Result<Ended> {
    let mut asker = Asker::new(node)?;
    // Another node may come to the name of one that is to leave, and is not meant.
    let mut id: Option<String> = None;
    let mut progress = Status::every(Duration::ZERO);
    let mut failures = 0;
    let mut answered = false;
    loop {
        let mut asked = words.to_vec();
        if let Some(id) = &id {
            asked[2] = id;
        }
        let answer = match asker.ask_any(&asked) {
            Ok(json) => {
                let is_first = !std::mem::replace(&mut answered, true);
                failures = 0;
                let answer = Answer::read(&json, words)?;
                if answer.done {
                    progress.clear();
                    let text = if node.json {
                        json.trim_end()
                    } else {
                        answer.text.as_str()
                    };
                    writeln!(out, "{text}")?;
                    return Ok(Ended::Well);
                }
                if is_first {
                    // The node that is asked may be the one that leaves.
                    asker.learn_others();
                }
                if let ["NODE", ..] = words {
                    id = answer.node;
                }
                answer.text
            }
            Err(error)
                if failures < FAILURES && may_pass(&error, answered)
                    || failures < LEADERLESS_RETRIES
                        && error.to_string().contains(": CLUSTERDOWN ") =>
            {
                failures += 1;
                format!("retrying: {error:#}")
            }
            Err(error) => {
                progress.clear();
                return Err(error);
            }
        };
        if !progress.has_started() {
            interrupt::say(afterwards(words).to_owned())?;
        }
        progress.show(&answer);
        thread::sleep(INTERVAL);
    }
}

/// Whether to ask again after such an error. A node that has answered before may be away or have no leader for the
/// moment; one that never has is told at once, unless it asks for patience itself.
pub(super) fn may_pass(error: &anyhow::Error, answered: bool) -> bool {
    let text = error.to_string();
    let word = |word: &str| text.contains(&format!(": {word} "));
    word("TRYAGAIN") || answered && (is_silence(error) || word("CLUSTERDOWN") || word("UNCERTAIN"))
}
