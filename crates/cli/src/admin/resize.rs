//! `piccolo shard resize`: requests a resize until the cluster has accepted it, then follows it in the status.

use std::collections::BTreeSet;
use std::io::Write;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::de::DeserializeOwned;
use serde_json::Value;
use status::{Resize, Status};

use super::table::Table;
use super::wish::{FAILURES, may_pass};
use super::{Asker, Ended, NodeToAsk, interrupt};
use crate::bench::thousands;
use crate::progress::{Progress, note};
use crate::tally::size;

const INTERVAL: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_millis(500);
const CONTINUES: &str =
    "the resize continues in the background; `piccolo status` shows its progress";

pub(super) fn resize(
    node: &NodeToAsk,
    shards: u32,
    dry_run: bool,
    out: &mut dyn Write,
) -> Result<Ended> {
    let count = shards.to_string();
    let mut words = vec!["SHARD", "RESIZE", &count];
    words.extend(dry_run.then_some("DRYRUN"));
    let (plan, is_needless) = run(node, &words, dry_run)?;
    if node.json {
        writeln!(out, "{plan}")?;
    } else if is_needless {
        let shards = counted(shards.into());
        writeln!(out, "the cluster has {shards} of about equal size already")?;
    } else if dry_run {
        write_plan(&plan, out)?;
    } else {
        writeln!(out, "the cluster has {} now", counted(shards.into()))?;
    }
    Ok(Ended::Well)
}

/// Sends a request that starts a resize, and waits for its end. Returns the plan, and whether there was nothing to do.
pub(super) fn run(node: &NodeToAsk, words: &[&str], dry_run: bool) -> Result<(Value, bool)> {
    let mut asker = Asker::new(node)?;
    let before = if dry_run { None } else { read_status(&asker) };
    let mut plan: Value = ask(&asker, words, false)?;
    let is_needless = plan["done"] == true;
    if !dry_run && !is_needless {
        interrupt::say(CONTINUES.to_owned())?;
        note(&summary(&plan));
        omissions(&plan).for_each(|line| note(&line));
        asker.learn_others();
        let mut answer = plan.clone();
        let before = before.filter(|before| plan["shards"] != target(before));
        while answer["accepted"] != true && answer["done"] != true {
            thread::sleep(INTERVAL);
            // Once the target has changed, a repeated request could replace a later one.
            if let Some(epoch) = before.as_ref().and_then(|it| changed_at(&asker, it)) {
                answer["epoch"] = epoch.into();
                break;
            }
            answer = ask(&asker, words, true)?;
        }
        follow(
            &asker,
            number(&answer["shards"]).try_into()?,
            number(&answer["epoch"]),
        )?;
        (plan["accepted"], plan["done"]) = (true.into(), true.into());
    }
    Ok((plan, is_needless))
}

fn read_status(asker: &Asker) -> Option<Status> {
    serde_json::from_str(&asker.ask_any(&["STATUS"]).ok()?).ok()
}

/// The number of shards that the cluster has, or is being resized to.
fn target(status: &Status) -> u32 {
    let target = status.resize.as_ref().map(|resize| resize.shards);
    target.or(status.cluster.shards).unwrap_or(0)
}

/// The current epoch, if the target differs from that of `before`.
fn changed_at(asker: &Asker, before: &Status) -> Option<u64> {
    let now = read_status(asker)?;
    let is_newer = before.cluster.shards.is_some() && now.cluster.epoch > before.cluster.epoch;
    (is_newer && target(&now) != target(before)).then_some(now.cluster.epoch)
}

pub(super) fn ask<T: DeserializeOwned>(
    asker: &Asker,
    words: &[&str],
    has_answered: bool,
) -> Result<T> {
    let mut failures = 0;
    loop {
        match asker.ask_any(words) {
            Ok(json) => return serde_json::from_str(&json).context("the node's reply is not JSON"),
            Err(error) if failures < FAILURES && may_pass(&error, has_answered) => failures += 1,
            Err(error) => return Err(error),
        }
        thread::sleep(RETRY);
    }
}

/// Shows the progress until the resize has ended. Maps before `epoch` lack it.
fn follow(asker: &Asker, shards: u32, epoch: u64) -> Result<()> {
    let (mut bar, mut family_moves) = (None, 0);
    loop {
        let status: Status = ask(asker, &["STATUS"], true).context(CONTINUES)?;
        if status.cluster.epoch >= epoch {
            let target = target(&status);
            if target != shards {
                let target = counted(target.into());
                bail!("another request has changed the target to {target}");
            }
            let Some(resize) = &status.resize else {
                return Ok(());
            };
            let bar = bar.get_or_insert_with(|| Progress::new(100));
            family_moves = resize.family_moves_left.max(family_moves);
            bar.read(percent(resize, family_moves));
            bar.show_text(|_| progress(resize));
        }
        thread::sleep(INTERVAL);
    }
}

/// By bytes, by slots, or by the moves of families out of so many, whichever is least far: a few keys say little about the work.
fn percent(resize: &Resize, family_moves: u64) -> u64 {
    let share = |done: u64, all: u64| (100 * done).checked_div(all).unwrap_or(100);
    let of_slots = share(resize.slots_moved.into(), resize.slots.into());
    let of_families = share(family_moves - resize.family_moves_left, family_moves);
    (share(resize.bytes_moved, resize.bytes).min(of_slots)).min(of_families)
}

fn progress(resize: &Resize) -> String {
    let waiting = resize.waiting.as_ref();
    let families = match resize.family_moves_left {
        0 => String::new(),
        count => format!("; moves of families left: {}", thousands(count)),
    };
    let slots = match resize.slots {
        0 => String::new(),
        all => format!(
            "{} of {} slots, ",
            thousands(resize.slots_moved.into()),
            thousands(all.into())
        ),
    };
    format!(
        "{}: {slots}{} of {}{families}{}",
        resize.step,
        size(resize.bytes_moved),
        size(resize.bytes),
        waiting.map_or_else(String::new, |why| format!("; waiting: {why}")),
    )
}

/// The line of `piccolo status` about a resize in progress, or one that would help.
pub(super) fn status_line(status: &Status) -> Option<String> {
    if let Some(resize) = &status.resize {
        // The status lacks the number of families that have moved, so they count for the last percent.
        let percent = percent(resize, 100 * resize.family_moves_left);
        let shards = counted(resize.shards.into());
        let progress = progress(resize);
        return Some(format!("resizing to {shards}, {percent} %: {progress}"));
    }
    let shards = status.suggested_shards?;
    Some(format!(
        "some nodes hold no data; `piccolo shard resize {shards}` spreads it over all nodes"
    ))
}

/// The slot ranges of a shard of the status, the first few of them.
pub(super) fn slot_ranges(ranges: &[[u16; 2]]) -> String {
    const SHOWN: usize = 3;
    let shown = ranges.iter().take(SHOWN);
    let shown: Vec<_> = shown.map(|it| range(it[0].into(), it[1].into())).collect();
    match ranges.len() {
        0 => "none".to_owned(),
        1..=SHOWN => shown.join(","),
        count => format!("{} and {} more", shown.join(","), count - SHOWN),
    }
}

fn summary(plan: &Value) -> String {
    let moved = list(&plan["moves"]).filter_map(|it| it["family"].as_str());
    let parts = [
        (number(&plan["slots"]), "slot", "slots"),
        (
            moved.collect::<BTreeSet<_>>().len() as u64,
            "family",
            "families",
        ),
    ];
    let parts = parts.into_iter().filter_map(|(count, one, many)| {
        let noun = if count == 1 { one } else { many };
        (count > 0).then(|| format!("{} {noun}", thousands(count)))
    });
    let moves = match parts.collect::<Vec<_>>().join(" and ").as_str() {
        "" => "no keys move".to_owned(),
        parts => format!(
            "{parts} with about {} to move",
            size(number(&plan["bytes"]))
        ),
    };
    match (number(&plan["shards_before"]), number(&plan["shards"])) {
        (before, after) if before == after => moves,
        (before, after) => format!("from {before} to {}: {moves}", counted(after)),
    }
}

/// The prefixes that a resize does not place as their requests suggest, with the reasons.
fn omissions(plan: &Value) -> impl Iterator<Item = String> {
    let left_out: Vec<String> = list(&plan["left_out"]).map(Value::to_string).collect();
    let left_out = (!left_out.is_empty()).then(|| {
        format!(
            "the cluster has too many families to choose rules for {}; `piccolo family add` with a shorter prefix \
             covers several",
            left_out.join(", ")
        )
    });
    let too_large = list(&plan["too_large"]).map(|it| {
        format!(
            "keys that start with {} are used together, but their {} are more than one shard's share, so they are \
             spread; `piccolo family add` overrides that",
            it["prefix"],
            size(number(&it["bytes"]))
        )
    });
    too_large.chain(left_out)
}

pub(super) fn write_plan(plan: &Value, out: &mut dyn Write) -> Result<()> {
    let bytes = |value: &Value| value.as_u64().map_or_else(|| "-".to_owned(), size);
    writeln!(out, "{}\n", summary(plan))?;
    if super::family::write_families(plan, out)? {
        writeln!(out)?;
    }
    omissions(plan).try_for_each(|line| writeln!(out, "{line}\n"))?;
    let mut moves = Table::new(&["slots", "from shard", "to shard", "data"]);
    for it in list(&plan["moves"]) {
        let (from, to) = (it["from"].to_string(), it["to"].to_string());
        let mut slots = range(number(&it["first"]), number(&it["last"]));
        if let Some(family) = it["family"].as_str() {
            slots = format!("{slots} of {family}");
        }
        moves.add(vec![slots, from, to, bytes(&it["bytes"])]);
    }
    if list(&plan["moves"]).next().is_some() {
        moves.write(out)?;
        writeln!(out)?;
    }
    let mut nodes = Table::new(&[
        "node",
        "data now",
        "data after",
        "data limit",
        "disk needed",
        "disk free",
    ]);
    for it in list(&plan["nodes"]) {
        let name = it["name"].as_str().unwrap_or("?").to_owned();
        let fields = [
            "bytes_before",
            "bytes_after",
            "limit_bytes",
            "disk_needed_bytes",
            "disk_free_bytes",
        ];
        let sizes = fields.map(|field| bytes(&it[field]));
        nodes.add([name].into_iter().chain(sizes).collect());
    }
    nodes.write(out)?;
    writeln!(out, "\ndry run: nothing was changed")?;
    Ok(())
}

fn range(first: u64, last: u64) -> String {
    match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    }
}

fn counted(shards: u64) -> String {
    format!("{shards} shard{}", if shards == 1 { "" } else { "s" })
}

pub(super) fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_status_says_how_far_a_resize_is_and_why_it_waits() {
        let status = json!({"resize": {
            "shards": 6, "slots": 4000, "slots_moved": 1000, "bytes": 4096, "bytes_moved": 2048,
            "step": "moving slots", "waiting": "shard 3 has no leader",
        }});
        let status = serde_json::from_value(status).unwrap();
        assert_eq!(
            status_line(&status).unwrap(),
            "resizing to 6 shards, 25 %: moving slots: 1,000 of 4,000 slots, 2.0 KiB of 4.0 KiB; waiting: shard 3 \
             has no leader"
        );
        assert_eq!(status_line(&Status::default()), None);
    }

    #[test]
    fn a_resize_is_not_complete_while_families_move() {
        let status = json!({"resize": {
            "shards": 4, "slots": 0, "slots_moved": 0, "bytes": 0, "bytes_moved": 0,
            "family_moves_left": 150, "step": "moving slots",
        }});
        let status: Status = serde_json::from_value(status).unwrap();
        assert_eq!(
            status_line(&status).unwrap(),
            "resizing to 4 shards, 99 %: moving slots: 0 B of 0 B; moves of families left: 150"
        );
        assert_eq!(percent(&status.resize.unwrap(), 200), 25);
    }

    #[test]
    fn many_ranges_are_cut_short() {
        let ranges = [[0, 9], [11, 11], [20, 29], [40, 49], [60, 69]];
        assert_eq!(slot_ranges(&ranges), "0-9,11,20-29 and 2 more");
        assert_eq!(slot_ranges(&[]), "none");
    }
}
