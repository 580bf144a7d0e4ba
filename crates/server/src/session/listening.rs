//! What a session that listens or publishes does apart from others.

use commands::{Reply, Role, Spec, Traits};
use coordinator::pubsub::catch_up;
use coordinator::refusals;
use resp::Protocol;
use tokio::time::{Instant, sleep};

use super::Session;
use super::taking::Taking;
use crate::messaging::key_events::may_get_events;
use crate::messaging::pubsub::{Counts, Joining, Kind, Message, Path, Publications, is_gapless};
use crate::shared::CoreServer;

/// If the call makes a [gapless](is_gapless) subscription: whether that can get keyspace events.
pub(super) fn subscribes(spec: &Spec, args: &[impl AsRef<[u8]>]) -> Option<bool> {
    let kind = match spec.role {
        Role::Subscribe if spec.keys.is_empty() => Kind::Channel,
        Role::Subscribe => Kind::Shard,
        Role::SubscribePatterns => Kind::Pattern,
        _ => return None,
    };
    let names = args[1..]
        .iter()
        .map(AsRef::as_ref)
        .filter(|name| is_gapless(kind, name));
    names.map(|name| may_get_events(kind, name)).max()
}

impl Session {
    /// Appends how many the messages of [`Step::Publish`](super::Step::Publish) have reached.
    pub(crate) fn answer_publications(
        &mut self,
        publications: &Publications,
        counts: &Counts,
        taken: &[u8],
        output: &mut Vec<u8>,
    ) {
        if let Err(refusal) = counts {
            self.state.fence.raise_for(*refusal, publications.len());
        }
        for (at, is_silent) in publications.silences.iter().enumerate() {
            let reply = count_reply(counts, at);
            self.calls.note_reply(&reply);
            if !is_silent {
                self.reply(&reply, output);
            }
        }
        self.calls.count_answered(taken);
    }

    /// A message is to be handed out, with those that come right after it.
    pub(crate) fn publish(&mut self, sharded: bool, args: &[&[u8]]) -> Reply<'static> {
        self.uses_cluster = true;
        (self.pending.publications).push(Message::new(sharded, args[1], args[2]));
        Reply::Null
    }

    /// Whether a command that [`subscribes`] needs [`Step::Join`](super::Step::Join) first.
    pub(super) fn must_join(&mut self, with_events: bool) -> bool {
        let joined = self.pending.joined.as_ref();
        let must_join = joined.is_none_or(|(it, _)| with_events && !it.with_events)
            && !self.is_on_sentinel_port()
            && match self.shared.message_path() {
                Path::Log | Path::None => true,
                Path::Local => self.shared.loading.is_on(),
                Path::Broadcast => false,
            };
        self.pending.joins = must_join.then_some(with_events);
        must_join
    }

    /// Waits until the node has caught up, and returns whether it has.
    pub(crate) async fn join(&self, with_events: bool, server: &CoreServer) -> (Joining, bool) {
        let (shared, config) = (&server.shared, server.core.store().config());
        let joining = shared.pubsub.join(with_events);
        self.want_messages();
        shared.loading.over().await;
        if self.pending.awaits_backlog
            && let Some(done) = shared.pubsub.delivery.backlog_done()
        {
            done.await.ok();
        }
        let deadline = Instant::now() + config.patience;
        let has_caught_up = loop {
            match shared.message_path() {
                Path::None if Instant::now() < deadline => sleep(config.heartbeat).await,
                Path::None => break false,
                Path::Broadcast => break true,
                Path::Local | Path::Log => {
                    let has_events = !shared.key_events.wanted().classes().is_empty();
                    break catch_up(&*server.core, with_events && has_events).await;
                }
            }
        };
        (joining, has_caught_up)
    }

    /// Takes the result of [`Session::join`].
    pub(crate) fn note_joined(&mut self, joined: (Joining, bool)) {
        (self.pending.joined, self.pending.awaits_backlog) = (Some(joined), false);
    }

    /// Has the node receive what this client subscribes to.
    pub(super) fn want_messages(&self) {
        self.shared.store().calls.expect_subscriber();
        self.shared
            .key_events
            .follow_subscribers(&self.shared.pubsub);
    }

    /// Whether it is in the state in which RESP2 knows messages alone.
    #[inline]
    pub(crate) fn listens_only(&self) -> bool {
        self.replies.protocol == Protocol::Resp2 && !self.subscriptions.is_empty()
    }

    /// Refuses what one who listens may not use.
    #[inline]
    pub(super) fn check_listening(&self, spec: &Spec) -> Result<(), Reply<'static>> {
        if self.listens_only() && !spec.has(Traits::FOR_SUBSCRIBERS) {
            return Err(not_for_listeners(spec));
        }
        Ok(())
    }
}

impl Taking<'_> {
    /// Whether messages of that size should share the commit of their neighbours. If so, reserves their room.
    pub(super) fn may_batch_messages(&self, session: &mut Session, bytes: usize) -> bool {
        let store = self.server.core.store();
        let pays = match session.shared.message_path() {
            // Its reads would go to the leader with them.
            Path::Log => !session.state.stale || self.round.has_writes(),
            // The log must not refuse what can do without it.
            Path::Local => {
                self.round.has_writes() && !store.is_disk_full() && !store.leads_busy_shard()
            }
            Path::Broadcast | Path::None => false,
        };
        pays && self.round.logs_messages()
            && session
                .shared
                .pubsub
                .reserve(bytes, &mut session.pending.room)
    }

    /// Moves the messages of the last commands into the batch. Returns false if they must be published first.
    #[inline(never)]
    pub(super) fn batch_publications(&mut self, session: &mut Session) -> bool {
        // Behind other commands, they have their room already.
        if !self.round.has_batch()
            && !self.may_batch_messages(session, session.pending.publications.batch.len())
        {
            return false;
        }
        let Publications { batch, silences } = std::mem::take(&mut session.pending.publications);
        session.replies.left_out += silences.iter().filter(|it| **it).count();
        self.round
            .publish(&batch, Some(&self.server.core.store().calls));
        true
    }
}

pub(super) fn count_reply(counts: &Counts, at: usize) -> Reply<'static> {
    match counts {
        Ok(counts) => Reply::Integer(counts[at]),
        Err(refusal) => refusals::reply(*refusal),
    }
}

fn not_for_listeners(spec: &Spec) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
         this context",
        spec.name
    ))
}
