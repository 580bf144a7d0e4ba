//! The replica roles that a node with a cluster port announces.

use std::collections::BTreeMap;

use base::field::Fields;
use base::layout::{Decoded, Layout, Pair, Plain};
use base::{ShardId, SlotMap};

/// The state of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    /// The replica's Raft term.
    pub term: u64,
    /// Whether the replica is the leader of that term.
    pub leads: bool,
}

base::layout!(Role { term, leads });

/// A node's replicas, and the epoch of its slot map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles {
    pub(crate) map_epoch: u64,
    pub(crate) replicas: BTreeMap<ShardId, Role>,
}

impl Roles {
    /// Collects the roles of a node that routes by `map`.
    pub fn new(map: &SlotMap, replicas: impl IntoIterator<Item = (ShardId, Role)>) -> Roles {
        Roles {
            map_epoch: map.epoch(),
            replicas: replicas.into_iter().collect(),
        }
    }
}

/// The epoch and the number of replicas u32, then the shard and the role of each.
impl Layout<'_, Roles> for Plain {
    fn put(roles: &Roles, out: &mut Vec<u8>) {
        Pair::put(&(roles.map_epoch, roles.replicas.len() as u32), out);
        for (shard, role) in &roles.replicas {
            Pair::put(&(*shard, *role), out);
        }
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Roles> {
        let (map_epoch, count): (u64, u32) = Pair::read(fields, name)?;
        let replicas = (0..count).map(|_| Pair::read(fields, name));
        Ok(Roles {
            map_epoch,
            replicas: replicas.collect::<Decoded<_>>()?,
        })
    }
}
