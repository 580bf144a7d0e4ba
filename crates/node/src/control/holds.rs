//! Findings that protect a copy of the data until the operator decides, and must therefore survive a restart: forked
//! standbys, and consistency checks without a majority.

use std::collections::BTreeSet;
use std::time::Duration;

use base::field::{DecodeError, Fields, put_list, put_record, put_u32, put_u64};
use base::{NodeId, ReplicaId, ShardId};
use meta::{Member, Role};

use super::Control;
use super::comparison::Comparison;

/// Layout: a record of two lists. A fork is shard u32, replica u64. A check is shard u32, begin u64, end u64 and a list of
/// members: replica u64, node u64, is voter u8, has digest u8, digest u64.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Holds {
    pub(crate) forks: BTreeSet<(ShardId, ReplicaId)>,
    pub(super) checks: Vec<Comparison>,
}

impl Holds {
    /// The holds after what control has found since. A replica that has not reported yet keeps its fork.
    pub(crate) fn updated(&self, control: &Control) -> Holds {
        let mut forks = self.forks.clone();
        for own in control.own.iter().flat_map(|own| &own.replicas) {
            forks.retain(|(shard, _)| *shard != own.shard);
            forks.extend(own.forked.then_some((own.shard, own.replica)));
        }
        let checks = control.undecided_checks();
        Holds { forks, checks }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_record(&mut bytes, |out| {
            put_list(out, self.forks.iter(), |out, (shard, replica)| {
                put_u32(out, shard.0);
                put_u64(out, replica.0);
            });
            put_list(out, self.checks.iter(), |out, check| {
                put_u32(out, check.shard.0);
                put_u64(out, check.begin);
                put_u64(out, check.end);
                put_list(out, check.digests.iter(), |out, (member, digest)| {
                    put_u64(out, member.replica.0);
                    put_u64(out, member.node.0);
                    out.extend([member.role == Role::Voter, digest.is_some()].map(u8::from));
                    put_u64(out, digest.unwrap_or(0));
                });
            });
        });
        bytes
    }

    pub(crate) fn decode(bytes: &[u8], seen_at: Duration) -> Result<Holds, DecodeError> {
        let (mut fields, mut holds) = (Fields::of_record(bytes, "holds")?, Holds::default());
        fields.list("forks", |it| {
            let fork = (ShardId(it.u32("shard")?), ReplicaId(it.id("replica")?));
            holds.forks.insert(fork);
            Ok(())
        })?;
        fields.list("checks", |it| {
            let mut check = Comparison {
                shard: ShardId(it.u32("shard")?),
                begin: it.u64("begin")?,
                end: it.u64("end")?,
                seen_at,
                digests: Vec::new(),
            };
            it.list("members", |it| {
                let member = Member {
                    replica: ReplicaId(it.id("replica")?),
                    node: NodeId(it.id("node")?),
                    role: [Role::Learner, Role::Voter][usize::from(it.bool("role")?)],
                };
                let digest = it.bool("digest")?.then_some(it.u64("digest")?);
                check.digests.push((member, digest));
                Ok(())
            })?;
            holds.checks.push(check);
            Ok(())
        })?;
        Ok(holds)
    }
}
