//! `piccolo replicas`: changes the replication factor and waits until every shard has it.

use std::io;

use anyhow::{Result, bail};
use clap::Args;
use serde_json::Value;

use super::{Ended, NodeToAsk, wish};

/// `piccolo replicas`.
#[derive(Args, Clone, Debug)]
pub struct ReplicasArgs {
    /// Voting replicas per shard: 1, 3, 5 or 7
    count: u32,
    /// Confirm a replication factor of 1
    #[arg(long)]
    single_copy: bool,
    #[command(flatten)]
    node: NodeToAsk,
}

/// Changes the replication factor, and prints the result once every shard has it.
///
/// # Errors
/// The node cannot be reached, or the change is refused; the message says what to do.
pub fn replicas(args: &ReplicasArgs) -> Result<Ended> {
    if args.count == 1 && !args.single_copy {
        bail!(
            "with a replication factor of 1, losing one node loses its shards' data; pass --single-copy to proceed"
        );
    }
    let words = ["REPLICAS", &args.count.to_string()];
    wish::repeat(&args.node, &words, &mut io::stdout().lock())
}

/// The answer to `PICCOLO REPLICAS`, as a line of text.
pub(super) fn describe(answer: &Value, count: &str, done: bool) -> String {
    if !done {
        let remaining = &answer["remaining_shards"];
        return format!(
            "changing the replication factor to {count}; shards remaining: {remaining}"
        );
    }
    match &answer["voters"] {
        voters if *voters == answer["replicas"] => format!("the replication factor is {count}"),
        voters => format!(
            "the replication factor is {count}; voters per shard until more nodes join: {voters}"
        ),
    }
}
