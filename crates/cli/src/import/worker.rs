//! Restores keys, piece by piece.
//!
//! A piece of a file is first sent as it is, unless the target had keys of the previous piece. All other keys, and those that this did not
//! store, are looked up in the target, and then restored or compared.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use anyhow::{Result, anyhow, bail};
use base::lock;
use rdb::{Overflow, TypeTag};
use resp::Value;
use resp::client::request;

use super::clocks::{self, Clocks, EARLY_FIELDS};
use super::ledger::{Ledger, Record, Records};
use super::source::{PIECE_BYTES, PIECE_KEYS, SCALE_MAX, Server, Work};
use super::split::{UNMEASURED_BYTES_MAX, is_large};
use super::staging::{Setback, Staging};
use super::strings::{self, Strings};
use super::verify::{Found, MISSING, Reader, now_millis};
use super::window::Scale;
use super::{News, Side, databases, dumps, presence};
use crate::control::{Target, refused};
use crate::link::{Answers, Link, Patience, may_pass};
use crate::progress;
use crate::tally::{Tally, shown};

/// Values are asked for so many at once that they take about this much.
const FETCHED_BYTES: usize = 4 << 20;
/// The most while the size of the values is unknown, and afterwards.
const FIRST_FETCHED_KEYS: usize = 16;
const FETCHED_KEYS_MAX: usize = SCALE_MAX * PIECE_KEYS;
/// A RESTORE takes at most this much besides its key and its payload.
const REQUEST_BYTES: usize = 96;
/// A larger buffer of requests is freed after use.
const KEPT_REQUEST_BYTES: usize = 2 * PIECE_BYTES;
/// How often loading a large value may start.
const STAGING_ATTEMPTS: usize = 5;

/// When a key expires.
#[derive(Clone, Copy)]
enum Expiry {
    Never,
    /// In Unix milliseconds.
    At(u64),
    /// So many milliseconds after that moment.
    After(Instant, u64),
}

/// A key and the payload of its value.
#[derive(Clone)]
struct Item<'i> {
    key: &'i [u8],
    expiry: Expiry,
    payload: Cow<'i, [u8]>,
    overflow: Overflow,
    /// It may have been restored already, after the target was found to lack it.
    in_doubt: bool,
    /// It may have been restored already, or the target may have had it before. Only its content can tell.
    needs_comparison: bool,
}

/// How [`Worker::send_unchecked`] has sent a key.
#[derive(Clone, Copy, PartialEq)]
enum Sent {
    No,
    AmongStrings,
    Alone,
}

/// See the module.
pub(super) struct Worker<'s> {
    target: Link<'s>,
    address: &'s Target,
    sources: &'s [Server],
    /// The one of them that was last fetched from, by position.
    source: Option<(usize, Link<'s>)>,
    stop: &'s AtomicBool,
    replace: bool,
    /// The command for [`Strings`], until the target refuses it.
    strings_command: Option<&'static str>,
    /// Whether the target had keys of the last piece, as it does while an import resumes.
    expects_present: bool,
    /// Reads the keys that the target has already.
    reader: Option<Reader<'s>>,
    /// How many values to ask for at once.
    fetched: usize,
    /// How many databases the target has.
    databases: u64,
    clocks: Clocks,
    /// For the ledger: the keys of the current piece that the target has.
    records: Records,
    /// The buffer of the last pipeline, whose pages the next one reuses.
    requests: Vec<u8>,
}

/// What becomes of a refusal.
enum Verdict {
    /// The same may be taken later. If `in_doubt`, it may have been taken now.
    Later { in_doubt: bool },
    /// Nothing will be taken.
    Never,
    /// This one key is not.
    NotThis,
}

fn verdict(error: &str) -> Verdict {
    match error.split(' ').next().unwrap_or_default() {
        _ if may_pass(error) => Verdict::Later { in_doubt: false },
        "UNCERTAIN" => Verdict::Later { in_doubt: true },
        "NOAUTH" | "NOPERM" => Verdict::Never,
        _ if error.starts_with("ERR unknown command") => Verdict::Never,
        _ => Verdict::NotThis,
    }
}

impl<'s> Worker<'s> {
    /// Connects to the target.
    pub(super) fn connect(
        target: &'s Target,
        sources: &'s [Server],
        replace: bool,
        stop: &'s AtomicBool,
    ) -> Result<Worker<'s>> {
        let mut link = Link::new(target, stop)?;
        Ok(Worker {
            databases: databases::count(&mut link)?,
            clocks: Clocks::compare(&mut link)?,
            strings_command: strings::command(&mut link, replace)?,
            expects_present: false,
            records: Records::default(),
            requests: Vec::new(),
            target: link,
            address: target,
            sources,
            source: None,
            stop,
            replace,
            reader: None,
            fetched: FIRST_FETCHED_KEYS,
        })
    }

    /// Takes what waits until there is no more. Its first key goes alone, so that `scale` learns the latency.
    pub(super) fn run(
        mut self,
        waiting: &Arc<Mutex<Receiver<Work>>>,
        news: &Sender<News>,
        scale: &Mutex<Scale>,
        ledger: &Mutex<Ledger>,
    ) -> Result<()> {
        let mut knows_latency = false;
        loop {
            let work = waiting.lock().expect("no thread panics").recv();
            let Ok(mut work) = work else { return Ok(()) };
            if self.stop.load(Ordering::Relaxed) {
                return Ok(());
            }
            let first = (!knows_latency).then(|| work.take_one()).flatten();
            knows_latency |= first.is_some();
            for work in first.into_iter().chain([work]) {
                let (start, mut tally) = (Instant::now(), Tally::default());
                self.take(work, &mut tally)?;
                lock(ledger).append(&mut self.records)?;
                if tally.keys > 0 {
                    let (keys, bytes) = (tally.keys as usize, tally.bytes as usize);
                    let was_full = keys >= PIECE_KEYS / 2 || keys > 1 && bytes >= PIECE_BYTES / 2;
                    lock(scale).note_commit(start.elapsed(), was_full);
                }
                // Whoever counts has gone only when all has ended.
                news.send(News::Done(tally)).ok();
            }
        }
    }

    fn take(&mut self, work: Work, tally: &mut Tally) -> Result<()> {
        match work {
            Work::Names { db, keys, .. } if db >= self.databases => {
                keys.iter()
                    .for_each(|key| tally.refuse(databases::warn_of_missing(self.databases), key));
            }
            Work::Entries { db, mut entries } if db >= self.databases => {
                let keys = entries.take_all().map(|entry| entry.key);
                keys.for_each(|key| tally.refuse(databases::warn_of_missing(self.databases), key));
            }
            Work::Names { server, db, keys } => {
                let mut rest = &keys[..];
                while !rest.is_empty() {
                    let keys;
                    (keys, rest) = rest.split_at(self.fetched.min(rest.len()));
                    let mut items = Side::Source.of(self.fetch(server, db, keys, tally))?;
                    Self::keep_storable(&mut items, tally);
                    self.restore(db, items, tally)?;
                }
            }
            Work::Entries { db, mut entries } => {
                let mut items = Vec::from_iter(entries.take_all().map(|entry| Item {
                    key: entry.key,
                    expiry: entry.expires_at.map_or(Expiry::Never, Expiry::At),
                    overflow: entry.overflow,
                    payload: entry.payload,
                    in_doubt: false,
                    needs_comparison: false,
                }));
                Self::keep_storable(&mut items, tally);
                if !std::mem::take(&mut self.expects_present) {
                    self.send_unchecked(db, &mut items, tally)?;
                }
                self.restore(db, items, tally)?;
            }
            Work::Functions { name, code } => {
                let mut args: Vec<&[u8]> = vec![b"FUNCTION", b"LOAD"];
                if self.replace {
                    args.push(b"REPLACE");
                }
                args.push(&code);
                let mut bytes = Vec::new();
                request(&mut bytes, &args);
                if !self.load_library(&name, &bytes, tally)? {
                    tally.present.add(&name);
                    if !self.reader()?.libraries()?.contains(&code) {
                        tally.refuse(&skipped("function libraries", "different code"), &name);
                    }
                }
            }
        }
        Ok(())
    }

    /// Has the target load a library of functions, again and again until it says something that stays so. False if it had one of
    /// that name.
    fn load_library(&mut self, name: &[u8], request: &[u8], tally: &mut Tally) -> Result<bool> {
        let (mut patience, mut in_doubt) = (Patience::new(self.stop), false);
        loop {
            let mut answers = self.target.ask(0, request, 1)?;
            in_doubt |= answers.repeated;
            let Some(Value::Error(text)) = answers.replies.pop() else {
                tally.libraries += 1;
                return Ok(true);
            };
            if text.starts_with("ERR Library ") && text.ends_with("already exists") {
                tally.libraries += u64::from(in_doubt);
                return Ok(in_doubt);
            }
            match verdict(&text) {
                Verdict::Later { in_doubt: now } => in_doubt |= now,
                _ => {
                    tally.refuse(
                        &format!("libraries of functions, refused with {text}"),
                        name,
                    );
                    return Ok(true);
                }
            }
            patience.wait(anyhow!("{} replied {text}", self.address))?;
        }
    }

    fn reader(&mut self) -> Result<&mut Reader<'s>> {
        Ok(match &mut self.reader {
            Some(reader) => reader,
            none => none.insert(Reader::new(Side::Target, self.address, self.stop)?),
        })
    }

    /// Takes out those whose keys the target has.
    fn take_present<'i>(&mut self, db: u64, items: &mut Vec<Item<'i>>) -> Result<Vec<Item<'i>>> {
        let keys = Vec::from_iter(items.iter().map(|item| item.key));
        let mut replies = presence::exist(&mut self.target, db, &keys)?.into_iter();
        let is_present = |_: &mut Item<'i>| replies.next() == Some(Value::Integer(1));
        Ok(items.extract_if(.., is_present).collect())
    }

    /// Counts keys that the target has, and reports those that it has in another state. An equal one that this import may have written
    /// counts as stored.
    fn compare(&mut self, db: u64, items: Vec<Item<'_>>, tally: &mut Tally) -> Result<()> {
        if items.is_empty() {
            return Ok(());
        }
        self.expects_present = true;
        let records = Vec::from_iter(items.iter().map(|it| {
            let bytes = usize::from(it.needs_comparison) * it.size_bytes();
            it.record(db, bytes, self.clocks)
        }));
        let (keys, ours): (Vec<_>, Vec<_>) = items.into_iter().map(Item::into_found).unzip();
        let differences = self.reader()?.differences(db, &keys, &ours)?;
        for (record, difference) in records.into_iter().zip(differences) {
            if let Some(difference) = difference.filter(|it| *it != MISSING) {
                tally.present.add(record.key);
                tally.refuse(&skipped("keys", difference), record.key);
                continue;
            }
            match record.bytes {
                0 => tally.present.add(record.key),
                bytes => tally.add_key(bytes as usize),
            }
            self.records.push(&record);
        }
        Ok(())
    }

    /// Counts a key that the target has accepted.
    fn note_stored(&mut self, db: u64, item: &Item<'_>, tally: &mut Tally) {
        let record = item.record(db, item.size_bytes(), self.clocks);
        if self.clocks.has_early_fields(item.value()) && !self.clocks.is_early(record.ends_at) {
            tally.refuse(EARLY_FIELDS, record.key);
        }
        tally.add_key(item.size_bytes());
        self.records.push(&record);
    }

    /// Asks the source for values; those that are gone meanwhile, or cannot be taken, are left out.
    fn fetch<'i>(
        &mut self,
        server: usize,
        db: u64,
        keys: &'i [Vec<u8>],
        tally: &mut Tally,
    ) -> Result<Vec<Item<'i>>> {
        self.source.take_if(|(connected, _)| *connected != server);
        let (_, source) = match &mut self.source {
            Some(source) => source,
            none => none.insert((server, Link::new(&self.sources[server].target, self.stop)?)),
        };
        let reads = keys
            .iter()
            .flat_map(|key| [vec![b"PTTL", &key[..]], vec![b"DUMP", &key[..]]]);
        let (mut replies, mut overflows) = dumps::ask(
            source,
            &self.sources[server].target,
            db,
            &Vec::from_iter(reads),
        )?;
        let now = Instant::now();
        let (mut items, mut fetched) = (Vec::new(), 0);
        let (replies, _) = replies.as_chunks_mut::<2>();
        for (key, [ttl, value]) in keys.iter().zip(replies) {
            let payload = match value {
                Value::Bulk(payload) => std::mem::take(payload),
                Value::Error(text) => bail!(refused("the source", "DUMP", text)),
                _ => {
                    tally.expired += 1;
                    continue;
                }
            };
            fetched += payload.len();
            let expiry = match ttl {
                Value::Integer(ttl @ 0..) => Expiry::After(now, ttl.unsigned_abs()),
                Value::Error(text) => bail!(refused("the source", "PTTL", text)),
                _ => Expiry::Never,
            };
            match rdb::adopt(payload)? {
                Ok(payload) => items.push(Item {
                    overflow: overflows.remove(key).unwrap_or_default(),
                    key,
                    expiry,
                    payload: payload.into(),
                    in_doubt: false,
                    needs_comparison: false,
                }),
                Err(foreign) => tally.refuse(&foreign.to_string(), key),
            }
        }
        let average = fetched / items.len().max(1) + 1;
        let most = match items.len() {
            ..FIRST_FETCHED_KEYS => self.fetched.max(FIRST_FETCHED_KEYS),
            _ => FETCHED_KEYS_MAX,
        };
        self.fetched = (FETCHED_BYTES / average).clamp(1, most);
        Ok(items)
    }

    /// Loads a large value in pieces; false if the key exists and stays.
    fn stage(&mut self, db: u64, item: &Item<'_>) -> Result<Result<bool, Setback>> {
        let expiry = || match item.ttl()? {
            (at, true) => Some(("PEXPIREAT", at)),
            (ttl, false) => Some(("PEXPIRE", ttl)),
        };
        let clocks = self.clocks;
        for _ in (0..STAGING_ATTEMPTS).take_while(|_| !item.has_expired(clocks)) {
            let staging = Staging::new(&mut self.target, self.stop, db, item.key, self.replace);
            match staging.load(item.value(), &item.overflow, expiry)? {
                Err(Setback::Disturbed) => {}
                outcome => return Ok(outcome),
            }
            // The reply to the rename may have been lost.
            if !self.replace
                && matches!(
                    self.target.call(db, &[b"EXISTS", item.key]),
                    Ok(Value::Integer(1))
                )
            {
                return Ok(Ok(false));
            }
        }
        Ok(Err(Setback::Disturbed))
    }

    /// Removes and reports the items whose types this version lacks.
    fn keep_storable(items: &mut Vec<Item<'_>>, tally: &mut Tally) {
        items.retain(|item| {
            let foreign = TypeTag::of(item.value()).and_then(super::types::refusal);
            let refused = foreign.map(|it| tally.refuse(&it.to_string(), item.key));
            refused.is_none()
        });
    }

    /// An empty buffer for the requests of these items.
    fn take_buffer<'i>(&mut self, items: impl Iterator<Item = &'i Item<'i>>) -> Vec<u8> {
        let size = |item: &Item<'_>| item.key.len() + item.payload.len() + REQUEST_BYTES;
        let mut bytes = std::mem::take(&mut self.requests);
        bytes.clear();
        bytes.reserve_exact(items.map(size).sum());
        bytes
    }

    /// Sends the requests in a buffer of [`Worker::take_buffer`].
    fn ask(&mut self, db: u64, requests: Vec<u8>, count: usize) -> Result<Answers> {
        let answers = self.target.ask(db, &requests, count)?;
        if requests.capacity() <= KEPT_REQUEST_BYTES {
            self.requests = requests;
        }
        Ok(answers)
    }

    /// Sends the small values once, without asking whether the target has their keys, and removes the items that it stores.
    fn send_unchecked(
        &mut self,
        db: u64,
        items: &mut Vec<Item<'_>>,
        tally: &mut Tally,
    ) -> Result<()> {
        let is_small =
            |it: &Item<'_>| it.size_bytes() <= UNMEASURED_BYTES_MAX && it.overflow.is_empty();
        let mut bytes = self.take_buffer(items.iter().filter(|it| is_small(it)));
        let mut strings = Strings::with_capacity(items.len());
        let mut joined = Vec::with_capacity(items.len());
        for item in items.iter() {
            let may_join = self.strings_command.is_some() && matches!(item.expiry, Expiry::Never);
            // The strings are sent first, so only the first of two equal keys may be among them.
            joined.push(strings.note(item.key) && may_join && strings.add(item.key, item.value()));
        }
        let has_strings = (self.strings_command).is_some_and(|it| strings.request(it, &mut bytes));
        drop(strings);
        let mut ways = Vec::with_capacity(items.len());
        for (item, has_joined) in items.iter().zip(joined) {
            ways.push(if has_strings && has_joined {
                Sent::AmongStrings
            } else if is_small(item) && item.request(self.replace, self.clocks, &mut bytes) {
                Sent::Alone
            } else {
                Sent::No
            });
        }
        let count = ways.iter().filter(|it| **it == Sent::Alone).count() + usize::from(has_strings);
        let answers = self.ask(db, bytes, count)?;
        let (mut ways, mut replies) = (ways.into_iter(), answers.replies.iter());
        let of_strings = has_strings.then(|| replies.next()).flatten();
        if let Some(Value::Error(text)) = of_strings
            && !matches!(verdict(text), Verdict::Later { .. })
        {
            self.strings_command = None;
        }
        items.retain_mut(|item| {
            let reply = match ways.next() {
                Some(Sent::AmongStrings) => of_strings,
                Some(Sent::Alone) => replies.next(),
                _ => return true,
            };
            let is_uncertain = match reply {
                Some(Value::Simple(_) | Value::Integer(1)) => {
                    self.note_stored(db, item, tally);
                    return false;
                }
                Some(Value::Error(text)) => {
                    matches!(verdict(text), Verdict::Later { in_doubt: true })
                }
                _ => false,
            };
            item.needs_comparison = is_uncertain || answers.repeated;
            true
        });
        Ok(())
    }

    /// Restores keys, those that are not taken again and again.
    fn restore(&mut self, db: u64, mut items: Vec<Item<'_>>, tally: &mut Tally) -> Result<()> {
        if items.is_empty() {
            return Ok(());
        }
        let (mut patience, mut present) = (Patience::new(self.stop), Vec::new());
        if !self.replace {
            present = self.take_present(db, &mut items)?;
        }
        for item in
            Vec::from_iter(items.extract_if(.., |item| is_large(item.value(), &item.overflow)))
        {
            match self.stage(db, &item)? {
                Ok(true) => self.note_stored(db, &item, tally),
                Ok(false) => present.push(item),
                Err(_) if item.ends_at(self.clocks) <= self.clocks.now() => tally.expired += 1,
                // RESTORE needs other permissions, and may cross `maxmemory`.
                Err(setback) if item.can_go_at_once() => {
                    let key = shown(item.key);
                    progress::note(&format!(
                        "warning: sending {key} at once, because its pieces were {setback}"
                    ));
                    items.push(item.into_whole()?);
                }
                Err(setback) => tally.refuse(&setback.to_string(), item.key),
            }
        }
        while !items.is_empty() {
            let mut bytes = self.take_buffer(items.iter());
            let count = items.len();
            items.retain(|item| item.request(self.replace, self.clocks, &mut bytes));
            tally.expired += (count - items.len()) as u64;
            let answers = self.ask(db, bytes, items.len())?;
            let (before, mut last) = (items.len(), None);
            let mut replies = answers.replies.into_iter();
            let mut fatal = None;
            items.retain_mut(|item| {
                let text = match replies.next() {
                    Some(Value::Error(text)) => text,
                    _ => {
                        self.note_stored(db, item, tally);
                        return false;
                    }
                };
                item.in_doubt |= answers.repeated;
                if text.starts_with("BUSYKEY") {
                    if item.in_doubt && !item.needs_comparison {
                        self.note_stored(db, item, tally);
                    } else {
                        present.push(item.clone());
                    }
                    return false;
                }
                match verdict(&text) {
                    Verdict::Later { in_doubt } => {
                        item.in_doubt |= in_doubt;
                        last = Some(text);
                        return true;
                    }
                    Verdict::Never => fatal = Some(text),
                    Verdict::NotThis => tally.refuse(&format!("refused with {text}"), item.key),
                }
                false
            });
            if let Some(text) = fatal {
                return Err(refused(&self.address.to_string(), "RESTORE", &text));
            }
            if items.len() < before {
                patience.renew();
            }
            if let Some(text) = last {
                patience.wait(anyhow!("{} replied {text}", self.address))?;
            }
        }
        self.compare(db, present, tally)
    }
}

fn skipped(what: &str, difference: &str) -> String {
    format!("{what} that already exist, with {difference} (--replace overwrites them)")
}

impl<'i> Item<'i> {
    fn into_found(self) -> (Vec<u8>, Found) {
        let expires_at = match self.expiry {
            Expiry::Never => None,
            Expiry::At(at) => Some(at),
            Expiry::After(since, ttl) => {
                Some(now_millis().saturating_add(ttl) - since.elapsed().as_millis() as u64)
            }
        };
        let value = rdb::open_value(&self.payload).ok().and_then(Result::ok);
        let value = value.map(Vec::from);
        let found = Found {
            expires_at,
            value,
            overflow: self.overflow,
        };
        (self.key.to_vec(), found)
    }

    fn size_bytes(&self) -> usize {
        self.payload.len() + self.overflow.size_bytes()
    }

    /// Whether one `RESTORE` can take it. That needs two copies in memory.
    fn can_go_at_once(&self) -> bool {
        self.size_bytes() <= rdb::STRING_BYTES_MAX
            && self.overflow.size_bytes() as u64 <= platform::temporary::memory_bytes() / 4
    }

    /// Moves its overflow into the payload.
    fn into_whole(mut self) -> Result<Item<'i>> {
        if !self.overflow.is_empty() {
            let mut payload = std::mem::take(&mut self.overflow).join(self.value())?;
            rdb::seal(&mut payload, rdb::VERSION_READ);
            self.payload = payload.into();
        }
        Ok(self)
    }

    fn value(&self) -> &[u8] {
        &self.payload[..self.payload.len() - rdb::FOOTER_BYTES]
    }

    /// In milliseconds, and whether that is a Unix time.
    fn ttl(&self) -> Option<(u64, bool)> {
        match self.expiry {
            Expiry::Never => None,
            Expiry::At(at) => Some((at, true)),
            Expiry::After(since, ttl) => {
                let passed = since.elapsed().as_millis() as u64;
                Some((ttl.saturating_sub(passed), false))
            }
        }
    }

    /// When the key disappears, by [`Clocks::now`].
    fn ends_at(&self, clocks: Clocks) -> u64 {
        let expires_at = self.ttl().map(|(time, is_absolute)| match is_absolute {
            true => time,
            false => clocks.now().saturating_add(time),
        });
        clocks::end_of(expires_at, self.value())
    }

    fn record(&self, db: u64, bytes: usize, clocks: Clocks) -> Record<'i> {
        Record {
            db,
            ends_at: self.ends_at(clocks),
            bytes: bytes as u64,
            key: self.key,
        }
    }

    fn has_expired(&self, clocks: Clocks) -> bool {
        self.ttl()
            .is_some_and(|(ttl, is_absolute)| ttl == 0 || is_absolute && ttl <= clocks.now())
    }

    /// Appends the request that restores the key; false if it has expired.
    fn request(&self, replace: bool, clocks: Clocks, out: &mut Vec<u8>) -> bool {
        let (ttl, is_absolute) = self.ttl().unwrap_or((0, false));
        if self.has_expired(clocks) {
            return false;
        }
        let mut digits = core::fmt::NumBuffer::new();
        let ttl = ttl.format_into(&mut digits).as_bytes();
        let (mut args, mut len) = ([&b"RESTORE"[..], self.key, ttl, &self.payload, b"", b""], 4);
        for (option, is_set) in [("ABSTTL", is_absolute), ("REPLACE", replace)] {
            args[len] = option.as_bytes();
            len += usize::from(is_set);
        }
        request(out, &args[..len]);
        true
    }
}
