//! The command line of the load generator.

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};

use crate::connection_args::ConnectionArgs;

/// Benchmark Piccolo, Redis or any other RESP server.
///
/// Each client sends a batch of PIPELINE requests, waits for all replies, and sends the next. Keys are
/// drawn uniformly from KEYS keys of 16 bytes, which are first written to database 0 and are not removed
/// afterwards. With --vs, rounds alternate between two servers; ratios are first to second.
#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,

    /// A second server to compare with, using the same connection options: each round runs on both, in alternating order
    #[arg(long, value_name = "HOST:PORT|URL")]
    pub vs: Option<String>,

    /// Number of connections
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub clients: u32,

    /// Number of requests that a client sends before waiting for replies
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub pipeline: u32,

    /// Workload to run
    #[arg(long, value_enum, default_value_t = Op::Get)]
    pub op: Op,

    /// Custom workload: one or more commands separated by ` ; `, sent together. {key} expands to a key, {digits} to
    /// its number, {value} to a value. Keys are not preloaded
    #[arg(long, value_name = "WORDS", conflicts_with = "op")]
    pub command: Option<String>,

    /// Number of distinct keys (`key:000000000000` and up)
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    pub keys: u64,

    /// Draw keys by Zipf's law instead of uniformly: of a million, the hottest thousand get half of the requests
    #[arg(long)]
    pub zipf: bool,

    /// Selects the sequence of keys; a run that repeats a seed may find its keys cached
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u32,

    /// Do not preload the keys: GETs miss and SETs create keys
    #[arg(long)]
    pub no_fill: bool,

    /// Value size
    #[arg(long, value_name = "BYTES", default_value_t = 64)]
    pub value_size: usize,

    /// Duration of each round, after a warm-up of at most half a second
    #[arg(long, value_name = "S", default_value_t = 5.0)]
    pub seconds: f64,

    /// Number of rounds [default: 1; with --vs: 5]
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rounds: Option<u32>,

    /// Print one JSON object instead of text
    #[arg(long)]
    pub json: bool,
}

/// What the clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Op {
    /// `GET key`.
    Get,
    /// `SET key value`.
    Set,
    /// GET or SET at random, in equal parts.
    Mixed,
    /// Set each key once and report the memory used per key. Use a newly started server.
    Fill,
}

impl Op {
    /// The word of the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Op::Get => "get",
            Op::Set => "set",
            Op::Mixed => "mixed",
            Op::Fill => "fill",
        }
    }
}

impl BenchArgs {
    /// The most bytes that one client sends before it waits.
    const MAX_BATCH_BYTES: usize = 256 * 1024 * 1024;

    /// The name of what is sent, for people and programs.
    pub(crate) fn what(&self) -> &str {
        self.command.as_deref().unwrap_or(self.op.name())
    }

    /// Whether all keys are written before.
    pub(crate) fn fills(&self) -> bool {
        !self.no_fill && self.command.is_none()
    }

    /// How many rounds to run.
    pub(crate) fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.vs.is_some() { 5 } else { 1 })
    }

    /// What the declarations above cannot say.
    pub(crate) fn check(&self) -> Result<()> {
        if !(0.01..=86_400.0).contains(&self.seconds) {
            bail!(
                "--seconds must be between 0.01 and 86400, got {}",
                self.seconds
            );
        }
        let batch = self
            .value_size
            .saturating_add(64)
            .saturating_mul(self.pipeline as usize);
        if batch > BenchArgs::MAX_BATCH_BYTES {
            bail!(
                "--pipeline {} with --value-size {} exceeds {} MiB per batch: lower one of them",
                self.pipeline,
                self.value_size,
                BenchArgs::MAX_BATCH_BYTES >> 20
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        bench: BenchArgs,
    }

    fn parse(line: &str) -> Result<BenchArgs> {
        let args = Command::try_parse_from(line.split(' '))?.bench;
        args.check()?;
        Ok(args)
    }

    #[test]
    fn defaults_are_those_of_the_help() {
        let args = parse("bench").unwrap();
        assert_eq!(
            (
                args.connection.address[0].as_str(),
                args.clients,
                args.pipeline
            ),
            ("127.0.0.1:6379", 50, 1)
        );
        assert_eq!(
            (args.keys, args.value_size, args.op),
            (1_000_000, 64, Op::Get)
        );
        assert_eq!(args.rounds(), 1);
        assert_eq!(parse("bench --vs h:1").unwrap().rounds(), 5);
        assert_eq!(
            parse("bench --vs h:1 --rounds 3 --op mixed --json")
                .unwrap()
                .rounds(),
            3
        );
    }

    #[test]
    fn nonsense_is_refused() {
        for line in [
            "bench --clients 0",
            "bench --pipeline 0",
            "bench --keys 0",
            "bench --op delete",
            "bench --seconds 0",
            "bench --seconds nan",
            "bench --rounds 0",
            "bench --pipeline 1000 --value-size 1000000",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
