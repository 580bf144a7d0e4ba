//! `OBJECT IDLETIME` of a key that followers may have read: the least idle time of all its replicas.

use base::{Db, ShardId, Timestamp, varint};
use commands::{Command, Reply};
use keyspace::Keyspace;

use crate::message::Message;
use crate::{Freshness, Host, Replicas};

/// A call that is in flight to the leader.
pub(crate) struct IdleTime {
    question: Vec<u8>,
    own: Vec<u8>,
}

impl IdleTime {
    #[inline]
    pub(crate) fn is_asked(command: &Command, args: &[&[u8]]) -> bool {
        command.spec.name == "object"
            && matches!(args, [_, name, _] if name.eq_ignore_ascii_case(b"idletime"))
    }

    pub(crate) fn new(replicas: &impl Replicas, shard: ShardId, db: Db, key: &[u8]) -> IdleTime {
        let view = replicas.read(shard, Freshness::Stale);
        IdleTime {
            question: Message::IdleTime(shard, db, key).encode(),
            own: view.map_or(Vec::new(), |view| answer(&view, db, key, view.now())),
        }
    }

    /// Lowers the leader's reply.
    pub(crate) async fn complete(self, host: &impl Host, reply: Option<&mut Reply<'static>>) {
        if let Some(Reply::Integer(seconds @ 1..)) = reply {
            let answers = host.broadcast(&self.question).await;
            let answers = answers.iter().chain([&self.own]);
            let others = answers.filter_map(|it| varint::take(&mut &it[..]).ok()?.try_into().ok());
            *seconds = others.fold(*seconds, i64::min);
        }
    }
}

/// A replica's answer to [`Message::IdleTime`].
pub fn answer(keyspace: &Keyspace, db: Db, key: &[u8], now: Timestamp) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(entry) = keyspace.entry(db, key) {
        varint::put(&mut out, entry.idle_seconds(now));
    }
    out
}
