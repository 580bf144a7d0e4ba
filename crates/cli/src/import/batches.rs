//! The importer's side of `PICCOLO IMPORT`: numbered batches of commands, each stored with the position that it reaches.
//!
//! One batch is in flight at a time. Shards ignore a batch that they have applied, so it is simply sent again after a lost
//! connection or an `UNCERTAIN` reply. A batch that moves too much data between shards is split.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};
use base::{DbSet, varint};
use rdb::Foreign;
use resp::Value;
use resp::client::request;

use super::clocks::Clocks;
use super::position::Position;
use super::window::Scale;
use super::{Side, databases};
use crate::control::{Target, refused};
use crate::link::{Link, Patience, may_pass};
use crate::progress;
use crate::tally::{Tally, shown};

/// The limits of the smallest [`Scale`].
const BATCH_BYTES: usize = 512 << 10;
const BATCH_COMMANDS: usize = 2000;
const SCALE_MAX: usize = 16;

/// The target cannot apply the batch as one transaction.
#[derive(Debug)]
struct TooLarge;

impl fmt::Display for TooLarge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("commands that move more than 192 MiB between shards")
    }
}

/// What one shard knows about an import.
pub(super) struct ShardState {
    pub(super) sequence: u64,
    pub(super) position: Option<Position>,
    /// The databases that may hold keys which others wrote.
    pub(super) foreign: DbSet,
    /// Keys may have expired while no importer ran.
    pub(super) is_stale: bool,
    /// In Unix milliseconds; in the future while an importer runs.
    pub(super) held_until: u64,
    /// The databases that others have written to since the import ended.
    pub(super) written_since_end: DbSet,
    refusals: Vec<(String, u64, Vec<u8>)>,
}

impl ShardState {
    fn decode(value: &Value) -> Option<ShardState> {
        use Value::{Array, Bulk, Integer};
        let Array(fields) = value else { return None };
        let [
            Integer(sequence),
            Bulk(position),
            Integer(foreign),
            Integer(is_stale),
            Integer(held_until),
            Array(refusals),
            newer @ ..,
        ] = &fields[..]
        else {
            return None;
        };
        let refusal = |value: &Value| match value {
            Array(fields) => match &fields[..] {
                [Bulk(reason), Integer(count), Bulk(key)] => Some((
                    String::from_utf8_lossy(reason).into_owned(),
                    *count as u64,
                    key.clone(),
                )),
                _ => None,
            },
            _ => None,
        };
        let standard = |bits: i64| DbSet::of_standard_bits(bits as u16);
        let (foreign, written_since_end) = match newer {
            [_, Bulk(foreign), Bulk(written), ..] => {
                (DbSet::parse(foreign)?, DbSet::parse(written)?)
            }
            [Integer(written), ..] => (standard(*foreign), standard(*written)),
            _ => (standard(*foreign), DbSet::default()),
        };
        Some(ShardState {
            sequence: *sequence as u64,
            position: serde_json::from_slice(position).ok(),
            foreign,
            is_stale: *is_stale != 0,
            held_until: *held_until as u64,
            written_since_end,
            refusals: refusals.iter().map(refusal).collect::<Option<_>>()?,
        })
    }
}

/// See the module.
pub(super) struct Batches<'s> {
    pub(super) target: &'s Target,
    stop: &'s AtomicBool,
    link: Link<'s>,
    name: String,
    token: String,
    /// How many databases the target had at the start.
    pub(super) db_count: u64,
    pub(super) clocks: Clocks,
    /// As of the last reply.
    pub(super) shards: Vec<ShardState>,
    /// The batch is the last one of an earlier run, which only some shards have. It keeps its number, so that those ignore it.
    pub(super) is_redo: bool,
    /// When the source made its oldest write that the batch does not reach, at the latest. `None` for a file.
    pub(super) behind_since: Option<Instant>,
    commands: Vec<Vec<u8>>,
    bytes: usize,
    scale: Scale,
    /// Messages to publish once the batch is committed.
    messages: (Vec<u8>, usize),
}

impl<'s> Batches<'s> {
    /// Connects and reads the state of the import of that name, changing nothing.
    pub(super) fn open(
        target: &'s Target,
        name: String,
        stop: &'s AtomicBool,
    ) -> Result<Batches<'s>> {
        let token = getrandom::u64().map_err(|error| anyhow!("no random numbers: {error}"))?;
        let mut link = Side::Target.of(Link::new(target, stop))?;
        let mut batches = Batches {
            target,
            stop,
            db_count: Side::Target.of(databases::count(&mut link))?,
            clocks: Side::Target.of(Clocks::compare(&mut link))?,
            link,
            name,
            token: format!("{token:016x}"),
            shards: Vec::new(),
            is_redo: false,
            behind_since: None,
            commands: Vec::new(),
            bytes: 0,
            scale: Scale::up_to(SCALE_MAX),
            messages: Default::default(),
        };
        batches.refresh()?;
        Ok(batches)
    }

    pub(super) fn refresh(&mut self) -> Result<()> {
        let name = self.name.clone();
        self.shards = self.call(&[b"PICCOLO", b"IMPORTED", name.as_bytes()])?;
        Ok(())
    }

    /// The databases that have keys.
    pub(super) fn occupied(&mut self) -> Result<DbSet> {
        // To an import that does not exist, all keys are foreign.
        let shards = self.call(&[b"PICCOLO", b"IMPORTED", b""])?;
        Ok(shards
            .iter()
            .fold(DbSet::default(), |all, shard| all | shard.foreign))
    }

    /// The databases that may hold keys which this import did not write.
    pub(super) fn foreign(&self) -> DbSet {
        self.shards
            .iter()
            .fold(DbSet::default(), |all, shard| all | shard.foreign)
    }

    /// Whether an earlier snapshot left out a type that this version has, as an import into an older release does.
    pub(super) fn has_new_types(&self) -> bool {
        let refusals = self.refusals();
        let mut names = extension_types::TYPES
            .iter()
            .map(|it| Foreign::from(it.rdb_tag).to_string());
        names.any(|name| refusals.contains_key(&name))
    }

    /// Fences every other importer.
    pub(super) fn claim(&mut self) -> Result<()> {
        let (name, token, start) = (self.name.clone(), self.token.clone(), Instant::now());
        self.shards = self.call(&[
            b"PICCOLO",
            b"IMPORT",
            name.as_bytes(),
            b"CLAIM",
            token.as_bytes(),
        ])?;
        self.scale.note_commit(start.elapsed(), false);
        Ok(())
    }

    /// Adds a command to the batch.
    pub(super) fn push(&mut self, db: u8, words: &[impl AsRef<[u8]>]) {
        let length: usize = words.iter().map(|word| word.as_ref().len() + 5).sum();
        if length >= rdb::STRING_BYTES_MAX {
            let key = words.get(1).map_or(&[][..], AsRef::as_ref);
            return self.refuse("commands and values of more than 512 MiB", key);
        }
        let mut command = Vec::with_capacity(length + 1);
        command.push(db);
        for word in words {
            varint::put_bytes(&mut command, word.as_ref());
        }
        self.bytes += command.len();
        self.commands.push(command);
    }

    /// Records with the batch that something is left out, so that a later run reports it too.
    pub(super) fn refuse(&mut self, reason: &str, key: &[u8]) {
        self.push(
            0,
            &[b"REFUSE", reason.as_bytes(), &key[..key.len().min(200)]],
        );
    }

    /// The same for a key of a database that the target lacks.
    pub(super) fn refuse_database(&mut self, key: &[u8]) {
        self.refuse(databases::warn_of_missing(self.db_count), key);
    }

    /// Publishes a message after the batch, at most once.
    pub(super) fn publish(&mut self, words: &[Vec<u8>]) {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        request(&mut self.messages.0, &words);
        self.messages.1 += 1;
    }

    /// For a batch of any commands. With several shards it does not grow, because the data that flows between them is limited per batch.
    pub(super) fn is_full(&self) -> bool {
        match self.shards.len() {
            1 => self.is_full_of_keys(),
            _ => self.reaches(1),
        }
    }

    /// For a batch whose commands have one key each.
    pub(super) fn is_full_of_keys(&self) -> bool {
        self.reaches(self.scale.factor)
    }

    fn reaches(&self, factor: usize) -> bool {
        self.bytes + self.messages.0.len() >= factor * BATCH_BYTES
            || self.commands.len() + self.messages.1 >= factor * BATCH_COMMANDS
    }

    /// Sends the batch until every shard has it. `options` are those of `PICCOLO IMPORT`.
    pub(super) fn commit(&mut self, position: &Position, options: &str) -> Result<()> {
        let was_full = self.is_full_of_keys();
        let commands = self.take_commands();
        let (known, start) = (self.refusals(), Instant::now());
        let position = Position {
            pending: 0,
            ..position.clone()
        };
        if !self.send(&commands, &position, options)? {
            self.send_in_parts(commands, &position, options)?;
        }
        self.scale.note_commit(start.elapsed(), was_full);
        for (reason, (_, key)) in self.refusals() {
            if !known.contains_key(&reason) {
                progress::note(&format!("warning: not imported: {reason}: {}", shown(&key)));
            }
        }
        let (messages, count) = std::mem::take(&mut self.messages);
        if count > 0 && !self.link.send_once(&messages, count) {
            progress::note("warning: some published messages may not have reached the target");
        }
        Ok(())
    }

    fn take_commands(&mut self) -> Vec<Vec<u8>> {
        self.bytes = 0;
        std::mem::take(&mut self.commands)
    }

    /// Sends commands under the next number. False if they are [`TooLarge`].
    fn send(&mut self, commands: &[Vec<u8>], position: &Position, options: &str) -> Result<bool> {
        // Some shards have all of a redo, so it cannot be split.
        let (step, options) = match std::mem::take(&mut self.is_redo) {
            true => (0, options.to_owned()),
            false => (1, format!("{options}s")),
        };
        let lag = (self.behind_since).map(|since| since.elapsed().as_millis().to_string());
        let options = options + &lag.unwrap_or_default();
        let sequences = || self.shards.iter().map(|shard| shard.sequence);
        let after = sequences().min().unwrap_or(0).to_string();
        let sequence = (sequences().max().unwrap_or(0) + step).to_string();
        let (name, token) = (self.name.clone(), self.token.clone());
        let position = serde_json::to_string(position)?;
        let head = [
            "PICCOLO", "IMPORT", &name, "APPLY", &token, &after, &sequence, &options, &position,
        ];
        let mut args = Vec::from(head.map(str::as_bytes));
        args.extend(commands.iter().map(Vec::as_slice));
        match self.call(&args) {
            Err(error) if error.is::<TooLarge>() => return Ok(false),
            shards => self.shards = shards?,
        }
        Ok(true)
    }

    /// Halves a batch until its parts fit. They may end inside a transaction of the source, so their positions have no offsets.
    fn send_in_parts(
        &mut self,
        mut commands: Vec<Vec<u8>>,
        position: &Position,
        options: &str,
    ) -> Result<()> {
        let mut between = position.clone();
        between.streams.values_mut().for_each(|at| *at = None);
        // A restart must also remove the libraries whose deletion is still to come.
        let before = self.shards[0].position.iter();
        (between.libraries).extend(before.flat_map(|it| it.libraries.clone()));
        let (mut options, count) = (options.to_owned(), commands.len());
        let (mut done, mut ends) = (0, vec![count, count.div_ceil(2)]);
        while let Some(&end) = ends.last() {
            between.pending = count - end;
            if self.send(&commands[done..end], &between, &options.replace('e', ""))? {
                // A longer part with the same number and a lost reply may have been applied instead.
                let stored = self.shards[0].position.as_ref();
                let applied = stored.and_then(|it| count.checked_sub(it.pending));
                done = applied.context("a client flushed the imported keys")?;
                ends.retain(|end| *end > done);
                options.retain(|letter| letter != 'r');
            } else if end - done > 1 {
                ends.push(done.midpoint(end));
            } else {
                let words = &mut &commands[done][1..];
                let key = varint::take_bytes(words).and_then(|_| varint::take_bytes(words));
                self.refuse(&TooLarge.to_string(), key.unwrap_or_default());
                commands[done] = self.take_commands().concat();
            }
        }
        // `Position::resume` trusts a batch that restores the offsets to have no commands.
        self.send(&[], position, &options).map(drop)
    }

    /// By reason: how much was not imported since the import started, and one key.
    pub(super) fn refusals(&self) -> BTreeMap<String, (u64, Vec<u8>)> {
        let mut all = BTreeMap::new();
        for (reason, count, key) in self.refusals_by_shard() {
            all.entry(reason.clone()).or_insert((0, key.clone())).0 += count;
        }
        all
    }

    /// Each with a reason, a count and a key.
    pub(super) fn refusals_by_shard(&self) -> impl Iterator<Item = &(String, u64, Vec<u8>)> {
        self.shards.iter().flat_map(|shard| &shard.refusals)
    }

    pub(super) fn report(&self, tally: &mut Tally) {
        for (reason, count, key) in self.refusals_by_shard() {
            tally.refuse_many(reason, *count, key);
        }
    }

    fn call(&mut self, args: &[&[u8]]) -> Result<Vec<ShardState>> {
        let called = self.repeat(args);
        Side::Target.of(called)
    }

    fn repeat(&mut self, args: &[&[u8]]) -> Result<Vec<ShardState>> {
        let (mut bytes, mut patience, mut last) =
            (Vec::new(), Patience::new(self.stop), String::new());
        request(&mut bytes, args);
        let target = self.target;
        loop {
            let text = match self.link.ask(0, &bytes, 1)?.replies.pop() {
                Some(Value::Error(text)) => text,
                Some(Value::Array(shards)) if !shards.is_empty() => {
                    let shards: Option<_> = shards.iter().map(ShardState::decode).collect();
                    return shards.context("unexpected reply to PICCOLO IMPORT");
                }
                _ => bail!("unexpected reply to PICCOLO IMPORT"),
            };
            if text.starts_with("ERR unknown") {
                bail!(
                    "{target} cannot replay writes: it is not a Piccolo node, or needs an upgrade"
                );
            } else if text.starts_with("SPLIT") {
                bail!(TooLarge);
            } else if text.starts_with("FOREIGN") {
                bail!(
                    "the source flushed or swapped a database in which {target} has keys that the import did not \
                     write. If the applications have moved, the import is complete. Otherwise --flush --force deletes those keys"
                );
            } else if !may_pass(&text) && !text.starts_with("UNCERTAIN") {
                return Err(refused(&target.to_string(), "the import", &text));
            } else if text != last {
                progress::note(&format!("waiting for the target: {text}"));
            }
            patience.wait(anyhow!("{target} replied {text}"))?;
            last = text;
        }
    }
}
