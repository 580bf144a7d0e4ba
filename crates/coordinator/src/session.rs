//! The state of one connection that outlives a round.

use std::collections::BTreeSet;

use base::{Db, ShardId};
use commands::{Reply, Spec};
use shard::{Caller, HangUp};

use crate::acl::{Access, Users};
use crate::transaction::{Transaction, Watch};
use crate::{Batch, Fence, Pool};

/// One client connection.
pub struct Session {
    /// The selected database.
    pub db: Db,
    /// It has sent `READONLY`.
    pub read_only: bool,
    /// Any replica may serve reads: it is `read_only`, and the settings allow that.
    pub stale: bool,
    /// Reads do not count as uses of their keys (`CLIENT NO-TOUCH`).
    pub no_touch: bool,
    /// The shards written to, for `WAIT`; empty while there is only one.
    pub written: BTreeSet<ShardId>,
    /// It may have written since `INFO` last waited for the replicas.
    pub has_new_writes: bool,
    /// The user and their permissions.
    pub access: Access,
    /// Raised while the rest of a pipeline is refused.
    pub fence: Fence,
    /// The front end sets it when the client closes the connection, also while a batch is in flight.
    pub hang_up: HangUp,
    /// What the front end wants to learn about the commands while they run.
    pub caller: Caller,
    pub(crate) transaction: Option<Box<Transaction>>,
    pub(crate) watch: Watch,
}

impl Session {
    /// A new connection of the default user.
    pub fn new(users: &Users) -> Session {
        Session {
            db: Db::default(),
            read_only: false,
            stale: false,
            no_touch: false,
            written: BTreeSet::new(),
            has_new_writes: false,
            access: Access::new(users),
            fence: Fence::default(),
            hang_up: HangUp::default(),
            caller: Caller::default(),
            transaction: None,
            watch: Watch::default(),
        }
    }

    /// Visits the watched keys, and those of the commands that are queued since MULTI.
    pub fn for_each_key_of_exec(&self, mut visit: impl FnMut(&[u8])) {
        commands::transaction::watched(self.watch.keys.bytes()).for_each(|(_, _, key)| visit(key));
        self.transaction
            .iter()
            .for_each(|it| it.for_each_key(&mut visit));
    }

    /// `RESET`.
    pub fn reset(&mut self, users: &Users) {
        (self.db, self.stale, self.no_touch) = (Db::default(), false, false);
        self.read_only = false;
        self.access = Access::new(users);
        self.discard();
    }

    /// The number of queued commands; `None` outside `MULTI`.
    #[inline]
    pub fn queued(&self) -> Option<usize> {
        self.transaction.as_ref().map(|transaction| transaction.len)
    }

    /// The number of queued messages that go into the log with the transaction.
    #[inline]
    pub fn queued_messages(&self) -> usize {
        self.transaction.as_ref().map_or(0, |it| it.messages)
    }

    /// The queued commands of the front end.
    #[inline]
    pub fn queued_calls(&self) -> &[crate::LocalCall] {
        self.transaction.as_ref().map_or(&[], |it| &it.calls)
    }

    /// The size of the queued commands.
    pub fn queued_bytes(&self) -> usize {
        self.transaction
            .as_deref()
            .map_or(0, Transaction::size_bytes)
    }

    /// Whether `test` holds for any queued command, given its record and arguments.
    pub fn any_queued(&self, test: impl Fn(&Spec, &[&[u8]]) -> bool) -> bool {
        self.transaction
            .as_ref()
            .is_some_and(|transaction| transaction.any(test))
    }

    /// The number of watched keys.
    #[inline]
    pub fn watched(&self) -> usize {
        self.watch.keys.len()
    }

    /// A command was refused. If a transaction is open, its `EXEC` will fail.
    pub fn abort(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.aborted = true;
        }
    }

    /// `DISCARD`.
    pub fn discard(&mut self) {
        self.unwatch();
        self.transaction = None;
    }

    /// `UNWATCH`.
    pub fn unwatch(&mut self) {
        self.watch = Watch::default();
    }

    /// Takes note of the outcome of a submitted batch.
    #[inline(always)]
    pub fn complete(&mut self, mut batch: Box<Batch>) -> Replies {
        if let Some(refusal) = batch.refusal() {
            self.fence.raise_for(refusal, batch.len());
        } else if batch.stop_at_lost_read() {
            self.fence.raise_for_lost_read(batch.len());
        }
        if !batch.shared.written.is_empty() {
            self.written.extend(batch.shared.written.drain(..));
        }
        if let Some(pending) = self.watch.pending.take()
            && let Some(reply) = batch.only_reply()
        {
            self.watch.add(&pending, reply);
        }
        Replies(batch)
    }
}

/// The replies to a batch.
#[must_use]
pub struct Replies(Box<Batch>);

impl Replies {
    /// Yields them in order. `None`, before format 3, means that they grew too large: all writes took effect, and the connection
    /// must be closed. Each is dropped afterwards, so `visit` may take it apart.
    ///
    /// If a batch has paused because of the size of its replies, returns its other commands. Submit them once the replies are sent.
    pub fn for_each(
        mut self,
        pool: &Pool,
        visit: impl FnMut(Option<&mut Reply<'static>>),
    ) -> Option<Box<Batch>> {
        self.0.take_replies(pool, visit);
        if !self.0.is_empty() {
            return Some(self.0);
        }
        pool.give_batch(self.0);
        None
    }
}
