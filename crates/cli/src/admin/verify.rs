//! `piccolo verify`: starts a consistency check of all shards and waits for the result.

use std::io::{self, Write};
use std::thread;

use anyhow::{Context, Result};
use status::Verification;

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
    let (answer, json) = answer?;
    let printed = print(
        &answer,
        node.json.then_some(&json),
        &mut io::stdout().lock(),
    );
    // A closed pipe must not turn a mismatch into success.
    if answer
        .shards
        .iter()
        .any(|shard| shard.result != "consistent")
    {
        return Ok(Ended::NotOk);
    }
    printed?;
    Ok(Ended::Well)
}

/// Returns the final reply, and its JSON.
fn poll(asker: &Asker, progress: &mut Status) -> Result<(Verification, String)> {
    let mut after: Vec<String> = Vec::new();
    let mut failures = 0;
    loop {
        let mut words = vec!["VERIFY"];
        words.extend(after.iter().map(String::as_str));
        match asker.ask(&words) {
            Ok(json) => {
                let answer: Verification =
                    serde_json::from_str(&json).context("the node's reply is not JSON")?;
                if answer.done {
                    return Ok((answer, json));
                }
                failures = 0;
                after = answer.after.iter().map(u64::to_string).collect();
                let finished = answer.shards.len();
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

fn print(answer: &Verification, json: Option<&str>, out: &mut impl Write) -> io::Result<()> {
    if let Some(json) = json {
        return writeln!(out, "{json}");
    }
    for shard in &answer.shards {
        writeln!(out, "{}", shard.message)?;
        if shard.result != "consistent" {
            for replica in &shard.replicas {
                let digest = replica.digest.as_deref().unwrap_or("-");
                writeln!(out, "  {digest:16}  {}", replica.name)?;
            }
        }
    }
    Ok(())
}
