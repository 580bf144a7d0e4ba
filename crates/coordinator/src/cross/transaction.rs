//! Commits a transaction across shards.
//!
//! The first attempt is usually optimistic: it waits for no lock. After a conflict, the transaction queues for the locks that its earlier
//! attempts needed, and then runs again. It never waits at one shard while it is queued at a higher one, so there is no deadlock.
//!
//! Commands whose data flows between shards first run without effect (*speculation*), which yields the writes for each shard. The *claims*
//! of a transaction are the locks that its next attempt queues for.

mod draining;
mod home;
mod locked_reads;
mod votes;

use std::collections::BTreeMap;
use std::time::Duration;

use base::spare::WAIT;
use base::{Feature, ShardId, SlotMap, Timestamp};
use engine::cross::protocol::{self, LOCK, PREPARE, Proposal, RELEASE, RENEW, Terms, VALIDATE};
use engine::cross::{self, Halt, Outcome, Work};
use engine::transaction::{self, EXEC};
use engine::{Reply, ScriptEvent};
use keyspace::{Claim, Mode, TransactionId};
use shard::{Commands, Confirmation, Refusal};

use super::split::{Failure, SplitRequest, has};
use super::{Call, Context, ask_all, send_all};
use crate::cross::TransactionHost;
use crate::host::Event;
use crate::libraries;
use crate::refusals;

/// After this many attempts, the client gets `TRYAGAIN`.
pub(super) const ATTEMPTS_MAX: u32 = 32;
/// How long locks outlive a dead coordinator. The time doubles whenever a live coordinator has lost its locks.
pub(super) const TIMEOUT_MS: u64 = 1500;
const TIMEOUT_MS_MAX: u64 = 48_000;
/// The upper limit of the extra time that a transaction's votes and locks get after a long speculation.
const ALLOWANCE_MAX: Duration = Duration::from_secs(10);
/// A batch or an attempt that takes this long is slow. Reads then turn to locks sooner after a conflict, and a batch is not retried for a
/// client that has disconnected.
pub(super) const SLOW: Duration = Duration::from_millis(100);
/// After a slow optimistic read has met a conflict, the thread's read-only transactions take locks first, for at most this long.
const LOCKED_READS_MAX: Duration = Duration::from_secs(30);
/// The longest pause between the attempts of a read that cannot take locks. The pauses together exceed [`TIMEOUT_MS`].
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The pause before the next attempt, if a node lacked the memory for the data that the speculation copies between shards.
const MEMORY_PAUSE: Duration = Duration::from_millis(250);
/// A transaction that serves several clients gives up after this many [waits](super::WAITS_MAX) for locks.
pub(super) const SHARED_WAITS: u32 = 2;
/// The number of shards that are asked for their locks concurrently.
const WINDOW: usize = 32;
/// The most keys that a transaction locks on one shard.
const KEYS_MAX: usize = 1 << 20;

const TOO_MANY_KEYS: Reply<'static> = refusals::text(
    "ERR the transaction locks more than 1048576 keys of one shard; nothing was written; split it up",
);

/// Runs one command, or the commands of an EXEC. If `queues` is set, the call has already conflicted, and skips the optimistic attempt. If
/// `yields` is set and this node has become slow, it ends with [`Refusal::Busy`] instead of retrying, so that the caller can forward the
/// call to the arbiter (see `batcher::arbiter`).
pub(super) async fn run<H: TransactionHost>(
    context: &mut Context<'_, H>,
    call: &Call<'_>,
    (queues, yields): (bool, bool),
) -> Result<Reply<'static>, Refusal> {
    let is_exec = call.command.id == EXEC.id;
    let queued: Vec<Call<'_>> =
        Call::all(if is_exec { call.args[2] } else { call.bytes }).collect();
    let mut transaction = Transaction::new(if is_exec { call.args[1] } else { &[] });
    let (host, only_reads) = (
        context.host,
        queued.iter().all(|it| it.mode() == Mode::Shared),
    );
    let (start, lock_until) = (host.monotonic(), &host.batcher().reads_lock_until);
    if queues || only_reads && start < lock_until.get() {
        transaction.claim_named_keys(&queued, &context.slots);
    }
    // Taking locks needs log entries. If a full disk prevents that, a read retries without locks, and pauses this long between attempts.
    let mut pause: Option<Duration> = None;
    for _ in 0..ATTEMPTS_MAX {
        if let Some(pause) = &mut pause {
            transaction.claims.clear();
            host.sleep(*pause).await;
            *pause = PAUSE_MAX.min(2 * *pause);
        }
        let is_optimistic = only_reads && !transaction.has_claims();
        context.is_exec = is_exec;
        let outcome = transaction.attempt(context, || Body::of(&queued)).await;
        context.is_exec = false;
        // A slow read delays its shards' log entries, including those of the transactions that it conflicts with. Repeating it without
        // locks is costly, so this thread's reads take locks first for a while.
        let took = host.monotonic().saturating_sub(start);
        if is_optimistic && took >= SLOW && matches!(outcome, Err(Failure::Conflict)) {
            lock_until.set(start + took + LOCKED_READS_MAX.min(4 * took));
        }
        return match outcome {
            Ok(replies) if is_exec => Ok(Reply::Array(replies)),
            Ok(mut replies) => Ok(replies.swap_remove(0)),
            Err(Failure::Conflict | Failure::Again)
                if yields && super::batcher::arbiter::is_faster(host) =>
            {
                break;
            }
            Err(Failure::Conflict | Failure::Again | Failure::Halted(_)) => continue,
            Err(Failure::Watched) => Ok(Reply::NullArray),
            Err(Failure::Error(error)) if is_exec => Ok(refusals::exec_aborted(&error)),
            Err(Failure::Error(error)) => Ok(error),
            Err(Failure::Refused(Refusal::DiskFull)) if only_reads && pause.is_none() => {
                pause = Some(Duration::from_millis(1));
                continue;
            }
            Err(Failure::Refused(Refusal::Busy))
                if std::mem::take(&mut transaction.lacks_memory) && took + MEMORY_PAUSE < WAIT =>
            {
                host.sleep(MEMORY_PAUSE).await;
                // Do not retry for a client that has disconnected: it may have resent its writes.
                if context.client().hang_up.is_set() {
                    break;
                }
                continue;
            }
            Err(Failure::Refused(refusal)) => Err(refusal),
            Err(Failure::RepliesLost(_)) => Err(Refusal::Uncertain),
        };
    }
    Err(Refusal::Busy)
}

/// Makes one attempt to commit consecutive commands of a pipeline together. Unless `queue_waits` is 0, it queues for the locks on the named
/// keys, but only for that many [waits](super::WAITS_MAX), since other transactions may be waiting for the locks that it has.
pub(super) async fn run_stretch<H: TransactionHost>(
    context: &mut Context<'_, H>,
    calls: &[Call<'_>],
    queue_waits: u32,
) -> Result<Vec<Reply<'static>>, Failure> {
    let (mut transaction, waits) = (Transaction::new(&[]), context.waits);
    if queue_waits > 0 {
        transaction.claim_named_keys(calls, &context.slots);
        context.waits = super::WAITS_MAX - queue_waits;
    }
    context.is_stretch = true;
    let outcome = transaction.attempt(context, || Body::of(calls)).await;
    (context.is_stretch, context.waits) = (false, waits);
    outcome
}

/// Makes one attempt to commit one command from each of several clients, and queues for the locks. Once it has the locks of all `calls`,
/// `body` selects those that run.
pub(super) async fn run_shared<'b, H: TransactionHost>(
    context: &mut Context<'_, H>,
    calls: &[Call<'_>],
    body: impl FnOnce() -> Body<'b>,
) -> Result<Vec<Reply<'static>>, Failure> {
    let mut transaction = Transaction::shared();
    transaction.claim_named_keys(calls, &context.slots);
    (context.is_stretch, context.waits) = (true, super::WAITS_MAX - SHARED_WAITS);
    transaction.attempt(context, body).await
}

/// The commands of an attempt.
pub(super) struct Body<'b> {
    pub(super) calls: &'b [Call<'b>],
    /// If the calls come from different clients, the number of each call's client, or `None` where the simulator does not trace that
    /// client's transactions.
    pub(super) sharers: &'b [Option<usize>],
}

impl<'b> Body<'b> {
    fn of(calls: &'b [Call<'b>]) -> Body<'b> {
        Body {
            calls,
            sharers: &[],
        }
    }

    fn trace(&self, host: &impl TransactionHost, id: TransactionId) {
        let commands = || self.calls.iter().map(|call| call.bytes);
        if let Some(client) = host.traced_client() {
            host.trace_transaction(id, client, commands());
        }
        for (client, command) in self.sharers.iter().zip(commands()) {
            if let Some(client) = client {
                host.trace_transaction(id, *client, [command].into_iter());
            }
        }
    }
}

pub(super) struct Transaction<'t> {
    watched: &'t [u8],
    /// The commands come from several clients, such as [blocked ones](super::contenders), and must not run once a client has disconnected.
    is_shared: bool,
    /// If the next attempt finds its first lock taken, it fails with a conflict instead of queueing; see [`draining`].
    gives_way: bool,
    /// The locks that earlier attempts needed.
    claims: BTreeMap<ShardId, Claim>,
    /// The epoch of the slot map by which `claims` is grouped.
    routed_at: u64,
    timeout_ms: u64,
    /// A shard has reported that the current attempt's locks have expired. This is a flag so that `timeout_ms` doubles only once, however
    /// many shards report it.
    has_expired: bool,
    /// The last attempt failed because a node lacked the memory for the data that its speculation copies between shards.
    lacks_memory: bool,
    /// How later attempts lock the keys that are only read. It becomes exclusive once such a key has expired by the transaction's time,
    /// because the commit removes that key, which needs an exclusive lock.
    read_mode: Mode,
    /// The shards on which the current attempt may hold locks.
    holding: Vec<ShardId>,
    /// A shard has refused to vote, as a leader does while its cluster map still names format 2. Later attempts therefore use the older
    /// protocol, in which one participant (the *home*) decides.
    has_older_shard: bool,
    /// The least time to wait for the votes of shards that have leaders. It grows whenever an attempt has failed for a late vote.
    vote_timeout: Duration,
}

impl<'t> Transaction<'t> {
    fn new(watched: &'t [u8]) -> Transaction<'t> {
        Transaction {
            watched,
            is_shared: false,
            gives_way: false,
            claims: BTreeMap::new(),
            routed_at: 0,
            timeout_ms: TIMEOUT_MS,
            has_expired: false,
            lacks_memory: false,
            read_mode: Mode::Shared,
            holding: Vec::new(),
            has_older_shard: false,
            vote_timeout: Duration::ZERO,
        }
    }

    pub(super) fn shared() -> Transaction<'t> {
        Transaction {
            is_shared: true,
            ..Transaction::new(&[])
        }
    }

    /// Whether the next attempt begins by taking locks.
    pub(super) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// The last check before the commit is decided: a transaction of several clients fails if one of them has disconnected.
    fn confirm<H>(&self, context: &Context<'_, H>) -> Result<(), Failure> {
        match self.is_shared && context.client().hang_up.is_set() {
            true => Err(Failure::Again),
            false => Ok(()),
        }
    }

    /// Makes one attempt. `body` is called once the attempt has its locks.
    pub(super) async fn attempt<'b, H: TransactionHost>(
        &mut self,
        context: &mut Context<'_, H>,
        body: impl FnOnce() -> Body<'b>,
    ) -> Result<Vec<Reply<'static>>, Failure> {
        self.regroup(&context.slots);
        let home = self.claims.keys().next_back().copied();
        let mut id = TransactionId {
            nonce: context.rng.draw(),
            home: home.unwrap_or(ShardId(0)),
            epoch: context.host.batcher().epoch.get(),
        };
        let outcome = self.commit(context, &mut id, body).await;
        if std::mem::take(&mut self.has_expired) {
            self.timeout_ms = TIMEOUT_MS_MAX.min(2 * self.timeout_ms);
        }
        if let Err(Failure::Conflict) = outcome {
            context.host.note(Event::Conflict);
        }
        // Release the locks that are still in `holding`. That is safe: an attempt that has committed, or may have, has cleared the list.
        let holding = std::mem::take(&mut self.holding);
        context.ask_each(&RELEASE, id, &holding).await;
        match outcome {
            Err(Failure::Halted(Halt::Again)) if !self.has_older_shard => {
                self.has_older_shard = true;
                Err(Failure::Again)
            }
            Err(Failure::Halted(halt)) => {
                // If the halt brought no newer slot map, its shard may only know that the home (`id.home`) has lost its slots. Ask the home
                // for the new owners.
                if !context.learn(&halt) {
                    context.survey([id.home].into_iter()).await;
                }
                Err(Failure::Conflict)
            }
            outcome => outcome,
        }
    }

    /// Assigns the locks to the shards that own their keys now.
    fn regroup(&mut self, slots: &SlotMap) {
        if std::mem::replace(&mut self.routed_at, slots.epoch()) == slots.epoch() {
            return;
        }
        let claims = std::mem::take(&mut self.claims);
        let (mut all, locks) = (None, claims.values().flat_map(Claim::locks));
        for (key, mode) in locks {
            match key.map(|key| slots.owner_of_key(key)) {
                Some(shard) => self.claims.entry(shard).or_default().add(key, mode),
                None => all = all.max(Some(mode)),
            }
        }
        for (shard, mode) in (0..slots.shards()).map(ShardId).zip(all.iter().cycle()) {
            self.claims.entry(shard).or_default().add(None, *mode);
        }
    }

    async fn commit<'b, H: TransactionHost>(
        &mut self,
        context: &mut Context<'_, H>,
        id: &mut TransactionId,
        body: impl FnOnce() -> Body<'b>,
    ) -> Result<Vec<Reply<'static>>, Failure> {
        // Mark leaderless shards as unresponsive, so that `await_silent` waits for them now. The transaction must not hold the locks of one
        // shard while it waits for another's leader.
        if self.claims.len() > 1 && !self.has_older_shard {
            let leaderless = self.claims.keys().filter(|it| !context.host.is_led(**it));
            leaderless.for_each(|it| context.host.batcher().writes.silence.set(*it, true));
        }
        votes::await_silent(context, self.claims.keys().copied()).await?;
        let locked_at = self.lock(context, *id).await?;
        // Slots may have moved during the wait for locks. None can move while whole shards are locked, so a slot map fetched now stays
        // current.
        let has_all = |claim: &Claim| claim.covers(None, Mode::Shared);
        if context.slots.epoch() > 0 && self.claims.values().any(has_all) {
            context.survey(self.claims.keys().copied()).await;
        }
        let mut split = SplitRequest::new(id.nonce, self.watched, &context.slots, locked_at);
        split.hold(context.host, *id, &self.holding);
        if has(context, Feature::SharedConfirmations) {
            split.confirmation_of_steps = Confirmation::Later;
        }
        let (body, start) = (body(), context.host.monotonic());
        if self.is_shared && body.calls.is_empty() {
            return Err(Failure::Again);
        }
        let built = split.build(context, body.calls).await;
        self.lacks_memory = is_busy(&built);
        // If a command on all keys has halted, as for a moved slot, the next attempt locks all shards. The command needs those locks
        // anyway, and without them each batch of a slot move would restart it.
        let mut claims = split.work.values().map(|it| it.claim_with(Mode::Shared));
        if matches!(built, Err(Failure::Halted(_))) && claims.any(|it| has_all(&it)) {
            let mode = body.calls.iter().map(Call::mode).max();
            for shard in (0..split.slots.shards()).map(ShardId) {
                let claim = self.claims.entry(shard).or_default();
                claim.add(None, mode.unwrap_or(Mode::Shared));
            }
        }
        split.confirm_failure(context, built).await?;
        // After a long or large speculation, the votes take long too. Extend the timeouts, since waiting is cheaper than speculating again.
        if split.is_long() || split.is_large() {
            let allowance = ALLOWANCE_MAX.min(context.host.monotonic().saturating_sub(start));
            self.vote_timeout = self.vote_timeout.max(allowance);
            self.timeout_ms = (self.timeout_ms).max(TIMEOUT_MS + allowance.as_millis() as u64);
        }
        let only_reads = !split.has_writes() && locked_at.is_none();
        // Run the remaining commands without effect too: a read-only transaction gets its replies that way. And if speculation has fixed
        // the timestamp, the keys of all commands must be validated for that timestamp.
        if only_reads || split.time.is_some() {
            let evaluated = split.evaluate(context).await;
            self.lacks_memory = is_busy(&evaluated);
            split.confirm_failure(context, evaluated).await?;
        }
        let _reserved =
            (split.reserve(context.host, 0)).inspect_err(|_| self.lacks_memory = true)?;
        for shard in self.claims.keys() {
            split.work.entry(*shard).or_default();
        }
        if locked_at.is_none() {
            id.home = split.work.keys().next_back().copied().unwrap_or(id.home);
        }
        if split.has_writes() {
            body.trace(context.host, *id);
        }
        let is_valid = only_reads && split.is_valid() && self.watched.is_empty();
        let gets_proposal = |shard: &ShardId| !is_valid && split.work.contains_key(shard);
        split.confirm_unless(context, gets_proposal).await?;
        let voted = match only_reads {
            true if is_valid => Ok(()),
            true => self.vote(context, &VALIDATE, *id, &mut split).await,
            false if split.work.len() > 1 && !self.has_older_shard => {
                match !split.has_writes() && self.holds_all(&split) {
                    true => self.read_and_release(context, *id, &mut split).await,
                    false => self.commit_by_votes(context, *id, &mut split).await,
                }
            }
            false => self.commit_at_home(context, *id, &mut split).await,
        };
        if let Err(Failure::Conflict) = voted {
            // A transaction with very many calls may use other keys in each attempt. If it conflicts even under key locks, it can only
            // finish by locking whole shards.
            self.claim(
                &split,
                locked_at.is_some() && split.is_long() && !self.is_shared,
            );
        }
        voted?;
        if !split.trace.is_empty()
            && let Some(observer) = &context.client().caller.scripts
        {
            observer.report(ScriptEvent::Committed(&split.trace));
        }
        for shard in split.work.keys() {
            context.host.batcher().note_answer(*shard, false);
        }
        let (commands, shards) = (body.calls.len(), split.work.len());
        context.host.note(Event::Completed { commands, shards });
        if split.changes_libraries && !libraries::spread(context.host).await {
            return Err(Failure::Refused(Refusal::Uncertain));
        }
        split.into_replies()
    }

    /// Has the attempts lock the keys that the commands name or watch.
    fn claim_named_keys(&mut self, calls: &[Call<'_>], slots: &SlotMap) {
        self.routed_at = slots.epoch();
        let mut add = |key, mode| {
            let claim = self.claims.entry(slots.owner_of_key(key)).or_default();
            claim.add(Some(key), mode);
        };
        transaction::watched(self.watched).for_each(|(_, _, key)| add(key, Mode::Shared));
        for call in calls {
            let keys = call.command.spec.key_positions(&call.args);
            keys.for_each(|at| add(call.args[at], call.mode()));
        }
        // A shard would refuse a lock request with more keys.
        self.claims.retain(|_, it| it.key_count() <= KEYS_MAX);
    }

    /// Makes later attempts lock the keys that `split` uses, or with `whole_shards` all keys of their shards.
    fn claim(&mut self, split: &SplitRequest, whole_shards: bool) {
        let mode = match split.has_writes() {
            true => Mode::Exclusive,
            false => self.read_mode,
        };
        for (shard, work) in &split.work {
            let claim = self.claims.entry(*shard).or_default();
            claim.extend(&work.claim_with(self.read_mode));
            if whole_shards {
                claim.add(None, mode);
            }
        }
    }

    /// Queues for the locks in `claims`. Returns a time after all of them were granted, or `None` if there are no claims.
    async fn lock<H: TransactionHost>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
    ) -> Result<Option<Timestamp>, Failure> {
        let shards: Vec<ShardId> = self.claims.keys().copied().collect();
        let (mut next, mut latest, mut has_waited) = (0, None, false);
        while next < shards.len() {
            // Ask the first shard alone. Most competing transactions meet there, so once that lock is granted, the others tend to be free.
            let end = shards.len().min(if next == 0 { 1 } else { next + WINDOW });
            self.holding = shards[..end].to_vec();
            let mut bytes = 0;
            let requests = Vec::from_iter(shards[next..end].iter().map(|shard| {
                let mut argument =
                    protocol::lock_argument(id, self.timeout_ms, &self.claims[shard]);
                argument.extend((!self.has_older_shard).then_some(1));
                bytes += argument.len();
                (*shard, context.request(&LOCK, &argument))
            }));
            let (answers, timely) = match next > 0 && !self.has_older_shard {
                true => self.ask_or_release(context, id, requests, bytes).await,
                false => (send_all(context.host, requests).await, Ok(())),
            };
            let replies: Result<Vec<_>, _> = answers.into_iter().map(|it| it.1).collect();
            let replies = replies.map_err(|refusal| failure_of_vote(context, refusal))?;
            timely?;
            let mut queued = None;
            for (at, reply) in (next..).zip(replies) {
                match Outcome::of(&LOCK, reply) {
                    Outcome::Conflict => queued = queued.or(Some(at)),
                    vote => latest = latest.max(Some(self.accept(context, vote)?.0)),
                }
            }
            if self.gives_way && queued == Some(0) {
                return Err(Failure::Conflict);
            }
            next = queued.map_or(end, |at| at + 1);
            if let Some(at) = queued {
                // Release the higher shards before waiting at this one. Abort unless every shard confirms `RELEASE`: a delayed one could
                // drop a lock that this attempt retakes.
                for outcome in context.ask_each(&RELEASE, id, &shards[next..end]).await {
                    outcome.map_err(|refusal| failure_of_vote(context, refusal))?;
                }
                self.holding.truncate(next);
                let granted = self.await_turn(context, id, shards[at], has_waited).await?;
                (latest, has_waited) = (latest.max(Some(granted)), true);
            }
        }
        Ok(latest)
    }

    /// Waits in the lock queue of `shard`, and meanwhile renews the transaction's locks on the other shards. Returns the shard's time.
    async fn await_turn<H: TransactionHost>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        shard: ShardId,
        mut has_waited: bool,
    ) -> Result<Timestamp, Failure> {
        let _timer = context.host.time_lock_wait();
        loop {
            if std::mem::replace(&mut has_waited, true) {
                let renewed = context.ask_each(&RENEW, id, &self.holding).await;
                for vote in renewed.into_iter().flatten() {
                    self.accept(context, vote)?;
                }
            }
            if let Some(now) = context.poll_locks(shard, id, true).await? {
                return Ok(now);
            }
        }
    }

    fn accept<H: TransactionHost>(
        &mut self,
        context: &Context<'_, H>,
        vote: Outcome,
    ) -> Result<(Timestamp, Vec<Reply<'static>>), Failure> {
        match vote {
            Outcome::Yes(time, replies) => Ok((time, replies)),
            other => Err(self.failure(context, other)),
        }
    }

    /// Records a negative vote, and converts it to a failure.
    fn failure<H: TransactionHost>(&mut self, context: &Context<'_, H>, vote: Outcome) -> Failure {
        match vote {
            Outcome::Conflict => {}
            Outcome::Stale(epoch) => context.host.batcher().epoch.update(|it| it.max(epoch)),
            Outcome::Expired => self.has_expired = true,
            Outcome::Expiring => self.read_mode = Mode::Exclusive,
            Outcome::Watched => return Failure::Watched,
            Outcome::Halted(halt) => return Failure::Halted(halt),
            refusal => return Failure::Error(refusal.reply()),
        }
        Failure::Conflict
    }

    /// Builds the request of `command` (`VALIDATE`, `PREPARE` or `DECIDE`) for `shard`. Its argument is a [`Proposal`]: the transaction's
    /// id, times and timeout, the participants in `others`, and that shard's part of the commands.
    fn proposal<H>(
        &self,
        context: &Context<'_, H>,
        (command, id): (&engine::Command, TransactionId),
        split: &SplitRequest,
        (shard, others): (ShardId, &[ShardId]),
    ) -> Result<Commands, Failure> {
        let work: &Work = &split.work[&shard];
        if work.size_bytes() > KEYS_MAX && work.claim().key_count() > KEYS_MAX {
            return Err(Failure::Error(TOO_MANY_KEYS));
        }
        let terms = Terms {
            id,
            timeout_ms: self.timeout_ms,
            time: split.time,
            until: split.until,
            expires_at: split.expires_at,
            has_locks: self.claims.contains_key(&shard),
        };
        let mut proposal = Proposal::encode(terms, others, work);
        proposal.extend(cross::belief(&split.slots, shard));
        let mut request = context.request(command, &proposal);
        split.confirm_by(shard, &mut request);
        Ok(request)
    }

    /// Sends [`VALIDATE`] to all participants, or [`PREPARE`] to all but the home.
    async fn vote<H: TransactionHost>(
        &mut self,
        context: &mut Context<'_, H>,
        command: &engine::Command,
        id: TransactionId,
        split: &mut SplitRequest,
    ) -> Result<(), Failure> {
        let prepares = command.id == PREPARE.id;
        let mut requests = Vec::new();
        for shard in split
            .work
            .keys()
            .filter(|shard| !prepares || **shard != id.home)
        {
            let request = self.proposal(context, (command, id), split, (*shard, &[]))?;
            requests.push((*shard, request));
        }
        let mut result = Ok(());
        for (shard, vote) in ask_all(context.host, command, requests).await {
            if prepares
                && matches!(vote, Ok(Outcome::Yes(..)) | Err(Refusal::Uncertain))
                && !self.holding.contains(&shard)
            {
                self.holding.push(shard);
            }
            match vote
                .map_err(|refusal| failure_of_vote(context, refusal))
                .and_then(|vote| self.accept(context, vote))
            {
                Ok((time, expiry)) => {
                    split.until = split.until.max(time);
                    if let [Reply::Integer(at)] = expiry[..] {
                        let at = Timestamp::from_millis(at.cast_unsigned());
                        split.expires_at = Some(split.expires_at.map_or(at, |first| first.min(at)));
                    }
                }
                Err(failure) => keep_worse(&mut result, failure),
            }
        }
        result
    }
}

fn is_busy(outcome: &Result<(), Failure>) -> bool {
    matches!(outcome, Err(Failure::Refused(Refusal::Busy)))
}

/// Merges one participant's failure into `result`. A failure that rules out another attempt overrides one that allows it, and is then kept.
fn keep_worse(result: &mut Result<(), Failure>, failure: Failure) {
    if matches!(result, Ok(()) | Err(Failure::Conflict | Failure::Again)) {
        *result = Err(failure);
    }
}

/// The failure to report if the outcome of the commit is unknown. A transaction without writes can simply run again.
fn failure_of_lost_reply(split: &SplitRequest) -> Failure {
    match split.has_writes() {
        true => Failure::Refused(Refusal::Uncertain),
        false => Failure::Conflict,
    }
}

/// Converts the refusal of a request for a vote or a lock. If the answer was lost with its leader, another attempt may follow, unless the
/// client has disconnected: it may have resent its writes by now.
fn failure_of_vote<H>(context: &Context<'_, H>, refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Uncertain if context.client().hang_up.is_set() => {
            Failure::Refused(Refusal::Unreachable)
        }
        Refusal::Uncertain => Failure::Conflict,
        refusal => refusal.into(),
    }
}
