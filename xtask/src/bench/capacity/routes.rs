//! Where a Redis Cluster client sends the commands for each key.

use anyhow::{Context, Result, bail};
use crc::{CRC_16_XMODEM, Crc};

use super::super::sides::TIMEOUT;
use crate::ask::{Answer, Connection};

const SLOTS: usize = 16_384;

/// A node that cluster clients send commands to.
#[derive(Debug, PartialEq)]
pub(super) struct Primary {
    /// Its cluster port.
    pub(super) port: u16,
    /// The numbers of the keys that it owns.
    pub(super) keys: Vec<u64>,
}

impl Primary {
    /// Asks the node with that cluster port for all of its cluster. The keys are in the order of their numbers.
    pub(super) fn ask(port: u16, keys: impl Iterator<Item = String>) -> Result<Vec<Primary>> {
        match Connection::open(port, TIMEOUT)?.ask("CLUSTER NODES")? {
            Answer::Bulk(nodes) => Primary::parse(&nodes, keys)
                .with_context(|| format!("unexpected reply to CLUSTER NODES: {nodes}")),
            other => bail!("CLUSTER NODES was answered with {other:?}"),
        }
    }

    fn parse(nodes: &str, keys: impl Iterator<Item = String>) -> Option<Vec<Primary>> {
        let (mut all, mut slots) = (Vec::new(), vec![None; SLOTS]);
        for line in nodes.lines() {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let Some(ranges @ [_, ..]) = fields.get(8..) else {
                continue;
            };
            for range in ranges {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                let range = first.parse::<usize>().ok()?..=last.parse().ok()?;
                slots.get_mut(range)?.fill(Some(all.len()));
            }
            let (_, port) = fields[1].split_once('@')?.0.rsplit_once(':')?;
            all.push(Primary {
                port: port.parse().ok()?,
                keys: Vec::new(),
            });
        }
        let crc = Crc::<u16>::new(&CRC_16_XMODEM);
        for (number, key) in (0..).zip(keys) {
            let owner: usize = slots[usize::from(crc.checksum(key.as_bytes())) % SLOTS]?;
            all[owner].keys.push(number);
        }
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_go_to_the_primaries_of_their_slots() {
        let nodes = "a 127.0.0.1:1@0 myself,slave b 0 0 1 connected\n\
                     b 127.0.0.1:2@0 master - 0 0 1 connected 0-5060 12182\n\
                     c 127.0.0.1:3@0 master - 0 0 1 connected 5061-12181\n";
        // In the slots 12182, 5061, 866 and 15495.
        let keys = ["foo", "bar", "hello", "a"].map(str::to_owned);
        let expected = [(2, vec![0, 2]), (3, vec![1])].map(|(port, keys)| Primary { port, keys });
        assert_eq!(
            Primary::parse(nodes, keys[..3].iter().cloned()).unwrap(),
            expected
        );
        assert!(Primary::parse(nodes, keys.into_iter()).is_none());
    }
}
