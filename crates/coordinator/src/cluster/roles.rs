//! What a node with a cluster port announces about its replicas.

use std::collections::BTreeMap;

use base::field::{Fields, put_u32, put_u64};
use base::{ShardId, SlotMap};

/// The state of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    /// Its Raft term.
    pub term: u64,
    /// Whether it is the leader of that term.
    pub leads: bool,
}

/// # Layout
/// The epoch of the slot map u64 and the number of replicas u32, then for each its shard u32, term u64 and `leads` u8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles {
    pub(super) map_epoch: u64,
    pub(super) replicas: BTreeMap<ShardId, Role>,
}

impl Roles {
    /// Those of a node that routes by `map`.
    pub fn new(map: &SlotMap, replicas: impl IntoIterator<Item = (ShardId, Role)>) -> Roles {
        Roles {
            map_epoch: map.epoch(),
            replicas: replicas.into_iter().collect(),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.map_epoch);
        put_u32(out, self.replicas.len() as u32);
        for (shard, role) in &self.replicas {
            put_u32(out, shard.0);
            put_u64(out, role.term);
            out.push(u8::from(role.leads));
        }
    }

    pub(crate) fn decode(fields: &mut Fields<'_>) -> Option<Roles> {
        let (map_epoch, count) = (fields.u64("epoch").ok()?, fields.u32("count").ok()?);
        let replica = |_| {
            let shard = ShardId(fields.u32("shard").ok()?);
            let (term, leads) = (fields.u64("term").ok()?, fields.bool("leads").ok()?);
            Some((shard, Role { term, leads }))
        };
        Some(Roles {
            map_epoch,
            replicas: (0..count).map(replica).collect::<Option<_>>()?,
        })
    }
}
