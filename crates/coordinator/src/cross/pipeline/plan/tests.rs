//! Checks the plans in `stories.txt`. `GOLDEN_UPDATE=1` rewrites them.

use std::fmt::Write;
use std::time::Duration;

use base::{Db, Format};
use engine::cross::batch::Verdict;

use super::*;
use crate::cross::pipeline::contention::Load;

/// The state before a story's first step.
#[derive(Default)]
struct Given {
    client: Client,
    history: History,
    load: Load,
    silent: Silence,
}

impl Given {
    fn add(&mut self, fact: &str) {
        let (history, shard) = (&mut self.history, ShardId(0));
        match fact {
            "the connection is READONLY" => self.client.stale = true,
            "the connection is NO-TOUCH" => self.client.no_touch = true,
            "a write has met a full disk" => history.is_disk_full = true,
            "shard 0 does not answer batches" => self.silent.set(shard, true),
            "shard 0 has asked for a trial" => history.retry = Some(Retry::Trial(shard)),
            "shard 0 has asked for two commands" => history.retry = Some(Retry::First(shard, 2)),
            "the script has needed another shard" => history.retry = Some(Retry::Transaction),
            "the request has waited for a lock" => history.contention.on_lock_wait(),
            "a batch has met a conflict" => {
                history.contention.on_verdict(Verdict::Conflict, false);
            }
            "the arbiter has been tried" => history.contention.on_arbiter_try(self.load.now),
            "the shared queue has not helped" => history.contention.leave_arbiter(),
            "a stretch has lost" => history.contention.on_stretch_lost(self.load.now),
            "a second has passed" => self.load.now += Duration::from_secs(1),
            _ => panic!("unknown fact: {fact}"),
        }
    }
}

/// Appends the log encoding of a line, which may be `MULTI; …; EXEC`.
fn encode(line: &str, out: &mut Vec<u8>) {
    if let Some(queued) = (line.strip_prefix("MULTI; ")).and_then(|it| it.strip_suffix("; EXEC")) {
        let mut bytes = Vec::new();
        queued.split("; ").for_each(|it| encode(it, &mut bytes));
        return engine::log::encode(out, EXEC.id, Db::default(), &[b"", &bytes]);
    }
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    let command = match words[0] {
        b"WATCH" => &WATCH,
        name => engine::by_name(name).unwrap(),
    };
    engine::log::encode(out, command.id, Db::default(), &words[1..]);
}

/// The plan if each step answers all its commands.
fn plan(mut given: Given, lines: &[&str], out: &mut String) {
    let (slots, mut bytes) = (SlotMap::even(4), Vec::new());
    given.client.format = Some(Format::LATEST);
    for line in lines {
        let (times, line) = line.split_once(" times ").unwrap_or(("1", line));
        (0..times.parse().unwrap()).for_each(|_: u32| encode(line, &mut bytes));
    }
    let calls = Vec::from_iter(Call::all(&bytes));
    let scope = |it: &Call<'_>| Scope::in_pipeline(it.command, &it.args, &slots, true);
    let scopes = Vec::from_iter(calls.iter().map(scope));
    let mut position = 0;
    while position < calls.len() {
        let ((step, count), backoff) = next_step(Input {
            position,
            calls: &calls[position..],
            scopes: &scopes[position..],
            has_blocking: scopes.iter().any(|it| matches!(it, Scope::Blocking(_))),
            slots: &slots,
            client: &given.client,
            history: &given.history,
            advice: given.history.contention.advice(position, || given.load),
            silent: [&given.silent; 2],
        });
        match (position + 1, position + count) {
            (first, last) if first < last => writeln!(out, "=> {first} to {last}: {step:?}"),
            (first, _) => writeln!(out, "=> {first}: {step:?}"),
        }
        .unwrap();
        if step == Step::Block {
            break;
        }
        given.history.backoff = backoff;
        given.history.on_progress();
        position += count;
    }
}

#[test]
fn the_stories_have_their_plans() {
    let slots = SlotMap::even(4);
    let owners = ["b", "c", "d", "a"].map(|key| slots.owner_of_key(key.as_bytes()).0);
    assert_eq!(owners, [0, 1, 2, 3], "the stories' header says so");

    let path = "src/cross/pipeline/plan/stories.txt";
    let (stored, mut stories) = (std::fs::read_to_string(path).unwrap(), Vec::new());
    for story in stored.split("\n\n") {
        let (mut given, mut commands, mut out) = (Given::default(), Vec::new(), String::new());
        for line in story.lines().filter(|it| !it.starts_with("=>")) {
            writeln!(out, "{line}").unwrap();
            match line.strip_prefix("given ") {
                Some(fact) => given.add(fact),
                None if line.starts_with('#') => {}
                None => commands.push(line),
            }
        }
        plan(given, &commands, &mut out);
        if std::env::var_os("GOLDEN_UPDATE").is_none() {
            assert_eq!(out.trim_end(), story.trim_end());
        }
        stories.push(out);
    }
    if stories.join("\n") != stored {
        std::fs::write(path, stories.join("\n")).unwrap();
    }
}
