//! The masters of a Redis Cluster and their slots, from `CLUSTER NODES`.

use anyhow::{Context, Result, bail, ensure};
use base::Slot;
use resp::Value;

use crate::control::{Control, Target};

const SLOTS: u64 = 16384;

/// A master that has slots.
#[derive(Debug, PartialEq, Eq)]
struct Master {
    /// As listed: `IP:PORT@BUS[,HOSTNAME]`. None for the node that was asked.
    address: Option<String>,
    /// As listed: `7`, `0-5460`, or `[7->-ID]` during a migration.
    slots: Vec<String>,
}

/// A server that has keys of the source: the source itself, or a master of its Redis Cluster.
#[derive(Clone)]
pub(super) struct Primary {
    pub(super) target: Target,
    /// Identifies its slots, and so outlasts a failover; empty without a cluster.
    pub(super) name: String,
    /// In a cluster, a bit for each slot.
    pub(super) slots: Option<Vec<u8>>,
    /// In a cluster, itself and its replicas.
    pub(super) nodes: Vec<Target>,
}

impl Primary {
    pub(super) fn owns(&self, key: &[u8]) -> bool {
        let slot = Slot::of_key(key).index();
        self.slots
            .as_ref()
            .is_none_or(|slots| slots[slot / 8] >> (slot % 8) & 1 == 1)
    }
}

/// Leaves out the entries for migrations.
fn bitmap(ranges: &[String]) -> Vec<u8> {
    let mut bitmap = vec![0; SLOTS as usize / 8];
    for range in ranges {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        if let (Ok(first), Ok(last @ ..Slot::COUNT)) = (first.parse::<usize>(), last.parse()) {
            (first..=last).for_each(|slot| bitmap[slot / 8] |= 1 << (slot % 8));
        }
    }
    bitmap
}

pub(super) fn is_cluster(control: &mut Control) -> Result<bool> {
    Ok(control
        .info("cluster")?
        .get("cluster_enabled")
        .is_some_and(|is| is == "1"))
}

/// The primaries that together have all keys of the source at `seed`.
///
/// # Errors
/// One of them cannot be reached, or those of [`check_slots`].
pub(super) fn primaries(seed: &Target) -> Result<Vec<Primary>> {
    let mut control = Control::connect(seed)?;
    if !is_cluster(&mut control)? {
        return Ok(vec![Primary {
            target: seed.clone(),
            name: String::new(),
            slots: None,
            nodes: Vec::new(),
        }]);
    }
    let (mut primaries, mut ranges) = (Vec::new(), Vec::new());
    for target in masters(seed, &mut control)? {
        let nodes = Control::connect(&target)
            .and_then(|mut control| nodes(&mut control))
            .with_context(|| {
                format!(
                    "cannot read {target}, a master of the source cluster, so nothing was imported"
                )
            })?;
        let own = parse(&nodes)
            .into_iter()
            .find(|master| master.address.is_none());
        let own = own.map(|master| master.slots).unwrap_or_default();
        let slots = bitmap(&own);
        let mut checksum = flate2::Crc::new();
        checksum.update(&slots);
        let lines = || {
            nodes
                .lines()
                .map(|line| line.split(' ').collect::<Vec<_>>())
                .filter(|words| words.len() > 3)
        };
        let id = lines()
            .find(|words| words[2].contains("myself"))
            .map(|words| words[0]);
        let replicas = lines().filter(|words| Some(words[3]) == id);
        let replicas = replicas.flat_map(|words| targets(seed, Some(words[1])).unwrap_or_default());
        primaries.push(Primary {
            name: format!(
                "{}:{:08x}",
                own.first().map_or("", String::as_str),
                checksum.sum()
            ),
            slots: Some(slots),
            nodes: replicas.chain([target.clone()]).collect(),
            target,
        });
        ranges.extend(own);
    }
    check_slots(ranges.iter())?;
    eprintln!(
        "{seed} is a node of a Redis Cluster: reading all {} masters",
        primaries.len()
    );
    Ok(primaries)
}

/// The master that has the slots of `primary` now, if `seed` knows another one.
pub(super) fn owner(seed: &Target, primary: &Primary) -> Result<Option<Target>> {
    let mut masters = ask(&mut Control::connect(seed)?)?.into_iter();
    let owner = masters.find(|master| Some(bitmap(&master.slots)) == primary.slots);
    let Some(owner) = owner else {
        return Ok(None);
    };
    let targets = targets(seed, owner.address.as_deref())?;
    let is_new = targets
        .iter()
        .all(|it| it.to_string() != primary.target.to_string());
    Ok(is_new.then(|| first_usable(&targets)))
}

/// A listed node by its IP address, and by its host name if it announces one.
fn targets(seed: &Target, listed: Option<&str>) -> Result<Vec<Target>> {
    let Some(listed) = listed else {
        return Ok(vec![seed.clone()]);
    };
    let address = listed.split(['@', ',']).next().unwrap_or(listed);
    let mut targets = vec![seed.at(address)?];
    if let Some(name) = listed.split(',').nth(1).filter(|it| !it.is_empty())
        && let Some((_, port)) = address.rsplit_once(':')
    {
        targets.extend(seed.at(&format!("{name}:{port}")));
    }
    Ok(targets)
}

/// A certificate may cover only the name, and either may be unreachable from here.
fn first_usable(targets: &[Target]) -> Target {
    let is_usable = |it: &&Target| targets.len() == 1 || Control::connect(it).is_ok();
    targets
        .iter()
        .find(is_usable)
        .unwrap_or(&targets[0])
        .clone()
}

/// Whether no master has exactly the slots of `primary` any more.
pub(super) fn has_moved(control: &mut Control, primary: &Primary) -> Result<bool> {
    let Some(slots) = &primary.slots else {
        return Ok(false);
    };
    Ok(ask(control)?
        .iter()
        .all(|master| bitmap(&master.slots) != *slots))
}

fn parse(nodes: &str) -> Vec<Master> {
    let master = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let slots = words.get(8..).filter(|slots| !slots.is_empty())?;
        let is_myself = words[2].split(',').any(|flag| flag == "myself");
        Some(Master {
            address: (!is_myself).then(|| words[1].to_owned()),
            slots: slots.iter().map(|&range| range.to_owned()).collect(),
        })
    };
    nodes.lines().filter_map(master).collect()
}

fn ask(control: &mut Control) -> Result<Vec<Master>> {
    Ok(parse(&nodes(control)?))
}

fn nodes(control: &mut Control) -> Result<String> {
    match control.call(&[b"CLUSTER", b"NODES"])? {
        Value::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        _ => bail!("the reply to CLUSTER NODES is not a string"),
    }
}

/// All masters that `seed` knows, with its credentials.
fn masters(seed: &Target, control: &mut Control) -> Result<Vec<Target>> {
    let masters = ask(control)?.into_iter();
    masters
        .map(|master| Ok(first_usable(&targets(seed, master.address.as_deref())?)))
        .collect()
}

/// The slots of the node itself, which alone lists its migrations.
pub(super) fn own_slots(control: &mut Control) -> Result<Vec<String>> {
    let myself = ask(control)?
        .into_iter()
        .find(|master| master.address.is_none());
    Ok(myself.map(|master| master.slots).unwrap_or_default())
}

/// Checks the [`own_slots`] of all masters together.
///
/// # Errors
/// A slot is migrating or has no master, so its keys could be missed.
fn check_slots<'s>(ranges: impl Iterator<Item = &'s String>) -> Result<()> {
    let mut covered = 0;
    for range in ranges {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse::<u16>()) else {
            bail!(
                "the source cluster is migrating a slot ({range}): import when the resharding has finished"
            );
        };
        covered += (first..=last).len() as u64;
    }
    ensure!(
        covered == SLOTS,
        "the masters of the source cluster serve {covered} of {SLOTS} slots: repair it, or import each master's RDB file"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masters_must_cover_all_slots_without_migrations() {
        let masters = parse(
            "a :7000@17000 myself,master - 0 0 1 connected 0-99 101\n\
             b ::1:7001@17001,name master,fail - 0 0 2 disconnected 100 102-16383\n\
             c 127.0.0.1:7002@17002 slave a 0 0 1 connected\n\
             garbage\n",
        );
        let addresses: Vec<_> = masters
            .iter()
            .map(|master| master.address.as_deref())
            .collect();
        assert_eq!(addresses, [None, Some("::1:7001@17001,name")]);
        let all = || masters.iter().flat_map(|master| &master.slots);
        assert!(check_slots(all()).is_ok());
        let missing = check_slots(all().skip(1)).unwrap_err();
        assert!(missing.to_string().contains("16284 of 16384"));
        let migrating = check_slots(all().chain([&"[5->-b]".to_owned()])).unwrap_err();
        assert!(migrating.to_string().contains("migrating"));
    }
}
