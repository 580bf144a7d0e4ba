//! Where keys come from: a dump file, or a Redis that runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Read;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, SyncSender};

use anyhow::{Context, Result, bail};
use platform::temporary::{self, TemporaryFile};
use rdb::{File, Part};
use resp::Value;

use super::entries::{Entries, Entry};
use super::extras::Extras;
use super::files::Files;
use super::indexes::{self, Listing};
use super::redis_cluster::{self, is_cluster};
use super::{ImportArgs, News};
use crate::control::{Control, Target, fields};
use crate::link::Link;
use crate::tally::Tally;
use crate::url::{Scheme, Url};

/// A piece of work has at most so many keys, and values of about so many bytes, times its [`Factor`].
pub(super) const PIECE_KEYS: usize = 500;
pub(super) const PIECE_BYTES: usize = 1 << 20;
pub(super) const SCALE_MAX: usize = 4;
/// Takes the place of [`PIECE_KEYS`] for a file, where the size of a piece is known. Small keys then outweigh the cost of a request.
const FILE_PIECE_KEYS: usize = 1000;

/// A list or stream that takes more than this fraction of the memory limit goes to a temporary file.
const OVERFLOW_DIVISOR: u64 = 32;

/// The reason under which [`Part::MemberTtls`] is listed.
pub(super) const MEMBER_TTLS: &str = "KeyDB's TTLs of members, which now never expire, in keys";

/// Returns the size of the next piece, from 1 to [`SCALE_MAX`].
pub(crate) type Factor<'f> = &'f dyn Fn() -> usize;

/// A piece of what is to be done.
pub(crate) enum Work {
    /// Keys of one of [`Source::servers`].
    Names {
        server: usize,
        db: u64,
        keys: Vec<Vec<u8>>,
    },
    /// Keys with their values.
    Entries { db: u64, entries: Entries },
    /// A library of functions.
    Functions { name: Vec<u8>, code: Vec<u8> },
}

impl Work {
    /// Takes one key out, if there are several.
    pub(super) fn take_one(&mut self) -> Option<Work> {
        match self {
            Work::Names { server, db, keys } if keys.len() > 1 => Some(Work::Names {
                server: *server,
                db: *db,
                keys: vec![keys.remove(0)],
            }),
            Work::Entries { db, entries } if entries.len() > 1 => {
                let mut first = Entries::default();
                entries.take(1).for_each(|entry| first.push(entry));
                Some(Work::Entries {
                    db: *db,
                    entries: first,
                })
            }
            _ => None,
        }
    }
}

/// See the module.
pub(crate) enum Source {
    File(Files),
    Server {
        target: Target,
        /// The server itself, or all masters of its Redis Cluster.
        servers: Vec<Server>,
        /// The only database to read.
        db: Option<u64>,
        /// No key may be named twice.
        once: bool,
    },
}

/// A server that is read, as it was before the import.
pub(crate) struct Server {
    pub(crate) target: Target,
    keys: u64,
    state: ServerState,
    unsaved: Option<Unsaved>,
    extras: Extras,
}

/// What decides whether a scan of a server sees all of its keys.
#[derive(PartialEq)]
struct ServerState {
    run_id: Option<String>,
    /// In a Redis Cluster.
    slots: Option<Vec<String>>,
    /// It is a replica without a link to its master.
    is_detached: bool,
    is_keydb: bool,
}

impl ServerState {
    fn of(control: &mut Control) -> Result<ServerState> {
        let slots = is_cluster(control)?.then(|| redis_cluster::own_slots(control));
        let link = control.info("replication")?.remove("master_link_status");
        Ok(ServerState {
            run_id: control.info("server")?.remove("run_id"),
            slots: slots.transpose()?,
            is_detached: link.is_some_and(|link| link != "up"),
            is_keydb: control
                .info("keydb")
                .is_ok_and(|it| it.contains_key("mvcc_depth")),
        })
    }
}

/// How many changes a Redis has made since its last save, and the time of that.
#[derive(Clone, Copy)]
struct Unsaved {
    changes: u64,
    saved_at: u64,
}

impl Unsaved {
    /// `None` if it does not report them. Piccolo counts log entries, which it also writes by itself.
    fn of(control: &mut Control) -> Option<Unsaved> {
        let is_piccolo =
            (control.info("piccolo")).is_ok_and(|it| it.contains_key("piccolo_version"));
        let info = control.info("persistence").ok().filter(|_| !is_piccolo)?;
        let number = |name| info.get(name)?.parse().ok();
        Some(Unsaved {
            changes: number("rdb_changes_since_last_save")?,
            saved_at: number("rdb_last_save_time")?,
        })
    }

    fn has_writes_since(self, before: Unsaved) -> bool {
        let is_saved = self.saved_at != before.saved_at;
        self.changes > if is_saved { 0 } else { before.changes }
    }
}

impl Server {
    fn open(target: Target, db: Option<u64>) -> Result<Server> {
        let mut control = Control::connect(&target)?;
        Ok(Server {
            keys: databases(&target, db)?.iter().map(|(_, keys)| keys).sum(),
            state: ServerState::of(&mut control)?,
            // The other databases may stay in use.
            unsaved: Unsaved::of(&mut control).filter(|_| db.is_none()),
            extras: Extras::default(),
            target,
        })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::File(files) => files.name.fmt(f),
            Source::Server { target, .. } => target.fmt(f),
        }
    }
}

/// The server that the source argument names and its only database to read; `None` for a file.
///
/// # Errors
/// It is an invalid URL.
pub(super) fn server(args: &ImportArgs) -> Result<Option<(Target, Option<u64>)>> {
    let text = &args.source;
    let url = match (text.split_once("://"), Path::new(text).metadata()) {
        (Some((scheme, _)), _) if Scheme::named(scheme).is_none() => {
            bail!(
                "unsupported source scheme {scheme}://: give a file, HOST:PORT, redis://, rediss:// or unix://"
            )
        }
        (Some(_), _) => Url::parse(text)
            .map_err(anyhow::Error::msg)
            .context("invalid source URL")?,
        (None, Ok(metadata)) if metadata.file_type().is_socket() => Url {
            scheme: Some(Scheme::Unix),
            address: text.clone(),
            ..Url::default()
        },
        (None, Ok(_)) => return Ok(None),
        (None, Err(_)) if text.contains('@') && text.contains(':') => {
            bail!(
                "the source is not a file, and credentials need a URL: redis://USER:PASSWORD@HOST:PORT"
            )
        }
        (None, Err(_)) => match Url::parse(text) {
            Ok(url) if url.scheme.is_none() => url,
            _ => return Ok(None),
        },
    };
    let db = url.db;
    let target = Target::new(vec![args.source_tls.endpoint(url)?]);
    Ok(Some((
        if args.rescue { target.alone() } else { target },
        db,
    )))
}

impl Source {
    /// A running server, or the whole Redis Cluster that it belongs to.
    ///
    /// # Errors
    /// Some of its keys cannot be read.
    pub(super) fn of_server(target: Target, db: Option<u64>) -> Result<Source> {
        let primaries = redis_cluster::primaries(&target)?.into_iter();
        let servers = primaries.map(|primary| Server::open(primary.target, db));
        Ok(Source::Server {
            servers: servers.collect::<Result<_>>()?,
            target,
            db,
            once: false,
        })
    }

    /// A Piccolo, each of whose keys is named once.
    ///
    /// # Errors
    /// It cannot be reached, or is none.
    pub(crate) fn of_cluster(target: Target) -> Result<Source> {
        let mut control = Control::connect(&target)?;
        if !control.info("piccolo")?.contains_key("piccolo_version") {
            bail!(
                "{target} is not a Piccolo node; to get an RDB file from Redis, run redis-cli --rdb FILE"
            );
        }
        Ok(Source::Server {
            servers: vec![Server::open(target.clone(), None)?],
            db: None,
            target,
            once: true,
        })
    }

    /// The servers to read; none for a file.
    pub(crate) fn servers(&self) -> &[Server] {
        match self {
            Source::Server { servers, .. } => servers,
            Source::File(_) => &[],
        }
    }

    /// Its search indexes.
    ///
    /// # Errors
    /// A server cannot be asked.
    pub(super) fn indexes(&self) -> Result<Vec<Listing>> {
        match self {
            Source::File(files) => Ok(vec![Listing::of_files(files)]),
            Source::Server { servers, db, .. } => {
                indexes::read_all(servers.iter().map(|it| (&it.target, &it.extras)), *db)
            }
        }
    }

    /// After the last key was fetched: adds the reasons why keys may have been missed.
    ///
    /// # Errors
    /// A server cannot be asked.
    pub(crate) fn report_gaps(&self, tally: &mut Tally) -> Result<()> {
        if let Source::File(files) = self {
            (files.gaps.iter()).for_each(|(gap, name)| tally.refuse(gap, name.as_bytes()));
        }
        for Server {
            target,
            state,
            unsaved,
            extras,
            ..
        } in self.servers()
        {
            let now = Control::connect(target)
                .and_then(|mut it| Ok((ServerState::of(&mut it)?, Unsaved::of(&mut it))));
            let (now, unsaved_now) = now.with_context(|| {
                format!("cannot confirm that the source {target} was read completely")
            })?;
            match state.is_keydb.then(|| extras.get(target)) {
                Some(Ok(found)) => (found.member_ttls.iter())
                    .filter(|(db, _)| self.has_database(*db))
                    .for_each(|(_, key)| tally.refuse(MEMBER_TTLS, key)),
                Some(Err(why)) => tally.refuse(
                    &format!("any TTLs of members, which only a snapshot of KeyDB shows ({why})"),
                    target.to_string().as_bytes(),
                ),
                None => {}
            }
            let reason = if state.is_detached || now.is_detached {
                "any keys that a replica lacks while its link to the master is down"
            } else if now != *state {
                "any keys missed because a server restarted or its slots changed (run the import again)"
            } else if (unsaved_now.zip(*unsaved))
                .is_some_and(|(it, before)| it.has_writes_since(before))
            {
                "any writes that the source took meanwhile (stop its writers, or use --follow)"
            } else {
                continue;
            };
            tally.refuse(reason, target.to_string().as_bytes());
        }
        Ok(())
    }

    fn has_database(&self, number: u64) -> bool {
        !matches!(self, Source::Server { db: Some(only), .. } if *only != number)
    }

    /// How much there is to read: bytes of a file, keys of a server.
    pub(crate) fn size(&self) -> u64 {
        match self {
            Source::File(files) => files.bytes(),
            Source::Server { servers, .. } => servers.iter().map(|server| server.keys).sum(),
        }
    }

    /// Reads it, and hands out what there is to do.
    ///
    /// # Errors
    /// It cannot be read on.
    pub(crate) fn read(
        &self,
        work: &SyncSender<Work>,
        news: &Sender<News>,
        stop: &AtomicBool,
        factor: Factor<'_>,
    ) -> Result<()> {
        let pieces = Pieces { work, news, stop };
        match self {
            Source::File(files) => read_entries(files, factor, &mut |piece, read| match piece {
                Piece::Work(work) => Ok(pieces.hand_out(work, read)),
                Piece::Skipped(reason, name) => {
                    pieces.refuse(reason, name);
                    Ok(true)
                }
            })
            .with_context(|| format!("cannot read {} to the end", files.name)),
            Source::Server {
                servers, db, once, ..
            } => {
                let (mut libraries, mut read) = (BTreeSet::new(), 0);
                for (position, Server { target, .. }) in servers.iter().enumerate() {
                    let mut link = Link::new(target, stop)?;
                    read_libraries(&mut link, target, *once, &mut libraries, &pieces)?;
                    // Listed only now: a server that was still loading had not shown all of them.
                    for (db, _) in databases(target, *db)? {
                        scan(&mut link, target, db, *once, factor, |keys| {
                            read += keys.len() as u64;
                            pieces.hand_out(
                                Work::Names {
                                    server: position,
                                    db,
                                    keys,
                                },
                                read,
                            )
                        })?;
                    }
                }
                Ok(())
            }
        }
    }
}

/// Where pieces of work go.
struct Pieces<'s> {
    work: &'s SyncSender<Work>,
    news: &'s Sender<News>,
    stop: &'s AtomicBool,
}

impl Pieces<'_> {
    /// Hands out a piece, and tells how much was read. False when there is nobody left to take it.
    fn hand_out(&self, work: Work, read: u64) -> bool {
        self.news.send(News::Read(read)).ok();
        !self.stop.load(Ordering::Relaxed) && self.work.send(work).is_ok()
    }

    fn refuse(&self, reason: &str, name: &[u8]) {
        let mut tally = Tally::default();
        tally.refuse(reason, name);
        self.news.send(News::Done(tally)).ok();
    }
}

/// Has a file yield values of any size.
pub(crate) fn keep_long_values(file: &mut File<impl Read>) {
    file.keep_long_values();
    let bytes = temporary::memory_bytes() / OVERFLOW_DIVISOR;
    file.overflow_beyond(bytes as usize, || {
        Some(Box::new(TemporaryFile::create().ok()?))
    });
}

/// What a file yields.
pub(super) enum Piece<'p> {
    Work(Work),
    /// The reason why something cannot be imported, and its name.
    Skipped(&'p str, &'p [u8]),
}

/// Passes the RDB data of `files` to `take`, with the bytes read so far, until that returns false.
pub(super) fn read_entries(
    files: &Files,
    factor: Factor<'_>,
    take: &mut dyn FnMut(Piece<'_>, u64) -> Result<bool>,
) -> Result<()> {
    let Some(part) = files.parts.iter().find(|part| part.rdb_bytes > 0) else {
        return Ok(());
    };
    let mut input = part.read()?;
    let mut file = File::open(&mut input)?;
    keep_long_values(&mut file);
    file.keep_only_tags(super::types::is_known);
    let is_wanted = |db| files.only_db.is_none_or(|only| only == db);
    let mut pending = Pending::new(factor());
    loop {
        if pending.is_full() {
            let full = std::mem::replace(&mut pending, Pending::new(factor()));
            if !full.hand_out(file.offset(), take)? {
                return Ok(());
            }
        }
        file.visit_buffered(|entry| {
            if is_wanted(entry.db) {
                let bytes = entry.key.len() + entry.payload_bytes();
                pending.add(entry.db, bytes).push_buffered(entry);
            }
            !pending.is_full()
        });
        if pending.is_full() {
            continue;
        }
        match file.next_part()? {
            None => return pending.hand_out(file.offset(), take).map(drop),
            Some(Part::Entry(entry)) if !is_wanted(entry.db) => {}
            Some(Part::Entry(entry)) => match entry.value {
                Ok(mut payload) => {
                    rdb::seal(&mut payload, rdb::VERSION_READ);
                    let bytes = entry.key.len() + entry.value_bytes as usize + rdb::FOOTER_BYTES;
                    pending.add(entry.db, bytes).push(Entry {
                        key: &entry.key,
                        expires_at: entry.expires_at,
                        payload: payload.into(),
                        overflow: entry.overflow,
                    });
                }
                Err(foreign) => _ = take(Piece::Skipped(&foreign.to_string(), &entry.key), 0)?,
            },
            Some(Part::Functions(code)) => {
                let name = library_name(&code).to_vec();
                if !take(Piece::Work(Work::Functions { name, code }), file.offset())? {
                    return Ok(());
                }
            }
            Some(Part::MemberTtls(_, key)) => _ = take(Piece::Skipped(MEMBER_TTLS, &key), 0)?,
            // `files` has them.
            Some(Part::SearchIndexes(_)) => {}
            Some(Part::Module(name)) => {
                let reason = "what modules keep beside the keys";
                take(Piece::Skipped(reason, name.as_bytes()), 0)?;
            }
        }
    }
}

/// The entries of a file that are not handed out yet.
struct Pending {
    /// An export is in the order of the slots, and changes the database at nearly every key.
    by_database: BTreeMap<u64, Entries>,
    keys: usize,
    bytes: usize,
    factor: usize,
}

impl Pending {
    fn new(factor: usize) -> Pending {
        Pending {
            by_database: BTreeMap::new(),
            keys: 0,
            bytes: 0,
            factor,
        }
    }

    /// Counts a key, and returns the entries that the caller adds it to.
    fn add(&mut self, db: u64, bytes: usize) -> &mut Entries {
        self.keys += 1;
        self.bytes += bytes;
        self.by_database.entry(db).or_default()
    }

    fn is_full(&self) -> bool {
        self.keys >= self.factor * FILE_PIECE_KEYS || self.bytes > self.factor * PIECE_BYTES
    }

    fn hand_out(
        self,
        read: u64,
        take: &mut dyn FnMut(Piece<'_>, u64) -> Result<bool>,
    ) -> Result<bool> {
        for (db, entries) in self.by_database {
            if !take(Piece::Work(Work::Entries { db, entries }), read)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The name that a library has in its first line: `#!lua name=NAME`.
pub(super) fn library_name(code: &[u8]) -> &[u8] {
    let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let mut words = line.split(|byte| byte.is_ascii_whitespace());
    words
        .find_map(|word| word.strip_prefix(b"name="))
        .unwrap_or(line)
}

/// The databases that have keys, and how many; or only that one. Of Piccolo all are read: a released node
/// counts only its own replicas in `INFO`.
pub(super) fn databases(server: &Target, wanted: Option<u64>) -> Result<Vec<(u64, u64)>> {
    let (mut control, mut databases) = (Control::connect(server)?, Vec::new());
    if control.info("piccolo")?.contains_key("piccolo_version") {
        let count = super::databases::count(&mut Link::new(server, &AtomicBool::new(false))?)?;
        for db in (0..count).filter(|db| wanted.is_none_or(|only| only == *db)) {
            control.call(&[b"SELECT", db.to_string().as_bytes()])?;
            let Value::Integer(keys) = control.call(&[b"DBSIZE"])? else {
                bail!("the reply to DBSIZE is not an integer");
            };
            databases.push((db, keys.unsigned_abs()));
        }
        return Ok(databases);
    }
    for (name, keys) in control.info("keyspace")? {
        let db = name
            .strip_prefix("db")
            .and_then(|number| number.parse().ok());
        let keys = keys
            .strip_prefix("keys=")
            .and_then(|rest| rest.split(',').next()?.parse().ok());
        if let (Some(db), Some(keys)) = (db, keys)
            && wanted.is_none_or(|only| only == db)
        {
            databases.push((db, keys));
        }
    }
    if databases.is_empty() {
        // A proxy or a Sentinel lists none. The scan then finds keys, or fails.
        databases.push((wanted.unwrap_or(0), 0));
    }
    databases.sort_unstable();
    Ok(databases)
}

/// Hands out the function libraries that are not in `seen`: the masters of a cluster usually have the same ones.
fn read_libraries(
    link: &mut Link<'_>,
    target: &Target,
    once: bool,
    seen: &mut BTreeSet<Vec<u8>>,
    pieces: &Pieces<'_>,
) -> Result<()> {
    match libraries(link) {
        Ok(libraries) => {
            for code in libraries
                .into_iter()
                .filter(|code| seen.insert(code.clone()))
            {
                let name = library_name(&code).to_vec();
                pieces.hand_out(Work::Functions { name, code }, 0);
            }
        }
        // A released version rescues only keys, which is said.
        Err(_) if target.is_alone() => {}
        Err(error) if once => return Err(error),
        Err(error) => pieces.refuse(&format!("libraries of functions: {error:#}"), b"all"),
    }
    Ok(())
}

/// The code of each function library.
pub(super) fn libraries(link: &mut Link<'_>) -> Result<Vec<Vec<u8>>> {
    let code = |library| match library {
        Value::Array(mut fields) => match fields.pop()? {
            Value::Bulk(code) => Some(code),
            _ => None,
        },
        _ => None,
    };
    match link.call(0, &[b"FUNCTION", b"LIST", b"WITHCODE"]) {
        Ok(Value::Array(libraries)) => Ok(libraries.into_iter().filter_map(code).collect()),
        // Servers before 7.0 have none.
        Err(error) if !error.to_string().contains("unknown command") => Err(error),
        _ => Ok(Vec::new()),
    }
}

/// Passes the keys of a database to `take`, until that returns false.
pub(super) fn scan(
    link: &mut Link<'_>,
    target: &Target,
    db: u64,
    once: bool,
    factor: Factor<'_>,
    mut take: impl FnMut(Vec<Vec<u8>>) -> bool,
) -> Result<()> {
    let (mut run, mut broken) = (run_id(link)?, link.broken());
    let mut cursor = b"0".to_vec();
    loop {
        let count = (factor() * PIECE_KEYS).to_string();
        let reply = link.call(db, &[b"SCAN", &cursor, b"COUNT", count.as_bytes()])?;
        let Value::Array(parts) = reply else {
            bail!("unexpected reply from {target} to SCAN: {reply:?}")
        };
        let Ok([Value::Bulk(next), Value::Array(keys)]) = <[Value; 2]>::try_from(parts) else {
            bail!("the reply from {target} to SCAN is not a cursor and a list of keys");
        };
        let keys = keys.into_iter().filter_map(|key| match key {
            Value::Bulk(key) => Some(key),
            _ => None,
        });
        let keys: Vec<_> = keys.collect();
        if !keys.is_empty() && !take(keys) {
            return Ok(());
        }
        cursor = next;
        if link.broken() != broken {
            // After a restart keys stand in another order, in which a cursor of before means nothing.
            let same = std::mem::replace(&mut run, run_id(link)?) == run;
            broken = link.broken();
            if !same && once {
                bail!("a different node took over {target} during the scan: run the command again");
            }
            if !same {
                eprintln!(
                    "{target} restarted: scanning it again from the beginning; keys imported so far will be \
                     counted as already existing"
                );
                cursor = b"0".to_vec();
                continue;
            }
        }
        if cursor == b"0" {
            return Ok(());
        }
    }
}

/// What tells a process of the server from the next one.
fn run_id(link: &mut Link<'_>) -> Result<Option<String>> {
    Ok(match link.call(0, &[b"INFO", b"server"])? {
        Value::Bulk(text) => fields(&String::from_utf8_lossy(&text)).remove("run_id"),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_have_their_name_in_the_first_line() {
        assert_eq!(library_name(b"#!lua name=mine\nreturn"), b"mine");
        assert_eq!(library_name(b"#!js\n"), b"#!js");
    }
}
