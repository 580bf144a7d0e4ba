//! The state of one connection that outlives a *round*, one pass over the commands that have arrived.

pub(crate) mod fence;
pub(crate) mod half_closed;
mod searches;
pub(crate) mod transaction;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use base::{Db, ShardId};
use engine::{Reply, Spec};
use shard::{Caller, HangUp};

use crate::acl::{Access, Users};
use crate::batch::{Batch, Pool};
use crate::session::fence::Fence;
use crate::session::transaction::{LocalCall, Transaction, Watch};

const BLOCKING_WINDOW_MAX: usize = 4096;

/// One client connection.
pub struct Session {
    /// The selected database.
    pub db: Db,
    /// The client has sent `READONLY`.
    pub read_only: bool,
    /// Any replica may serve reads: the session is `read_only`, and the settings allow stale reads.
    pub stale: bool,
    /// Reads do not count as uses of their keys (`CLIENT NO-TOUCH`).
    pub no_touch: bool,
    /// The shards that the client has written to, for `WAIT`. It stays empty while the cluster has only one shard.
    pub written: BTreeSet<ShardId>,
    /// The client may have written since its last `INFO` that shows the effects of writes. The next such `INFO` then waits until this
    /// node's followers have applied those writes.
    pub has_new_writes: bool,
    /// The user and their permissions.
    pub access: Access,
    /// Raised while the rest of a pipeline is refused.
    pub fence: Fence,
    /// Set by the front end when the client closes the connection, even while a batch is in flight.
    pub hang_up: HangUp,
    /// Keeps the client's entry in [`HalfClosed`](half_closed::HalfClosed) alive.
    half_closed: OnceLock<Arc<u64>>,
    /// The client's properties that accompany its commands to the shards, such as its `CLIENT TRACKING` options and the observer of its
    /// scripts' calls.
    pub caller: Caller,
    /// Set by the front end before it passes a blocking command, if it is able to parse [returned commands](Replies::returned) again. Only
    /// then may the command share a batch with later ones.
    pub takes_back: bool,
    /// The most commands that a batch takes from its first blocking command on. If that command must wait, the later ones were sent for
    /// nothing. So the limit grows while blocking commands find data, and drops to 0 when one must wait. With 0, the next blocking command
    /// goes alone.
    pub(crate) blocking_window: usize,
    /// The next read has already missed a value that is on disk, so it goes to the batch instead of being tried locally again.
    pub(crate) has_missed: bool,
    /// See [`LocalSearcher::spent_steps`](crate::searching::LocalSearcher::spent_steps).
    pub search_steps: u64,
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
            half_closed: OnceLock::new(),
            caller: Caller::default(),
            takes_back: false,
            blocking_window: BLOCKING_WINDOW_MAX,
            has_missed: false,
            search_steps: 0,
            transaction: None,
            watch: Watch::default(),
        }
    }

    /// Visits the watched keys, and those of the commands that are queued since MULTI.
    pub fn for_each_key_of_exec(&self, mut visit: impl FnMut(&[u8])) {
        engine::transaction::watched(self.watch.keys.bytes()).for_each(|(_, _, key)| visit(key));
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

    /// The commands queued since `MULTI` that the front end runs itself, rather than a shard.
    #[inline]
    pub fn queued_calls(&self) -> &[LocalCall] {
        self.transaction.as_ref().map_or(&[], |it| &it.calls)
    }

    /// Like `queued_calls`, but mutable: before `EXEC`, the front end stores in each `FT` call the result of running it early, or of
    /// registering it at the shards.
    pub fn queued_calls_mut(&mut self) -> &mut [LocalCall] {
        self.transaction
            .as_mut()
            .map_or(&mut [], |it| &mut it.calls)
    }

    /// Whether neither an earlier error nor the user's permissions keep the open transaction from running.
    pub fn may_exec(&mut self) -> bool {
        let transaction = self.transaction.as_ref().filter(|it| !it.aborted);
        transaction.is_some_and(|it| it.authorized(&mut self.access).is_ok())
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

    /// Whether a WATCH is in the batch.
    #[inline]
    pub fn awaits_watch(&self) -> bool {
        self.watch.is_pending()
    }

    /// Marks the open transaction, if any, after a refused command. Its `EXEC` will fail.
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

    /// Updates the session from the outcome of a submitted batch.
    #[inline(always)]
    pub fn complete(&mut self, mut batch: Box<Batch>) -> Replies {
        let returned = match batch.has_blocking() {
            true => self.note_blocking(&mut batch),
            false => 0,
        };
        if let Some(refusal) = batch.refusal() {
            self.fence.raise_for(refusal, batch.len());
        } else if batch.stop_at_limit() {
            self.fence.raise_for_limit(batch.len());
        }
        if !batch.shared.written.is_empty() {
            self.written.extend(batch.shared.written.drain(..));
        }
        if self.watch.is_pending() {
            let is_paused = batch.is_paused();
            self.watch.add(batch.replies_mut(), is_paused);
        }
        Replies { batch, returned }
    }

    /// Adapts the blocking window, and returns the number of commands that the batch has not run.
    #[cold]
    fn note_blocking(&mut self, batch: &mut Batch) -> usize {
        let returned = batch.give_back();
        self.blocking_window = match returned {
            0 => (8 * self.blocking_window).clamp(2, BLOCKING_WINDOW_MAX),
            _ => 0,
        };
        returned
    }
}

/// The replies to a batch.
#[must_use]
pub struct Replies {
    batch: Box<Batch>,
    /// The number of trailing commands that have not run and get no reply, because the first of them must block. Pass them to the next
    /// round.
    pub returned: usize,
}

impl Replies {
    /// Yields the replies in order. `None` means that a leader in a format before 3 has dropped the remaining replies for their size: all
    /// writes took effect, and the connection must be closed. Each reply is dropped after `visit`, which may therefore move data out of it.
    ///
    /// If the batch has paused because of the size of its replies, returns its remaining commands. Submit them once the replies are sent.
    pub fn for_each(
        mut self,
        pool: &Pool,
        visit: impl FnMut(Option<&mut Reply<'static>>),
    ) -> Option<Box<Batch>> {
        self.batch.take_replies(pool, visit);
        if !self.batch.is_empty() {
            return Some(self.batch);
        }
        pool.give_batch(self.batch);
        None
    }
}
