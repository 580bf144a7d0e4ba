//! Produces the reply to SYNC: an RDB file, framed as in Redis's diskless replication.
//!
//! Newlines keep the connection alive while the snapshots are taken. Then come `$EOF:` with a random marker, the file, and
//! the marker again. A failure before the file is an error reply; a later one closes the connection without the marker.
//!
//! Each export has a thread, which blocks when the client reads slowly.

use std::io::{self, BufWriter, ErrorKind, Seek, Write};
use std::sync::Arc;
use std::time::Instant;

use base::{Clock, ShardId};
use coordinator::acl::{DEFAULT, Users, setting_of};
use coordinator::capture::CaptureError;
use coordinator::refusals;
use coordinator::searching::current_definitions;
use engine::{ExportedConfig, RdbFile, Reply};
use keyspace::{PlainSnapshot, Settings, ShardState};
use platform::temporary::TemporaryFile;
use runtime::{CAPTURES_MAX, CapturedShard, Core, Store, SystemClock};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tracing::{info, warn};

use crate::session::handlers::CATALOG;
use crate::settings::table;

const CHUNK_BYTES: usize = 64 << 10;
const QUEUED_CHUNKS: usize = 4;

static RUNNING: Semaphore = Semaphore::const_new(CAPTURES_MAX);

/// The parts that an export includes.
#[derive(Clone, Copy)]
pub(crate) struct Export {
    pub(crate) functions_only: bool,
    pub(crate) users: bool,
    pub(crate) settings: bool,
}

/// The content of an export without keys (`rdb-filter-only functions`): function libraries and the definitions of search indexes.
/// `piccolo import` requests such a file to get the exact definitions.
struct Keyless {
    /// The payload of `FUNCTION DUMP`.
    libraries: Vec<u8>,
    definitions: Settings,
}

/// Bytes for the client, or the error reply that it gets instead of a file.
type Output = Result<Vec<u8>, Reply<'static>>;

impl Export {
    /// Starts the thread. Dropping the receiver cancels the export.
    pub(crate) async fn start(self, core: &Core) -> Result<Receiver<Output>, Reply<'static>> {
        let permit = RUNNING.try_acquire().map_err(|_| {
            Reply::error(format_args!(
                "TRYAGAIN {CAPTURES_MAX} exports are running on this node already"
            ))
        })?;
        let keyless = match self.functions_only {
            true => Some(read_keyless(core).await?),
            false => None,
        };
        let store = Arc::clone(core.store());
        let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS);
        let thread = std::thread::Builder::new().name("export".into());
        let spawned = thread.spawn(move || {
            self.run(&store, keyless.as_ref(), &sender);
            drop(permit);
        });
        spawned.map_err(|error| {
            Reply::error(format_args!("TRYAGAIN cannot start a thread: {error}"))
        })?;
        Ok(receiver)
    }

    fn run(self, store: &Store, keyless: Option<&Keyless>, sender: &Sender<Output>) {
        let started = Instant::now();
        let captured = match keyless {
            Some(_) => Ok(Vec::new()),
            None => store.capture(&|| Pipe(sender).write_all(b"\n").is_ok()),
        };
        match captured.map(|shards| self.write(shards, keyless, Pipe(sender))) {
            Ok(Ok(())) => info!(
                millis = started.elapsed().as_millis() as u64,
                "exported an RDB file"
            ),
            Ok(Err(error)) => warn!(%error, "an export failed; the client's file is incomplete"),
            Err(error) => {
                let code = match error {
                    CaptureError::Unavailable(_) => "CLUSTERDOWN",
                    CaptureError::Disk(_) => "MISCONF",
                    CaptureError::Cancelled => "ERR",
                };
                // The client may have disconnected.
                sender
                    .blocking_send(Err(Reply::error(format_args!("{code} {error}"))))
                    .ok();
            }
        }
    }

    fn write(
        self,
        shards: Vec<CapturedShard<'_>>,
        keyless: Option<&Keyless>,
        pipe: Pipe<'_>,
    ) -> io::Result<()> {
        let mut random = [0; 20];
        getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
        let marker = random.map(|byte| format!("{byte:02x}")).concat();
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, pipe);
        write!(out, "$EOF:{marker}\r\n")?;
        out.flush()?;
        let mut file = RdbFile::new(out, SystemClock.now())?;
        if let Some(keyless) = keyless {
            file.libraries(&keyless.libraries)?;
            file.indexes(ShardId(0), &keyless.definitions);
        }
        for captured in shards {
            let (shard, index) = (captured.snapshot.shard, captured.snapshot.index);
            file.shard(shard, index, captured.into_keyspace()?, |settings| {
                ExportedConfig {
                    users: self.users.then(|| users(settings)),
                    settings: self.settings.then(|| changed_settings(settings)),
                }
            })?;
        }
        let mut out = file.finish()?;
        out.write_all(marker.as_bytes())?;
        out.flush()
    }
}

/// Writes an RDB file like that of an export, with users and settings, from the states of stopped shards.
pub struct StatesFile<W>(RdbFile<W>);

impl<W: Write> StatesFile<W> {
    /// Begins the file. With a pattern, it holds only the matching keys. `out` should be buffered.
    ///
    /// # Errors
    /// Writing to `out` failed.
    pub fn new(out: W, pattern: Option<&[u8]>) -> io::Result<StatesFile<W>> {
        let mut file = RdbFile::new(out, SystemClock.now())?;
        file.pattern = pattern.map(Vec::from);
        Ok(StatesFile(file))
    }

    /// Adds a shard whose state is at log index `index`. The state is first written to a temporary snapshot file and dropped, so that its
    /// data is never in memory twice.
    ///
    /// # Errors
    /// I/O on the output or the temporary file failed, or a cold value is damaged.
    pub fn add(&mut self, shard: ShardId, index: u64, mut state: ShardState) -> io::Result<()> {
        let (mut snapshot, mut chunk, mut is_done) = (TemporaryFile::create()?, Vec::new(), false);
        state.begin_snapshot();
        while !is_done {
            chunk.clear();
            is_done = state.snapshot_step(CHUNK_BYTES, &mut chunk);
            snapshot.write_all(&chunk)?;
        }
        let segments = std::mem::take(&mut state.tier.snapshot_segments);
        drop(state);
        snapshot.rewind()?;
        let snapshot = io::BufReader::new(snapshot);
        let config = |settings: &Settings| ExportedConfig {
            users: Some(users(settings)),
            settings: Some(changed_settings(settings)),
        };
        match segments.is_empty() {
            true => self.0.shard(shard, index, snapshot, config),
            false => self.0.shard(
                shard,
                index,
                PlainSnapshot::open(snapshot, 0, segments)?,
                config,
            ),
        }
    }

    /// Ends the file.
    ///
    /// # Errors
    /// Writing to the output failed.
    pub fn finish(self) -> io::Result<()> {
        self.0.finish()?.flush()
    }
}

async fn read_keyless(core: &Core) -> Result<Keyless, Reply<'static>> {
    if core.store().shards() == 0 {
        return Err(refusals::no_shards(&core.store().why_not()));
    }
    Ok(Keyless {
        libraries: coordinator::libraries::dump(core).await?,
        definitions: current_definitions(core).await?,
    })
}

/// The name and rules of each ACL user. The default user is left out unless the cluster has stored rules or a `requirepass` for it: until
/// then it is defined only by each node's configuration file.
fn users(settings: &Settings) -> Vec<(Vec<u8>, Vec<u8>)> {
    let password = settings.get("requirepass").map(String::from_utf8_lossy);
    let has_default = password.is_some() || settings.get(&setting_of(DEFAULT)).is_some();
    let users = Users::new(&CATALOG);
    users.follow(
        settings,
        password.as_deref().filter(|hash| !hash.is_empty()),
    );
    let users = users
        .all()
        .into_iter()
        .filter(|user| has_default || user.name() != DEFAULT);
    users
        .map(|user| (user.name().into(), user.describe()))
        .collect()
}

/// The settings that the cluster has stored. `requirepass` is left out, because `users` exports it as the default user's password.
fn changed_settings(settings: &Settings) -> Vec<(Vec<u8>, Vec<u8>)> {
    let is_setting =
        |name: &str| name != "requirepass" && table::by_name(name.as_bytes()).is_some();
    let settings = settings.iter().filter(|(name, _)| is_setting(name));
    settings
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

/// Hands bytes to the connection.
struct Pipe<'s>(&'s Sender<Output>);

impl Write for Pipe<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        match self.0.blocking_send(Ok(chunk.to_vec())) {
            Ok(()) => Ok(chunk.len()),
            Err(_) => Err(io::Error::new(
                ErrorKind::BrokenPipe,
                "the client disconnected or stopped reading",
            )),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
