//! *Holds* are findings about replicas that must survive a restart:
//! - forked replicas, which have stopped following because their leader has lost entries that they had committed;
//! - consistency checks in which no majority agreed;
//! - quarantined replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use base::field::Fields;
use base::layout::{Decoded, Layout, List, Omitted, Pair, Record};
use base::{ReplicaId, ShardId, converted, layout};
use cluster_map::{Member, NodeStatus, Role};

use super::comparison::Comparison;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Holds {
    pub(crate) forks: BTreeSet<(ShardId, ReplicaId)>,
    pub(super) checks: Vec<Comparison>,
    pub(crate) quarantined: BTreeSet<(ShardId, ReplicaId)>,
    /// Each replica that is quarantined for damaged values, with the last log index that it applied correctly.
    pub(crate) damaged: BTreeSet<(ReplicaId, u64)>,
}

layout!(Holds { forks: List<Pair>, checks: List, quarantined: Omitted<List<Pair>>, damaged: Omitted<List<Pair>> });
layout!(Comparison { shard, begin, end, digests: List<(Held, Held)>; seen_at = Duration::ZERO });

/// The stored layout of a member and of its digest.
struct Held;

layout!(Member as Held { replica, node, role: Held });
converted!(Held: Role as bool, |role| role == Role::Voter, |votes| Some(if votes { Role::Voter } else { Role::Learner }));

/// Whether there is a digest, then the digest or 0.
impl Layout<'_, Option<u64>> for Held {
    fn put(digest: &Option<u64>, out: &mut Vec<u8>) {
        Pair::put(&(digest.is_some(), digest.unwrap_or(0)), out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Option<u64>> {
        let (is_present, digest): (bool, u64) = Pair::read(fields, name)?;
        Ok(is_present.then_some(digest))
    }
}

impl Holds {
    /// The holds, updated from this node's status and the undecided checks. A replica that has not reported yet keeps its holds.
    pub(super) fn updated(&self, own: Option<&NodeStatus>, checks: Vec<Comparison>) -> Holds {
        let (mut forks, mut quarantined) = (self.forks.clone(), self.quarantined.clone());
        let mut damaged = self.damaged.clone();
        for own in own.into_iter().flat_map(|own| &own.replicas) {
            damaged.retain(|(replica, _)| *replica != own.replica);
            damaged.extend(own.damage.as_ref().map(|it| (own.replica, it.sound_index)));
            for (held, is_held) in [
                (&mut forks, own.forked),
                (&mut quarantined, own.quarantined),
            ] {
                held.retain(|(shard, _)| *shard != own.shard);
                held.extend(is_held.then_some((own.shard, own.replica)));
            }
        }
        damaged.retain(|(replica, _)| quarantined.iter().any(|it| it.1 == *replica));

        Holds {
            forks,
            checks,
            quarantined,
            damaged,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        <Record>::encode(self)
    }

    pub(crate) fn decode(bytes: &[u8], seen_at: Duration) -> Decoded<Holds> {
        let mut holds: Holds = <Record>::decode(bytes, "holds")?;
        holds.checks.iter_mut().for_each(|it| it.seen_at = seen_at);
        Ok(holds)
    }
}
