//! The session's part of Pub/Sub: batches its messages, and prepares the node for its subscriptions.

use coordinator::pubsub::catch_up;
use coordinator::refusals;
use engine::{Reply, Role, Spec, Traits};
use resp::Protocol;
use tokio::time::{Instant, sleep};

use super::Session;
use super::dispatch::Dispatcher;
use crate::messaging::key_events::may_get_events;
use crate::messaging::pubsub::{Counts, Joining, Kind, Message, Path, Publications, is_gapless};
use crate::shared::CoreServer;

/// Returns `None` unless the call makes a *gapless* subscription: one that must miss no message, and so requires the node to catch up with
/// the log first. Otherwise returns whether such a subscription of the call can receive keyspace events.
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
    /// Appends the receiver counts for the messages of [`Step::Publish`](super::Step::Publish).
    pub(crate) fn answer_publications(
        &mut self,
        publications: &Publications,
        counts: &Counts,
        request: &[u8],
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
        self.calls.count_answered(request);
    }

    /// Queues a message, to be published together with those that directly follow it.
    pub(crate) fn publish(&mut self, sharded: bool, args: &[&[u8]]) -> Reply<'static> {
        self.uses_cluster = true;
        (self.pending.publications).push(Message::new(sharded, args[1], args[2]));
        Reply::Null
    }

    /// Whether a command that [`subscribes`] must first wait in `Session::join`. If so, requests the `Step::Join` that does this.
    pub(super) fn must_join(&mut self, with_events: bool) -> bool {
        let joined = self.pending.joined.as_ref();
        let must_join = joined.is_none_or(|(it, _)| with_events && !it.with_events)
            && !self.is_on_sentinel_port()
            && match self.shared.message_path() {
                Path::Log | Path::None => true,
                Path::Local => self.shared.loading.is_on(),
            };
        self.pending.joins = must_join.then_some(with_events);
        must_join
    }

    /// Waits until the node receives messages and has caught up with the log. Also returns whether it did so in time.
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
                Path::Local | Path::Log => {
                    let has_events = !shared.key_events.wanted().classes().is_empty();
                    break catch_up(&*server.core, with_events && has_events).await;
                }
            }
        };
        (joining, has_caught_up)
    }

    /// Stores the result of [`Session::join`].
    pub(crate) fn note_joined(&mut self, joined: (Joining, bool)) {
        (self.pending.joined, self.pending.awaits_backlog) = (Some(joined), false);
    }

    /// Makes the node receive the messages and events that this client subscribes to.
    pub(super) fn want_messages(&self) {
        self.shared.store().calls.expect_subscriber();
        self.shared
            .key_events
            .follow_subscribers(&self.shared.pubsub);
    }

    /// Whether the client is in RESP2's subscriber mode, which allows only a few commands.
    #[inline]
    pub(crate) fn is_resp2_subscriber(&self) -> bool {
        self.replies.protocol == Protocol::Resp2 && !self.subscriptions.is_empty()
    }

    /// Refuses a command that is not allowed in subscriber mode.
    #[inline]
    pub(super) fn check_subscriber_mode(&self, spec: &Spec) -> Result<(), Reply<'static>> {
        if self.is_resp2_subscriber() && !spec.has(Traits::FOR_SUBSCRIBERS) {
            return Err(not_for_subscribers(spec));
        }
        Ok(())
    }
}

impl Dispatcher<'_> {
    /// Whether published messages of `bytes` should join the batch of the commands around them, and so share its commit. If so, reserves
    /// the bytes against the node's limit on messages in flight.
    pub(super) fn may_batch_messages(&self, session: &mut Session, bytes: usize) -> bool {
        let store = self.server.core.store();
        let pays = match session.shared.message_path() {
            // A batch with messages goes to the leader. So keep them out of a `READONLY` client's batch of reads, which a local replica can
            // serve.
            Path::Log => !session.state.stale || self.round.has_writes(),
            // Without peers, a message can be delivered without the log. Batch it only with writes, which are logged anyway, and not if a
            // full disk or a busy shard would refuse the batch and the message with it.
            Path::Local => {
                self.round.has_writes() && !store.is_disk_full() && !store.leads_busy_shard()
            }
            Path::None => false,
        };
        pays && self.round.logs_messages()
            && session
                .shared
                .pubsub
                .reserve(bytes, &mut session.pending.publish_permit)
    }

    /// Moves the messages that `Session::publish` has queued into the batch. Returns false if they must instead be published on their own,
    /// before the next command runs.
    #[inline(never)]
    pub(super) fn batch_publications(&mut self, session: &mut Session) -> bool {
        // Messages that follow other commands of the batch have reserved their bytes already.
        if !self.round.has_batch()
            && !self.may_batch_messages(session, session.pending.publications.batch.len())
        {
            return false;
        }
        let Publications { batch, silences } = std::mem::take(&mut session.pending.publications);
        session.replies.suppressed += silences.iter().filter(|it| **it).count();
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

fn not_for_subscribers(spec: &Spec) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
         this context",
        spec.name
    ))
}
