//! Spreads large batches of reads over the voters of a shard, so that the leader does no more of this work than each follower. See ADR 37.
//!
//! A follower gets a read index, applies its log up to that, and then answers as its leader would. An answer includes a *token* for the
//! shard's state, against which the next batch checks its keys for changes. A token from one replica is valid at any other, because key
//! versions are part of the replicated state.

use std::cell::Cell;
use std::time::Duration;

use base::{Db, NodeId, ShardId};
use engine::cross::batch::READ;
use engine::{Meter, ReadContext, Reply, wire};
use keyspace::{Lookups, ShardState};

use crate::futures::within;
use crate::host::{Host, NodeHost};
use crate::message::{Message, REFUSED};
use crate::read_index::{Backoff, ReadProof, execute, needs_leader};

/// If a batch has fewer reads than this for a shard, they go to the leader, which answers in one round trip instead of two.
const COMMANDS_MIN: usize = 64;
/// The answer of a replica that has not reached the read index in time.
const LAGS: &[u8] = &[2];

/// One thread's state for choosing the voter that serves a batch of reads.
pub(crate) struct Followers {
    pub(crate) commands_min: usize,
    /// Counts the batches of reads, to rotate through the voters.
    pub(crate) turn: Cell<usize>,
    backoff: Backoff<NodeId>,
}

impl Default for Followers {
    fn default() -> Followers {
        Followers {
            commands_min: COMMANDS_MIN,
            turn: Cell::new(0),
            backoff: Backoff::new(),
        }
    }
}

impl Followers {
    /// Has a follower run the internal command `READ`, whose `argument` is an encoded batch of `commands` reads. Returns `None` if the
    /// leader must be asked.
    pub(crate) async fn read(
        &self,
        host: &impl Host,
        shard: ShardId,
        (argument, commands): (&[u8], usize),
        timeout: Duration,
    ) -> Option<Reply<'static>> {
        if commands < self.commands_min {
            return None;
        }
        let (calls, leader) = host.leader_link(shard)?;
        let voter = choose(&host.voters(shard), calls.node, self.turn.get())?;
        let backs_off = self.backoff.is_active(voter, host.monotonic());
        let is_slow = voter != calls.node && calls.slowness(voter).is_some();
        if voter == leader || is_slow || backs_off || !calls.reaches(voter) {
            return None;
        }
        let call = calls.call_any(voter, &Message::Read(shard, argument).encode())?;
        let answer = within(host, timeout, call)
            .await
            .and_then(Result::ok)
            .unwrap_or_default();
        let reply = answer
            .strip_prefix(&[1])
            .and_then(|mut it| wire::decode(&mut it).ok());
        if reply.is_none() {
            self.backoff.start(voter, host.monotonic(), answer == LAGS);
        }
        reply
    }
}

/// Chooses this node if it is a voter, and otherwise the voters in rotation.
fn choose(voters: &[NodeId], own: NodeId, turn: usize) -> Option<NodeId> {
    match voters.contains(&own) {
        true => Some(own),
        false => Some(voters[turn.checked_rem(voters.len())?]),
    }
}

/// Serves a batch of reads (`Message::Read`) on this node's follower. The answer is the byte 1 and the encoded reply, or `LAGS`, or
/// `REFUSED` if the replica may not serve reads or the read index was not confirmed.
pub(crate) async fn serve(host: &impl NodeHost, shard: ShardId, argument: &[u8]) -> Vec<u8> {
    let answer = async {
        let (leader, report) = (host.leader_of(shard)?, host.term_report(shard).await?);
        let mut proofs = [ReadProof::at_follower(shard, leader, report, None)];
        // Check first whether this replica may serve reads at all. Waiting for the read index makes the leader send it every entry at once,
        // instead of in cheaper batches.
        (host.with_replica(shard, |state, _| (!needs_leader(state)).then_some(()))).await?;
        host.read_indexes().confirm(host, &mut proofs).await;
        let [proof] = proofs;
        let argument = proof.is_confirmed().then(|| argument.to_vec())?;
        let read = move |state: &ShardState, random| {
            let Some(state) = proof.check(state) else {
                return Some(LAGS.to_vec());
            };
            let (args, mut out) = ([READ.spec.name.as_bytes(), &argument], vec![1]);
            let before = Lookups::of_thread();
            let reply = execute(
                &state,
                &READ,
                &args,
                ReadContext::new(Db::default(), state.now, random, &Meter::default()),
            )?;
            (state.metrics).note_lookups(Lookups::of_thread().since(before));
            wire::encode(&reply, &mut out);
            Some(out)
        };
        host.with_replica(shard, read).await
    };
    answer.await.unwrap_or_else(|| REFUSED.to_vec())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn each_voter_gets_its_own_reads_and_a_share_of_the_others() {
        let (voters, mut served) = ([1, 2, 3].map(NodeId), BTreeMap::new());
        for (node, turn) in (1..=9).flat_map(|node| (0..3).map(move |turn| (node, turn))) {
            let voter = choose(&voters, NodeId(node), turn).unwrap();
            assert!(node > 3 || voter == NodeId(node));
            *served.entry(voter).or_insert(0) += 1;
        }
        assert_eq!(Vec::from_iter(served.into_values()), [9; 3]);
        assert_eq!(choose(&[], NodeId(1), 0), None);
    }
}
