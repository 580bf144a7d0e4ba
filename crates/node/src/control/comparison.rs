//! The digests that the replicas of a shard reported for one consistency check, and the verdict on them.

use std::time::Duration;

use base::ShardId;
use cluster_map::{ClusterMap, Member, Role};
use status::{Check, Digest};

/// One consistency check of one shard.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Comparison {
    pub(super) shard: ShardId,
    /// The log indexes at which the check began and ended.
    pub(super) begin: u64,
    pub(super) end: u64,
    /// When the first digest arrived.
    pub(super) seen_at: Duration,
    /// The members at that time, and their digests.
    pub(super) digests: Vec<(Member, Option<u64>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Every member reported the same digest.
    Consistent,
    /// The reported digests are equal, but these members have none.
    Incomplete(Vec<Member>),
    /// A majority of the voters agree, and these members differ.
    Diverged(Vec<Member>),
    /// The digests differ, and no majority agrees on one.
    NoMajority,
}

impl Verdict {
    pub(super) fn is_mismatch(&self) -> bool {
        matches!(self, Verdict::Diverged(_) | Verdict::NoMajority)
    }
}

impl Comparison {
    pub(super) fn verdict(&self) -> Verdict {
        let members = |holds: &dyn Fn(Option<u64>) -> bool| -> Vec<Member> {
            let matching = self.digests.iter().filter(|(_, digest)| holds(*digest));
            matching.map(|(member, _)| *member).collect()
        };
        let mut values = self.digests.iter().filter_map(|(_, digest)| *digest);
        if values.clone().min() == values.clone().max() {
            let missing = members(&|digest| digest.is_none());
            return match missing.is_empty() {
                true => Verdict::Consistent,
                false => Verdict::Incomplete(missing),
            };
        }
        let voters = self
            .digests
            .iter()
            .filter(|(member, _)| member.role == Role::Voter);
        // At least two must agree: a sole voter cannot outvote its learner.
        let quorum = (voters.clone().count() / 2 + 1).max(2);
        let votes = |value| {
            voters
                .clone()
                .filter(|(_, digest)| *digest == Some(value))
                .count()
        };
        match values.find(|value| votes(*value) >= quorum) {
            Some(agreed) => Verdict::Diverged(members(&|digest| {
                digest.is_some_and(|value| value != agreed)
            })),
            None => Verdict::NoMajority,
        }
    }

    /// The verdict as a sentence for operators.
    pub(super) fn message(&self, map: &ClusterMap) -> String {
        let names = |members: Vec<Member>| {
            let names: Vec<_> = members.iter().map(|member| name(map, member)).collect();
            names.join(", ")
        };
        let text = match self.verdict() {
            Verdict::Consistent => match self.digests.len() {
                1 => "only one replica, nothing to compare it with".to_owned(),
                count => format!("all {count} replicas are equal"),
            },
            Verdict::Incomplete(missing) => format!(
                "no digest from {} (down, lagging or just started); run `piccolo verify` again once all replicas have caught up",
                names(missing)
            ),
            Verdict::Diverged(minority) => format!(
                "the data on {} differed from the majority's; such a replica stops serving and is rebuilt automatically",
                names(minority)
            ),
            Verdict::NoMajority => {
                "replicas differ and no majority agrees, so nothing is repaired; \
                see \"Without a majority\" in docs/consistency.md"
                    .to_owned()
            }
        };
        format!("shard {} at log index {}: {text}", self.shard.0, self.end)
    }

    /// The form that `PICCOLO STATUS` and `PICCOLO VERIFY` return; `docs/consistency.md` lists the fields.
    pub(super) fn report(&self, map: &ClusterMap, now: Duration) -> Check {
        let replicas = self.digests.iter().map(|(member, digest)| Digest {
            replica: member.replica.0,
            node: member.node.to_string(),
            name: name(map, member),
            digest: digest.map(|value| format!("{value:016x}")),
        });
        Check {
            shard: self.shard.0,
            index: self.end,
            age_seconds: now.saturating_sub(self.seen_at).as_secs(),
            result: String::from(match self.verdict() {
                Verdict::Consistent => "consistent",
                Verdict::Incomplete(_) => "incomplete",
                Verdict::Diverged(_) => "diverged",
                Verdict::NoMajority => "no_majority",
            }),
            message: self.message(map),
            replicas: replicas.collect(),
        }
    }
}

fn name(map: &ClusterMap, member: &Member) -> String {
    let entry = map.nodes.get(&member.node);
    entry.map_or_else(|| member.node.to_string(), |entry| entry.name.clone())
}

#[cfg(test)]
mod tests {
    use base::{NodeId, ReplicaId};

    use super::*;

    #[test]
    fn only_a_majority_of_at_least_two_voters_outvotes_a_replica() {
        // A letter is a digest and `-` is none; learners follow the voters.
        for (digests, voters, expected) in [
            ("aaa", 3, "consistent"),
            ("aa-", 3, "incomplete [2]"),
            ("baa", 3, "diverged [0]"),
            ("aa-b", 3, "diverged [3]"),
            ("babaa", 5, "diverged [0, 2]"),
            ("abc", 3, "no majority"),
            ("ab-", 3, "no majority"),
            ("ab-a", 3, "no majority"),
            ("aab--", 5, "no majority"),
            ("aabb", 4, "no majority"),
            ("ab", 1, "no majority"),
        ] {
            let members = (0..).map(|at| Member {
                replica: ReplicaId(at),
                node: NodeId(at),
                role: if at < voters {
                    Role::Voter
                } else {
                    Role::Learner
                },
            });
            let values = digests
                .bytes()
                .map(|byte| (byte != b'-').then_some(byte.into()));
            let comparison = Comparison {
                shard: ShardId(0),
                begin: 1,
                end: 2,
                seen_at: Duration::ZERO,
                digests: members.zip(values).collect(),
            };
            let ids = |members: Vec<Member>| {
                members
                    .iter()
                    .map(|member| member.replica.0)
                    .collect::<Vec<_>>()
            };
            let found = match comparison.verdict() {
                Verdict::Consistent => "consistent".to_owned(),
                Verdict::Incomplete(members) => format!("incomplete {:?}", ids(members)),
                Verdict::Diverged(members) => format!("diverged {:?}", ids(members)),
                Verdict::NoMajority => "no majority".to_owned(),
            };
            assert_eq!(found, expected, "{digests}");
        }
    }
}
