//! What operators ask of a cluster: `piccolo status`, `piccolo node` and `piccolo shard`, by way of any node.
//!
//! A node answers `PICCOLO STATUS` and its kin with JSON; with `--json` that is printed as it came. But for the
//! status, what is asked for is a wish: it is told to the cluster again and again, and each answer says how far it is,
//! until one says that it is done. So it does not matter whether the node that was asked goes away meanwhile.
//!
//! - `wish`: repeating a wish. `status`: what a status says. `table`: how it is shown. `interrupt`: Ctrl-C.

mod events;
mod family;
mod health;
pub(crate) mod interrupt;
mod recover;
mod replicas;
mod resize;
mod table;
mod verify;
mod wish;

use std::io::Write;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use resp::Value;

use crate::connection_args::{ConnectionArgs, environment_password};
use crate::control::{self, Control, Target};
pub use events::{EventsArgs, events};
pub use family::{FamilyArgs, family};
pub use health::health;
pub use recover::{RecoverArgs, recover};
pub use replicas::{ReplicasArgs, replicas};
pub use verify::verify;

/// How a command ended that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// As it should.
    Well,
    /// There is a status, but the state of the cluster in it is not `ok`; or a recovery has lost slots.
    NotOk,
}

/// Which node is asked.
#[derive(Args, Clone, Debug)]
pub struct NodeToAsk {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Print JSON instead of text
    #[arg(long)]
    pub json: bool,
}

impl NodeToAsk {
    /// Where it is, with the password that it wants.
    pub(crate) fn target(&self) -> Result<Target> {
        self.connection.target(environment_password().as_deref())
    }
}

/// `piccolo status`.
#[derive(Args, Clone, Debug)]
pub struct StatusArgs {
    #[command(flatten)]
    node: NodeToAsk,
}

/// `piccolo node`.
#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    #[command(subcommand)]
    wish: NodeWish,
}

#[derive(Clone, Debug, Subcommand)]
enum NodeWish {
    /// Move a node's replicas to other nodes, then remove it permanently
    Remove {
        #[command(flatten)]
        of: OfNode,
        /// Proceed even if each shard is left with a single voting replica
        #[arg(long)]
        single_copy: bool,
    },
    /// Prepare a node for maintenance: transfer its leaderships and assign it no new replicas
    Drain(OfNode),
    /// Let a drained node lead shards and receive replicas again
    Undrain(OfNode),
}

#[derive(Args, Clone, Debug)]
struct OfNode {
    /// Name or id of the node, as shown by `piccolo status`
    #[arg(value_name = "NAME|ID")]
    name: String,
    #[command(flatten)]
    node: NodeToAsk,
}

/// `piccolo shard`.
#[derive(Args, Clone, Debug)]
pub struct ShardArgs {
    #[command(subcommand)]
    wish: ShardWish,
}

#[derive(Clone, Debug, Subcommand)]
enum ShardWish {
    /// Move a replica of a shard from one node to another
    Move {
        /// Shard number
        shard: u32,
        /// Name or id of the source node
        from: String,
        /// Name or id of the destination node
        to: String,
        #[command(flatten)]
        node: NodeToAsk,
    },
    /// Change the number of shards while the cluster serves; continues if interrupted
    Resize {
        /// New number of shards
        #[arg(value_parser = clap::value_parser!(u32).range(1..=1024))]
        shards: u32,
        /// Print the plan and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        node: NodeToAsk,
    },
    /// Transfer the leadership of a shard to a node
    Lead {
        /// Shard number
        shard: u32,
        /// Name or id of the node
        #[arg(value_name = "NAME|ID")]
        leader: String,
        #[command(flatten)]
        node: NodeToAsk,
    },
}

/// Asks for the status and prints it to `out`.
///
/// # Errors
/// The node cannot be reached, is no Piccolo, or refuses; the message says what to do.
pub fn status(args: &StatusArgs, out: &mut dyn Write) -> Result<Ended> {
    let text = Asker::new(&args.node)?.ask(&["STATUS"])?;
    let status = read_status(&text)?;
    if args.node.json {
        writeln!(out, "{}", text.trim_end())?;
    } else {
        table::write(out, &status)?;
    }
    Ok(match status.cluster.state.as_str() {
        "ok" => Ended::Well,
        _ => Ended::NotOk,
    })
}

fn read_status(json: &str) -> Result<status::Status> {
    let status: status::Status =
        serde_json::from_str(json).context("the node's reply is not a status in JSON")?;
    if status.cluster.state.is_empty() {
        bail!("the node's reply has no cluster state");
    }
    Ok(status)
}

/// Tells the cluster a wish about a node, until it is done.
///
/// # Errors
/// As of [`status()`]; or the wish is refused.
pub fn node(args: &NodeArgs, out: &mut dyn Write) -> Result<Ended> {
    let (verb, of) = match &args.wish {
        NodeWish::Remove { of, single_copy } => {
            if !single_copy {
                check_copies(of)?;
            }
            ("REMOVE", of)
        }
        NodeWish::Drain(of) => ("DRAIN", of),
        NodeWish::Undrain(of) => ("UNDRAIN", of),
    };
    wish::repeat(&of.node, &["NODE", verb, &of.name], out)
}

/// Refuses to leave one copy of a shard that has several: two nodes that vote would stand still if either were away, so one has all.
fn check_copies(leaving: &OfNode) -> Result<()> {
    let status = read_status(&Asker::new(&leaving.node)?.ask(&["STATUS"])?)?;
    let name = &leaving.name;
    // Who is away, or is to be empty, holds no copy.
    let stays = |node: &&status::Node| {
        let is_member = node.state.as_deref().is_none_or(|state| state == "member");
        node.name != *name && node.id != *name && is_member && node.alive != Some(false)
    };
    let staying = status.nodes.iter().filter(stays).count();
    let has_copies = status.shards.iter().any(|shard| shard.voters.len() > 1);
    let mut nodes = status.nodes.iter();
    let is_there = nodes.any(|node| node.name == *name || node.id == *name);
    if has_copies && is_there && staying < 3 {
        bail!(
            "without node {name}, the number of active nodes would be {staying}, too few for 3 replicas: each \
             shard may be left with one voter and no failover; start a replacement node first, or pass \
             --single-copy"
        );
    }
    Ok(())
}

/// Tells the cluster a wish about a shard, until it is done.
///
/// # Errors
/// As of [`node`].
pub fn shard(args: &ShardArgs, out: &mut dyn Write) -> Result<Ended> {
    match &args.wish {
        ShardWish::Move {
            shard,
            from,
            to,
            node,
        } => wish::repeat(node, &["SHARD", "MOVE", &shard.to_string(), from, to], out),
        ShardWish::Resize {
            shards,
            dry_run,
            node,
        } => resize::resize(node, *shards, *dry_run, out),
        ShardWish::Lead {
            shard,
            leader,
            node,
        } => wish::repeat(node, &["SHARD", "LEAD", &shard.to_string(), leader], out),
    }
}

/// Whether it is no answer of the node that there was an error.
fn is_silence(error: &anyhow::Error) -> bool {
    !error.to_string().contains(" refuses ")
}

/// Asks one node, each time on a new connection: a node that starts again is asked as well.
struct Asker {
    target: Target,
    /// Other nodes of its cluster.
    others: Vec<Target>,
}

impl Asker {
    fn new(node: &NodeToAsk) -> Result<Asker> {
        Ok(Asker {
            target: node.target()?,
            others: Vec::new(),
        })
    }

    /// Notes where the other nodes of the cluster are, for when this one goes away.
    fn learn_others(&mut self) {
        let status = self.ask(&["STATUS"]);
        let status = status.and_then(|text| read_status(&text));
        // Without them it is this node or none.
        let nodes = status.map_or_else(|_| Vec::new(), |status| status.nodes);
        let alive = nodes.iter().filter(|node| node.alive != Some(false));
        let addresses = alive.filter_map(|node| node.redis.as_deref());
        self.others = addresses
            .filter_map(|address| self.target.at(address).ok())
            .collect();
    }

    /// Asks this node or, if it does not answer, another one.
    fn ask_any(&self, words: &[&str]) -> Result<String> {
        let answer = self.ask(words);
        if !answer.as_ref().is_err_and(is_silence) {
            return answer;
        }
        let others = self.others.iter();
        let mut answers = others.map(|other| Asker::ask_at(other, words));
        let other = answers.find(|answer| !answer.as_ref().is_err_and(is_silence));
        other.unwrap_or(answer)
    }

    /// Sends `PICCOLO` with these words, and gives the text of the answer.
    fn ask(&self, words: &[&str]) -> Result<String> {
        Asker::ask_at(&self.target, words)
    }

    fn ask_at(target: &Target, words: &[&str]) -> Result<String> {
        let mut args: Vec<&[u8]> = vec![b"PICCOLO"];
        args.extend(words.iter().map(|word| word.as_bytes()));
        let mut control = Control::connect(target)?;
        match control.exchange(&args)? {
            Value::Bulk(bytes) => String::from_utf8(bytes)
                .with_context(|| format!("the reply from {target} is not text")),
            Value::Verbatim { text, .. } => Ok(text),
            Value::Error(text) if text.starts_with("ERR unknown command") => bail!(
                "{target} is not a Piccolo node, or its version is too old: {text}. Choose another node with --address"
            ),
            Value::Error(text) => Err(control::refused(
                &target.to_string(),
                &format!("PICCOLO {}", words.join(" ")),
                &text,
            )),
            other => bail!(
                "unexpected reply from {target} to PICCOLO {}: {other:?}",
                words.join(" ")
            ),
        }
    }
}
