//! A status, for people: a line for the cluster, a table of nodes, a table of shards.
//!
//! The scripts in `deploy/helm/scripts` parse this text; `tests/test_chart_scripts.py` runs them on it.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::Duration;

use status::{Import, Node, Replica, Shard, Status};

use super::resize::{slot_ranges, status_line};
use crate::tally::size;

/// Stands where nothing is known.
const UNKNOWN: &str = "-";
/// An importer sends a batch every two seconds, even if its source is idle.
const IMPORT_SILENT_SECONDS: u64 = 15;

fn import_line(import: &Import) -> String {
    let mut line = format!(
        "import {}: last batch {} s ago",
        import.name, import.silence_seconds
    );
    if let Some(lag) = import.lag_seconds {
        line += &format!(", lag {lag} s");
    }
    if import.not_imported > 0 {
        line += &format!(", {} not imported", import.not_imported);
    }
    match import.silence_seconds < IMPORT_SILENT_SECONDS {
        true => line,
        false => format!(
            "WARNING: {line}; it is silent, so its keys are stale, and expiry pauses for 10 minutes. If the importer has exited, run it again"
        ),
    }
}

pub(super) fn write(out: &mut dyn Write, status: &Status) -> io::Result<()> {
    let cluster = &status.cluster;
    let id = cluster.id.as_deref().unwrap_or("none yet");
    writeln!(out, "cluster {id}: {}", cluster.state)?;
    if let Some(reason) = cluster.forming.as_ref().filter(|it| !it.is_empty()) {
        writeln!(out, "  {reason}")?;
    }
    for node in &status.nodes {
        if let Some(since) = node.down_since_unix_ms {
            let age = Duration::from_secs(status.time_unix_ms.saturating_sub(since) / 1000);
            let (since, age) = (super::events::utc(since), humantime::format_duration(age));
            writeln!(out, "  {} has been down since {since} ({age})", node.name)?;
        }
    }
    for conflict in &status.conflicts {
        let (message, advice) = (&conflict.message, &conflict.advice);
        writeln!(out, "  CONFLICT: {message}\n  {advice}")?;
    }
    for warning in &status.warnings {
        writeln!(out, "  WARNING: {warning}")?;
    }
    if status.cluster.state == "no_quorum" {
        writeln!(
            out,
            "  start the nodes that are down; if their disks are lost, see `piccolo recover --dry-run`"
        )?;
    }
    if let Some(copies) = missing_copies(status) {
        writeln!(out, "  {copies}")?;
    }
    for shard in &status.shards {
        if let Some(keys @ [_, ..]) = shard.keys_in_doubt.as_deref() {
            let (shard, keys) = (shard.shard, keys.join(" "));
            writeln!(
                out,
                "  shard {shard} keeps keys locked until an unavailable shard tells whether their transaction committed: {keys}"
            )?;
        }
    }
    let is_full = |node: &&Node| node.refuses_writes == Some(true);
    for node in status.nodes.iter().filter(is_full) {
        writeln!(out, "  {} rejects writes: its disk is full", node.name)?;
    }
    let voters = status.shards.iter().flat_map(|shard| &shard.voters);
    for node in names(voters.filter(|voter| voter.stuck)) {
        writeln!(
            out,
            "  {node} is behind and not advancing: unless it is receiving a snapshot, check its disk and its log"
        )?;
    }
    let learners = status.shards.iter().flat_map(|shard| &shard.learners);
    for node in names(learners.filter(|it| it.forked == Some(true) && it.quarantined != Some(true)))
    {
        writeln!(
            out,
            "  {node} has writes that the voter has lost, and no longer follows it: stop the voter if it still runs, \
             move its data directory aside, and run `piccolo recover`"
        )?;
    }
    for check in status.shards.iter().flat_map(|shard| &shard.last_mismatch) {
        let (age, message) = (check.age_seconds, &check.message);
        writeln!(out, "  consistency check {age} s ago: {message}")?;
    }
    if let Some(upgrade) = pending_upgrade(status) {
        writeln!(out, "  {upgrade}")?;
    }
    if let Some(resize) = status_line(status) {
        writeln!(out, "  {resize}")?;
    }
    if let Some(backup) = &status.backup {
        let newest = match backup.newest_point_unix_ms {
            Some(_) => format!("the newest restore point is {} s old", backup.age_seconds),
            None => "this node knows of no restore point".into(),
        };
        writeln!(out, "  backup to {}: {newest}", backup.url)?;
    }
    for import in &status.imports {
        writeln!(out, "  {}", import_line(import))?;
    }
    for it in &status.spanning {
        let (prefixes, command) = (it.prefixes.join(" "), &it.command);
        writeln!(
            out,
            "  requests on {prefixes} keep spanning shards, which is slow; to fix that, run: {command}"
        )?;
    }
    if !status.nodes.is_empty() {
        writeln!(out)?;
        let mut nodes = Table::new(&[
            "node",
            "id",
            "zone",
            "state",
            "alive",
            "rtt",
            "leads",
            "data",
            "used memory",
            "resident",
            "disk free",
            "version",
            "peer address",
            "client address",
        ]);
        let mut by_name = Vec::from_iter(&status.nodes);
        by_name.sort_by_cached_key(|node| natural_order(&node.name));
        for node in &by_name {
            nodes.add(node_cells(node));
        }
        nodes.write(out)?;
        write_tiers(out, &by_name)?;
    }
    if !status.shards.is_empty() {
        writeln!(out)?;
        let mut shards = Table::new(&[
            "shard", "leader", "term", "commit", "applied", "data", "voters", "learners", "slots",
        ]);
        for shard in &status.shards {
            shards.add(shard_cells(shard));
        }
        shards.write(out)?;
    }
    Ok(())
}

/// The rows are indented, because scripts take each line that starts with a node's name for a member.
fn write_tiers(out: &mut dyn Write, nodes: &[&Node]) -> io::Result<()> {
    if nodes.iter().all(|node| node.tiering.is_none()) {
        return Ok(());
    }
    let mut table = Table::new(&[
        "tiering",
        "hot",
        "cold",
        "files",
        "limit",
        "used",
        "hit rate",
        "disk read",
        "damaged",
    ]);
    let percent = |ratio: f64| format!("{:.1} %", 100.0 * ratio);
    for node in nodes {
        let Some(it) = &node.tiering else { continue };
        table.add(vec![
            format!("  {}", node.name),
            size(it.hot_bytes),
            size(it.cold_bytes),
            size(it.disk_bytes),
            size(it.disk_limit_bytes),
            percent(it.used_ratio),
            known(it.hit_rate.map(percent)),
            known(it.read_mean_us.map(Duration::from_micros).map(time)),
            it.damaged_reads.to_string(),
        ]);
    }
    writeln!(out)?;
    table.write(out)
}

/// What the state does not say: that it is as good as it can be with so few nodes, which is not as good as it should be.
fn missing_copies(status: &Status) -> Option<String> {
    let copies = status.shards.iter().map(|shard| shard.voters.len()).min()?;
    let wanted = status.cluster.replicas?;
    let is_short = (1..wanted).contains(&(copies as u32)) && status.cluster.state == "ok";
    let has_standby = |shard: &Shard| shard.learners.iter().any(|it| it.alive == Some(true));
    is_short.then(|| {
        let copies = match copies {
            1 if status.shards.iter().all(has_standby) => {
                "2 copies of the data, one non-voting (no failover)".to_owned()
            }
            1 => "1 copy of the data".to_owned(),
            copies => format!("{copies} copies of the data"),
        };
        format!("{copies}; {wanted} as soon as there are {wanted} nodes")
    })
}

/// Names the nodes that hold the cluster at an older format.
fn pending_upgrade(status: &Status) -> Option<String> {
    let newest = status.nodes.iter().filter_map(|node| node.format).max()?;
    let older = status
        .nodes
        .iter()
        .filter(|node| node.format < Some(newest));
    let names: Vec<&str> = older.map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "format {newest} starts once these nodes are upgraded: {}",
            names.join(", ")
        )
    })
}

/// A sort key that puts `db-9` before `db-10`: of two numbers, the shorter one comes first.
fn natural_order(name: &str) -> Vec<(usize, &[u8])> {
    let digits = |run: &[u8]| run.iter().filter(|byte| byte.is_ascii_digit()).count();
    name.as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
        .map(|run| (digits(run), run))
        .collect()
}

fn of_limit(bytes: Option<u64>, limit_bytes: Option<u64>) -> Option<String> {
    let limit = limit_bytes.map(|it| format!(" of {}", size(it)));
    Some(size(bytes?) + &limit.unwrap_or_default())
}

fn node_cells(node: &Node) -> Vec<String> {
    let alive = node.alive.map(|alive| match (alive, &node.slow) {
        (false, _) => "NO".to_owned(),
        (true, None) => "yes".to_owned(),
        (true, Some(resource)) if node.sick == Some(true) => format!("SICK ({resource})"),
        (true, Some(resource)) => format!("slow ({resource})"),
    });
    let disk = node
        .disk_free_bytes
        .map(|free| match node.disk_total_bytes {
            Some(total @ 1..) => format!("{} ({} %)", size(free), free * 100 / total),
            _ => size(free),
        });
    vec![
        node.name.clone(),
        node.id.clone(),
        known(node.zone.clone()),
        known(node.state.clone()),
        known(alive),
        known(node.round_trip_us.map(Duration::from_micros).map(time)),
        known(node.shards_led),
        known(node.data_bytes.map(size)),
        known(of_limit(node.used_memory_bytes, node.data_limit_bytes)),
        known(of_limit(node.memory_bytes, node.memory_limit_bytes)),
        known(disk),
        known(node.version.clone()),
        known(node.address.clone()),
        known(node.redis.clone()),
    ]
}

fn shard_cells(shard: &Shard) -> Vec<String> {
    let voters = match replicas(&shard.voters) {
        voters if shard.members_from == "plan" && voters != UNKNOWN => {
            format!("{voters} (planned)")
        }
        voters => voters,
    };
    // Followers name their last leader until an election begins.
    let is_dead_leader =
        |voter: &Replica| Some(&voter.node) == shard.leader.as_ref() && voter.alive == Some(false);
    let leader = match shard.leader_name.as_ref().or(shard.leader.as_ref()) {
        Some(name) if shard.voters.iter().any(is_dead_leader) => format!("{name} (down)"),
        Some(name) => name.clone(),
        None => "NONE".to_owned(),
    };
    vec![
        shard.shard.to_string(),
        leader,
        known(shard.term),
        known(shard.commit),
        known(shard.applied),
        known(shard.data_bytes.map(size)),
        voters,
        replicas(&shard.learners),
        known(shard.slots.as_deref().map(slot_ranges)),
    ]
}

/// The nodes, each with its lag if it has one.
fn replicas(replicas: &[Replica]) -> String {
    if replicas.is_empty() {
        return UNKNOWN.to_owned();
    }
    let one = |replica: &Replica| match (replica.alive, replica.lag) {
        (Some(false), _) => format!("{} (down)", name(replica)),
        (_, Some(lag @ 1..)) => format!("{} ({lag} behind)", name(replica)),
        _ => name(replica).to_owned(),
    };
    replicas.iter().map(one).collect::<Vec<_>>().join(", ")
}

fn name(replica: &Replica) -> &str {
    replica.name.as_ref().unwrap_or(&replica.node)
}

fn names<'a>(replicas: impl Iterator<Item = &'a Replica>) -> BTreeSet<&'a str> {
    replicas.map(name).collect()
}

fn known(value: Option<impl ToString>) -> String {
    let text = value.map(|it| it.to_string()).filter(|it| !it.is_empty());
    text.unwrap_or_else(|| UNKNOWN.to_owned())
}

fn time(time: Duration) -> String {
    match time.as_micros() {
        micros @ ..1000 => format!("{micros} µs"),
        _ => format!("{:.1} ms", time.as_secs_f64() * 1e3),
    }
}

/// Columns as wide as what stands in them.
pub(super) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(super) fn new(head: &[&str]) -> Table {
        Table {
            rows: vec![head.iter().map(|&cell| cell.to_owned()).collect()],
        }
    }

    pub(super) fn add(&mut self, row: Vec<String>) {
        assert_eq!(
            row.len(),
            self.rows[0].len(),
            "a row has a cell for each column"
        );
        self.rows.push(row);
    }

    pub(super) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let width = |column: usize| {
            self.rows
                .iter()
                .map(|row| row[column].chars().count())
                .max()
        };
        let widths: Vec<usize> = (0..self.rows[0].len())
            .map(|column| width(column).unwrap_or(0))
            .collect();
        for row in &self.rows {
            let cells: Vec<String> = row
                .iter()
                .zip(&widths)
                .map(|(cell, &width)| format!("{cell:width$}"))
                .collect();
            writeln!(out, "{}", cells.join("  ").trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_short() {
        assert_eq!(time(Duration::from_micros(999)), "999 µs");
        assert_eq!(time(Duration::from_micros(2340)), "2.3 ms");
    }

    #[test]
    fn columns_line_up() {
        let mut table = Table::new(&["a", "b"]);
        table.add(vec!["long µ".to_owned(), "x".to_owned()]);
        let mut out = Vec::new();
        table.write(&mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "a       b\nlong µ  x\n");
    }
}
