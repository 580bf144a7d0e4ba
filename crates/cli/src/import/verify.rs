//! `--verify`: compares a source with the target, key by key.
//!
//! Keys are compared in pages. A key that differs while the source is being written is read again alone, together with the
//! source's replication offset. `--follow` then stops the target at exactly that offset, so the result is exact. Another
//! process cannot do that, and reports a key that never holds still as changing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail};
use rdb::Overflow;
use resp::Value;
use serde_json::json;

use super::Side;
use super::batches::Batches;
use super::content::Content;
use super::files::Files;
use super::follow::import_name;
use super::indexes::Listing;
use super::redis_cluster::Primary;
use super::{databases, dumps, source};
use crate::bench::thousands;
use crate::control::{Target, fields, refused};
use crate::link::{Link, Patience, may_pass};
use crate::progress::{self, Status};
use crate::tally::{Several, Tally};

/// Expiry times may differ by this much, for clock skew and latency.
pub(super) const TOLERANCE_MILLIS: u64 = 2000;
/// A page of values takes about this much.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_KEYS_MAX: usize = 500;
/// How often a key that keeps changing is read again.
pub(super) const ATTEMPTS: usize = 5;
/// How long to wait for an importer in another process.
const LAG_MAX: Duration = Duration::from_secs(10);

pub(super) const MISSING: &str = "missing in the target";
const EXTRA: &str = "only in the target";
const INDEXES: &str = "missing or different search indexes and aliases";
const CHANGING: &str = "changing on the source (stop its writers, or use --follow --verify)";

/// Applies a primary's stream up to an offset; false if the target is not exactly there afterwards.
pub(super) type Reach<'r> = &'r mut dyn FnMut(usize, u64) -> Result<bool>;

/// The result.
#[derive(Default)]
pub(super) struct Comparison {
    keys: u64,
    differences: BTreeMap<&'static str, Several>,
}

impl Comparison {
    pub(super) fn is_equal(&self) -> bool {
        self.differences.is_empty()
    }

    /// Compares these search indexes with the target's.
    pub(super) fn add_indexes(&mut self, listings: Vec<Listing>, target: &Target) -> Result<()> {
        for source in listings {
            for name in Side::Target.of(source.differences(target))? {
                self.add(INDEXES, &name);
            }
            for several in source.unread.into_refused() {
                self.differences.entry(INDEXES).or_default().join(several);
            }
        }
        Ok(())
    }

    pub(super) fn add(&mut self, difference: &'static str, key: &[u8]) {
        self.differences.entry(difference).or_default().add(key);
    }

    pub(super) fn json(&self) -> serde_json::Value {
        let differences = self
            .differences
            .iter()
            .map(|(reason, several)| several.json(reason));
        json!({ "equal": self.is_equal(), "compared": self.keys, "differences": differences.collect::<Vec<_>>() })
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = if self.is_equal() {
            "are equal"
        } else {
            "differ:"
        };
        writeln!(
            f,
            "compared {} keys: source and target {result}",
            thousands(self.keys)
        )?;
        let mut differences = self.differences.iter();
        differences.try_for_each(|(reason, several)| writeln!(f, "  {reason}: {}", several.told()))
    }
}

/// A key that exists on one side.
pub(super) struct Found {
    /// In Unix milliseconds, by this machine's clock.
    pub(super) expires_at: Option<u64>,
    /// `None` for a type that the target cannot hold.
    pub(super) value: Option<Vec<u8>>,
    pub(super) overflow: Overflow,
}

pub(super) fn now_millis() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

/// How two sides differ, if they do. `slack` is the time that reading them took, in milliseconds.
pub(super) fn difference(
    source: Option<&Found>,
    target: Option<&Found>,
    slack: u64,
) -> Option<&'static str> {
    let tolerance = TOLERANCE_MILLIS + slack;
    let cutoff = now_millis() + TOLERANCE_MILLIS;
    let content = |found: &Found| Content::of(found.value.as_ref()?, &found.overflow, cutoff).ok();
    let is_expiring = |found: &Found| {
        found.expires_at.is_some_and(|at| at <= cutoff) || content(found) == Some(None)
    };
    let (source, target) = match (source, target) {
        (None, None) => return None,
        (Some(found), None) => return (!is_expiring(found)).then_some(MISSING),
        (None, Some(found)) => return (!is_expiring(found)).then_some(EXTRA),
        (Some(source), Some(target)) => (source, target),
    };
    if source.value != target.value || !source.overflow.is_empty() || !target.overflow.is_empty() {
        let (Some(ours), Some(theirs)) = (content(source), content(target)) else {
            return Some("different values");
        };
        let (ours, theirs) = (ours.unwrap_or_default(), theirs.unwrap_or_default());
        if ours.value != theirs.value {
            return Some("different values");
        } else if ours.field_ttls != theirs.field_ttls {
            return Some("different TTLs of hash fields");
        } else if ours.groups != theirs.groups {
            return Some("different consumer groups");
        }
    }
    match (source.expires_at, target.expires_at) {
        (None, None) => None,
        (Some(one), Some(other)) if one.abs_diff(other) <= tolerance => None,
        _ => Some("different TTLs"),
    }
}

/// A connection to one side.
pub(super) struct Reader<'s> {
    side: Side,
    server: &'s Target,
    link: Link<'s>,
    stop: &'s AtomicBool,
}

/// Keys as they were read, and the server's replication offsets before and after.
pub(super) struct Page {
    pub(super) found: Vec<Option<Found>>,
    pub(super) offsets: [u64; 2],
}

impl Page {
    /// How many keys the next page should have.
    pub(super) fn next_keys(found: &[Option<Found>]) -> usize {
        let values = found.iter().flatten().flat_map(|found| &found.value);
        let bytes: usize = values.map(Vec::len).sum();
        (PAGE_BYTES / (bytes / found.len().max(1) + 1)).clamp(1, PAGE_KEYS_MAX)
    }
}

impl<'s> Reader<'s> {
    pub(super) fn new(side: Side, server: &'s Target, stop: &'s AtomicBool) -> Result<Reader<'s>> {
        let link = side.of(Link::new(server, stop))?;
        Ok(Reader {
            side,
            server,
            link,
            stop,
        })
    }

    /// Sends reads until none is refused.
    fn ask(&mut self, db: u64, commands: &[Vec<&[u8]>]) -> Result<(Vec<Value>, dumps::Overflows)> {
        let mut patience = Patience::new(self.stop);
        loop {
            let (replies, overflows) =
                self.side
                    .of(dumps::ask(&mut self.link, self.server, db, commands))?;
            let error = replies
                .iter()
                .zip(commands)
                .find_map(|(reply, words)| match reply {
                    Value::Error(text) => Some((text, String::from_utf8_lossy(words[0]))),
                    _ => None,
                });
            let Some((text, command)) = error else {
                return Ok((replies, overflows));
            };
            let error = refused(&self.server.to_string(), &command, text);
            let is_passing = may_pass(text) || text.starts_with("UNCERTAIN");
            self.side.of(if is_passing {
                patience.wait(error)
            } else {
                Err(error)
            })?;
        }
    }

    /// With `is_atomic`, the keys must be in one slot.
    pub(super) fn read(&mut self, db: u64, keys: &[Vec<u8>], is_atomic: bool) -> Result<Page> {
        let marker: Vec<&[u8]> = match self.side {
            Side::Source => vec![b"INFO", b"replication"],
            Side::Target => vec![b"PING"],
        };
        let mut commands = vec![marker.clone()];
        for key in keys {
            commands.extend([vec![b"PTTL", &key[..]], vec![b"DUMP", &key[..]]]);
        }
        commands.push(marker);
        if is_atomic {
            commands.insert(0, vec![b"MULTI"]);
            commands.push(vec![b"EXEC"]);
        }
        let (mut replies, mut overflows) = self.ask(db, &commands)?;
        if is_atomic && let Some(Value::Array(results)) = replies.pop() {
            replies = results;
        }
        let now = now_millis();
        let offset = |info: &Value| match info {
            Value::Bulk(text) => fields(&String::from_utf8_lossy(text))
                .get("master_repl_offset")?
                .parse()
                .ok(),
            _ => None,
        };
        let found = |(key, [ttl, payload]): (&Vec<u8>, &[Value; 2])| {
            let (&Value::Integer(ttl), Value::Bulk(payload)) = (ttl, payload) else {
                return None;
            };
            let value = rdb::open_value(payload).ok().and_then(Result::ok);
            Some(Found {
                expires_at: u64::try_from(ttl).ok().map(|ttl| now.saturating_add(ttl)),
                value: value.map(Vec::from),
                overflow: overflows.remove(key).unwrap_or_default(),
            })
        };
        match &replies[..] {
            [before, pairs @ .., after] if pairs.len() == 2 * keys.len() => Ok(Page {
                found: keys.iter().zip(pairs.as_chunks().0).map(found).collect(),
                offsets: [before, after].map(|info| offset(info).unwrap_or(0)),
            }),
            _ => self
                .side
                .of(Err(anyhow!("unexpected replies from {}", self.server))),
        }
    }

    /// How each of these keys of the source differs here, if it does.
    pub(super) fn differences(
        &mut self,
        db: u64,
        keys: &[Vec<u8>],
        ours: &[Found],
    ) -> Result<Vec<Option<&'static str>>> {
        let start = Instant::now();
        let theirs = self.read(db, keys, false)?.found;
        let slack = start.elapsed().as_millis() as u64;
        let pairs = ours.iter().zip(&theirs);
        Ok(Vec::from_iter(pairs.map(|(ours, theirs)| {
            difference(Some(ours), theirs.as_ref(), slack)
        })))
    }

    pub(super) fn libraries(&mut self) -> Result<BTreeSet<Vec<u8>>> {
        Ok(self
            .side
            .of(source::libraries(&mut self.link))?
            .into_iter()
            .collect())
    }
}

/// Passes all keys of a server to `take`, page by page.
fn scan(
    side: Side,
    server: &Target,
    only: Option<u64>,
    mut take: impl FnMut(u64, Vec<Vec<u8>>) -> Result<()>,
) -> Result<()> {
    let stop = AtomicBool::new(false);
    let mut all = || {
        let mut link = Link::new(server, &stop)?;
        for (db, _) in source::databases(server, only)? {
            let mut taken = Ok(());
            source::scan(&mut link, server, db, false, &|| 1, |keys| {
                taken = take(db, keys);
                taken.is_ok()
            })?;
            taken?;
        }
        Ok(())
    };
    side.of(all())
}

struct Verifier<'s, 'r> {
    primaries: &'s [Primary],
    sources: Vec<Reader<'s>>,
    target: Reader<'s>,
    /// How many databases the target has.
    db_count: u64,
    reach: Option<Reach<'r>>,
    /// The import that another process is running.
    importer: Option<Batches<'s>>,
    page_keys: usize,
    comparison: Comparison,
    status: Status,
}

/// Compares the keys and libraries of running servers with the target. `reach` is given if this process follows them.
pub(super) fn servers(
    primaries: &[Primary],
    only: Option<u64>,
    target: &Target,
    reach: Option<Reach<'_>>,
) -> Result<Comparison> {
    let stop = AtomicBool::new(false);
    // A target that cannot tell has no importer either.
    let importer = reach
        .is_none()
        .then(|| Batches::open(target, import_name(only), &stop).ok());
    let is_running = |batches: &Batches<'_>| {
        batches
            .shards
            .iter()
            .any(|shard| shard.held_until > now_millis())
    };
    let sources = primaries
        .iter()
        .map(|primary| Reader::new(Side::Source, &primary.target, &stop));
    let sources = sources.collect::<Result<_>>()?;
    let mut reader = Reader::new(Side::Target, target, &stop)?;
    let mut verifier = Verifier {
        primaries,
        sources,
        db_count: Side::Target.of(databases::count(&mut reader.link))?,
        target: reader,
        reach,
        importer: importer.flatten().filter(is_running),
        page_keys: 16,
        comparison: Comparison::default(),
        status: Status::every(progress::PLAIN_INTERVAL),
    };
    let mut libraries = BTreeSet::new();
    for (index, primary) in primaries.iter().enumerate() {
        libraries.extend(verifier.sources[index].libraries()?);
        scan(Side::Source, &primary.target, only, |db, keys| {
            verifier.comparison.keys += keys.len() as u64;
            verifier.compare(index, db, &keys)
        })?;
    }
    scan(Side::Target, target, only, |db, keys| {
        verifier.find_extra(db, &keys)
    })?;
    let mut comparison = verifier.comparison;
    compare_libraries(&libraries, &mut verifier.target, &mut comparison)?;
    Ok(comparison)
}

fn compare_libraries(
    source: &BTreeSet<Vec<u8>>,
    target: &mut Reader<'_>,
    comparison: &mut Comparison,
) -> Result<()> {
    for code in source.difference(&target.libraries()?) {
        comparison.add(
            "missing or different function libraries",
            source::library_name(code),
        );
    }
    Ok(())
}

impl Verifier<'_, '_> {
    fn find_extra(&mut self, db: u64, keys: &[Vec<u8>]) -> Result<()> {
        for (index, primary) in self.primaries.iter().enumerate() {
            let keys: Vec<_> = keys.iter().filter(|key| primary.owns(key)).collect();
            let commands: Vec<_> = keys.iter().map(|key| vec![b"EXISTS", &key[..]]).collect();
            // A Redis Cluster has only database 0, unless it is Valkey's.
            let source = &mut self.sources[index];
            if db > 0 && source.link.call(db, &[b"PING"]).is_err() {
                keys.iter().for_each(|key| self.comparison.add(EXTRA, key));
                continue;
            }
            let replies = keys.into_iter().zip(source.ask(db, &commands)?.0);
            let absent = replies.filter(|(_, reply)| *reply == Value::Integer(0));
            let absent: Vec<_> = absent.map(|(key, _)| key.clone()).collect();
            self.compare(index, db, &absent)?;
            // Keeps the import going through a long scan.
            self.attempt(index, 0, &[], false)?;
        }
        Ok(())
    }

    fn compare(&mut self, index: usize, db: u64, mut keys: &[Vec<u8>]) -> Result<()> {
        if db >= self.db_count {
            keys.iter()
                .for_each(|key| self.comparison.add(MISSING, key));
            return Ok(());
        }
        while let Some(page) = keys
            .split_off(..self.page_keys.min(keys.len()))
            .filter(|page| !page.is_empty())
        {
            let (found, differences, is_exact) = self.attempt(index, db, page, false)?;
            self.page_keys = Page::next_keys(&found);
            for ((key, found), difference) in page.iter().zip(found).zip(differences) {
                let difference = match difference {
                    Some(_) if !is_exact => self.recheck(index, db, key, found.as_ref())?,
                    difference => difference,
                };
                if let Some(difference) = difference {
                    self.comparison.add(difference, key);
                }
            }
        }
        self.status.show(&format!(
            "comparing: {} keys",
            thousands(self.comparison.keys)
        ));
        Ok(())
    }

    fn recheck(
        &mut self,
        index: usize,
        db: u64,
        key: &Vec<u8>,
        first: Option<&Found>,
    ) -> Result<Option<&'static str>> {
        let (mut last, mut has_changed) = (None, false);
        for _ in 0..ATTEMPTS {
            let (found, differences, is_exact) =
                self.attempt(index, db, std::slice::from_ref(key), true)?;
            last = differences[0];
            if last.is_none() || is_exact {
                return Ok(last);
            }
            has_changed |= difference(first, found[0].as_ref(), 0).is_some();
        }
        Ok(if has_changed { Some(CHANGING) } else { last })
    }

    /// Reads both sides. Returns the source's keys, the differences, and whether both were at the same offset.
    #[expect(
        clippy::type_complexity,
        reason = "two callers take the tuple apart at once"
    )]
    fn attempt(
        &mut self,
        index: usize,
        db: u64,
        keys: &[Vec<u8>],
        is_atomic: bool,
    ) -> Result<(Vec<Option<Found>>, Vec<Option<&'static str>>, bool)> {
        let start = Instant::now();
        let Page {
            found,
            offsets: [before, after],
        } = self.sources[index].read(db, keys, is_atomic)?;
        let mut slack = start.elapsed();
        let is_there = match &mut self.reach {
            Some(reach) => Some(reach(index, after)?),
            None => self.wait_for_importer(index, after).map(|()| None)?,
        };
        let start = Instant::now();
        let theirs = self.target.read(db, keys, false)?.found;
        slack += start.elapsed();
        let differ = |(ours, theirs): (&Option<Found>, &Option<Found>)| {
            difference(ours.as_ref(), theirs.as_ref(), slack.as_millis() as u64)
        };
        let differences: Vec<_> = found.iter().zip(&theirs).map(differ).collect();
        let is_exact = before == after
            && match is_there {
                Some(is_there) => is_there,
                None => {
                    differences.iter().all(Option::is_none)
                        || self.sources[index].read(db, &[], false)?.offsets[1] == after
                }
            };
        Ok((found, differences, is_exact))
    }

    fn wait_for_importer(&mut self, index: usize, offset: u64) -> Result<()> {
        let (name, start) = (&self.primaries[index].name, Instant::now());
        while let Some(importer) = &mut self.importer {
            let mut offsets = importer
                .shards
                .iter()
                .map(|shard| shard.position.as_ref()?.streams.get(name)?.as_ref());
            if offsets.all(|at| at.is_some_and(|at| at.offset >= offset)) {
                break;
            } else if start.elapsed() > LAG_MAX {
                progress::note(
                    "warning: the importer is behind or has stopped, so recent writes will differ",
                );
                self.importer = None;
                break;
            }
            thread::sleep(Duration::from_millis(2));
            importer.refresh()?;
        }
        Ok(())
    }
}

/// Compares an RDB file with the target.
pub(super) fn file(files: &Files, target: &Target) -> Result<Comparison> {
    if files.has_commands {
        bail!("--verify cannot compare an AOF: start a Redis on it, and give that server's URL");
    }
    let stop = AtomicBool::new(false);
    let mut reader = Reader::new(Side::Target, target, &stop)?;
    let db_count = Side::Target.of(databases::count(&mut reader.link))?;
    let (mut comparison, mut libraries) = (Comparison::default(), BTreeSet::new());
    // The file cannot be asked for a key, so extra keys are only counted.
    let mut extra = 0_u64;
    scan(Side::Target, target, None, |_, keys| {
        extra += keys.len() as u64;
        Ok(())
    })?;
    let mut skipped = Tally::default();
    let mut status = Status::every(progress::PLAIN_INTERVAL);
    let read = source::read_entries(files, &|| 1, &mut |work, _| {
        match work {
            source::Piece::Skipped(reason, name) => skipped.refuse(reason, name),
            source::Piece::Work(source::Work::Functions { code, .. }) => {
                libraries.insert(code);
            }
            source::Piece::Work(source::Work::Entries { db, mut entries }) => {
                let entries = Vec::from_iter(entries.take_all());
                let keys: Vec<_> = entries.iter().map(|entry| entry.key.to_vec()).collect();
                let start = Instant::now();
                let found = match db < db_count {
                    true => reader.read(db, &keys, false)?.found,
                    false => keys.iter().map(|_| None).collect(),
                };
                let slack = start.elapsed().as_millis() as u64;
                for (entry, theirs) in entries.into_iter().zip(found) {
                    let mut value = entry.payload.into_owned();
                    value.truncate(value.len() - rdb::FOOTER_BYTES);
                    let ours = Found {
                        expires_at: entry.expires_at,
                        value: Some(value),
                        overflow: entry.overflow,
                    };
                    extra = extra.saturating_sub(theirs.is_some().into());
                    comparison.keys += 1;
                    if let Some(difference) = difference(Some(&ours), theirs.as_ref(), slack) {
                        comparison.add(difference, entry.key);
                    }
                }
                status.show(&format!("comparing: {} keys", thousands(comparison.keys)));
            }
            source::Piece::Work(source::Work::Names { .. }) => unreachable!("a file has values"),
        }
        Ok(true)
    });
    Side::Source.of(read.context("cannot compare the file"))?;
    for several in skipped.into_refused() {
        comparison
            .differences
            .entry(MISSING)
            .or_default()
            .join(several);
    }
    if extra > 0 {
        comparison
            .differences
            .insert(EXTRA, Several::counted(extra));
    }
    compare_libraries(&libraries, &mut reader, &mut comparison)?;
    comparison.add_indexes(vec![Listing::of_files(files)], target)?;
    Ok(comparison)
}
