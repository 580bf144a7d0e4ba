//! `piccolo verify`: starts a consistency check of all shards and waits for the result.

use std::io::{self, Write};
use std::thread;

use anyhow::{Context, Result};
use serde_json::Value;

use super::status::list;
use super::wish::{FAILURES, INTERVAL, may_pass};
use super::{Asker, Ended, NodeToAsk};
use crate::progress::Status;

/// Prints the result for each shard. [`Ended::NotOk`] unless every replica was checked and all are equal.
///
/// # Errors
/// The node cannot be reached or refuses, or a shard has no leader.
pub fn verify(node: &NodeToAsk) -> Result<Ended> {
    let mut progress = Status::every(std::time::Duration::ZERO);
    let answer = poll(&Asker::new(node)?, &mut progress);
    progress.clear();
    let answer = answer?;
    let printed = print(&answer, node.json, &mut io::stdout().lock());
    // A closed pipe must not turn a mismatch into success.
    if list(&answer["shards"]).any(|shard| shard["result"] != "consistent") {
        return Ok(Ended::NotOk);
    }
    printed?;
    Ok(Ended::Well)
}

fn poll(asker: &Asker, progress: &mut Status) -> Result<Value> {
    let mut after: Vec<String> = Vec::new();
    let mut failures = 0;
    loop {
        let mut words = vec!["VERIFY"];
        words.extend(after.iter().map(String::as_str));
        match asker.ask(&words) {
            Ok(json) => {
                let answer: Value =
                    serde_json::from_str(&json).context("the node's reply is not JSON")?;
                if answer["done"] == true {
                    return Ok(answer);
                }
                failures = 0;
                after = list(&answer["after"]).map(Value::to_string).collect();
                let finished = list(&answer["shards"]).count();
                progress.show(&format!("checked {finished} of {} shards", after.len()));
            }
            Err(error) if failures < FAILURES && may_pass(&error, !after.is_empty()) => {
                failures += 1;
                progress.show(&format!("retrying: {error:#}"));
            }
            Err(error) => return Err(error),
        }
        thread::sleep(INTERVAL);
    }
}

fn print(answer: &Value, json: bool, out: &mut impl Write) -> io::Result<()> {
    if json {
        return writeln!(out, "{answer}");
    }
    for shard in list(&answer["shards"]) {
        writeln!(out, "{}", shard["message"].as_str().unwrap_or_default())?;
        if shard["result"] != "consistent" {
            for replica in list(&shard["replicas"]) {
                let [digest, name] =
                    ["digest", "name"].map(|field| replica[field].as_str().unwrap_or("-"));
                writeln!(out, "  {digest:16}  {name}")?;
            }
        }
    }
    Ok(())
}
