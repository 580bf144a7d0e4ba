//! `piccolo import`: moves the data of a Redis or Valkey, or of its files, into a running cluster.
//!
//! A server or an RDB file is copied key by key (`source`, `entries`, `worker`): one thread reads and hands out bounded pieces of
//! work, and a few others restore the keys that the target lacks. Nothing needs to be remembered between runs.
//!
//! Commands cannot be repeated like that. An AOF (`aof`) and `--follow` (`follow`) therefore go through `replay` and
//! `batches`, which store a `position` in the target together with the writes.
//!
//! - `files`, `manifest`, `directories`, `redis_cluster`: the parts of a source. `config`, `users`: users and settings.
//! - `indexes`, `description`, `index_commands`: search indexes and their aliases.
//! - `replica`, `psync`, `spool`: a replication connection. `writes`: the commands in it or in an AOF.
//! - `extras`: what only a server's snapshot shows. `unreplicated`: what its stream does not determine.
//! - `window`: how much is in flight. `ledger`, `presence`, `clocks`, `memory`: keys that the target accepts and then loses.
//! - `split`, `staging`, `dumps`: values that are too large for one `RESTORE` or `DUMP`. `types`: those that the target lacks.
//! - `strings`: many short values in one command.
//! - `verify`, `content`: `--verify`. `rescue`: `--rescue`. `restore`: `piccolo restore`.
//! - `startup`: a new node loads the file of a Redis.

mod aof;
mod batches;
mod clocks;
mod config;
mod content;
mod databases;
mod description;
mod directories;
mod dumps;
mod entries;
pub(crate) mod extras;
mod files;
mod follow;
mod index_commands;
pub(crate) mod indexes;
mod ledger;
mod manifest;
mod memory;
#[cfg(test)]
mod parser_checks;
#[cfg(test)]
mod parser_tests;
mod position;
mod presence;
mod psync;
mod redis_cluster;
mod replay;
mod replica;
mod rescue;
mod restore;
pub(crate) mod source;
mod split;
mod spool;
mod staging;
pub mod startup;
mod strings;
mod types;
mod unreplicated;
mod users;
mod verify;
mod window;
mod worker;
mod writes;

use std::fmt;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use base::{ShardId, lock};
use clap::Args;
use rdb::auxiliary::Pairs;

use crate::admin::{Ended, NodeToAsk, interrupt};
use crate::connection_args::SourceTlsArgs;
use crate::control::Target;
use crate::progress::Progress;
use crate::tally::Tally;
pub use directories::{Origin, Transcode, Transcoded};
use extras::Extras;
use files::Files;
use ledger::Ledger;
use memory::Evictions;
pub use restore::{RestoreArgs, restore};
use source::{SCALE_MAX, Source};
use verify::Comparison;
use window::Scale;
use worker::Worker;

/// So many connections restore keys at the same time.
const WORKERS: usize = 4;
/// So many more begin once the target has turned out to be far, and they look for that this often.
const SPARE_WORKERS: usize = 4;
const SPARE_POLL: Duration = Duration::from_millis(10);
/// How often it is looked whether there is something to show.
const GLANCE: Duration = Duration::from_millis(100);

/// What becomes of an import that ends early.
const AFTERWARDS: &str = "the import stopped: imported keys remain";
const AGAIN: &str = "run the same command again to resume";

/// Import data from Redis or Valkey: a running server or cluster, an RDB file or an AOF; or from stopped Piccolo nodes.
///
/// Keys keep their value, TTL and database. Existing keys are skipped, so running the same command again resumes an
/// interrupted import; those with other values are listed, and the exit code is 3. With --follow, the source stays in use until you cut over.
#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    /// An RDB file or AOF, plain or gzipped; an appendonlydir; a stopped node's data directory; - for standard input; or a server or any node of a Redis
    /// Cluster: HOST:PORT, redis[s]://[USER:PASSWORD@]HOST[:PORT][/DATABASE], unix:///PATH
    #[arg(value_name = "FILE|URL")]
    source: String,
    /// The data directories of other stopped nodes of the same cluster
    #[arg(value_name = "DIRECTORY")]
    directories: Vec<PathBuf>,
    /// With data directories: read a shard, by default 0, only up to this log index. May be repeated
    #[arg(long, value_name = "[SHARD:]INDEX", value_parser = directories::parse_index)]
    index: Vec<(ShardId, u64)>,
    /// Overwrite existing keys
    #[arg(long)]
    replace: bool,
    /// Attach as a replica and keep applying the source's writes, until SIGINT or SIGTERM. Resumes where it stopped
    #[arg(long, conflicts_with_all = ["rescue", "settings"])]
    follow: bool,
    /// Only compare source and target key by key, and exit 3 if they differ. With --follow, compare once caught up
    #[arg(long, conflicts_with_all = ["rescue", "settings"])]
    verify: bool,
    /// With --follow or an AOF: allow deleting keys that the import did not write, in the databases that it fills
    #[arg(long)]
    flush: bool,
    /// With --follow: resume although clients have written to the target since, and let the source overwrite their data
    #[arg(long)]
    force: bool,
    /// Import an AOF that ends inside a command, as one can after a crash, up to that command
    #[arg(long)]
    allow_truncated: bool,
    /// Read each shard of a Piccolo cluster that has lost a quorum from its newest surviving replica. Without a majority,
    /// the latest writes may be missing, and the exit code is 3
    #[arg(long)]
    rescue: bool,
    /// Has no effect; scripts for 0.4.0 pass it
    #[arg(long, requires = "rescue", hide = true)]
    strict: bool,
    /// Also copy the users of a server, or those saved by `piccolo export`, replacing those of the same names
    #[arg(long)]
    users: bool,
    /// Do not exit 3 for users of a server that the target lacks
    #[arg(long, conflicts_with = "users")]
    skip_users: bool,
    /// Also restore the settings saved by `piccolo export`
    #[arg(long)]
    settings: bool,
    #[command(flatten)]
    node: NodeToAsk,
    #[command(flatten)]
    source_tls: SourceTlsArgs,
}

/// The side that an error comes from.
#[derive(Clone, Copy, Debug)]
enum Side {
    Source,
    Target,
}

impl Side {
    /// Attributes an error to this side, unless it has one already.
    fn of<T>(self, result: Result<T>) -> Result<T> {
        result.map_err(|error| {
            if error.is::<Side>() {
                error
            } else {
                error.context(self)
            }
        })
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Source => "the source failed",
            Side::Target => "the target failed",
        })
    }
}

/// What is printed at the end.
#[derive(Default)]
struct Report {
    source: String,
    /// `None` if nothing was to be imported.
    tally: Option<Tally>,
    comparison: Option<Comparison>,
    users: u64,
    settings: u64,
    /// Possible losses that do not change the exit code.
    warnings: Vec<String>,
}

/// What the threads tell the one that counts.
pub(crate) enum News {
    /// What became of a piece of work.
    Done(Tally),
    /// So much of the source was read, in the measure of [`Source::size`].
    Read(u64),
    /// It cannot go on.
    Failed(anyhow::Error),
}

/// Imports, and prints what became of it.
///
/// # Errors
/// The source cannot be read, or the target takes nothing for too long; what has arrived stays.
pub fn import(args: &ImportArgs, transcode: Transcode<'_>) -> Result<Ended> {
    if !args.follow {
        interrupt::say(match args.verify {
            true => "the comparison stopped".into(),
            false => format!("{AFTERWARDS}; {AGAIN}"),
        })?;
    }
    let start = Instant::now();
    let report = run_mode(args, transcode)?;
    report.print(args.node.json, args.users || args.settings, start)
}

impl Report {
    /// Copies the keys together with these users and settings, and checks that the target has kept them.
    fn load(
        &mut self,
        source: &Source,
        target: &Target,
        (users, settings): (Pairs, Pairs),
        replaces: bool,
        again: &str,
    ) -> Result<()> {
        let (before, after) = config::divide(target, settings);
        let ledger = Mutex::new(Ledger::new());
        let stop = AtomicBool::new(false);
        let mut evictions = Side::Target.of(Evictions::watch(target, &stop))?;
        self.configure(target, Pairs::new(), &before)?;
        // Before the keys, so that no index is still being built afterwards.
        self.create_indexes(source, target, replaces)?;
        self.tally()
            .join(copy(source, target, &ledger, replaces, again)?);
        Side::Source.of(source.report_gaps(self.tally()))?;
        self.configure(target, Pairs::new(), &after)?;
        Side::Target.of(lock(&ledger).check(target, &mut evictions, self.tally()))?;
        self.warn_of(&mut evictions)?;
        // Last, because a restored password locks the importer out.
        self.configure(target, users, &Pairs::new())
    }

    fn create_indexes(&mut self, source: &Source, target: &Target, replaces: bool) -> Result<()> {
        for listing in Side::Source.of(source.indexes())? {
            listing.warn(&mut self.warnings);
            Side::Target.of(listing.create(target, replaces, self.tally()))?;
        }
        Ok(())
    }

    fn configure(&mut self, target: &Target, users: Pairs, settings: &Pairs) -> Result<()> {
        let restored = Side::Target.of(config::restore(target, users, settings, self.tally()))?;
        self.users += restored.0;
        self.settings += restored.1;
        Ok(())
    }

    fn warn_of(&mut self, evictions: &mut Evictions<'_>) -> Result<()> {
        if let Some(warning) = Side::Target.of(evictions.warning())? {
            eprintln!("warning: {warning}");
            self.warnings.push(warning);
        }
        Ok(())
    }

    fn tally(&mut self) -> &mut Tally {
        self.tally.get_or_insert_default()
    }

    fn print(self, as_json: bool, has_config: bool, start: Instant) -> Result<Ended> {
        let Report {
            source,
            tally,
            comparison,
            users,
            settings,
            warnings,
        } = self;
        let mut text = Vec::new();
        if as_json {
            let mut json = serde_json::json!({ "source": source });
            if let Some(tally) = &tally {
                json = tally.json(&source, start.elapsed());
                (json["users"], json["settings"]) = (users.into(), settings.into());
                json["commands"] = tally.commands.into();
            }
            if let Some(comparison) = &comparison {
                json["verify"] = comparison.json();
            }
            if !warnings.is_empty() {
                json["warnings"] = warnings.into();
            }
            writeln!(text, "{json}")?;
        } else {
            if let Some(tally) = &tally {
                tally.write(&source, start.elapsed(), &mut text)?;
            }
            if has_config {
                writeln!(text, "restored users: {users}, settings: {settings}")?;
            }
            if let Some(comparison) = &comparison {
                write!(text, "{comparison}")?;
            }
        }
        // The exit code describes the import, whether the report is read or not.
        if let Err(error) = io::stdout().write_all(&text)
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            return Err(error.into());
        }
        let is_whole = tally.is_none_or(|tally| tally.is_whole());
        Ok(
            match is_whole && comparison.is_none_or(|comparison| comparison.is_equal()) {
                true => Ended::Well,
                false => Ended::NotOk,
            },
        )
    }
}

fn run_mode(args: &ImportArgs, transcode: Transcode<'_>) -> Result<Report> {
    let target = Side::Target.of(args.node.target())?;
    if args.verify && !args.follow && (args.replace || args.flush || args.users) {
        bail!(
            "--verify without --follow only compares: run the import first, then --verify by itself"
        );
    }
    let (mut report, paths) = (Report::default(), directories::named(args)?);
    let source = match Side::Source.of(source::server(args))? {
        Some((seed, db)) if args.follow => return follow::follow(&seed, db, &target, args),
        Some((seed, db)) if args.verify => {
            let primaries = Side::Source.of(redis_cluster::primaries(&seed))?;
            let mut comparison = verify::servers(&primaries, db, &target, None)?;
            let extras = Vec::from_iter(primaries.iter().map(|_| Extras::default()));
            let servers = primaries.iter().map(|it| &it.target).zip(&extras);
            comparison.add_indexes(Side::Source.of(indexes::read_all(servers, db))?, &target)?;
            report.comparison = Some(comparison);
            report.source = seed.to_string();
            return Ok(report);
        }
        Some((seed, db))
            if args.rescue
                && let Some(files) = Side::Source.of(rescue::read(&seed, transcode))? =>
        {
            Source::File(Files {
                only_db: db,
                ..files
            })
        }
        Some((seed, db)) => Side::Source.of(Source::of_server(seed, db))?,
        None if args.follow || args.rescue => {
            let flag = if args.follow { "--follow" } else { "--rescue" };
            bail!("{flag} needs a running server as its source: give redis://HOST:PORT");
        }
        None if !paths.is_empty() => {
            Source::File(Side::Source.of(directories::read(&paths, args, transcode))?)
        }
        None => Source::File(Side::Source.of(Files::open(&args.source, args.allow_truncated))?),
    };
    report.source = source.to_string();
    let fields = match &source {
        Source::File(files) if args.verify => {
            report.comparison = Some(verify::file(files, &target)?);
            return Ok(report);
        }
        Source::File(files) => &files.fields,
        Source::Server { .. } => &config::Fields::default(),
    };
    let users = match source.servers() {
        servers @ [_, ..] if !args.rescue => users::select(
            servers.iter().map(|it| &it.target),
            &target,
            args,
            report.tally(),
        )?,
        _ => config::select(fields.users.as_deref(), args.users, "users")?,
    };
    let settings = config::select(fields.settings.as_deref(), args.settings, "settings")?;
    let settings = Side::Target.of(config::raise_databases(&target, settings))?;
    match &source {
        Source::File(files) if files.has_commands => {
            aof::replay(files, &target, args, settings, &mut report)?;
            report.create_indexes(&source, &target, args.replace)?;
            Side::Source.of(source.report_gaps(report.tally()))?;
            report.configure(&target, users, &Pairs::new())?;
        }
        _ if args.flush => bail!(
            "--flush needs --follow or an AOF with commands; to overwrite keys, use --replace"
        ),
        _ => report.load(&source, &target, (users, settings), args.replace, AGAIN)?,
    }
    if args.rescue && matches!(source, Source::Server { .. }) {
        eprintln!(
            "from this version, --rescue copies only keys: recreate functions, users and settings on the new cluster"
        );
        let reason = "any writes that the only node read has not applied";
        report.tally().refuse(reason, source.to_string().as_bytes());
    }
    Ok(report)
}

/// Copies the keys one by one. `again` says what to do after a failure.
fn copy(
    source: &Source,
    target: &Target,
    ledger: &Mutex<Ledger>,
    replaces: bool,
    again: &str,
) -> Result<Tally> {
    let (stop, scale) = (AtomicBool::new(false), &Mutex::new(Scale::up_to(SCALE_MAX)));
    let is_read = &AtomicBool::new(false);
    let (work, waiting) = mpsc::sync_channel(WORKERS);
    let waiting = Arc::new(Mutex::new(waiting));
    let (news, heard) = mpsc::channel();
    let (tally, failure) = thread::scope(|scope| {
        let stop = &stop;
        run(scope, &news, move |news| {
            let read = source.read(&work, news, stop, &|| lock(scale).factor);
            is_read.store(true, Ordering::Relaxed);
            Side::Source.of(read)
        });
        // A server as the source may not have the connections.
        let spare = if source.servers().is_empty() {
            SPARE_WORKERS
        } else {
            0
        };
        for number in 0..WORKERS + spare {
            let waiting = Arc::clone(&waiting);
            run(scope, &news, move |news| {
                while number >= WORKERS && lock(scale).factor == 1 {
                    if is_read.load(Ordering::Relaxed) || stop.load(Ordering::Relaxed) {
                        return Ok(());
                    }
                    thread::sleep(SPARE_POLL);
                }
                let worker = Worker::connect(target, source.servers(), replaces, stop);
                Side::Target.of(worker.and_then(|worker| worker.run(&waiting, news, scale, ledger)))
            });
        }
        // When the last worker has gone, nobody waits for work and the reader ends as well.
        drop((news, waiting));
        count(&heard, source, stop)
    });
    if failure.is_some() && tally.arrived() > 0 {
        let told = tally.told();
        crate::progress::note(&format!(
            "imported at least {}, then {AFTERWARDS}; {again}",
            told.trim_end_matches(',')
        ));
    }
    failure.map_or(Ok(tally), Err)
}

/// Starts a thread, which tells if it fails.
fn run<'scope>(
    scope: &'scope Scope<'scope, '_>,
    news: &Sender<News>,
    act: impl FnOnce(&Sender<News>) -> Result<()> + Send + 'scope,
) {
    let news = news.clone();
    scope.spawn(move || {
        if let Err(error) = act(&news) {
            // Whoever counts goes last.
            news.send(News::Failed(error)).ok();
        }
    });
}

/// Gathers what the threads tell until all have ended; the first failure stops them.
fn count(
    heard: &Receiver<News>,
    source: &Source,
    stop: &AtomicBool,
) -> (Tally, Option<anyhow::Error>) {
    let mut progress = Progress::new(source.size());
    let (mut tally, mut failure) = (Tally::default(), None);
    loop {
        match heard.recv_timeout(GLANCE) {
            Ok(News::Done(done)) => tally.join(done),
            Ok(News::Read(read)) => progress.read(read),
            Ok(News::Failed(error)) => {
                stop.store(true, Ordering::Relaxed);
                failure.get_or_insert(error);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        progress.show(&tally);
    }
    progress.clear();
    (tally, failure)
}
