//! Findings about copies of the data that must survive a restart: forked replicas, consistency checks without a majority, and
//! quarantined replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use base::field::Fields;
use base::layout::{Decoded, Layout, List, Omitted, Pair, Record};
use base::{ReplicaId, ShardId, converted, layout};
use meta::{Member, Role};

use super::Control;
use super::comparison::Comparison;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Holds {
    pub(crate) forks: BTreeSet<(ShardId, ReplicaId)>,
    pub(super) checks: Vec<Comparison>,
    pub(crate) quarantined: BTreeSet<(ShardId, ReplicaId)>,
    /// The [`sound_index`](meta::DamageReport::sound_index) of those that are quarantined for damage.
    pub(crate) damaged: BTreeSet<(ReplicaId, u64)>,
}

layout!(Holds { forks: List<Pair>, checks: List, quarantined: Omitted<List<Pair>>, damaged: Omitted<List<Pair>> });
layout!(Comparison { shard, begin, end, digests: List<(Held, Held)>; seen_at = Duration::ZERO });

/// The layout of a member and of its digest in this file.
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
    /// The holds after what control has found since. A replica that has not reported yet keeps its own.
    pub(crate) fn updated(&self, control: &Control) -> Holds {
        let (mut forks, mut quarantined) = (self.forks.clone(), self.quarantined.clone());
        let mut damaged = self.damaged.clone();
        for own in control.own.iter().flat_map(|own| &own.replicas) {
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
        let checks = control.undecided_checks();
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
