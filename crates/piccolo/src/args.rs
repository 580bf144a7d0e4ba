//! The command line.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, CommandFactory, Parser, Subcommand};
use cli::admin::{
    EventsArgs, FamilyArgs, NodeArgs, NodeToAsk, RecoverArgs, ReplicasArgs, ShardArgs, StatusArgs,
};
use cli::backup::BackupArgs;
use cli::bench::BenchArgs;
use cli::export::ExportArgs;
use cli::import::{ImportArgs, RestoreArgs};

use crate::config::RedisArguments;

/// More threads than this were asked for by mistake.
const THREADS_MAX: usize = 1024;

/// A distributed key-value store that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(
    name = "piccolo",
    version,
    override_usage = "piccolo [OPTIONS] [REDIS_CONF] [--DIRECTIVE VALUE...]...\n       piccolo <COMMAND>",
    args_conflicts_with_subcommands = true,
    long_about = LONG_ABOUT,
    after_long_help = AFTER_HELP,
    after_help = "Run `piccolo --help` for details and examples."
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) start: StartArguments,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a node (the default command)
    Start(StartArguments),
    /// Show the cluster, its nodes and its shards
    Status(StatusArgs),
    /// Show recent elections, outages, replica moves, resizes and admin commands
    Events(EventsArgs),
    /// Check whether a node has caught up and can serve; exits with 3 if not
    Health(NodeToAsk),
    /// Check that all replicas of each shard hold the same data
    Verify(NodeToAsk),
    /// Remove, drain or undrain a node
    Node(NodeArgs),
    /// Move a shard's replica, or transfer its leadership
    Shard(ShardArgs),
    /// List, add or remove the rules that keep keys with a prefix on one shard
    Family(FamilyArgs),
    /// Change the replication factor, and wait until every shard has it
    Replicas(ReplicasArgs),
    /// Restore the quorums after a majority of nodes is lost for good; the latest writes may be lost
    Recover(RecoverArgs),
    /// Import or follow a Redis or Valkey server, or import its RDB or AOF files
    Import(ImportArgs),
    /// Export the cluster to an RDB file, for backup or migration to Redis
    Export(ExportArgs),
    /// List or verify the archive of a continuous backup
    Backup(BackupArgs),
    /// Restore a continuous backup, at its newest point or an earlier one
    Restore(RestoreArgs),
    /// Benchmark a server
    Bench(BenchArgs),
    /// Print a shell completion script
    Completions {
        /// The shell to complete for
        shell: clap_complete::Shell,
    },
    /// Write the man pages
    Man {
        /// Where to write them, such as ~/.local/share/man/man1
        directory: PathBuf,
    },
}

/// What a node is started with.
#[derive(Clone, Debug, Args)]
pub(crate) struct StartArguments {
    /// TOML configuration file [default: config.toml, if it exists]
    #[arg(long, value_name = "PATH")]
    pub(crate) config: Option<PathBuf>,
    /// Override a configuration key; may be repeated
    ///
    /// The last one wins. VALUE is TOML; a bare word is a string:
    /// --set discovery.bind_port=19925 --set storage.fsync=never
    #[arg(long = "set", value_name = "KEY=VALUE", verbatim_doc_comment)]
    pub(crate) set: Vec<String>,
    /// Validate the configuration and exit
    #[arg(long)]
    pub(crate) check: bool,
    /// Number of worker threads [default: one per CPU]
    #[arg(long, value_name = "N", value_parser = threads)]
    pub(crate) threads: Option<NonZeroUsize>,
}

/// Removes the arguments of `redis-server` from a command line, and leaves those of [`Arguments`].
pub(crate) fn take_redis(words: &mut Vec<OsString>) -> Result<Option<RedisArguments>, String> {
    let command = Arguments::command();
    RedisArguments::take(words, |name| {
        let own = command
            .get_arguments()
            .find(|it| it.get_long() == Some(name));
        own.map(|it| usize::from(it.get_action().takes_values()))
            .or(["help", "version"].contains(&name).then_some(0))
    })
}

fn threads(text: &str) -> Result<NonZeroUsize, String> {
    text.parse()
        .ok()
        .filter(|threads: &NonZeroUsize| threads.get() <= THREADS_MAX)
        .ok_or_else(|| format!("expected a number from 1 to {THREADS_MAX}"))
}

const LONG_ABOUT: &str = "\
A distributed key-value store that speaks the Redis protocol.

With no options, a node bootstraps a single-node cluster, listens for clients on 127.0.0.1:6379,
for HTTP on 127.0.0.1:8379 and for peers on 127.0.0.1:19919, and stores its data in piccolo-data.
If a port is in use, the node takes the next free one, so running the same command in several
terminals starts several nodes. Each node logs its ports.

A redis.conf and the options of redis-server, such as --port, --bind, --dir and --requirepass,
work too. A node that is started with them stands alone, unless a discovery key is set.";

const AFTER_HELP: &str = "\
Examples:
  piccolo                                      start a node with the defaults
  piccolo --config /etc/piccolo.toml           start a node with a configuration file
  piccolo --config /etc/piccolo.toml --check   validate the configuration
  piccolo --set redis.bind_port=7000 --set storage.fsync=everysec
  piccolo redis.conf --port 7000 --dir data    start a standalone node like redis-server
  redis-cli -p 6379                            connect to the node
  piccolo status                               show the cluster of the node on 127.0.0.1:6379
  piccolo node remove NAME --address HOST:6379 remove a node; HOST is any member
  piccolo import redis://old:6379              import the keys of a Redis server or an RDB file
  piccolo export backup.rdb                    back up the cluster to an RDB file
  piccolo restore s3://bucket/prefix --at \"10m ago\"
                                               restore a continuous backup
  piccolo bench --pipeline 16                  run a benchmark; see `piccolo bench --help`

All configuration keys are described in docs/configuration.md.

Signals:
  SIGTERM, SIGINT   shut down gracefully: stop accepting requests, finish those in flight and sync
                    the log. A second signal exits immediately; acknowledged writes are safe, as
                    after kill -9.
  SIGHUP            ignored: the node keeps running when its terminal closes.

Environment:
  PICCOLO_<SECTION>_<KEY>
                    a configuration key, such as PICCOLO_REDIS_BIND_PORT=7000; overrides the file
  PICCOLO_PASSWORD  password for the commands that connect to a node, such as `status`
  AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY
                    credentials for an archive in S3; see docs/backup.md
  REDISCLI_AUTH     password for the source of `import`, if its URL has none
  RUST_LOG          log filter that overrides log.level, such as RUST_LOG=info,peer=debug
  NO_COLOR          if set, disables colours in the log

Exit codes:
  0          success, or a graceful shutdown
  1          failure; see the log
  2          invalid command line or configuration; see standard error
  3          `status`: the cluster state is not `ok`; `verify`: not all replicas were found equal;
             `import`, `restore`: some data was not imported, or differs; `export`: the file is not a
             snapshot; `backup verify`: the archive has a fault; `health`: the node is not ready
  4          the node was removed, or its cluster refuses it for good
  130, 143   immediate exit on a second SIGINT or SIGTERM";

#[cfg(test)]
mod tests {
    use super::*;

    fn start(line: &str) -> Result<StartArguments, clap::Error> {
        Arguments::try_parse_from(line.split(' ')).map(|arguments| match arguments.command {
            Some(Command::Start(start)) => start,
            _ => arguments.start,
        })
    }

    #[test]
    fn the_command_line_is_sound() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn start_may_be_left_out() {
        for line in [
            "piccolo --config a --set x=1 --set y=2",
            "piccolo start --config a --set x=1 --set y=2",
        ] {
            let start = start(line).unwrap();
            assert_eq!(start.config, Some(PathBuf::from("a")), "{line}");
            assert_eq!(start.set, ["x=1", "y=2"], "{line}");
            assert!(!start.check && start.threads.is_none());
        }
    }

    #[test]
    fn threads_are_at_least_one_and_not_beyond_reason() {
        assert_eq!(
            start("piccolo --threads 2").unwrap().threads,
            NonZeroUsize::new(2)
        );
        for line in [
            "piccolo --threads 0",
            "piccolo --threads 1025",
            "piccolo --threads two",
        ] {
            assert_eq!(start(line).unwrap_err().exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn operators_have_their_commands() {
        for line in [
            "piccolo status --json --address a:1 --password x",
            "piccolo node remove left --address a:1",
            "piccolo node drain left",
            "piccolo node undrain left --json",
            "piccolo shard move 3 left right",
            "piccolo shard lead 0 right",
            "piccolo import dump.rdb --replace --json",
            "piccolo import redis://old:7000/1 --address a:1 --password x",
        ] {
            assert!(Arguments::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
        for line in [
            "piccolo node",
            "piccolo node remove",
            "piccolo shard lead left",
        ] {
            assert_eq!(start(line).unwrap_err().exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn nonsense_is_a_usage_error() {
        for line in ["piccolo stop", "piccolo --confg a", "piccolo --config"] {
            assert_eq!(start(line).unwrap_err().exit_code(), 2, "{line}");
        }
    }
}
