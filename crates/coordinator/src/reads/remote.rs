//! Spreads large batches of reads over the voters of a shard, so that its leader does no more than they do. See ADR 37.
//!
//! A follower gets a read index, applies its log up to that, and then answers as its leader would. The tokens of all replicas are
//! alike, because versions are part of the replicated state.

use std::cell::Cell;
use std::time::Duration;

use base::{Db, NodeId, ShardId};
use commands::cross::batch::READ;
use commands::{Meter, ReadContext, Reply, wire};
use keyspace::{Lookups, ShardState};

use super::read_index::{Backoff, Source, execute, needs_leader};
use crate::host::within;
use crate::message::{Message, REFUSED};
use crate::{Host, NodeHost};

/// A smaller part goes to the leader, which answers in one round trip instead of two.
const COMMANDS_MIN: usize = 64;
/// The answer of a replica that has not reached the read index in time.
const LAGS: &[u8] = &[2];

/// How one thread chooses among the voters.
pub(crate) struct Followers {
    pub(crate) commands_min: usize,
    /// Counts the batches of reads.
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
    /// The reply to [`READ`] with that argument, which has so many commands. `None` if the leader is to be asked.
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

/// A node's own replica, and otherwise each in turn.
fn choose(voters: &[NodeId], own: NodeId, turn: usize) -> Option<NodeId> {
    match voters.contains(&own) {
        true => Some(own),
        false => Some(voters[turn.checked_rem(voters.len())?]),
    }
}

/// The answer to [`Message::Read`]: 1 and the reply, [`LAGS`] or [`REFUSED`].
pub(crate) async fn serve(host: &impl NodeHost, shard: ShardId, argument: &[u8]) -> Vec<u8> {
    let answer = async {
        let mut sources = [Source {
            shard,
            leader: Some(host.leader_of(shard)?),
            report: Some(host.term_report(shard).await?),
            began: None,
            index: None,
        }];
        // Checked first, because waiting for the index turns thrifty replication off.
        (host.with_replica(shard, |state, _| (!needs_leader(state)).then_some(()))).await?;
        host.read_indexes().reach(host, &mut sources).await;
        let (index, argument) = (sources[0].index?, argument.to_vec());
        let read = move |state: &ShardState, random| {
            if !sources[0].is_reached(state) {
                return Some(LAGS.to_vec());
            }
            let (db, now) = (Db::default(), index.now.max(state.stamp()));
            let (args, mut out) = ([READ.spec.name.as_bytes(), &argument], vec![1]);
            let before = Lookups::of_thread();
            let reply = execute(
                state,
                &READ,
                &args,
                ReadContext::new(db, now, random, &Meter::default()),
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
