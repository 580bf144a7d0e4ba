//! `piccolo events`: the cluster's recent history.

use std::io::Write;

use anyhow::{Context, Result};
use chrono::{DateTime, SecondsFormat};
use clap::Args;

use super::table::Table;
use super::{Asker, Ended, NodeToAsk};

/// `piccolo events`.
#[derive(Args, Clone, Debug)]
pub struct EventsArgs {
    /// Show only the newest N events
    #[arg(long, value_name = "N")]
    last: Option<u32>,
    #[command(flatten)]
    node: NodeToAsk,
}

/// Prints the events, oldest first.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub fn events(args: &EventsArgs, out: &mut dyn Write) -> Result<Ended> {
    let last = args.last.map(|it| it.to_string());
    let words: Vec<&str> = std::iter::once("EVENTS").chain(last.as_deref()).collect();
    let text = Asker::new(&args.node)?.ask(&words)?;
    let reply: status::Events =
        serde_json::from_str(&text).context("the node's reply is not a list of events in JSON")?;
    if args.node.json {
        writeln!(out, "{text}")?;
        return Ok(Ended::Well);
    }
    let mut table = Table::new(&["time", "level", "kind", "event"]);
    for event in reply.events {
        let level = if event.warning { "WARN" } else { "info" };
        table.add(vec![
            utc(event.time_unix_ms),
            level.into(),
            event.kind,
            event.message,
        ]);
    }
    table.write(out)?;
    Ok(Ended::Well)
}

/// In the form that `piccolo restore` accepts.
pub(super) fn utc(unix_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(unix_ms as i64).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}
