//! `piccolo import`: what a Redis has, or its dump file, into a running cluster.
//!
//! One thread reads the source and hands out bounded pieces of work. A few others, each with connections of its own, see
//! which of the keys the target lacks, and restore these. Nothing is remembered from one run to the next: what has
//! arrived is there, so the same command goes on where an earlier one was interrupted, however it ended.
//!
//! - `source`: a file or a server, piece by piece. `worker`: what becomes of a piece.
//! - `aof`, `redis_cluster`: sources that have more parts than the one named. `config`: users and settings.

mod aof;
mod config;
mod redis_cluster;
pub(crate) mod source;
mod worker;

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;

use crate::admin::{Ended, NodeToAsk, interrupt};
use crate::connection_args::SourceTlsArgs;
use crate::progress::Progress;
use crate::tally::Tally;
use source::Source;
use worker::Worker;

/// So many connections restore keys at the same time.
const WORKERS: usize = 4;
/// How often it is looked whether there is something to show.
const GLANCE: Duration = Duration::from_millis(100);

/// What becomes of an import that ends early.
const AFTERWARDS: &str =
    "the import stopped: imported keys remain; run the same command again to resume";

/// Import keys from a Redis server or an RDB file.
///
/// Keys keep their value, TTL and database. Existing keys are skipped, so running the same command again resumes an
/// interrupted import.
#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    /// An RDB file, a running Redis server or any node of a Redis Cluster: redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or
    /// rediss:// for TLS
    #[arg(value_name = "FILE|URL")]
    source: String,
    /// Overwrite existing keys
    #[arg(long)]
    replace: bool,
    /// Read the local data of a Piccolo node whose cluster has permanently lost its quorum; the latest writes may be
    /// missing
    #[arg(long)]
    rescue: bool,
    /// Also restore the users saved by `piccolo export`, replacing those of the same names
    #[arg(long)]
    users: bool,
    /// Also restore the settings saved by `piccolo export`
    #[arg(long)]
    settings: bool,
    #[command(flatten)]
    node: NodeToAsk,
    #[command(flatten)]
    source_tls: SourceTlsArgs,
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
pub fn import(args: &ImportArgs) -> Result<Ended> {
    interrupt::say(AFTERWARDS.to_owned())?;
    import_to(args, &mut io::stdout().lock())
}

/// As [`import`], but prints to `out`.
///
/// # Errors
/// Those of [`import`], and those of `out`.
pub fn import_to(args: &ImportArgs, out: &mut dyn Write) -> Result<Ended> {
    let target = args.node.target()?;
    let source = Source::open(&args.source, &args.source_tls, args.rescue)?;
    let fields = match &source {
        Source::File { fields, .. } => fields,
        Source::Server { .. } => &config::Fields::default(),
    };
    let users = config::select(fields.users.as_deref(), args.users, "users")?;
    let settings = config::select(fields.settings.as_deref(), args.settings, "settings")?;
    let start = Instant::now();
    let stop = AtomicBool::new(false);
    let (work, waiting) = mpsc::sync_channel(WORKERS);
    let waiting = Arc::new(Mutex::new(waiting));
    let (news, heard) = mpsc::channel();
    let (mut tally, failure) = thread::scope(|scope| {
        let (source, stop, target) = (&source, &stop, &target);
        run(scope, &news, move |news| source.read(&work, news, stop));
        for _ in 0..WORKERS {
            let waiting = Arc::clone(&waiting);
            run(scope, &news, move |news| {
                Worker::connect(target, source.servers(), args.replace, stop)?.run(&waiting, news)
            });
        }
        // When the last worker has gone, nobody waits for work and the reader ends as well.
        drop((news, waiting));
        count(&heard, source, stop)
    });
    if let Some(error) = failure.or_else(|| source.report_gaps(&mut tally).err()) {
        if tally.arrived() > 0 {
            eprintln!("imported {}, then {AFTERWARDS}", tally.told());
        }
        return Err(error);
    }
    if args.rescue {
        eprintln!(
            "--rescue copies only keys: recreate functions, users and settings on the new cluster"
        );
    }
    // After the keys, which a restored password or memory limit could lock out.
    let (users, settings) = config::restore(&target, users, &settings, &mut tally)?;
    let (elapsed, source) = (start.elapsed(), source.to_string());
    let mut report = Vec::new();
    if args.node.json {
        let mut json = tally.json(&source, elapsed);
        (json["users"], json["settings"]) = (users.into(), settings.into());
        writeln!(report, "{json}")?;
    } else {
        tally.write(&source, elapsed, &mut report)?;
        if args.users || args.settings {
            writeln!(report, "restored users: {users}, settings: {settings}")?;
        }
    }
    // The exit code describes the import, whether the report is read or not.
    if let Err(error) = out.write_all(&report)
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(error.into());
    }
    Ok(match tally.is_whole() {
        true => Ended::Well,
        false => Ended::NotOk,
    })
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
