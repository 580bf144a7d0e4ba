//! Replays an append-only file.
//!
//! The import is named after the content. An interrupted replay starts over, after removing what it wrote, and a
//! complete one is not repeated, so no command ever takes effect twice.

use std::io::Read;
use std::sync::atomic::AtomicBool;

use anyhow::Result;
use rdb::auxiliary::Pairs;

use super::batches::Batches;
use super::files::{self, Files};
use super::memory::Evictions;
use super::position::Position;
use super::replay::Replay;
use super::writes::Decoder;
use super::{ImportArgs, Report, Side, config};
use crate::control::Target;
use crate::progress::Progress;

pub(super) fn replay(
    files: &Files,
    target: &Target,
    args: &ImportArgs,
    settings: Pairs,
    report: &mut Report,
) -> Result<()> {
    let stop = AtomicBool::new(false);
    let name = format!("aof:{:08x}:{}", files.checksum.sum(), files.bytes());
    let batches = Batches::open(target, name, &stop)?;
    let shards = batches.shards.iter();
    let shards: Vec<_> = shards
        .map(|shard| (shard.sequence, shard.position.clone()))
        .collect();
    let mut evictions = Side::Target.of(Evictions::watch(target, &stop))?;
    let mut replay = Replay::new(batches, None, files.databases, args, &evictions);
    let (before, after) = config::divide(target, settings);
    (replay.position, _) = Position::resume(&shards);
    if replay.position.is_complete && !args.replace && !args.flush {
        eprintln!("this AOF was already imported: --replace imports it again");
        report.configure(target, Pairs::new(), &[&before[..], &after].concat())?;
        // The shards no longer count the losses of this import.
        if !after.is_empty()
            && (!Side::Target.of(evictions.wait(|| Ok(())))?
                || Side::Target.of(evictions.are_any())?)
        {
            let reason = "any keys that the target evicted under the restored settings";
            replay.tally.refuse(reason, target.to_string().as_bytes());
        }
    } else {
        let merges = replay.must_merge(replay.batches.foreign(), true)?;
        report.configure(target, Pairs::new(), &before)?;
        replay.batches.claim()?;
        replay.restart(merges);
        let mut progress = Progress::new(files.bytes());
        replay_parts(files, &mut replay, &mut progress)?;
        progress.clear();
        if !after.is_empty() {
            // Expired keys must not count against a lower limit.
            replay.settle()?;
            report.configure(target, Pairs::new(), &after)?;
        }
        replay.await_losses(&mut evictions)?;
        replay.position.is_complete = true;
        replay.commit(true)?;
        replay.check_libraries()?;
    }
    replay.batches.report(&mut replay.tally);
    report.tally().join(replay.tally);
    report.warn_of(&mut evictions)
}

fn replay_parts(files: &Files, replay: &mut Replay<'_>, progress: &mut Progress) -> Result<()> {
    let mut before = 0;
    for part in &files.parts {
        let mut input = Side::Source.of(part.read())?;
        if part.rdb_bytes > 0 {
            replay.load(input.by_ref(), progress, before)?;
        }
        let mut decoder = Decoder::new(part.rdb_bytes, 0);
        while let Some(unit) = Side::Source.of(files::next_unit(&mut input, &mut decoder))? {
            unit.iter()
                .try_for_each(|write| replay.write(write, None))?;
            if replay.batches.is_full() {
                replay.commit(false)?;
                progress.read(before + decoder.position().0);
                progress.show(&replay.tally);
            }
        }
        before += part.bytes;
    }
    replay.commit(false)
}
