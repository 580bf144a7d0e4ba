//! Commits a transaction across shards.
//!
//! As a rule, the first attempt is optimistic: it waits for no lock. After a conflict, the transaction queues for the locks that its earlier
//! attempts needed, and then runs again. It never waits at one shard while it is queued at a higher one, so there is no deadlock.

mod draining;
mod home;
mod locked_reads;
mod votes;

use std::collections::BTreeMap;
use std::time::Duration;

use base::spare::WAIT;
use base::{Feature, ShardId, SlotMap, Timestamp};
use commands::cross::protocol::{self, LOCK, PREPARE, Proposal, RELEASE, RENEW, Terms, VALIDATE};
use commands::cross::{self, Halt, Outcome, Work};
use commands::transaction::{self, EXEC};
use commands::{Reply, ScriptEvent};
use keyspace::{Claim, Mode, TransactionId};
use shard::{Commands, Confirmation, Refusal};

use super::plan::{Failure, Plan, has};
use super::{Call, Context, ask_all, send_all};
use crate::{Event, Host, libraries, refusals};

/// After this many attempts, the client gets `TRYAGAIN`.
pub(super) const ATTEMPTS_MAX: u32 = 32;
/// How long locks outlive a dead coordinator. The time doubles when it has ended an attempt of a live one.
pub(super) const TIMEOUT_MS: u64 = 1500;
const TIMEOUT_MS_MAX: u64 = 48_000;
/// The most time that a long speculation adds to the timeouts of its commit.
const ALLOWANCE_MAX: Duration = Duration::from_secs(10);
/// A batch or an attempt that takes longer is slow.
pub(super) const SLOW: Duration = Duration::from_millis(100);
/// The longest time for which reads begin by taking locks after a slow one has met a conflict.
const LOCKED_READS_MAX: Duration = Duration::from_secs(30);
/// The longest pause between the attempts of a read that can take no locks. All of them outlast [`TIMEOUT_MS`].
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The pause between the attempts of a transaction whose copies do not fit into the spare memory.
const MEMORY_PAUSE: Duration = Duration::from_millis(250);
/// How many of a command's [waits](super::WAITS_MAX) a transaction of several clients may take.
pub(super) const SHARED_WAITS: u32 = 2;
/// So many shards are asked for their locks at once.
const WINDOW: usize = 32;
/// The most keys that a transaction locks on one shard.
const KEYS_MAX: usize = 1 << 20;

const TOO_MANY_KEYS: Reply<'static> = refusals::text(
    "ERR the transaction locks more than 1048576 keys of one shard; nothing was written; split it up",
);

/// Runs one command, or the commands of an EXEC. One that `queues` has lost against other clients already, and makes no optimistic
/// attempt. One that `yields` ends with [`Refusal::Busy`] in place of a further attempt, once the arbiter is faster than this node.
pub(super) async fn run<H: Host>(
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
    // Locks take log entries. A read that a full disk refuses them pauses between optimistic attempts instead.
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
        // Slow reads hold up the entries of their shards, also those of the transactions that they lose against.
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
                // A client that has hung up may have sent its writes again.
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

/// Tries a stretch of a pipeline as one transaction, once. Unless `queue_waits` is 0, it queues for the locks on the keys that it names,
/// but only for that many [waits](super::WAITS_MAX): others may wait for those that it has.
pub(super) async fn run_stretch<H: Host>(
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

/// Tries one command of each of several clients as one transaction, once, like a stretch that queues. `body` picks those of the `calls`
/// that run once it has the locks of all.
pub(super) async fn run_shared<'b, H: Host>(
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
    /// If each has a client of its own: its [`Host::traced_client`].
    pub(super) sharers: &'b [Option<usize>],
}

impl<'b> Body<'b> {
    fn of(calls: &'b [Call<'b>]) -> Body<'b> {
        Body {
            calls,
            sharers: &[],
        }
    }

    fn trace(&self, host: &impl Host, id: TransactionId) {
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
    /// Its commands are those of several clients, such as [blocked ones](super::contenders), for whom nothing is done once they have hung up.
    is_shared: bool,
    /// The next attempt ends instead of queueing; see [`draining`].
    gives_way: bool,
    /// The locks that earlier attempts needed.
    claims: BTreeMap<ShardId, Claim>,
    /// The epoch of the slot map by which they are grouped.
    routed_at: u64,
    timeout_ms: u64,
    /// A shard has reported that the current attempt lost its locks. Several may do so.
    has_expired: bool,
    /// A node had no spare memory for the copies of the last attempt.
    lacks_memory: bool,
    /// How later attempts lock the keys that are only read; see [`Terms::expires_at`].
    read_mode: Mode,
    /// The shards on which the current attempt may hold locks.
    holding: Vec<ShardId>,
    /// A shard still writes format 2, so a home decides.
    has_older_shard: bool,
    /// The least time to wait for the votes of shards that have leaders; it grows when one has been slower.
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

    /// The last check before the decision.
    fn confirm<H>(&self, context: &Context<'_, H>) -> Result<(), Failure> {
        match self.is_shared && context.client().hang_up.is_set() {
            true => Err(Failure::Again),
            false => Ok(()),
        }
    }

    fn all_vote<H>(&self, context: &Context<'_, H>) -> bool {
        !self.has_older_shard && has(context, Feature::BatchCommit)
    }

    /// `body` is called once the attempt has its locks.
    pub(super) async fn attempt<'b, H: Host>(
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
        // No decision was asked for, or it was a definite no.
        let holding = std::mem::take(&mut self.holding);
        context.tell(&RELEASE, id, &holding).await;
        match outcome {
            Err(Failure::Halted(Halt::Again)) if self.all_vote(context) => {
                self.has_older_shard = true;
                Err(Failure::Again)
            }
            Err(Failure::Halted(halt)) => {
                // A participant may only know that the home has been emptied.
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

    async fn commit<'b, H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        id: &mut TransactionId,
        body: impl FnOnce() -> Body<'b>,
    ) -> Result<Vec<Reply<'static>>, Failure> {
        // It must not hold the locks of one shard while it waits for another's leader.
        if self.claims.len() > 1 && self.all_vote(context) {
            let leaderless = self.claims.keys().filter(|it| !context.host.is_led(**it));
            leaderless.for_each(|it| context.host.batcher().writes.silence.set(*it, true));
        }
        votes::await_silent(context, self.claims.keys().copied()).await?;
        let locked_at = self.lock(context, *id).await?;
        // Slots may have moved while it waited, and none can while it holds whole shards.
        let has_all = |claim: &Claim| claim.covers(None, Mode::Shared);
        if context.slots.epoch() > 0 && self.claims.values().any(has_all) {
            context.survey(self.claims.keys().copied()).await;
        }
        let mut plan = Plan::new(id.nonce, self.watched, &context.slots, locked_at);
        plan.hold(context.host, *id, &self.holding);
        if has(context, Feature::SharedConfirmations) {
            plan.confirmation_of_steps = Confirmation::Later;
        }
        let (body, start) = (body(), context.host.monotonic());
        if self.is_shared && body.calls.is_empty() {
            return Err(Failure::Again);
        }
        let built = plan.build(context, body.calls).await;
        self.lacks_memory = is_busy(&built);
        // A read of all keys needs these locks anyway. Without them, each batch of a move would send it back to its start.
        let mut claims = plan.work.values().map(|it| it.claim_with(Mode::Shared));
        if matches!(built, Err(Failure::Halted(_))) && claims.any(|it| has_all(&it)) {
            let mode = body.calls.iter().map(Call::mode).max();
            for shard in (0..plan.slots.shards()).map(ShardId) {
                let claim = self.claims.entry(shard).or_default();
                claim.add(None, mode.unwrap_or(Mode::Shared));
            }
        }
        plan.confirm_failure(context, built).await?;
        // Its votes take long too, and waiting for them is cheaper than speculating again.
        if plan.is_long() || plan.is_large() {
            let allowance = ALLOWANCE_MAX.min(context.host.monotonic().saturating_sub(start));
            self.vote_timeout = self.vote_timeout.max(allowance);
            self.timeout_ms = (self.timeout_ms).max(TIMEOUT_MS + allowance.as_millis() as u64);
        }
        let only_reads = !plan.has_writes() && locked_at.is_none();
        // Speculation has fixed the time, so all commands need their keys validated for it.
        if only_reads || plan.time.is_some() {
            let evaluated = plan.evaluate(context).await;
            self.lacks_memory = is_busy(&evaluated);
            plan.confirm_failure(context, evaluated).await?;
        }
        let _reserved =
            (plan.reserve(context.host, 0)).inspect_err(|_| self.lacks_memory = true)?;
        for shard in self.claims.keys() {
            plan.work.entry(*shard).or_default();
        }
        if locked_at.is_none() {
            id.home = plan.work.keys().next_back().copied().unwrap_or(id.home);
        }
        if plan.has_writes() {
            body.trace(context.host, *id);
        }
        let is_valid = only_reads && plan.is_valid() && self.watched.is_empty();
        let gets_proposal = |shard: &ShardId| !is_valid && plan.work.contains_key(shard);
        plan.confirm_unless(context, gets_proposal).await?;
        let voted = match only_reads {
            true if is_valid => Ok(()),
            true => self.vote(context, &VALIDATE, *id, &mut plan).await,
            false if plan.work.len() > 1 && self.all_vote(context) => {
                match !plan.has_writes() && self.holds_all(&plan) {
                    true => self.read_and_release(context, *id, &mut plan).await,
                    false => self.commit_by_votes(context, *id, &mut plan).await,
                }
            }
            false => self.commit_at_home(context, *id, &mut plan).await,
        };
        if let Err(Failure::Conflict) = voted {
            // Its keys differ from attempt to attempt, so only whole shards let it finish.
            self.claim(
                &plan,
                locked_at.is_some() && plan.is_long() && !self.is_shared,
            );
        }
        voted?;
        if !plan.trace.is_empty()
            && let Some(observer) = &context.client().caller.scripts
        {
            observer.report(ScriptEvent::Committed(&plan.trace));
        }
        for shard in plan.work.keys() {
            context.host.batcher().note_answer(*shard, false);
        }
        let (commands, shards) = (body.calls.len(), plan.work.len());
        context.host.note(Event::Completed { commands, shards });
        if plan.changes_libraries && !libraries::spread(context.host).await {
            return Err(Failure::Refused(Refusal::Uncertain));
        }
        plan.into_replies()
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
        // It would be refused for so many.
        self.claims.retain(|_, it| it.key_count() <= KEYS_MAX);
    }

    /// Has later attempts lock the keys of this plan, or their whole shards.
    fn claim(&mut self, plan: &Plan, whole_shards: bool) {
        let mode = match plan.has_writes() {
            true => Mode::Exclusive,
            false => self.read_mode,
        };
        for (shard, work) in &plan.work {
            let claim = self.claims.entry(*shard).or_default();
            claim.extend(&work.claim_with(self.read_mode));
            if whole_shards {
                claim.add(None, mode);
            }
        }
    }

    /// Queues for the known locks. Returns a time after it got all of them.
    async fn lock<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
    ) -> Result<Option<Timestamp>, Failure> {
        let shards: Vec<ShardId> = self.claims.keys().copied().collect();
        let (mut next, mut latest, mut has_waited) = (0, None, false);
        while next < shards.len() {
            // Most competitors meet at the first shard, so the other locks tend to be free after that one.
            let end = shards.len().min(if next == 0 { 1 } else { next + WINDOW });
            self.holding = shards[..end].to_vec();
            let mut bytes = 0;
            let requests = Vec::from_iter(shards[next..end].iter().map(|shard| {
                let mut argument =
                    protocol::lock_argument(id, self.timeout_ms, &self.claims[shard]);
                argument.extend(self.all_vote(context).then_some(1));
                bytes += argument.len();
                (*shard, context.request(&LOCK, &argument))
            }));
            let (answers, timely) = match next > 0 && self.all_vote(context) {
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
                // The attempt ends unless all are confirmed: a late release would drop a lock that it has taken again.
                for outcome in context.tell(&RELEASE, id, &shards[next..end]).await {
                    outcome.map_err(|refusal| failure_of_vote(context, refusal))?;
                }
                self.holding.truncate(next);
                let granted = self.await_turn(context, id, shards[at], has_waited).await?;
                (latest, has_waited) = (latest.max(Some(granted)), true);
            }
        }
        Ok(latest)
    }

    /// Waits in the queue of a shard and keeps its other locks alive. Returns the shard's time.
    async fn await_turn<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        id: TransactionId,
        shard: ShardId,
        mut has_waited: bool,
    ) -> Result<Timestamp, Failure> {
        let _timer = context.host.time_lock_wait();
        loop {
            if std::mem::replace(&mut has_waited, true) {
                let renewed = context.tell(&RENEW, id, &self.holding).await;
                for vote in renewed.into_iter().flatten() {
                    self.accept(context, vote)?;
                }
            }
            if let Some(now) = context.poll_locks(shard, id, true).await? {
                return Ok(now);
            }
        }
    }

    fn accept<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        vote: Outcome,
    ) -> Result<(Timestamp, Vec<Reply<'static>>), Failure> {
        match vote {
            Outcome::Yes(time, replies) => Ok((time, replies)),
            other => Err(self.failure(context, other)),
        }
    }

    /// Takes note of a vote that is no yes.
    fn failure<H: Host>(&mut self, context: &Context<'_, H>, vote: Outcome) -> Failure {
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

    /// A request of that command with the [`Proposal`] for a shard.
    fn proposal<H>(
        &self,
        context: &Context<'_, H>,
        (command, id): (&commands::Command, TransactionId),
        plan: &Plan,
        (shard, others): (ShardId, &[ShardId]),
    ) -> Result<Commands, Failure> {
        let work: &Work = &plan.work[&shard];
        if work.size_bytes() > KEYS_MAX && work.claim().key_count() > KEYS_MAX {
            return Err(Failure::Error(TOO_MANY_KEYS));
        }
        let terms = Terms {
            id,
            timeout_ms: self.timeout_ms,
            time: plan.time,
            until: plan.until,
            expires_at: plan.expires_at,
            has_locks: self.claims.contains_key(&shard),
        };
        let mut proposal = Proposal::encode(terms, others, work);
        proposal.extend(cross::belief(&plan.slots, shard));
        let mut request = context.request(command, &proposal);
        plan.confirm_by(shard, &mut request);
        Ok(request)
    }

    /// Sends [`VALIDATE`] to all participants, or [`PREPARE`] to all but the home.
    async fn vote<H: Host>(
        &mut self,
        context: &mut Context<'_, H>,
        command: &commands::Command,
        id: TransactionId,
        plan: &mut Plan,
    ) -> Result<(), Failure> {
        let prepares = command.id == PREPARE.id;
        let mut requests = Vec::new();
        for shard in plan
            .work
            .keys()
            .filter(|shard| !prepares || **shard != id.home)
        {
            let request = self.proposal(context, (command, id), plan, (*shard, &[]))?;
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
                    plan.until = plan.until.max(time);
                    if let [Reply::Integer(at)] = expiry[..] {
                        let at = Timestamp::from_millis(at.cast_unsigned());
                        plan.expires_at = Some(plan.expires_at.map_or(at, |first| first.min(at)));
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

/// Adds the failure of another participant. The first one that rules out a further attempt counts.
fn keep_worse(result: &mut Result<(), Failure>, failure: Failure) {
    if matches!(result, Ok(()) | Err(Failure::Conflict | Failure::Again)) {
        *result = Err(failure);
    }
}

/// A transaction without writes can run again, whether it has committed or not.
fn failure_of_lost_reply(plan: &Plan) -> Failure {
    match plan.has_writes() {
        true => Failure::Refused(Refusal::Uncertain),
        false => Failure::Conflict,
    }
}

/// A vote that was lost with its leader can be asked for again in another attempt, unless the client has hung up: it may have
/// sent its writes again by now.
fn failure_of_vote<H>(context: &Context<'_, H>, refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Uncertain if context.client().hang_up.is_set() => {
            Failure::Refused(Refusal::Unreachable)
        }
        Refusal::Uncertain => Failure::Conflict,
        refusal => refusal.into(),
    }
}
