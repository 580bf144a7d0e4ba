//! The masters of a Redis Cluster and their slots, from `CLUSTER NODES`.

use anyhow::{Result, bail, ensure};
use resp::Value;

use crate::control::{Control, Target};

const SLOTS: u64 = 16384;

/// A master that has slots.
#[derive(Debug, PartialEq, Eq)]
struct Master {
    /// None for the node that was asked.
    address: Option<String>,
    /// As listed: `7`, `0-5460`, or `[7->-ID]` during a migration.
    slots: Vec<String>,
}

fn parse(nodes: &str) -> Vec<Master> {
    let master = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let slots = words.get(8..).filter(|slots| !slots.is_empty())?;
        let is_myself = words[2].split(',').any(|flag| flag == "myself");
        let address = words[1].split(['@', ',']).next()?;
        Some(Master {
            address: (!is_myself).then(|| address.to_owned()),
            slots: slots.iter().map(|&range| range.to_owned()).collect(),
        })
    };
    nodes.lines().filter_map(master).collect()
}

fn ask(control: &mut Control) -> Result<Vec<Master>> {
    match control.call(&[b"CLUSTER", b"NODES"])? {
        Value::Bulk(text) => Ok(parse(&String::from_utf8_lossy(&text))),
        _ => bail!("the reply to CLUSTER NODES is not a string"),
    }
}

/// All masters that `seed` knows, with its credentials.
pub(super) fn masters(seed: &Target, control: &mut Control) -> Result<Vec<Target>> {
    let masters = ask(control)?.into_iter();
    masters
        .map(|master| {
            master
                .address
                .map_or_else(|| Ok(seed.clone()), |address| seed.at(&address))
        })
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
pub(super) fn check_slots<'s>(ranges: impl Iterator<Item = &'s String>) -> Result<()> {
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
        assert_eq!(addresses, [None, Some("::1:7001")]);
        let all = || masters.iter().flat_map(|master| &master.slots);
        assert!(check_slots(all()).is_ok());
        let missing = check_slots(all().skip(1)).unwrap_err();
        assert!(missing.to_string().contains("16284 of 16384"));
        let migrating = check_slots(all().chain([&"[5->-b]".to_owned()])).unwrap_err();
        assert!(migrating.to_string().contains("migrating"));
    }
}
