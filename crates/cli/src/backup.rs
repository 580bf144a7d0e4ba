//! `piccolo backup`: lists and verifies the archive of a continuous backup. The binary reads the archive.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use base::{Db, DbSet, Timestamp};
use chrono::{DateTime, SecondsFormat};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::admin::Ended;
use crate::progress::{PLAIN_INTERVAL, Status};
use crate::tally::size;

/// Points that are further apart have a gap between them, unless they were taken at a longer interval than the default.
pub(crate) const SPACING_MAX: Duration = Duration::from_secs(10);

/// Where an archive is.
#[derive(Args, Clone, Debug)]
pub struct ArchiveArgs {
    /// The cluster's backup.url: s3://BUCKET/PREFIX or file:///PATH
    #[arg(value_name = "URL")]
    pub url: String,
    /// The S3 server, such as http://127.0.0.1:9000 [default: AWS_ENDPOINT_URL, or Amazon's]
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// The bucket's region [default: AWS_REGION, or us-east-1]
    #[arg(long)]
    pub region: Option<String>,
    /// The cluster's backup.key_file, if the archive is encrypted
    #[arg(long, value_name = "PATH")]
    pub key_file: Option<PathBuf>,
    /// An earlier key, for objects from before a rotation; may be repeated
    #[arg(long, value_name = "PATH", requires = "key_file")]
    pub other_key_file: Vec<PathBuf>,
}

/// An archive. Each `progress` gets the size of every object that is read.
pub trait Archive {
    /// All points, the oldest first.
    fn points(&self) -> Result<Vec<RestorePoint>>;
    /// The time of the last point before that time, or of the newest, and about how many bytes its restore reads. It is the one
    /// that [`Archive::export`] writes.
    fn select(&mut self, before: Option<Timestamp>) -> Result<Option<(Timestamp, u64)>>;
    /// Writes an RDB file; with a pattern, of nothing but the keys that match it.
    fn export(
        &self,
        pattern: Option<&[u8]>,
        out: &mut dyn Write,
        progress: &dyn Fn(usize),
    ) -> Result<()>;
    /// Replays all points.
    fn verify(&self, progress: &dyn Fn(usize)) -> Result<Verification>;
}

/// Opens an archive without a request.
pub type Open<'o> = &'o dyn Fn(&ArchiveArgs) -> Result<Box<dyn Archive>>;

/// A moment that can be restored.
#[derive(Clone, Copy, Debug)]
pub struct RestorePoint {
    /// When it was.
    pub time: Timestamp,
    /// When keys were flushed since the point before, and their databases.
    pub flush: Option<(Timestamp, DbSet)>,
    /// The interval at which it was taken, if that is longer than 5 s.
    pub interval_seconds: Option<u32>,
}

impl RestorePoint {
    /// The longest distance to that neighbour that is no gap.
    fn spacing_max(&self, next: &RestorePoint) -> Duration {
        let seconds = self.interval_seconds.max(next.interval_seconds);
        SPACING_MAX.max(2 * Duration::from_secs(seconds.unwrap_or(0).into()))
    }
}

/// Whether `at` is further after the point of that time than the interval explains.
pub(crate) fn is_in_gap(points: &[RestorePoint], time: Timestamp, at: Timestamp) -> bool {
    let position = points.iter().rposition(|it| it.time == time);
    position.is_none_or(|position| {
        let point = &points[position];
        at.since(time) > point.spacing_max(points.get(position + 1).unwrap_or(point))
    })
}

/// The result of [`Archive::verify`].
#[derive(Debug)]
pub struct Verification {
    /// The number of points.
    pub points: usize,
    /// The number of snapshots whose digest equals that of the replay up to them.
    pub digests: usize,
    /// Each with the time of the first point that it affects.
    pub faults: Vec<(Timestamp, String)>,
}

/// `piccolo backup`.
#[derive(Args, Clone, Debug)]
pub struct BackupArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Show the periods that can be restored, the gaps, and the times of FLUSHALL and FLUSHDB
    List(ActionArgs),
    /// Replay the whole archive and check it; exits with 3 if an object is missing or damaged
    Verify(ActionArgs),
}

#[derive(Args, Clone, Debug)]
struct ActionArgs {
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// Runs `piccolo backup`.
///
/// # Errors
/// The store is unavailable, or the archive has no point.
pub fn backup(args: &BackupArgs, open: Open<'_>, out: &mut dyn Write) -> Result<Ended> {
    match &args.action {
        Action::List(args) => {
            let points = open(&args.archive)?.points()?;
            ensure!(!points.is_empty(), no_points(&args.archive));
            list(&points, args.json, out).map(|()| Ended::Well)
        }
        Action::Verify(args) => verify(&*open(&args.archive)?, args, out),
    }
}

pub(crate) fn no_points(archive: &ArchiveArgs) -> String {
    format!(
        "{} has no restore points; check that it is the cluster's backup.url, and see `piccolo status`",
        archive.url
    )
}

fn list(points: &[RestorePoint], as_json: bool, out: &mut dyn Write) -> Result<()> {
    let periods = points.chunk_by(|one, next| {
        one.time <= next.time && next.time.since(one.time) <= one.spacing_max(next)
    });
    let periods = periods.map(|it| (it[0].time, it[it.len() - 1].time, it.len()));
    let periods = Vec::from_iter(periods);
    let gaps = periods.windows(2).map(|pair| (pair[0].1, pair[1].0));
    let gaps = gaps.filter(|(from, to)| from < to);
    let flushes = points.iter().filter_map(|it| it.flush);
    let flushes = flushes.map(|(at, dbs)| (at, dbs.iter().map(Db::number)));
    if as_json {
        let period = |&(from, to, count): &(_, _, usize)| json!({ "from": shown(from), "to": shown(to), "points": count });
        let gap = |(from, to)| json!({ "from": shown(from), "to": shown(to) });
        let flushes =
            flushes.map(|(at, dbs)| json!({ "time": shown(at), "databases": Vec::from_iter(dbs) }));
        let json = json!({
            "periods": Vec::from_iter(periods.iter().map(period)),
            "gaps": Vec::from_iter(gaps.map(gap)),
            "flushes": Vec::from_iter(flushes),
            "points": Vec::from_iter(points.iter().map(|it| shown(it.time))),
        });
        return Ok(writeln!(out, "{json}")?);
    }
    let mut lines = Vec::new();
    for &(from, to, count) in &periods {
        let text = format!("restorable until {}: {}", shown(to), plural(count, "point"));
        lines.push((from, text));
    }
    for (from, to) in gaps {
        let length = humantime::format_duration(Duration::from_secs(to.since(from).as_secs()));
        lines.push((from, format!("gap of {length}")));
    }
    for (at, databases) in flushes {
        let databases = Vec::from_iter(databases.map(|db| db.to_string())).join(", ");
        let text = format!(
            "FLUSHALL or FLUSHDB emptied database {databases}; for the last point before it, restore with --at {}",
            shown(at)
        );
        lines.push((at, text));
    }
    lines.sort_by_key(|(time, _)| *time);
    for (time, text) in lines {
        writeln!(out, "{}  {text}", shown(time))?;
    }
    Ok(())
}

fn verify(archive: &dyn Archive, args: &ActionArgs, out: &mut dyn Write) -> Result<Ended> {
    let state = std::cell::RefCell::new((Status::every(PLAIN_INTERVAL), 0));
    let verified = archive.verify(&|bytes| {
        let (status, total) = &mut *state.borrow_mut();
        *total += bytes as u64;
        status.show(&format!("replayed {}", size(*total)));
    })?;
    let (_, bytes) = state.into_inner();
    let Verification {
        points,
        digests,
        faults,
    } = verified;
    ensure!(points > 0, no_points(&args.archive));
    if let Some((_, error)) = faults
        .last()
        .filter(|_| bytes == 0 && faults.len() == points)
    {
        anyhow::bail!("no point can be read; {error}");
    }
    if args.json {
        let faults = faults.iter();
        let faults = faults.map(|(time, error)| json!({ "from": shown(*time), "error": error }));
        let faults = Vec::from_iter(faults);
        let json =
            json!({ "points": points, "bytes": bytes, "digests": digests, "faults": faults });
        writeln!(out, "{json}")?;
    } else {
        for (time, error) in &faults {
            writeln!(out, "from the point {} on: {error}", shown(*time))?;
        }
        let (points, digests) = (plural(points, "point"), plural(digests, "snapshot"));
        let faults = plural(faults.len(), "fault");
        writeln!(
            out,
            "replayed {} for {points}, and compared the digests of {digests}: {faults}",
            size(bytes)
        )?;
    }
    Ok(match faults.is_empty() {
        true => Ended::Well,
        false => Ended::NotOk,
    })
}

fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// RFC 3339, in UTC.
pub(crate) fn shown(time: Timestamp) -> String {
    let time = DateTime::from_timestamp_millis(time.millis().cast_signed()).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Parses RFC 3339, or a duration followed by `ago`.
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    const EXPECTED: &str =
        "expected a time with its zone, such as 2026-03-01T09:30:00Z, or one such as \"10m ago\"";
    let time = match text.trim().strip_suffix("ago") {
        Some(span) => {
            let span = humantime::parse_duration(span.trim()).or(Err(EXPECTED))?;
            let span = u64::try_from(span.as_millis()).ok();
            span.and_then(|span| now().millis().checked_sub(span))
        }
        None => {
            let time = DateTime::parse_from_rfc3339(text.trim()).or(Err(EXPECTED))?;
            u64::try_from(time.timestamp_millis()).ok()
        }
    };
    time.map(Timestamp::from_millis).ok_or(EXPECTED)
}

pub(crate) fn now() -> Timestamp {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    Timestamp::from_millis(since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_or_relative() {
        let time = Timestamp::from_millis(1_772_357_400_250);
        assert_eq!(shown(time), "2026-03-01T09:30:00.250Z");
        for text in [
            "2026-03-01T09:30:00.250Z",
            "2026-03-01T11:30:00.25+02:00",
            "2026-03-01 09:30:00.250z",
        ] {
            assert_eq!(parse_time(text), Ok(time), "{text}");
        }
        let earlier = parse_time("1h 10m ago").unwrap();
        assert!(
            parse_time("10 minutes ago")
                .unwrap()
                .since(earlier)
                .as_secs()
                >= 3600
        );
        for text in ["", "ago", "10m", "2026-03-01T09:30:00", "999999 years ago"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_gap_is_longer_than_twice_the_larger_interval() {
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
        let points = [
            (0, None),
            (120, Some(60)),
            (241, Some(60)),
            (361, None),
            (372, None),
        ];
        let points = points.map(|(time, interval_seconds)| RestorePoint {
            time: at(time),
            flush: None,
            interval_seconds,
        });
        let mut out = Vec::new();
        list(&points, false, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        let gaps = text.lines().filter_map(|it| it.split("gap of ").nth(1));
        assert_eq!(Vec::from_iter(gaps), ["2m 1s", "11s"]);
        for (time, last) in [(0, 120), (120, 240), (372, 382)] {
            assert!(!is_in_gap(&points, at(time), at(last)));
            assert!(is_in_gap(&points, at(time), at(last + 1)));
        }
    }

    #[test]
    fn the_list_has_periods_gaps_and_flushes_in_order() {
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
        let points = [(0, None), (10, Some((at(7), 0b101))), (75, None)];
        let points = points.map(|(time, flush)| RestorePoint {
            time: at(time),
            flush: flush.map(|(at, bits)| (at, DbSet::of_standard_bits(bits))),
            interval_seconds: None,
        });
        let mut out = Vec::new();
        list(&points, false, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap().replace("1970-01-01T", "");
        let expected = "\
00:00:00.000Z  restorable until 00:00:10.000Z: 2 points
00:00:07.000Z  FLUSHALL or FLUSHDB emptied database 0, 2; for the last point before it, restore with --at 00:00:07.000Z
00:00:10.000Z  gap of 1m 5s
00:01:15.000Z  restorable until 00:01:15.000Z: 1 point
";
        assert_eq!(text, expected);
    }
}
