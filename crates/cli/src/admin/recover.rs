//! `piccolo recover`: shows what restoring the lost quorums would cost, asks, and repeats the command until it is done.

use std::io::{self, IsTerminal, Write};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use base::Timestamp;
use clap::Args;
use status::Recovery;

use super::wish::{INTERVAL, may_pass};
use super::{Asker, Ended, NodeToAsk, interrupt};
use crate::backup::shown;
use crate::progress::Status;

/// How often in a row a node may be unable to answer. It outlasts the restart of a survivor.
const FAILURES: u32 = 120;
/// A survivor may first need a snapshot.
const STALLED: Duration = Duration::from_secs(600);

/// `piccolo recover`.
#[derive(Args, Clone, Debug)]
pub struct RecoverArgs {
    /// Print the plan and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Give up the keys of a shard that has lost all replicas during a resize; may be repeated
    #[arg(long, value_name = "SHARD")]
    abandon: Vec<u32>,
    #[command(flatten)]
    node: NodeToAsk,
}

/// Restores the quorums from the surviving replicas, and removes the nodes that are down.
///
/// # Errors
/// The node cannot be reached, the cluster cannot be recovered in place, or the operator does not confirm.
pub fn recover(args: &RecoverArgs, out: &mut dyn Write) -> Result<Ended> {
    let (asker, mut progress) = (Asker::new(&args.node)?, Status::every(Duration::ZERO));
    let shards = Vec::from_iter(args.abandon.iter().map(u32::to_string));
    let mut abandon = Vec::from_iter(shards.first().map(|_| "ABANDON"));
    abandon.extend(shards.iter().map(String::as_str));
    let mut plan = ask(
        &asker,
        &[&["RECOVER"], &abandon[..]].concat(),
        &mut progress,
    )?;
    progress.clear();
    let (text, is_needed) = (describe(&plan), !plan.done);
    match args.node.json {
        true => eprint!("{text}"),
        false => write!(out, "{text}")?,
    }
    if is_needed && !args.dry_run {
        if !args.yes {
            confirm()?;
        }
        interrupt::say("the recovery may be incomplete; run the same command again".into())?;
        let mut words = vec!["RECOVER", "CONFIRM"];
        words.extend(plan.lost.iter().map(|node| node.id.as_str()));
        words.extend(abandon);
        let outcome = repeat(&asker, &words, &mut progress);
        progress.clear();
        let last = outcome?;
        (plan.missing_slots, plan.outdated_slots) = (last.missing_slots, last.outdated_slots);
        plan.done = true;
        if !args.node.json {
            writeln!(
                out,
                "every shard has a quorum again; `piccolo status` shows the missing replicas being rebuilt"
            )?;
        }
    }
    let losses = describe_losses(&plan);
    if args.node.json {
        writeln!(out, "{}", serde_json::json!(plan))?;
    } else if plan.done {
        write!(out, "{losses}")?;
    }
    Ok(match !args.dry_run && !losses.is_empty() {
        true => Ended::NotOk,
        false => Ended::Well,
    })
}

fn describe_losses(plan: &Recovery) -> String {
    let lists = [
        (
            "No shard had these keys at the last recovery, so they are lost",
            &plan.missing_slots,
        ),
        (
            "Only a former owner had these keys at the last recovery, so they are as before their move",
            &plan.outdated_slots,
        ),
    ];
    let lists = lists.into_iter().filter(|(_, slots)| !slots.is_empty());
    lists.fold(String::new(), |text, (title, slots)| {
        format!("{text}{title}:\n  {}\n", slots.join("\n  "))
    })
}

fn repeat(asker: &Asker, words: &[&str], progress: &mut Status) -> Result<Recovery> {
    let (mut pending, mut since) = (Vec::new(), Instant::now());
    loop {
        let answer = ask(asker, words, progress)?;
        if answer.done {
            return Ok(answer);
        }
        let shards = Vec::from_iter(answer.shards.iter().map(|it| it.shard.to_string()));
        if shards != pending {
            (pending, since) = (shards, Instant::now());
        }
        let text = match pending.join(", ") {
            none if none.is_empty() => {
                "removing the lost replicas, and settling transactions and slots".to_owned()
            }
            shards => format!("shards without a leader: {shards}"),
        };
        if since.elapsed() > STALLED {
            bail!(
                "no progress for 10 minutes ({text}); check `piccolo status` and the nodes' logs, and run the command again"
            );
        }
        progress.show(&text);
        thread::sleep(INTERVAL);
    }
}

fn ask(asker: &Asker, words: &[&str], progress: &mut Status) -> Result<Recovery> {
    let mut failures = 0;
    loop {
        failures += 1;
        match asker.ask(words) {
            Ok(json) => return serde_json::from_str(&json).context("the node's reply is not JSON"),
            Err(error) if failures < FAILURES && may_pass(&error, words.contains(&"CONFIRM")) => {
                let error = format!("{error:#}");
                let reason = error.split_once("TRYAGAIN ").map_or(&*error, |it| it.1);
                progress.show(&format!("waiting: {reason}"));
                thread::sleep(INTERVAL);
            }
            Err(error) => {
                progress.clear();
                return Err(error);
            }
        }
    }
}

fn describe(plan: &Recovery) -> String {
    if plan.done {
        return "every shard has a quorum: there is nothing to recover\n".into();
    }
    if plan.shards.is_empty() && plan.empty_shards.is_empty() && plan.lost.is_empty() {
        return "every shard has a quorum, but the last recovery has not finished\n".into();
    }
    let mut text = String::from(
        "These shards have no quorum. Each continues from its newest surviving replica, and loses any later writes:\n",
    );
    for shard in &plan.shards {
        let time = shard.last_write_ms.map(Timestamp::from_millis).map(shown);
        let time = time.map_or("no writes".into(), |it| format!("last write at {it}"));
        let (number, name, last) = (shard.shard, &shard.name, shard.last);
        text += &format!("  shard {number}: on {name}, log index {last}, {time}\n");
    }
    for number in &plan.empty_shards {
        text += &format!("  shard {number}: no replica is left, so it loses all its keys\n");
    }
    if plan.resized {
        text += "Keys that a resize moved to these shards after those times are lost too, however old they are. Their slots are listed at the end.\n";
    }
    text += "A transaction across shards that was among those writes may remain in part.\n";
    if let Some(url) = &plan.backup_url {
        text += &format!(
            "The backup may have later writes: compare these times with its newest point now (`piccolo backup list {url}`).\n"
        );
    }
    if !plan.lost.is_empty() {
        text += "These nodes are down, and are removed for good. If one can be started with its data, do that instead:\n";
    }
    for node in &plan.lost {
        text += &format!("  {} ({}, {})\n", node.name, node.address, node.id);
    }
    text
}

fn confirm() -> Result<()> {
    if !io::stdin().is_terminal() {
        bail!("nothing was changed; to proceed without a terminal, pass --yes");
    }
    eprint!("Type yes to proceed: ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    if answer.trim() != "yes" {
        bail!("nothing was changed");
    }
    Ok(())
}
