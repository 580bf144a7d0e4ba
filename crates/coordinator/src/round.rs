//! One pass over the commands that have arrived on a connection: each is answered locally or added to the batch.
//!
//! A read runs immediately if the replica holds a lease, as a sole voter always does, and no earlier command waits. Consecutive reads of a
//! shard share one *view* (a read lock on its state), whose lease is checked again before any of their replies may be sent. If the lease
//! has ended, the front end *rewinds* to the first of those reads, and they are batched instead. No two views are held at once: a waiting
//! writer blocks new readers, so two threads could deadlock. A leader without a lease may [read early](crate::reads::early) instead.
//!
//! A read that meets a cold value (one on disk) ends the round. In the next round it begins a batch, which its shard answers after fetching
//! the values.

use std::rc::Rc;
use std::sync::Arc;

use base::{Db, Format, ShardId, SlotMap};
use engine::blocking::Wait;
use engine::cold_reads::{known_effort, read_ahead, try_read};
use engine::import::{IMPORT, IMPORTED};
use engine::messages::{Published, QUEUED};
use engine::returned::returns_string;
use engine::split::{self, Part, Route};
use engine::transaction::{EXEC, WATCH};
use engine::watch::Question;
use engine::{
    Command, Flags, Handler, Meter, ReadContext, Reply, SHORT_BYTES, Spec, depends_on_clock,
};
use engine::{Role, cross};
use keyspace::ShardState;
use shard::Refusal;

use crate::batch::{Batch, COMMAND_BYTES, Kind, Pool, size_bytes};
use crate::calls::Endpoint;
use crate::cross::Client;
use crate::host::META;
use crate::pubsub::Messages;
use crate::reads::early::EarlyReads;
use crate::reads::idle_time::IdleTime;
use crate::reads::no_touch;
use crate::refusals::{self, text};
use crate::replicas::{Freshness, Replicas, View};
use crate::session::Session;
use crate::session::transaction::{LocalCall, Transaction};

/// A batch of this size takes no further commands.
const BATCH_BYTES: usize = 1 << 20;
/// Nor does a batch whose writes are expected to return strings of this size. All its replies are in memory at once, and then copied.
const RETURNED_BYTES: usize = 2 << 20;

type Read = for<'k> fn(&'k ShardState, &[&[u8]], ReadContext) -> Reply<'k>;

/// The result of passing a command to a round.
#[derive(Debug)]
pub enum Taken<'r> {
    /// The command's reply. It must not be sent before [`Round::rewind`] has returned `None`, nor while the round [awaits a
    /// confirmation](Round::awaits_confirmation).
    Reply(Reply<'r>),
    /// The command has joined the batch. Its reply comes from [`Session::complete`].
    Batched,
    /// The command was not accepted. Stop here, and pass it again after a rewind or in the next round.
    Later,
}

/// The state of one pass over a connection's input. `M` marks a position in the front end's input and output.
pub struct Round<'h, R: Replicas, M> {
    replicas: &'h R,
    pool: &'h Pool,
    slots: Rc<SlotMap>,
    /// The number of shards that requests can go to; 0 until the node has joined a cluster.
    shards: u32,
    batch: Box<Batch>,
    /// The batch takes no further commands.
    sealed: bool,
    /// The batch goes to the leader even after `READONLY`.
    needs_leader: bool,
    reading: Option<Reading<'h, R, M>>,
    rewind: Option<M>,
    may_read: bool,
    /// At least one read was answered locally.
    has_read: bool,
    early: Option<&'h EarlyReads<'h>>,
    /// The batch has a read-only script, and there is one shard. If the batch also writes, `finish` turns such scripts into logged writes:
    /// as reads, they could delay the log entry indefinitely.
    has_read_script: bool,
    /// Once the batch has a blocking command, this limits its total number of commands.
    commands_max: Option<usize>,
    /// The estimated cost of the local reads so far.
    effort: usize,
    /// The current size of the strings that the batch's writes return.
    returned_bytes: usize,
    validate: fn(&View<'h, R>) -> bool,
}

struct Reading<'h, R: Replicas + 'h, M> {
    shard: ShardId,
    view: View<'h, R>,
    /// The reads count only if the lease still holds after them.
    is_leased: bool,
    since: M,
}

impl<'h, R: Replicas, M> Round<'h, R, M> {
    /// Starts a round. `validate` checks the lease after reads: [`node::ReadView::still_valid`].
    #[inline]
    pub fn new(replicas: &'h R, pool: &'h Pool, validate: fn(&View<'h, R>) -> bool) -> Self {
        // A starting node has its slot map before it has any shards, so check for those separately.
        let (has_shards, slots) = (replicas.shards() > 0, replicas.slot_map());
        let shards = if has_shards { slots.shards() } else { 0 };
        Round {
            replicas,
            pool,
            shards,
            batch: pool.take_batch(&slots),
            slots,
            sealed: false,
            needs_leader: false,
            reading: None,
            rewind: None,
            may_read: true,
            has_read: false,
            early: None,
            has_read_script: false,
            commands_max: None,
            effort: 0,
            returned_bytes: 0,
            validate,
        }
    }

    /// Lets a leader without a lease run the reads at once, if the input has nothing else. Call it before the first command.
    #[inline]
    pub fn allow_early_reads(&mut self, early: &'h EarlyReads<'h>) {
        self.early = Some(early);
    }

    /// Whether reads have run on a leader without a lease (*early reads*), so that a majority must confirm its term before any reply is
    /// sent. There is no batch then.
    #[inline]
    pub fn awaits_confirmation(&self) -> bool {
        self.early.is_some_and(|it| self.has_read && it.has_begun())
    }

    /// Whether the round is over; no further command may be passed then.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.sealed || self.batch.size_bytes() >= BATCH_BYTES
    }

    /// Whether earlier commands wait for their replies.
    #[inline]
    pub fn has_batch(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Whether a batched command may block. If so, pass only [data commands](Round::execute) and [messages](Round::publish) from now on,
    /// because the commands behind one that blocks are [returned unexecuted](crate::Replies::returned), and must be passed again.
    #[inline]
    pub fn may_block(&self) -> bool {
        self.commands_max.is_some()
    }

    /// Whether a batched command may write.
    pub fn has_writes(&self) -> bool {
        self.batch.may_write()
    }

    /// Whether Pub/Sub messages can go into the log with other commands, which is so once the node has shards.
    pub fn logs_messages(&self) -> bool {
        self.shards > 0
    }

    /// Batches consecutive calls of PUBLISH, each of which gets a reply. The round must [log messages](Round::logs_messages) and have [no
    /// view](Round::end_reading). The messages' receivers are counted by asking the other nodes through `calls`.
    pub fn publish(&mut self, batch: &[u8], calls: Option<&Arc<Endpoint>>) {
        let messages = Messages::new(
            calls,
            Published::all(batch).into_iter().map(|it| (None, it)),
        );
        let args = [QUEUED.spec.name.as_bytes(), messages.tag(), batch];
        self.add(META, &QUEUED, Db::default(), &args);
        self.batch.push_messages(messages);
    }

    /// Calls `prefetch` with the shard's state, if there is only one shard and it can be read locally.
    #[inline]
    pub fn peek(&self, session: &Session, prefetch: impl FnOnce(&ShardState)) {
        if self.shards != 1 {
            return;
        }
        let early = || {
            let may_read = self.early.is_some() && self.replicas.leads(META);
            may_read.then(|| self.replicas.read(META, Freshness::Estimate))?
        };
        let opened = self
            .reading
            .is_none()
            .then(|| self.view(session, META).or_else(early))
            .flatten();
        if let Some(view) = self
            .reading
            .as_ref()
            .map(|reading| &reading.view)
            .or(opened.as_ref())
        {
            prefetch(view);
        }
    }

    /// Whether all earlier commands have their final replies. Only then may the front end run a command of its own that reads data or
    /// changes the session; otherwise it must treat the command as [`Taken::Later`].
    pub fn settle(&mut self) -> bool {
        self.batch.is_empty() && self.end_reading()
    }

    /// Call this after the last command. If it returns a mark, drop the replies since then and pass those commands again.
    #[inline]
    pub fn rewind(&mut self) -> Option<M> {
        self.end_reading();
        self.rewind.take()
    }

    /// The batch to submit, if there is one.
    #[inline]
    pub fn finish(mut self, session: &mut Session) -> Option<Box<Batch>> {
        if self.batch.is_empty() {
            self.pool.give_batch(self.batch);
            return None;
        }
        if self.has_read_script {
            self.batch.log_read_scripts();
        }
        let client = Client {
            hang_up: session.hang_up.clone(),
            caller: session.caller.clone(),
            no_touch: session.no_touch,
            stale: session.stale && !self.needs_leader,
            format: Some(self.replicas.format()),
        };
        self.batch.seal(client, || self.replicas.random());
        session.has_new_writes |= self.batch.may_write();
        if self.shards > 1 {
            session.written.extend(self.batch.written());
        }
        Some(self.batch)
    }

    /// Puts a reply of the front end in order with the others.
    pub fn reply(&mut self, reply: Reply<'static>) -> Taken<'static> {
        if self.batch.is_empty() {
            return Taken::Reply(reply);
        }
        if self.may_block() {
            return Taken::Later;
        }
        self.batch.push_known(reply);
        Taken::Batched
    }

    /// Takes an authorized data command; inside MULTI it is queued. `mark` is the position before it.
    #[inline]
    pub fn execute(
        &mut self,
        session: &mut Session,
        mut command: &'static Command,
        args: &[&[u8]],
        mark: M,
    ) -> Taken<'_> {
        if let Some(refusal) = self.refusal(session, command.handler.is_write())
            && !self.passes_fence(command, args)
        {
            session.abort();
            return self.reply(refusal);
        }
        // A node of an older format could neither apply the command nor serve it as the leader.
        if command.format() > Format::OLDEST_SERVED {
            let Some(available) = command.in_format(self.replicas.format()) else {
                session.abort();
                return self.reply(refusals::needs_upgrade(
                    &command.spec,
                    self.replicas.format(),
                ));
            };
            command = available;
        }
        if !command.spec.subcommands.is_empty()
            && let Some(taken) = self.take_subcommand(session, command, args)
        {
            return taken;
        }
        // The commands inside an import batch are not checked individually.
        if (command.id == IMPORT.id || command.id == IMPORTED.id)
            && (session.transaction.is_some() || !session.access.is_unrestricted())
        {
            session.abort();
            return self.reply(text(
                "NOPERM imports need a user with all commands, keys and channels, outside MULTI",
            ));
        }
        if let Some(transaction) = &mut session.transaction {
            let queued = match self.shards == 1 && self.replicas.is_busy(META) {
                true => {
                    session.fence.raise_for(Refusal::ScriptBusy, 1);
                    Err(refusals::BUSY)
                }
                false => transaction.queue(command, args),
            };
            return self.queued(session, queued);
        }
        let (permissions, guarded);
        let (command, args) = match session.access.guard(command) {
            None => (command, args),
            Some((guard, encoded)) => {
                permissions = encoded;
                guarded = [&[guard.spec.name.as_bytes(), &permissions], args].concat();
                (guard, &guarded[..])
            }
        };
        let route = (self.shards > 1 && !self.is_routed_later(command))
            .then(|| split::route(&command.spec, args, &self.slots));
        let shard = match route {
            None => META,
            Some(Route::One(shard)) => shard,
            Some(_) if Wait::of(command, args).is_some() => {
                cross::first_shard(&command.spec, args, &self.slots)
            }
            Some(_) if command.spec.role == Role::Libraries => {
                let spec = command.spec.subcommand(args[1]);
                let changes = spec.is_some_and(|spec| spec.flags.contains(Flags::WRITE));
                let alone = changes.then_some(Kind::Libraries);
                return self.push(META, command, session.db, args, alone);
            }
            Some(route) => return self.across_shards(session, &route, command, args),
        };
        if command.spec.flags.contains(Flags::BLOCKING)
            && let Some(wait) = Wait::of(command, args)
        {
            return self.take_blocking(session, (shard, &wait), command, args);
        }
        if let Some(taken) = self.take_usage(session, shard, command, args) {
            return taken;
        }
        if let Some(read) = self.local_read(command)
            && let meter = Meter::default()
            && let Some(context) = self.begin_read(session, shard, command, args, mark, &meter)
            && let is_tiered = self.reading.as_ref().is_some_and(|it| it.view.tier.is_on())
            && !(is_tiered && std::mem::take(&mut session.has_missed))
        {
            let reading = self.reading.as_ref().expect("the read has begun");
            let _no_touch = no_touch(session.no_touch, command);
            if is_tiered {
                let noted = (&mut self.has_read, &mut session.has_missed);
                return read_tiered(&reading.view, (command, read), args, context, noted);
            }
            self.has_read = true;
            return Taken::Reply(read(&reading.view, args, context));
        }
        if !self.end_reading() {
            return Taken::Later;
        }
        session.has_missed = false;
        if self.shards == 1
            && !command.handler.is_write()
            && (cross::needs_all_slots(&command.spec) || cross::runs_script(&command.spec))
        {
            self.batch.needs_all_slots = true;
        }
        // Test for a write first, although `is_long_read` does so too: it saves that call on the hot path.
        let alone = !command.handler.is_write()
            && self.is_long_read(shard, command, session.db, args)
            && !self.admits_read_script(session, command);
        let taken = self.push(
            shard,
            command,
            session.db,
            args,
            alone.then_some(Kind::Plain),
        );
        if alone && matches!(taken, Taken::Batched) {
            self.batch.is_long_read = true;
        }
        if returns_string(command, args) && matches!(taken, Taken::Batched) {
            self.note_returned(session.db, args[1]);
        }
        taken
    }

    /// Counts the string at `key` towards [`RETURNED_BYTES`], if this node has a replica of it.
    #[inline(never)]
    fn note_returned(&mut self, db: Db, key: &[u8]) {
        let shard = match self.shards {
            1 => META,
            _ => self.slots.owner_of_key(key),
        };
        let view = self.replicas.read(shard, Freshness::Estimate);
        let bytes = view.and_then(|view| view.entry(db, key)?.string_len());
        self.returned_bytes += bytes.unwrap_or(0);
        self.sealed |= self.returned_bytes >= RETURNED_BYTES;
    }

    /// Whether the command goes to the batch's pipeline whichever shards it needs. Routing it here would be wasted, since the pipeline does
    /// that itself.
    #[inline]
    fn is_routed_later(&self, command: &Command) -> bool {
        let spec = &command.spec;
        spec.subcommands.is_empty()
            && !spec.flags.contains(Flags::BLOCKING)
            && (command.handler.is_write() || self.has_batch() && spec.flags.contains(Flags::FAST))
    }

    /// Accepts a command that may block. If other commands precede or follow it, it is first tried without blocking in their batch.
    #[inline(never)]
    fn take_blocking(
        &mut self,
        session: &Session,
        (shard, wait): (ShardId, &Wait),
        command: &'static Command,
        args: &[&[u8]],
    ) -> Taken<'static> {
        let (db, blocking) = (session.db, Some(Kind::Blocking(wait.timeout)));
        let joins = session.takes_back
            && session.blocking_window > 0
            && !session.stale
            && size_bytes(args) <= BATCH_BYTES
            && wait.open_ends(args).is_empty()
            && matches!(
                split::route(&command.spec, args, &self.slots),
                Route::One(_)
            );
        if !joins {
            return self.push(shard, command, db, args, blocking);
        }
        let most = self.batch.commands() + session.blocking_window;
        if self.has_batch() {
            self.commands_max.get_or_insert(most);
            self.add_behind_blocking(command, db, args);
            return Taken::Batched;
        }
        // `push` has sealed the batch. Reopen it: if another command follows, both go to a pipeline, and otherwise this one blocks as
        // usual.
        let taken = self.push(shard, command, db, args, blocking);
        if matches!(taken, Taken::Batched) {
            (self.sealed, self.commands_max) = (false, Some(most));
        }
        taken
    }

    /// Whether a long read is a script that can join the batch. If so, records that the batch has one.
    #[cold]
    fn admits_read_script(&mut self, session: &Session, command: &Command) -> bool {
        let admits = cross::runs_script(&command.spec) && !session.stale && !session.no_touch;
        self.has_read_script |= admits && self.shards == 1;
        admits
    }

    /// Handles `SCRIPT KILL`, `FUNCTION KILL` and `FUNCTION STATS`. `None` for any other call, and for a valid one that `MULTI` must queue.
    #[cold]
    fn take_subcommand(
        &mut self,
        session: &mut Session,
        command: &'static Command,
        args: &[&[u8]],
    ) -> Option<Taken<'static>> {
        match Question::of(&command.spec, args)? {
            Ok(_) if session.transaction.is_some() => None,
            Ok(question) => {
                let kind = Some(Kind::Question(question));
                Some(self.push(META, command, session.db, args, kind))
            }
            Err(refusal) => {
                session.abort();
                Some(self.reply(refusal))
            }
        }
    }

    /// Handles `OBJECT IDLETIME` and `OBJECT FREQ`, unless the local replica's own answer suffices.
    #[inline]
    fn take_usage(
        &mut self,
        session: &Session,
        shard: ShardId,
        command: &'static Command,
        args: &[&[u8]],
    ) -> Option<Taken<'static>> {
        if !session.stale {
            return (IdleTime::is_asked(command, args) && self.replicas.has_peers())
                .then(|| self.idle_time(shard, command, session.db, args));
        }
        // On a `READONLY` connection, as `redis-cli --hotkeys` opens, send `OBJECT FREQ` to the leader anyway, since that counts the
        // accesses.
        (command.spec.called(args)?.role == Role::Frequency && self.replicas.has_leader(shard))
            .then(|| {
                let taken = self.push(shard, command, session.db, args, Some(Kind::Plain));
                self.needs_leader = self.sealed;
                taken
            })
    }

    #[cold]
    fn idle_time(
        &mut self,
        shard: ShardId,
        command: &'static Command,
        db: Db,
        args: &[&[u8]],
    ) -> Taken<'static> {
        let taken = self.push(shard, command, db, args, Some(Kind::Plain));
        if matches!(taken, Taken::Batched) {
            let call = IdleTime::new(self.replicas, shard, db, args[2]);
            self.batch.idle_time = Some(Box::new(call));
        }
        taken
    }

    /// `MULTI`.
    pub fn multi(&mut self, session: &mut Session) -> Taken<'static> {
        if session.transaction.is_some() {
            return self.reply(text("ERR MULTI calls can not be nested"));
        }
        // Finish the local reads first. A later rewind to one of them would queue this transaction's commands twice.
        if !self.end_reading() {
            return Taken::Later;
        }
        session.transaction = Some(Transaction::new(session.db));
        self.reply(Reply::Ok)
    }

    /// Queues a command that the front end runs itself. If it is a SELECT, `selects` is the database for the commands after it.
    ///
    /// # Panics
    /// Outside MULTI.
    pub fn queue_local(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: &[&[u8]],
        selects: Option<Db>,
    ) -> Taken<'static> {
        let transaction = session.transaction.as_mut().expect("MULTI is open");
        transaction.db = selects.unwrap_or(transaction.db);
        let queued = transaction.queue_local(spec, args, self.logs_messages());
        self.queued(session, queued)
    }

    /// `EXEC`. Unless it is refused, this also returns the queued commands that the front end runs itself. The front end runs them if the
    /// reply is an array, and inserts their replies. If there are any, the transaction is alone in its batch. The receivers of its Pub/Sub
    /// messages are counted through `calls`.
    pub fn exec(
        &mut self,
        session: &mut Session,
        calls: Option<&Arc<Endpoint>>,
    ) -> (Taken<'static>, Option<Vec<LocalCall>>) {
        let is_busy = self.shards == 1 && self.replicas.is_busy(META);
        let must_wait = session.watch.is_pending() && (is_busy || !self.may_absorb_watch(session));
        let Some(mut transaction) = session.transaction.take() else {
            return (self.reply(text("ERR EXEC without MULTI")), None);
        };
        let alone = transaction.calls.len() > transaction.messages;
        if alone && self.has_batch() || must_wait {
            session.transaction = Some(transaction);
            return (Taken::Later, None);
        }
        let watch = std::mem::take(&mut session.watch);
        let watched = &watch.keys;
        let mut messages = None;
        let commands = match transaction.authorized(&mut session.access) {
            Err(refusal) => return (self.reply(refusals::exec_aborted(&refusal)), None),
            Ok(_) if is_busy => {
                session.fence.raise_for(Refusal::ScriptBusy, 1);
                return (self.reply(refusals::exec_aborted(&refusals::BUSY)), None);
            }
            Ok(_) if transaction.aborted => {
                let aborted = text("EXECABORT Transaction discarded because of previous errors.");
                return (self.reply(aborted), None);
            }
            Ok(commands) if transaction.calls.iter().any(LocalCall::has_place) => {
                messages =
                    (transaction.messages > 0).then(|| Messages::new(calls, transaction.logged()));
                let tag = messages.as_ref().map_or(&[][..], |it| it.tag());
                transaction.with_places(&commands, tag).into()
            }
            Ok(commands) => commands,
        };
        if session.fence.is_raised()
            && let Some(refusal) = session.fence.refusal(true)
        {
            return (self.reply(refusal), None);
        }
        if commands.is_empty() && watched.is_empty() {
            return (
                self.reply(Reply::Array(Vec::new())),
                Some(transaction.calls),
            );
        }
        self.sealed = alone;
        for bytes in watch.pending_bytes() {
            self.batch.answer_last_read(bytes, Reply::Ok);
        }
        let args = [EXEC.spec.name.as_bytes(), watched.bytes(), &commands];
        self.add(META, &EXEC, session.db, &args);
        if let Some(messages) = messages {
            self.batch.push_messages(messages);
            transaction.calls.retain(|call| !call.is_logged);
        }
        (Taken::Batched, Some(transaction.calls))
    }

    /// Whether `EXEC` can take the place of the `WATCH` calls in the batch, instead of waiting for their versions. No command may have
    /// been batched since them, and the transaction must be certain to join the batch.
    pub fn may_absorb_watch(&self, session: &Session) -> bool {
        let joins = |it: &Transaction| !it.aborted && it.len > 0 && it.calls.len() == it.messages;
        session.watch.ends_batch(self.batch.commands())
            && session.transaction.as_deref().is_some_and(joins)
            && session.access.is_unrestricted()
            && !session.fence.is_raised()
    }

    /// `WATCH`.
    pub fn watch(&mut self, session: &mut Session, args: &[&[u8]]) -> Taken<'static> {
        if session.transaction.is_some() {
            return self.reply(text("ERR WATCH inside MULTI is not allowed"));
        }
        let is_alone = session.stale;
        if !self.end_reading() || is_alone && self.has_batch() {
            return Taken::Later;
        }
        if let Some(refusal) = self.refusal(session, false) {
            return self.reply(refusal);
        }
        if let Err(refusal) = session.watch.check(args) {
            return self.reply(refusal);
        }
        let (position, before) = (self.batch.commands(), self.batch.size_bytes());
        let alone = is_alone.then_some(Kind::Plain);
        let taken = self.push(META, &WATCH, session.db, args, alone);
        if self.batch.commands() > position {
            let bytes = self.batch.size_bytes() - before;
            session
                .watch
                .begin((position, bytes), session.db, &args[1..]);
        }
        taken
    }

    fn queued(
        &mut self,
        session: &mut Session,
        queued: Result<(), Reply<'static>>,
    ) -> Taken<'static> {
        if queued.is_err() {
            session.abort();
        }
        self.reply(queued.err().unwrap_or(Reply::Queued))
    }

    /// Whether the command may run although the session's fence is raised, refusing the rest of a pipeline. Only a read whose shards have
    /// leaders may, since it cannot delay the refusals that the front end is holding back.
    #[cold]
    fn passes_fence(&self, command: &'static Command, args: &[&[u8]]) -> bool {
        self.shards > 0
            && !command.handler.is_write()
            && !command.spec.flags.contains(Flags::BLOCKING)
            && match split::route(&command.spec, args, &self.slots) {
                Route::One(shard) | Route::Walk(shard) => self.replicas.has_leader(shard),
                Route::Several(parts, _) => parts
                    .iter()
                    .all(|part| self.replicas.has_leader(part.shard)),
                Route::Refused(_) => true,
            }
    }

    /// The reply to a data command that no shard may take now.
    #[inline]
    fn refusal(&self, session: &mut Session, is_write: bool) -> Option<Reply<'static>> {
        if session.fence.is_raised() {
            return session.fence.refusal(is_write);
        }
        (self.shards == 0).then(|| {
            let refusal = refusals::no_shards(&self.replicas.unavailable());
            session.fence.raise(refusal.clone());
            refusal
        })
    }

    /// Adds a command for one shard to the batch. If `alone` is given, the command must be the only one in a batch of that kind.
    #[inline(always)]
    fn push(
        &mut self,
        shard: ShardId,
        command: &'static Command,
        db: Db,
        args: &[&[u8]],
        alone: Option<Kind>,
    ) -> Taken<'static> {
        self.admit(args, alone).unwrap_or_else(|| {
            self.add(shard, command, db, args);
            Taken::Batched
        })
    }

    /// Adds a command that has been admitted.
    #[inline(always)]
    fn add(&mut self, shard: ShardId, command: &'static Command, db: Db, args: &[&[u8]]) {
        if self.may_block() {
            self.add_behind_blocking(command, db, args);
        } else if self.shards <= 1 || self.batch.kind != Kind::Plain {
            self.batch.push(shard, command, db, args, self.pool);
        } else {
            self.batch.push_in_order(command, db, args);
        }
    }

    #[cold]
    fn add_behind_blocking(&mut self, command: &'static Command, db: Db, args: &[&[u8]]) {
        self.batch.mix_with_blocking();
        self.batch.push_in_order(command, db, args);
        self.sealed = self
            .commands_max
            .is_some_and(|most| self.batch.commands() >= most);
    }

    /// Batches a command that spans several shards.
    fn across_shards(
        &mut self,
        session: &Session,
        route: &Route<'_>,
        command: &'static Command,
        args: &[&[u8]],
    ) -> Taken<'static> {
        if !self.end_reading() {
            return Taken::Later;
        }
        let is_long =
            |part: &Part<'_>| self.is_long_read(part.shard, command, session.db, &part.args);
        let alone = matches!(route, Route::Several(parts, _) if parts.iter().any(is_long))
            && !self.admits_read_script(session, command);
        self.push(
            META,
            command,
            session.db,
            args,
            alone.then_some(Kind::Plain),
        )
    }

    /// Checks whether a command can join the batch. Returns `None` if so, and otherwise its outcome.
    #[inline(always)]
    fn admit(&mut self, args: &[&[u8]], alone: Option<Kind>) -> Option<Taken<'static>> {
        if !self.end_reading() || alone.is_some() && self.has_batch() {
            return Some(Taken::Later);
        }
        let bytes = size_bytes(args);
        if bytes > BATCH_BYTES {
            // Behind a command that may block, a large command could be sent to the shard in vain, so leave it for the next round.
            if self.may_block() {
                return Some(Taken::Later);
            }
            if bytes > COMMAND_BYTES {
                return Some(self.reply(refusals::TOO_LARGE));
            }
        }
        if let Some(kind) = alone {
            self.sealed = true;
            self.batch.kind = kind;
        }
        None
    }

    /// Whether a read is slow enough to need a batch of its own. Batched with a write, it would run while that entry is applied, and stall
    /// the shard.
    #[inline]
    fn is_long_read(&self, shard: ShardId, command: &Command, db: Db, args: &[&[u8]]) -> bool {
        if command.handler.is_write() || command.spec.flags.contains(Flags::FAST) {
            return false;
        }
        if cross::runs_script(&command.spec) {
            return true;
        }
        let view = self.replicas.read(shard, Freshness::Estimate);
        view.is_some_and(|view| known_effort(command, args, &view, db) > Some(SHORT_BYTES))
    }

    /// The command's handler, if it is a read that need not wait for earlier commands.
    #[inline]
    fn local_read(&self, command: &Command) -> Option<Read> {
        match command.handler {
            Handler::Read(read) if self.may_read && self.batch.is_empty() => Some(read),
            _ => None,
        }
    }

    #[inline]
    fn view(&self, session: &Session, shard: ShardId) -> Option<View<'h, R>> {
        let freshness = if session.stale {
            Freshness::Stale
        } else {
            Freshness::Linearizable
        };
        self.replicas.read(shard, freshness)
    }

    /// Opens or keeps the shard's view; `None` if the read cannot run locally.
    #[inline]
    fn begin_read<'m>(
        &mut self,
        session: &Session,
        shard: ShardId,
        command: &Command,
        args: &[&[u8]],
        since: M,
        meter: &'m Meter,
    ) -> Option<ReadContext<'m>> {
        if self
            .reading
            .as_ref()
            .is_none_or(|reading| reading.shard != shard)
        {
            if !self.close_view() {
                return None;
            }
            let (view, is_leased) = match self.view(session, shard) {
                Some(view) => (view, !session.stale),
                None => (
                    self.early?.open((self.replicas, &self.slots), shard)?,
                    false,
                ),
            };
            self.reading = Some(Reading {
                shard,
                view,
                is_leased,
                since,
            });
        }
        let view = &self.reading.as_ref()?.view;
        let context = self.context(session, view, meter);
        self.effort = add_effort(self.effort, session, command, args, view, context)?;
        Some(context)
    }

    #[inline]
    fn context<'m>(
        &self,
        session: &Session,
        view: &View<'h, R>,
        meter: &'m Meter,
    ) -> ReadContext<'m> {
        ReadContext::new(session.db, view.now(), self.replicas.random(), meter)
    }

    /// Closes the view. Returns false while a rewind or a confirmation is due.
    #[inline]
    pub fn end_reading(&mut self) -> bool {
        self.close_view() && !self.awaits_confirmation()
    }

    /// Closes the view and checks its lease. Returns false while a rewind is due.
    #[inline]
    fn close_view(&mut self) -> bool {
        if let Some(reading) = self.reading.take()
            && reading.is_leased
            && !(self.validate)(&reading.view)
        {
            self.rewind = Some(reading.since);
            self.may_read = false;
        }
        self.rewind.is_none()
    }
}

/// Runs a read if its values are in memory.
#[inline(never)]
fn read_tiered<'k>(
    state: &'k ShardState,
    (command, read): (&Command, Read),
    args: &[&[u8]],
    context: ReadContext,
    (has_read, has_missed): (&mut bool, &mut bool),
) -> Taken<'k> {
    // If this read continues a sequential pass over a list or stream, the next values should be fetched ahead. Only the shard can start
    // that, so treat the read as a miss.
    if (command.spec.flags.contains(Flags::FAST)
        || read_ahead(command, args, state, context.db).is_empty())
        && let Ok(reply) = try_read(state, (command, context.db, args), || {
            read(state, args, context)
        })
    {
        *has_read = true;
        return Taken::Reply(reply);
    }
    *has_missed = true;
    Taken::Later
}

/// Adds the estimated cost of a read to `before`. Returns `None` if the read cannot run here: the total is too much for the connection's
/// thread, a key is locked or has moved, or only a log entry can decide whether a key has expired.
#[inline(always)]
fn add_effort(
    before: usize,
    session: &Session,
    command: &Command,
    args: &[&[u8]],
    keyspace: &ShardState,
    context: ReadContext,
) -> Option<usize> {
    if !session.stale && depends_on_clock(command, args, keyspace, context.db, context.now)
        || cross::halts_local_read(keyspace, command, args, session.stale)
    {
        return None;
    }
    let total = before.checked_add(known_effort(command, args, keyspace, context.db)?)?;
    (total <= SHORT_BYTES).then_some(total)
}
