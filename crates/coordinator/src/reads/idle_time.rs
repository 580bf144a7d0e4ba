//! `OBJECT IDLETIME` of a key that followers may have read: the least idle time of all its replicas.

use base::{Db, ShardId, Timestamp, varint};
use engine::{Command, Reply, Role};
use keyspace::{ShardState, Version};

use crate::host::Host;
use crate::message::Message;
use crate::replicas::{Freshness, Replicas};

/// An `OBJECT IDLETIME` call that is in flight to the leader.
pub(crate) struct IdleTime {
    question: Vec<u8>,
    own: Vec<u8>,
}

impl IdleTime {
    #[inline]
    pub(crate) fn is_asked(command: &Command, args: &[&[u8]]) -> bool {
        command
            .spec
            .called(args)
            .is_some_and(|it| it.role == Role::IdleTime && it.arity_matches(args.len()))
    }

    pub(crate) fn new(replicas: &impl Replicas, shard: ShardId, db: Db, key: &[u8]) -> IdleTime {
        let view = replicas.read(shard, Freshness::Stale);
        IdleTime {
            question: Message::IdleTime(shard, db, key).encode(),
            own: view.map_or(Vec::new(), |view| answer(&view, db, key, view.now())),
        }
    }

    /// Lowers the leader's reply to the least idle time of any replica.
    pub(crate) async fn complete(self, host: &impl Host, reply: Option<&mut Reply<'static>>) {
        if let Some(Reply::Integer(seconds @ 1..)) = reply {
            let answers = host.broadcast(&self.question).await;
            let answers = answers.iter().chain([&self.own]);
            let uses: Vec<_> = answers.filter_map(|answer| decode(answer)).collect();
            // A replica that lags may have an earlier value under that key. Count only those with the same version as the most advanced
            // replica.
            let newest = uses
                .iter()
                .map(|[index, version, _]| (index, version))
                .max();
            let current = uses
                .iter()
                .filter(|[_, version, _]| newest.is_some_and(|it| it.1 == version));
            let others = current.filter_map(|[.., idle]| i64::try_from(*idle).ok());
            *seconds = others.fold(*seconds, i64::min);
        }
    }
}

/// A replica's answer to [`Message::IdleTime`]: its log index, the key's version, and its idle seconds or `u64::MAX` if it has not
/// been used since a snapshot was loaded. It is empty without the key.
pub fn answer(keyspace: &ShardState, db: Db, key: &[u8], now: Timestamp) -> Vec<u8> {
    let mut out = Vec::new();
    if let (Some(position), Some(entry)) = (keyspace.position, keyspace.entry(db, key))
        && let Version::Present(version) = keyspace.version(db, key, keyspace.stamp())
    {
        let idle = entry.idle_seconds(now);
        let is_known = now.seconds().saturating_sub(idle) > keyspace.loaded_at().seconds();
        let idle = if is_known { idle } else { u64::MAX };
        for number in [position.index, version.into(), idle] {
            varint::put(&mut out, number);
        }
    }
    out
}

fn decode(mut answer: &[u8]) -> Option<[u64; 3]> {
    let mut number = || varint::take(&mut answer).ok();
    Some([number()?, number()?, number()?])
}
