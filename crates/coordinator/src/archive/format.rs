//! The names and contents of an archive's objects. This is a released format: see `tests/pins/archive.txt`.
//!
//! | name | content |
//! | --- | --- |
//! | `owners/CLUSTER` | an [`Owner`] |
//! | `points/PERIOD/`[`PointName`] | a [`Point`] |
//! | `data/PERIOD/SHARD/TIME-base-NONCE-PART` | a part of a snapshot file; see [`Base`] |
//! | `data/PERIOD/SHARD/TIME-`[`LogName`] | entries; see [`encode_entries`] |
//!
//! Times are Unix milliseconds of 13 digits, and `PERIOD` is the start of the period that `TIME` is in.
//! No object is ever changed, except that the one in `owners/` is encrypted again when the key is rotated.
//! An [`EntryId`] identifies an entry and all before it. So the name of a log object determines its content, whichever node wrote it and
//! whenever, even a node started from a copied disk.

use std::fmt;

use base::field::DecodeError;
use base::layout::{Appended, Layout, List, Omitted, Optional, Pair, Plain, Record, Repeated};
use base::{ClusterId, DbSet, PerDb, ShardId, Timestamp, layout};
use keyspace::LogPosition;
use node::StoredEntry;

use super::{ArchiveError, Objects, Result};

pub(super) const OWNERS: &str = "owners";
pub(super) const POINTS: &str = "points";
pub(super) const DATA: &str = "data";

/// The layout of a [`LogPosition`].
pub(super) struct Position;
layout!(LogPosition as Position { term, index });

/// Identifies a log entry together with all entries before it. A position alone would not: two nodes started from copies of one disk can
/// write different entries at the same position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// The Raft log index.
    pub index: u64,
    /// The Raft term.
    pub term: u64,
    /// The shard's [history hash](keyspace::ShardState::history): a running hash of all entries up to and including this one. It is 0
    /// before format 4.
    pub history: u64,
}

layout!(EntryId {
    index,
    term,
    history
});

impl EntryId {
    pub(super) fn new(LogPosition { term, index }: LogPosition, history: u64) -> EntryId {
        EntryId {
            index,
            term,
            history,
        }
    }

    pub(super) fn position(self) -> LogPosition {
        let EntryId { term, index, .. } = self;
        LogPosition { term, index }
    }
}

/// Marks the archive as that of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// A random number other than 0. Nodes compare it to check that they see the same store, and that the store has not been emptied.
    pub id: u64,
}

layout!(Owner { id }, where "id": |it: &Owner| it.id != 0);

/// A state of all shards that can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Point {
    /// The cluster that wrote the point.
    pub cluster: ClusterId,
    /// The highest format of the snapshots and entries that the point needs.
    pub format: u32,
    /// Shard 0 and the owners of slots, in ascending order.
    pub shards: Vec<ShardPoint>,
    /// The time of the previous point, so that its loss can be detected; zero for the first.
    pub previous: Timestamp,
    /// The archiver's [interval](super::Schedule::interval) in ms, and its [retention](super::Schedule::periods_kept). Points written by
    /// version 0.3.0 omit them.
    pub schedule: Option<(u32, u32)>,
}

layout!(Point {
    cluster,
    format,
    shards: List,
    previous: Appended,
    schedule: Optional<Pair>
});

/// One shard of a [`Point`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPoint {
    /// The shard's id.
    pub shard: ShardId,
    /// The snapshot to begin with.
    pub base: Base,
    /// The last entry to apply.
    pub position: LogPosition,
    /// The size of the entries between `base` and `position`.
    pub log_bytes: u64,
    /// The shard's number of changes and number of keys at `position`. A restore checks the replayed state against them.
    pub version: (u64, u64),
    /// For each database, a counter that rises when its keys are flushed, as of `position`.
    pub flushed: PerDb<u64>,
    /// The running hash of the shard's log entries up to `position`; see [`EntryId::history`].
    pub history: u64,
}

layout!(ShardPoint {
    shard,
    base: Record,
    position: Position,
    log_bytes,
    version: (Plain, Plain),
    flushed,
    history: Omitted
});

impl ShardPoint {
    pub(super) fn last(&self) -> EntryId {
        EntryId::new(self.position, self.history)
    }
}

/// An archived snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// The name prefix of the snapshot's parts.
    pub name: String,
    /// Every log object with an entry after this snapshot has this time, or a later one, in its name.
    pub time: Timestamp,
    /// The last entry included in the snapshot.
    pub position: LogPosition,
    /// The number of objects that the file is split into.
    pub parts: u32,
    /// The total size of the parts, before compression.
    pub bytes: u64,
    /// The running hash of the shard's log entries up to `position`; see [`EntryId::history`].
    pub history: u64,
}

layout!(Base {
    name,
    time,
    position: Position,
    parts,
    bytes,
    history: Omitted
});

impl Base {
    pub(super) fn last(&self) -> EntryId {
        EntryId::new(self.position, self.history)
    }

    /// The name of a part; the first is 0.
    pub fn part(&self, number: u32) -> String {
        format!("{}-{number}", self.name)
    }
}

/// The name of a point's object: `TIME-OLDEST`, then after a flush `-flush-DATE-DATABASES`, then `-ahead-MS` unless that is 0, and
/// `-every-SECONDS` if known. The name has all that is needed to list points and delete old ones, so neither fetches an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PointName {
    /// Orders the points, and so never decreases.
    pub time: Timestamp,
    /// How far `time` is ahead of the nodes' clocks, after those were set back (format 4).
    pub ahead_ms: u64,
    /// The time of the point's oldest base.
    pub oldest: Timestamp,
    /// The time and the databases of any flush since the previous point.
    pub flush: Option<(Timestamp, DbSet)>,
    /// The configured time between two points, if it is longer than the default (format 4).
    pub interval_seconds: Option<u32>,
}

impl PointName {
    /// The wall-clock time of the point, which contains no later write.
    pub fn date(&self) -> Timestamp {
        Timestamp::from_millis(self.time.millis().saturating_sub(self.ahead_ms))
    }

    /// Parses the name of a point. Returns `None` for any other name.
    pub fn parse(name: &str) -> Option<PointName> {
        let (start, interval) = name.split_once("-every-").unwrap_or((name, ""));
        let (start, ahead_ms) = start.split_once("-ahead-").unwrap_or((start, "0"));
        let (time, oldest, flush) = match start.split('-').collect::<Vec<_>>()[..] {
            [time, oldest] => (time, oldest, None),
            [time, oldest, "flush", at, databases] => {
                let databases = DbSet::parse(databases.as_bytes())?;
                (time, oldest, Some((parse_time(at)?, databases)))
            }
            _ => return None,
        };
        let parsed = PointName {
            time: parse_time(time)?,
            ahead_ms: ahead_ms.parse().ok()?,
            oldest: parse_time(oldest)?,
            interval_seconds: interval.parse().ok(),
            flush,
        };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for PointName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", digits(self.time), digits(self.oldest))?;
        if let Some((at, databases)) = self.flush {
            write!(f, "-flush-{}-{databases}", digits(at))?;
        }
        if self.ahead_ms > 0 {
            write!(f, "-ahead-{}", self.ahead_ms)?;
        }
        (self.interval_seconds).map_or(Ok(()), |seconds| write!(f, "-every-{seconds}"))
    }
}

/// The end of a log object's name: `HISTORY-HISTORY-log-INDEX-TERM-INDEX-TERM`, where `after` precedes `last` in both parts. The history
/// hashes are hexadecimal, and left out if both are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogName {
    /// The entry before the object's first.
    pub after: EntryId,
    /// The object's last entry.
    pub last: EntryId,
}

impl LogName {
    /// Parses the part of a log object's name after the last `/`, which begins with the time. Returns `None` for any other name.
    pub fn parse(name: &str) -> Option<LogName> {
        let (start, numbers) = name.split_once("-log-")?;
        let histories = match start.split('-').collect::<Vec<_>>()[..] {
            [_] => [Some(0); 2],
            [_, after, last] => [after, last].map(|it| u64::from_str_radix(it, 16).ok()),
            _ => return None,
        };
        let numbers = numbers.split('-').map(str::parse);
        let numbers: Vec<u64> = numbers.collect::<Result<_, _>>().ok()?;
        let [after, last] = numbers.as_chunks().0 else {
            return None;
        };
        let [after, last] =
            [(after, histories[0]?), (last, histories[1]?)].map(|(&[index, term], history)| {
                EntryId {
                    index,
                    term,
                    history,
                }
            });
        (numbers.len() == 4 && after.index < last.index).then_some(LogName { after, last })
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogName { after, last } = self;
        if (after.history, last.history) != (0, 0) {
            write!(f, "{:016x}-{:016x}-", after.history, last.history)?;
        }
        write!(f, "log-{}-{}-", after.index, after.term)?;
        write!(f, "{}-{}", last.index, last.term)
    }
}

/// The term and the payload of each entry.
type Entries = Repeated<(Plain, Plain)>;

/// The content of a log object.
pub fn encode_entries(entries: &[StoredEntry]) -> Vec<u8> {
    let entries = entries.iter().map(|it| (it.term, &it.payload[..]));
    Entries::encode(&Vec::from_iter(entries))
}

/// Decodes a log object. Returns `None` if the entries are malformed, or do not match the name.
pub fn decode_entries(name: LogName, content: &[u8]) -> Option<Vec<(LogPosition, &[u8])>> {
    let entries: Vec<(u64, &[u8])> = Entries::decode(content, "entries").ok()?;
    let count = name.last.index.checked_sub(name.after.index)?;
    if entries.len() as u64 != count || entries.last()?.0 != name.last.term {
        return None;
    }
    let numbered = (name.after.index + 1..=name.last.index).zip(entries);
    let located = numbered.map(|(index, (term, payload))| (LogPosition { term, index }, payload));
    Some(located.collect())
}

/// Fetches and decodes an [`Owner`] or a [`Point`]. Later versions may append fields.
pub(super) async fn fetch<T>(objects: &impl Objects, name: String) -> Result<T>
where
    Plain: for<'a> Layout<'a, T>,
{
    let content = objects.get(name.clone()).await?;
    let malformed = |error: DecodeError| ArchiveError::Unreadable(name, error.to_string());
    Plain::decode(&content, "object").map_err(malformed)
}

pub(super) fn digits(time: Timestamp) -> String {
    format!("{:013}", time.millis())
}

pub(super) fn parse_time(digits: &str) -> Option<Timestamp> {
    digits.parse().ok().map(Timestamp::from_millis)
}

/// The periods that have a directory in [`POINTS`] or [`DATA`], in ascending order.
pub(super) async fn periods(objects: &impl Objects, directory: &str) -> Result<Vec<Timestamp>> {
    let names = objects.list(directory.into()).await?;
    let mut periods = Vec::from_iter(names.iter().filter_map(|name| parse_time(name)));
    periods.sort_unstable();
    Ok(periods)
}

pub(super) fn directory_of(directory: &str, period: Timestamp) -> String {
    format!("{directory}/{}", digits(period))
}

/// Checks that all input that the parsers accept survives a round trip. For tests and the fuzz target.
///
/// # Panics
/// If a round trip changes the value.
pub fn check_parsers(bytes: &[u8]) {
    if let Ok::<Point, _>(point) = Plain::decode(bytes, "point") {
        assert_eq!(Plain::decode(&Plain::encode(&point), "point"), Ok(point));
    }
    let (name, content) = bytes.split_at(bytes.iter().take_while(|it| **it != b'\n').count());
    let name = String::from_utf8_lossy(name);
    if let Some(point) = PointName::parse(&name) {
        assert_eq!(point.to_string(), name);
    }
    if let Some(log) = LogName::parse(&name) {
        assert_eq!(LogName::parse(&format!("0-{log}")), Some(log));
        if let Some(entries) = decode_entries(log, content.get(1..).unwrap_or_default()) {
            assert_eq!(entries.last().map(|it| it.0), Some(log.last.position()));
        }
    }
}

#[cfg(test)]
mod tests {
    use base::Rng;

    use super::*;
    use crate::pins::check;

    fn at(index: u64, term: u64) -> LogPosition {
        LogPosition { term, index }
    }

    /// Sample objects. With `new` = 0, they have none of the fields of format 4.
    fn samples(new: u32) -> [Vec<u8>; 5] {
        let time = Timestamp::from_millis;
        let shard = ShardPoint {
            shard: ShardId(2),
            base: Base {
                name: "data/1/2/3-base-4".into(),
                time: time(3),
                position: at(5, 6),
                parts: 7,
                bytes: 8,
                history: (15 * new).into(),
            },
            position: at(9, 10),
            log_bytes: 11,
            history: (16 * new).into(),
            version: (12, 13),
            flushed: base::Db::standard().zip(0..).collect(),
        };
        let point = Point {
            cluster: ClusterId(1),
            format: 3 + new,
            schedule: (new > 0).then_some((22, 17)),
            shards: vec![shard],
            previous: time(14),
        };
        let name = |flush| PointName {
            ahead_ms: (18 * new).into(),
            interval_seconds: (new > 0).then_some(19),
            time: time(1_750_000_005_000),
            oldest: time(7),
            flush,
        };
        let after = EntryId::new(at(5, 1), (20 * new).into());
        let last = EntryId::new(at(7, 2), (21 * new).into());
        let entries =
            [(1, 6, vec![]), (2, 7, vec![8, 9])].map(|(term, index, payload)| StoredEntry {
                term,
                index,
                payload,
            });
        let log = format!("3-{}\n", LogName { after, last });
        [
            Plain::encode(&Owner { id: 7 }),
            Plain::encode(&point),
            name(None).to_string().into(),
            name(Some((time(8), DbSet::of_standard_bits(0x8001))))
                .to_string()
                .into(),
            [log.into(), encode_entries(&entries)].concat(),
        ]
    }

    #[test]
    fn the_format_is_pinned() {
        for (name, new) in [("archive", 0), ("archive-4", 1)] {
            check(name, samples(new), |bytes| {
                check_parsers(bytes);
                Some(bytes.to_vec())
            });
        }
    }

    #[test]
    fn a_log_object_must_hold_what_its_name_says() {
        let sample = &samples(0)[4];
        let content = sample.split(|it| *it == b'\n').nth(1).unwrap();
        let decode = |name| decode_entries(LogName::parse(name)?, content);
        let expected = vec![(at(6, 1), &[][..]), (at(7, 2), &[8, 9])];
        assert_eq!(decode("3-log-5-1-7-2"), Some(expected));
        for name in [
            "3-log-5-1-8-2",
            "3-log-5-1-7-3",
            "3-log-7-1-5-2",
            "3-log-5-1-7-2-9",
            "3-log-5-1-7-2#1",
        ] {
            assert_eq!(decode(name), None, "{name}");
        }
    }

    #[test]
    fn spoilt_objects_are_refused_or_read_back() {
        let mut rng = Rng::new(1);
        for mut sample in (0..800).flat_map(|it| samples(it % 2)) {
            let at = rng.index(sample.len());
            match rng.below(3) {
                0 => sample.truncate(at),
                1 => sample[at] = rng.draw() as u8,
                _ => sample.insert(at, *rng.pick(b"-09f")),
            }
            check_parsers(&sample);
        }
    }
}
