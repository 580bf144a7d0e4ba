//! Exports key by key, with SCAN and DUMP, where the cluster cannot give a snapshot.
//!
//! One thread lists the keys, the calling one fetches and writes their values. Each key is captured at another moment.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;

use anyhow::{Context, Result, anyhow, bail};
use rdb::{FileWriter, Flavor, auxiliary};
use resp::Value;
use resp::client::request;

use super::{Exported, count_key};
use crate::control::Target;
use crate::import::extras::Extras;
use crate::import::source::{Source, Work};
use crate::import::{News, indexes};
use crate::link::{Link, Patience, may_pass};
use crate::progress::Progress;
use crate::tally::Tally;

/// Values are asked for so many at once that they take about this much.
const FETCHED_BYTES: u64 = 4 << 20;
/// Pieces of names that wait.
const NAMED_AHEAD: usize = 4;

/// Writes the RDB file.
pub(super) fn write(
    source: &Source,
    out: &mut dyn Write,
    flavor: Flavor,
    progress: &mut Progress,
) -> Result<Exported> {
    let target = &source.servers()[0].target;
    let stop = &AtomicBool::new(false);
    let (work, waiting) = mpsc::sync_channel(NAMED_AHEAD);
    let (news, heard) = mpsc::channel();
    let mut writer = Exporter {
        file: FileWriter::new(out, flavor)?,
        link: Link::new(target, stop)?,
        target,
        stop,
        tally: Tally::default(),
    };
    thread::scope(|scope| {
        let named = scope.spawn(move || source.read(&work, &news, stop, &|| 1));
        let written: Result<()> = waiting.into_iter().try_for_each(|work| {
            writer.take(work)?;
            while let Ok(news) = heard.try_recv() {
                if let News::Read(read) = news {
                    progress.read(read);
                }
            }
            progress.show(&writer.tally);
            Ok(())
        });
        stop.store(true, Ordering::Relaxed);
        written.and(named.join().expect("no thread panics"))
    })?;
    let listing = indexes::read(target, &Extras::default())?;
    listing.warn(&mut Vec::new());
    let definitions = listing.definitions;
    writer.tally.join(listing.unread);
    if !definitions.is_empty() {
        (writer.file).auxiliary(auxiliary::INDEXES, &definitions.encode())?;
    }
    let needs_redis_8 = writer.file.needs_redis_8();
    writer.file.finish()?;
    Ok(Exported {
        tally: writer.tally,
        needs_redis_8,
        definitions,
        ..Exported::default()
    })
}

/// What becomes of the names.
struct Exporter<'s, W: Write> {
    file: FileWriter<W>,
    link: Link<'s>,
    target: &'s Target,
    stop: &'s AtomicBool,
    tally: Tally,
}

impl<W: Write> Exporter<'_, W> {
    fn take(&mut self, work: Work) -> Result<()> {
        match work {
            Work::Names { db, mut keys, .. } => {
                while !keys.is_empty() {
                    keys = self.write(db, keys)?;
                }
            }
            Work::Functions { code, .. } => {
                self.file.library(&code)?;
                self.tally.libraries += 1;
            }
            Work::Entries { .. } => unreachable!("a server names its keys"),
        }
        Ok(())
    }

    /// Writes those keys that are still there, but for those that would be too much for now.
    fn write(&mut self, db: u64, mut keys: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
        let before = self.ask_each(db, &keys, &[&[b"PEXPIRETIME"], &[b"MEMORY", b"USAGE"]])?;
        let (before, _) = before.as_chunks::<2>();
        let mut bytes = 0;
        let fitting = before.iter().take_while(|[_, takes]| {
            let fits = bytes < FETCHED_BYTES;
            if let Value::Integer(takes) = takes {
                bytes += takes.unsigned_abs();
            }
            fits
        });
        let later = keys.split_off(fitting.count());
        let replies = self.ask_each(db, &keys, &[&[b"DUMP"], &[b"PEXPIRETIME"]])?;
        let (replies, _) = replies.as_chunks::<2>();
        for ((key, [before, _]), [value, after]) in keys.iter().zip(before).zip(replies) {
            if before == after {
                self.put(db, key, after, value)?;
                continue;
            }
            // The value may be of the time before, or of that after.
            let mut bytes = Vec::new();
            for words in [
                &[&b"MULTI"[..]][..],
                &[b"PEXPIRETIME", key],
                &[b"DUMP", key],
                &[b"EXEC"],
            ] {
                request(&mut bytes, words);
            }
            if let Some(Value::Array(both)) = self.ask(db, &bytes, 4)?.pop()
                && let [expires_at, value] = &both[..]
            {
                self.put(db, key, expires_at, value)?;
            }
        }
        Ok(later)
    }

    /// Writes a key, if it has a value.
    fn put(&mut self, db: u64, key: &[u8], expires_at: &Value, value: &Value) -> Result<()> {
        let Value::Bulk(payload) = value else {
            return Ok(());
        };
        let expires_at = match expires_at {
            Value::Integer(at) => u64::try_from(*at).ok(),
            _ => None,
        };
        let value = rdb::open(payload).context("received a corrupt value")?;
        let losses =
            self.file
                .convert_entry(db, key, expires_at, value, &rdb::Overflow::default())?;
        count_key(&mut self.tally, key, payload.len(), &losses);
        Ok(())
    }

    /// The replies to some questions about each key, in turn.
    fn ask_each(
        &mut self,
        db: u64,
        keys: &[Vec<u8>],
        questions: &[&[&[u8]]],
    ) -> Result<Vec<Value>> {
        let mut bytes = Vec::new();
        for key in keys {
            for question in questions {
                request(&mut bytes, &[question, &[&key[..]][..]].concat());
            }
        }
        self.ask(db, &bytes, keys.len() * questions.len())
    }

    /// The replies to so many requests, once none of them is a refusal that passes.
    fn ask(&mut self, db: u64, requests: &[u8], count: usize) -> Result<Vec<Value>> {
        let mut patience = Patience::new(self.stop);
        loop {
            let replies = self.link.ask(db, requests, count)?.replies;
            let refusal = replies.iter().find_map(|reply| match reply {
                Value::Error(text) => Some(text),
                _ => None,
            });
            match refusal {
                None => return Ok(replies),
                Some(text) if may_pass(text) => {
                    patience.wait(anyhow!("{} replied {text}", self.target))?;
                }
                Some(text) => bail!("{} refuses: {text}", self.target),
            }
        }
    }
}
