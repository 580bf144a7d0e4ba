//! `piccolo family`: lists and changes the rules that keep key families on one shard.

use std::io::Write;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use serde_json::Value;

use super::resize::{self, ask, list, number};
use super::table::Table;
use super::{Asker, Ended, NodeToAsk};
use crate::bench::thousands;
use crate::tally::size;

/// `piccolo family`.
#[derive(Args, Clone, Debug)]
pub struct FamilyArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// List the rules, with the shard, size and recent requests of each family
    List(NodeToAsk),
    /// Keep all keys with these prefixes together on one shard, and move them there
    Add {
        #[command(flatten)]
        change: Change,
        /// Spread their keys over all shards instead, whatever a resize observes
        #[arg(long)]
        spread: bool,
    },
    /// Remove the rules of these prefixes, and move their keys accordingly
    Remove(Change),
}

#[derive(Args, Clone, Debug)]
struct Change {
    /// Start of the keys, or of their hash tags, such as jobs:
    #[arg(value_name = "PREFIX", required = true)]
    prefixes: Vec<String>,
    /// Print the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    node: NodeToAsk,
}

/// Lists the rules, or changes them and waits until the keys have moved.
///
/// # Errors
/// The node cannot be reached, or the change is refused; the message says what to do.
pub fn family(args: &FamilyArgs, out: &mut dyn Write) -> Result<Ended> {
    let (verb, change) = match &args.action {
        Action::List(node) => return show(node, out),
        Action::Add { change, spread } => (if *spread { "SPREAD" } else { "ADD" }, change),
        Action::Remove(change) => ("REMOVE", change),
    };
    let Change {
        prefixes,
        dry_run,
        node,
    } = change;
    if verb == "REMOVE" {
        let rules = rules(node)?;
        let known: Vec<_> = list(&rules["families"])
            .flat_map(|it| list(&it["prefixes"]))
            .collect();
        if let Some(unknown) = prefixes
            .iter()
            .find(|it| !known.iter().any(|known| known == it))
        {
            bail!("no rule has the prefix {unknown}; `piccolo family list` shows the rules");
        }
    }
    let mut words = vec!["FAMILY"];
    words.extend(dry_run.then_some("DRYRUN"));
    words.push(verb);
    words.extend(prefixes.iter().map(String::as_str));
    let (plan, was_needless) = resize::run(node, &words, *dry_run)?;
    if node.json {
        writeln!(out, "{plan}")?;
    } else if was_needless {
        writeln!(out, "the cluster has this rule already")?;
    } else if *dry_run {
        resize::write_plan(&plan, out)?;
    } else {
        return show(node, out);
    }
    Ok(Ended::Well)
}

fn rules(node: &NodeToAsk) -> Result<Value> {
    ask(&Asker::new(node)?, &["FAMILY", "LIST"], false)
}

fn show(node: &NodeToAsk, out: &mut dyn Write) -> Result<Ended> {
    let answer = rules(node)?;
    if node.json {
        writeln!(out, "{answer}")?;
    } else if !write_families(&answer, out)? {
        writeln!(out, "no rules: all keys are spread by their slots")?;
    }
    Ok(Ended::Well)
}

/// Writes the families of a list or a plan. Returns whether there are any.
pub(super) fn write_families(answer: &Value, out: &mut dyn Write) -> Result<bool> {
    let mut table = Table::new(&["family", "shard", "data", "recent requests", "rule"]);
    for it in list(&answer["families"]) {
        let prefixes: Vec<_> = list(&it["prefixes"]).filter_map(Value::as_str).collect();
        let shard = match &it["shard"] {
            _ if it["placement"] == "spread" => "all".to_owned(),
            Value::Null => "moving".to_owned(),
            shard => shard.to_string(),
        };
        let origin = match list(&it["observed"]).count() {
            0 => "added",
            count if count == prefixes.len() => "observed",
            _ => "added, observed",
        };
        let (bytes, requests) = (
            size(number(&it["bytes"])),
            thousands(number(&it["requests"])),
        );
        table.add(vec![
            prefixes.join(" "),
            shard,
            bytes,
            requests,
            origin.to_owned(),
        ]);
    }
    let has_any = list(&answer["families"]).next().is_some();
    if has_any {
        table.write(out)?;
    }
    Ok(has_any)
}
