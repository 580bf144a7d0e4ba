//! Where keys come from: a dump file, or a Redis that runs.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, SyncSender};

use anyhow::{Context, Result, bail};
use rdb::{File, Part, auxiliary};
use resp::Value;

use super::config::Fields;
use super::{News, aof, redis_cluster};
use crate::connection_args::SourceTlsArgs;
use crate::control::{Control, Endpoint, Target, fields};
use crate::link::Link;
use crate::tally::Tally;
use crate::url::Url;

/// A piece of work has at most so many keys, and values of about so many bytes.
const PIECE_KEYS: usize = 500;
const PIECE_BYTES: usize = 1 << 20;
const FILE_BUFFER_BYTES: usize = 1 << 20;
/// To read more takes so long that one wonders.
const LARGE_BYTES: u64 = 1 << 30;
const PICCOLO_DATABASES: u64 = 16;

/// A piece of what is to be done.
pub(crate) enum Work {
    /// Keys of one of [`Source::servers`].
    Names {
        server: usize,
        db: u64,
        keys: Vec<Vec<u8>>,
    },
    /// Keys with their values.
    Entries { db: u64, entries: Vec<Entry> },
    /// A library of functions.
    Functions { name: Vec<u8>, code: Vec<u8> },
}

/// A key with its value, as a file has them.
pub(crate) struct Entry {
    pub(crate) key: Vec<u8>,
    /// In Unix milliseconds.
    pub(crate) expires_at: Option<u64>,
    pub(crate) value: Vec<u8>,
}

/// See the module.
pub(crate) enum Source {
    File {
        path: PathBuf,
        bytes: u64,
        fields: Fields,
        /// It is the base of a multi-part AOF whose other parts are unknown.
        lacks_manifest: bool,
    },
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
}

/// What decides whether a scan of a server sees all of its keys.
#[derive(PartialEq)]
struct ServerState {
    run_id: Option<String>,
    /// In a Redis Cluster.
    slots: Option<Vec<String>>,
    /// It is a replica without a link to its master.
    is_detached: bool,
}

impl ServerState {
    fn of(control: &mut Control) -> Result<ServerState> {
        let slots = is_cluster(control)?.then(|| redis_cluster::own_slots(control));
        let link = control.info("replication")?.remove("master_link_status");
        Ok(ServerState {
            run_id: control.info("server")?.remove("run_id"),
            slots: slots.transpose()?,
            is_detached: link.is_some_and(|link| link != "up"),
        })
    }
}

impl Server {
    fn open(target: Target, db: Option<u64>) -> Result<Server> {
        let mut control = Control::connect(&target)?;
        Ok(Server {
            keys: databases(&mut control, db)?
                .iter()
                .map(|(_, keys)| keys)
                .sum(),
            state: ServerState::of(&mut control)?,
            target,
        })
    }
}

fn is_cluster(control: &mut Control) -> Result<bool> {
    Ok(control
        .info("cluster")?
        .get("cluster_enabled")
        .is_some_and(|is| is == "1"))
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::File { path, .. } => path.display().fmt(f),
            Source::Server { target, .. } => target.fmt(f),
        }
    }
}

impl Source {
    /// Looks what a path or a URL leads to. `rescues` says that a server is to be read though its cluster is lost.
    ///
    /// # Errors
    /// There is nothing that can be imported.
    pub(crate) fn open(text: &str, tls: &SourceTlsArgs, rescues: bool) -> Result<Source> {
        if text.starts_with("redis://") || text.starts_with("rediss://") {
            let url = Url::parse(text).map_err(anyhow::Error::msg);
            return Source::of_server(tls.endpoint(url.context("invalid source URL")?)?, rescues);
        }
        if rescues {
            bail!("--rescue needs a running node as its source: give redis://HOST:PORT");
        }
        if let Some((scheme, _)) = text.split_once("://") {
            bail!(
                "unsupported source scheme {scheme}://: give an RDB file, redis://HOST:PORT or rediss://HOST:PORT"
            );
        }
        let path = Path::new(text);
        let cannot = || format!("cannot read {}", path.display());
        let file = fs::File::open(path).with_context(cannot)?;
        let metadata = file.metadata().with_context(cannot)?;
        if !metadata.is_file() {
            bail!(
                "{} is not a regular file, and import reads its source twice: save it to a file first",
                path.display()
            );
        }
        let bytes = metadata.len();
        if bytes > LARGE_BYTES {
            eprintln!("validating {}", path.display());
        }
        // Its checksum stands at the end, and what was imported by then would stay.
        let mut input = BufReader::with_capacity(FILE_BUFFER_BYTES, file);
        let mut file = File::open(&mut input).with_context(cannot)?;
        file.skip_values();
        let damaged = || {
            format!(
                "{} cannot be read to the end, so nothing was imported",
                path.display()
            )
        };
        let (mut fields, mut is_base) = (Fields::default(), false);
        let mut note = |name: &[u8], value: Vec<u8>| match name {
            auxiliary::AOF_BASE => is_base = value == b"1",
            auxiliary::USERS => fields.users = Some(value),
            auxiliary::SETTINGS => fields.settings = Some(value),
            _ => {}
        };
        while file
            .next_part_with(&mut note)
            .with_context(damaged)?
            .is_some()
        {}
        let end = file.offset();
        aof::check_end(input, end).with_context(damaged)?;
        let is_whole_aof = aof::is_whole_aof(path).with_context(damaged)?;
        Ok(Source::File {
            path: path.to_owned(),
            bytes,
            fields,
            lacks_manifest: is_base && !is_whole_aof,
        })
    }

    fn of_server(endpoint: Endpoint, rescues: bool) -> Result<Source> {
        let db = endpoint.url.db;
        let mut target = Target::new(vec![endpoint]);
        if rescues {
            target = target.alone();
        }
        let mut control = Control::connect(&target).with_context(|| {
            format!(
                "cannot read from the source {target}; put its credentials in the URL, \
                 redis://USER:PASSWORD@HOST:PORT, with %40 for @ and %2F for /; its TLS options start with --source-"
            )
        })?;
        let mut servers = Vec::new();
        if is_cluster(&mut control)? {
            for master in redis_cluster::masters(&target, &mut control)? {
                let cannot = format!(
                    "cannot read {master}, a master of the source cluster, so nothing was imported"
                );
                servers.push(Server::open(master, db).context(cannot)?);
            }
            redis_cluster::check_slots(
                servers
                    .iter()
                    .flat_map(|server| server.state.slots.iter().flatten()),
            )?;
            eprintln!(
                "{target} is a node of a Redis Cluster: reading all {} masters",
                servers.len()
            );
        } else {
            servers.push(Server::open(target.clone(), db)?);
        }
        Ok(Source::Server {
            target,
            servers,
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
            Source::File { .. } => &[],
        }
    }

    /// After the last key was fetched: adds the reasons why keys may have been missed.
    ///
    /// # Errors
    /// A server cannot be asked.
    pub(crate) fn report_gaps(&self, tally: &mut Tally) -> Result<()> {
        if let Source::File {
            lacks_manifest: true,
            path,
            ..
        } = self
        {
            let name = path.file_name().unwrap_or_default().as_encoded_bytes();
            tally.refuse(
                "any later writes of a multi-part AOF, of which only the base file is here",
                name,
            );
        }
        for Server { target, state, .. } in self.servers() {
            let now =
                Control::connect(target).and_then(|mut control| ServerState::of(&mut control));
            let now = now.with_context(|| {
                format!("cannot confirm that the source {target} was read completely")
            })?;
            let reason = if state.is_detached || now.is_detached {
                "any keys that a replica lacks while its link to the master is down"
            } else if now != *state {
                "any keys missed because a server restarted or its slots changed (run the import again)"
            } else {
                continue;
            };
            tally.refuse(reason, target.to_string().as_bytes());
        }
        Ok(())
    }

    /// How much there is to read: bytes of a file, keys of a server.
    pub(crate) fn size(&self) -> u64 {
        match self {
            Source::File { bytes, .. } => *bytes,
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
    ) -> Result<()> {
        let pieces = Pieces { work, news, stop };
        match self {
            Source::File { path, .. } => {
                let cannot = || format!("cannot read {} to the end", path.display());
                let file = fs::File::open(path).with_context(cannot)?;
                read_file(BufReader::with_capacity(FILE_BUFFER_BYTES, file), &pieces)
                    .with_context(cannot)
            }
            Source::Server {
                servers, db, once, ..
            } => {
                let (mut libraries, mut read) = (BTreeSet::new(), 0);
                for (position, Server { target, .. }) in servers.iter().enumerate() {
                    let mut link = Link::new(target, stop)?;
                    read_libraries(&mut link, target, *once, &mut libraries, &pieces)?;
                    // Listed only now: a server that was still loading had not shown all of them.
                    for (db, _) in databases(&mut Control::connect(target)?, *db)? {
                        scan(&mut link, target, db, *once, |keys| {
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

fn read_file(mut input: impl Read, pieces: &Pieces<'_>) -> Result<()> {
    let mut file = File::open(&mut input)?;
    let (mut db, mut entries, mut bytes) = (0, Vec::new(), 0);
    while let Some(part) = file.next_part()? {
        let entry = match part {
            Part::Entry(entry) => entry,
            Part::Functions(code) => {
                let name = library_name(&code).to_vec();
                if !pieces.hand_out(Work::Functions { name, code }, file.offset()) {
                    return Ok(());
                }
                continue;
            }
            Part::Module(name) => {
                pieces.refuse("what modules keep beside the keys", name.as_bytes());
                continue;
            }
        };
        let value = match entry.value {
            Ok(value) => value,
            Err(foreign) => {
                pieces.refuse(&foreign.to_string(), &entry.key);
                continue;
            }
        };
        if entry.db != db || entries.len() == PIECE_KEYS || bytes > PIECE_BYTES {
            let entries = std::mem::take(&mut entries);
            if !entries.is_empty() && !pieces.hand_out(Work::Entries { db, entries }, file.offset())
            {
                return Ok(());
            }
            (db, bytes) = (entry.db, 0);
        }
        bytes += value.len();
        entries.push(Entry {
            key: entry.key,
            expires_at: entry.expires_at,
            value,
        });
    }
    let end = file.offset();
    pieces.hand_out(Work::Entries { db, entries }, end);
    // An AOF may have grown since it was checked.
    aof::check_end(input, end)
}

/// The name that a library has in its first line: `#!lua name=NAME`.
fn library_name(code: &[u8]) -> &[u8] {
    let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let mut words = line.split(|byte| byte.is_ascii_whitespace());
    words
        .find_map(|word| word.strip_prefix(b"name="))
        .unwrap_or(line)
}

/// The databases that have keys, and how many; or only that one. A node of Piccolo counts what it has itself, which may be nothing, and
/// the first key of a database may come any time: there all are read.
fn databases(control: &mut Control, wanted: Option<u64>) -> Result<Vec<(u64, u64)>> {
    let mut databases = Vec::new();
    if control.info("piccolo")?.contains_key("piccolo_version") {
        for db in (0..PICCOLO_DATABASES).filter(|db| wanted.is_none_or(|only| only == *db)) {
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
    match link.call(0, &[b"FUNCTION", b"LIST", b"WITHCODE"]) {
        Ok(Value::Array(libraries)) => {
            for library in libraries {
                let Value::Array(fields) = library else {
                    continue;
                };
                if let Some(Value::Bulk(code)) = fields.last()
                    && seen.insert(code.clone())
                {
                    let (name, code) = (library_name(code).to_vec(), code.clone());
                    pieces.hand_out(Work::Functions { name, code }, 0);
                }
            }
        }
        // Servers before 7.0 have none.
        Err(error) if error.to_string().contains("unknown command") => {}
        // Only keys are rescued, which is said.
        Err(_) if target.is_alone() => {}
        Err(error) if once => return Err(error),
        Err(error) => pieces.refuse(&format!("libraries of functions: {error:#}"), b"all"),
        Ok(_) => {}
    }
    Ok(())
}

/// Passes the keys of a database to `take`, until that returns false.
fn scan(
    link: &mut Link<'_>,
    target: &Target,
    db: u64,
    once: bool,
    mut take: impl FnMut(Vec<Vec<u8>>) -> bool,
) -> Result<()> {
    let (mut run, mut broken) = (run_id(link)?, link.broken());
    let mut cursor = b"0".to_vec();
    loop {
        let count = PIECE_KEYS.to_string();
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
