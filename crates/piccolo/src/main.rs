//! The binary: command line, configuration, log, signals, and the wiring of a node. No logic of the
//! store is here.

mod allocator;
mod archive;
mod args;
mod bind;
mod client_ports;
mod config;
mod folder;
mod http;
mod links;
mod loading;
mod logging;
mod manual;
mod node;
mod pid_file;
mod process_title;
mod redis_files;
mod security;
mod signals;
mod systemd;
mod tiering;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitCode;
use std::{io, thread};

use anyhow::Context;
use base::ShardId;
use clap::Parser;
use cli::admin::{self, Ended};
use cli::import::{Origin, Transcoded};
use runtime::{Choice, SteeringError, StoppedCluster, StoppedError};
use tracing::{error, info, warn};

use crate::args::{Arguments, Command, StartArguments};
use crate::config::RedisArguments;
use crate::logging::Output;

const FAILED: u8 = 1;
const USAGE: u8 = 2;
const NOT_OK: u8 = 3;
/// No restart helps.
const REFUSED: u8 = 4;

fn main() -> ExitCode {
    allocator::configure();
    abort_on_panic();
    let given = Vec::from_iter(std::env::args_os());
    let mut words = given.clone();
    let redis = match args::take_redis(&mut words) {
        Ok(redis) => redis,
        Err(error) => return refuse(error),
    };
    let redis = redis.as_ref();
    process_title::hide_secrets(&given, redis.is_some());
    // Test fixtures check the version of the `redis-server` that they start.
    if redis.is_some_and(|it| it.has_redis_name)
        && matches!(&words[1..], [it] if it == "--version" || it == "-v")
    {
        let version = server::REDIS_VERSION;
        println!(
            "Redis server v={version} piccolo={}",
            env!("CARGO_PKG_VERSION")
        );
        return ExitCode::SUCCESS;
    }
    let arguments = Arguments::parse_from(words);
    if redis.is_some() && !matches!(arguments.command, None | Some(Command::Start(_))) {
        return refuse("a subcommand takes no redis.conf; see `piccolo --help`");
    }
    if let Some(
        Command::Export(_) | Command::Import(_) | Command::Backup(_) | Command::Restore(_),
    ) = arguments.command
    {
        // Nothing purges the heaps of a command's I/O threads, and each would keep dozens of the buffers that it has filled.
        runtime::RELEASES_MEDIUM.store(true, std::sync::atomic::Ordering::Relaxed);
        platform::temporary::configure(
            runtime::MemoryLimit::detect(1).map_or(u64::MAX, |it| it.bytes),
        );
    }
    let out = &mut io::stdout();
    match arguments.command {
        None => start(&arguments.start, redis),
        Some(Command::Start(start_arguments)) => start(&start_arguments, redis),
        Some(Command::Status(arguments)) => ask(admin::status(&arguments, out)),
        Some(Command::Events(arguments)) => ask(admin::events(&arguments, out)),
        Some(Command::Health(node)) => ask(admin::health(&node)),
        Some(Command::Verify(node)) => ask(admin::verify(&node)),
        Some(Command::Node(arguments)) => ask(admin::node(&arguments, out)),
        Some(Command::Replicas(arguments)) => ask(admin::replicas(&arguments)),
        Some(Command::Recover(arguments)) => ask(admin::recover(&arguments, out)),
        Some(Command::Family(arguments)) => ask(admin::family(&arguments, out)),
        Some(Command::Shard(arguments)) => ask(admin::shard(&arguments, out)),
        Some(Command::Export(arguments)) => transfer(cli::export::export(&arguments)),
        Some(Command::Import(arguments)) => transfer(cli::import::import(&arguments, &transcode)),
        Some(Command::Backup(arguments)) => {
            ask(cli::backup::backup(&arguments, &archive::open, out))
        }
        Some(Command::Restore(arguments)) => {
            transfer(cli::import::restore(&arguments, &archive::open))
        }
        Some(Command::Completions { shell }) => {
            ask(manual::print_completions(shell).map(|()| Ended::Well))
        }
        Some(Command::Man { directory }) => {
            ask(manual::write_man_pages(&directory).map(|()| Ended::Well))
        }
        Some(Command::Bench(arguments)) => {
            ask(cli::bench::run(&arguments, out).map(|()| Ended::Well))
        }
    }
}

/// See [`cli::import::Transcode`].
fn transcode(
    paths: &[PathBuf],
    indexes: &BTreeMap<ShardId, u64>,
    out: &mut dyn io::Write,
) -> anyhow::Result<Transcoded> {
    let mut file = server::StatesFile::new(out, None)?;
    if paths.iter().any(|path| path.is_file()) {
        let (mut shards, mut owners) = (BTreeMap::new(), runtime::Owners::default());
        let read = |path: &PathBuf| {
            let state = runtime::read_set_aside(path)?.filter(|_| indexes.is_empty());
            state.context("snapshot files cannot be combined with data directories or --index")
        };
        for path in paths {
            let (shard, _, state) = read(path)?;
            owners.add(shard, &state);
        }
        for (directory, path) in paths.iter().enumerate() {
            let (shard, index, mut state) = read(path)?;
            owners.trim(shard, &mut state);
            let origin = Origin {
                directory,
                indexes: (index, index),
                has_majority: true,
            };
            let is_first = shards.insert(shard, Some(origin)).is_none();
            anyhow::ensure!(
                is_first,
                "several files have shard {}: import one at a time",
                shard.0
            );
            file.add(shard, index, state)
                .map_err(StoppedError::Output)?;
        }
        file.finish().map_err(StoppedError::Output)?;
        let gaps = Vec::new();
        return Ok(Transcoded { shards, gaps });
    }
    let cluster = StoppedCluster::open(paths, indexes)?;
    let gaps = cluster.read(&mut |shard, index, state| file.add(shard, index, state))?;
    file.finish().map_err(StoppedError::Output)?;
    let origin = |choice: Choice| Origin {
        directory: choice.directory,
        indexes: (choice.first, choice.index),
        has_majority: choice.has_majority,
    };
    let shards = cluster.shards.into_iter();
    let shards = shards.map(|(shard, it)| (shard, it.map(origin))).collect();
    Ok(Transcoded { shards, gaps })
}

/// A node must not go on without one of its threads. The release profile aborts anyway; the dev profile, which the
/// end-to-end tests run, would unwind.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // The report blocks if standard error is a full pipe.
        drop(thread::Builder::new().spawn(|| {
            thread::sleep(3 * logging::FLUSH_TIMEOUT);
            std::process::abort()
        }));
        logging::flush();
        report(panic);
        std::process::abort();
    }));
}

fn start(arguments: &StartArguments, redis: Option<&RedisArguments>) -> ExitCode {
    let loaded = match config::load(arguments.config.as_deref(), redis, &arguments.set) {
        Ok(loaded) => loaded,
        Err(error) => return refuse(error),
    };
    let certificates = match security::certificates(&loaded.config) {
        Ok(certificates) => certificates,
        Err(error) => return refuse(error),
    };
    let archive = match archive::of_node(&loaded.config.backup) {
        Ok(archive) => archive,
        Err(error) => return refuse(error),
    };
    if arguments.check {
        for warning in &loaded.warnings {
            eprintln!("warning: {warning}");
        }
        if let Some(note) = &loaded.note {
            eprintln!("note: {note}");
        }
        match &loaded.path {
            Some(path) => println!("{}: the configuration is valid", path.display()),
            None if redis.is_some() => println!("the configuration is valid"),
            None => println!("the configuration is valid (no file, using the defaults)"),
        }
        return ExitCode::SUCCESS;
    }
    if let Err(error) = logging::start(&loaded.config.log) {
        return refuse(error);
    }
    let config_file = loaded
        .path
        .map_or(String::new(), |path| path.display().to_string());
    let configuration = if config_file.is_empty() {
        "defaults"
    } else {
        &config_file
    };
    info!(
        version = env!("CARGO_PKG_VERSION"),
        configuration, "starting piccolo"
    );
    for warning in &loaded.warnings {
        warn!("{warning}");
    }
    if let Some(note) = &loaded.note {
        warn!("{note}");
    }
    let has_log_file = loaded.config.log.file.is_some();
    let ended = signals::listen()
        .map_err(anyhow::Error::from)
        .and_then(|stop| {
            node::run(
                loaded.config,
                certificates.as_ref(),
                archive,
                arguments.threads,
                config_file,
                stop,
            )
        });
    let code = match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            error!("{}", in_full(&error));
            if has_log_file {
                logging::print(Output::Stderr, &format!("error: {}", in_full(&error)));
            }
            let is_refused = matches!(error.downcast_ref(), Some(SteeringError::Refused(_)));
            ExitCode::from(if is_refused { REFUSED } else { FAILED })
        }
    };
    logging::flush();
    code
}

/// The exit code of a command that asks a server.
fn ask(ended: anyhow::Result<Ended>) -> ExitCode {
    match ended {
        Ok(Ended::Well) => ExitCode::SUCCESS,
        Ok(Ended::NotOk) => ExitCode::from(NOT_OK),
        // Who reads has seen enough, as `head` has.
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(FAILED)
        }
    }
}

/// As [`ask`], for a command that moves data: there a broken pipe is a failure.
fn transfer(ended: anyhow::Result<Ended>) -> ExitCode {
    ask(ended.map_err(|error| anyhow::anyhow!("{error:#}")))
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<io::Error>();
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::BrokenPipe)
}

/// The error and its causes, but for those whose words it has said already.
fn in_full(error: &anyhow::Error) -> String {
    let mut told = error.to_string();
    for cause in error.chain().skip(1) {
        let cause = cause.to_string();
        if !told.contains(&cause) {
            told = format!("{told}: {cause}");
        }
    }
    told
}

/// Says what is wrong with the command line or the configuration, one line for each thing.
fn refuse(error: impl Display) -> ExitCode {
    for line in error.to_string().lines() {
        eprintln!("error: {line}");
    }
    ExitCode::from(USAGE)
}
