//! Reads an index on all shards at one moment, usually without a lock.
//!
//! 1. If scores are needed, the shards' term statistics are summed.
//! 2. Each shard finds its best hits, and the coordinator merges them. All shards must judge expiry by the same time, the latest among
//!    them. A shard is therefore asked again if one of its documents expires between its own time and that one.
//! 3. Each shard waits for the transactions that are prepared there (it has voted, but not run them yet), and checks that no change since
//!    step 2 has affected the merged result. It then returns the fields of its documents in that result.
//!
//! If all shards confirm, and own the same slots as before, the result was true at the end of step 2. A write that a client could see by
//! then was applied or prepared on each of its shards, so step 3 has found it. After repeated conflicts, the same steps run under the locks
//! of a [`Cut`], which pause all writes. A single shard answers in one step.

use std::time::Duration;

use base::layout::{Layout, Plain};
use base::{Db, ShardId, Timestamp};
use engine::Reply;
use engine::cross::mark::{MARK, Mark};
use engine::cross::{Halt, protocol};
use engine::searching::{
    ANSWER_BYTES, Answer, Call, Description, NOT_SEARCHED, Question, Request, SEARCH, digest,
};
use keyspace::TransactionId;
use search::index::Statistics;
use shard::{Commands, Refusal};

use super::{Memory, Merged, Outcome, Searcher, Stop, Target, UNKNOWN_INDEX};
use crate::cross::{Cut, TransactionHost, owns_all_slots, shards_of_store, unlocked};
use crate::futures::join_all;
use crate::host::META;
use crate::refusals;

/// A search takes locks after this many conflicts.
const CONFLICTS_MAX: u32 = 3;
/// How long a search waits for an index that is being built, and for slots that are moving.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between attempts doubles from the first value to the second.
const PAUSES: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(100)];
/// The longest time that a search holds its locks, because all writes wait for them.
const LOCKS_MAX: Duration = Duration::from_secs(2);

const TOO_SLOW: Reply<'static> = refusals::text(
    "TRYAGAIN writes keep changing the result, and the query takes too long to pause them; make it more selective",
);

/// Why an attempt has no result.
enum Retry {
    /// A write has interfered.
    Conflict,
    /// An index or a slot is not ready yet. This is the reply after the timeout.
    Wait(Reply<'static>),
    /// The answers do not fit into memory now.
    Memory,
    Stop(Stop),
}

impl<T: Into<Stop>> From<T> for Retry {
    fn from(stop: T) -> Retry {
        Retry::Stop(stop.into())
    }
}

/// A shard's answer, and its state at that moment.
type Answered = (Mark, Answer);

/// One attempt of a call.
struct Attempt<'a, H> {
    host: &'a H,
    memory: &'a Memory,
    definition: u64,
    args: &'a [&'a [u8]],
    shards: Vec<ShardId>,
    is_locked: bool,
    /// Whether short requests are known to run out of steps.
    is_long: bool,
    /// The time by which all shards judge expiry, once it is known.
    time: Option<Timestamp>,
}

impl<H: TransactionHost> Searcher<'_, H> {
    fn attempt_of<'a>(&'a self, target: &Target, args: &'a [&'a [u8]]) -> Attempt<'a, H> {
        self.memory.reset();
        Attempt {
            host: self.host,
            memory: &self.memory,
            definition: digest(&target.name, &target.definition),
            args,
            shards: shards_of_store(self.host),
            is_locked: false,
            is_long: self.head_start.is_long,
            time: None,
        }
    }

    /// Each shard's description of the index. The shards are not read at one moment.
    pub(super) async fn describe(
        &self,
        target: &Target,
        args: &[&[u8]],
    ) -> Outcome<Vec<Description>> {
        let mut waits = Waits::new(self.host);
        loop {
            match self
                .attempt_of(target, args)
                .ask_all(|_| Question::Describe)
                .await
            {
                Ok(all) => {
                    let described = all.into_iter().filter_map(|(_, it)| match it {
                        Answer::Description(description) => Some(description),
                        _ => None,
                    });
                    return Ok(described.collect());
                }
                Err(retry) => waits.after(retry).await?,
            }
        }
    }

    /// For a search in `MULTI`: registers the call at the shards' leaders under `id`, with the current term statistics, so that the
    /// transaction can run it.
    pub(super) async fn queue(
        &self,
        target: &Target,
        call: &Call,
        args: &[&[u8]],
        id: u64,
    ) -> Outcome<()> {
        let mut waits = Waits::new(self.host);
        let queue = async |attempt: Attempt<'_, H>| {
            let statistics = attempt.statistics(call).await?;
            attempt
                .ask_all(|_| Question::Queue(id, statistics.clone()))
                .await
        };
        while let Err(retry) = queue(self.attempt_of(target, args)).await {
            waits.after(retry).await?;
        }
        Ok(())
    }

    /// The result of a call that a transaction has run on these shards.
    pub(super) async fn collect(
        &self,
        target: &Target,
        call: &Call,
        args: &[&[u8]],
        (id, shards): (u64, Vec<ShardId>),
    ) -> Outcome<Merged> {
        let (attempt, mut parts) = (self.attempt_of(target, args), Vec::new());
        let each = (shards.iter()).map(|it| attempt.ask(*it, Question::Collect(id)));
        for outcome in join_all(each).await {
            match outcome {
                Ok((_, Answer::Found(_, found))) => parts.push(found),
                Err(Retry::Stop(stop)) => return Err(stop),
                _ => return Err(Stop::Reply(NOT_SEARCHED)),
            }
        }
        Ok(Merged::new(call, parts)?.0)
    }

    /// The result of a call, with the fields that it wants.
    pub(super) async fn find(
        &mut self,
        target: &Target,
        call: &Call,
        args: &[&[u8]],
    ) -> Outcome<Merged> {
        let (host, mut waits, mut conflicts) = (self.host, Waits::new(self.host), 0);
        let mut cut = Cut::locking(host, self.rng.draw(), LOCKS_MAX);
        loop {
            let mut attempt = self.attempt_of(target, args);
            attempt.is_locked = conflicts >= CONFLICTS_MAX;
            if attempt.is_locked {
                cut.begin(host).await?;
                attempt.shards = cut.shards().to_vec();
            }
            let began = host.monotonic();
            let mut outcome = attempt.find(call).await;
            if attempt.is_locked && !cut.end(host).await? {
                outcome = outcome.and(Err(Retry::Conflict));
            }
            match outcome {
                Ok(found) => return Ok(found),
                Err(Retry::Memory) => self.memory.wait(host).await.map_err(Stop::Reply)?,
                Err(Retry::Conflict) if host.monotonic() < began + LOCKS_MAX => conflicts += 1,
                // This attempt took longer than `LOCKS_MAX`, so locks would expire before the search ends. Keep trying without them.
                Err(Retry::Conflict) => {
                    conflicts = 0;
                    waits.after(Retry::Wait(TOO_SLOW)).await?;
                }
                Err(retry) => {
                    conflicts = conflicts.min(CONFLICTS_MAX - 1);
                    waits.after(retry).await?;
                }
            }
        }
    }
}

/// The pauses between the attempts of a call.
struct Waits<'w, H> {
    host: &'w H,
    until: Duration,
    pause: Duration,
}

impl<'w, H: TransactionHost> Waits<'w, H> {
    fn new(host: &'w H) -> Waits<'w, H> {
        Waits {
            host,
            until: host.monotonic() + TIMEOUT,
            pause: PAUSES[0],
        }
    }

    async fn after(&mut self, retry: Retry) -> Outcome<()> {
        let refusal = match retry {
            Retry::Stop(stop) => return Err(stop),
            Retry::Wait(refusal) => refusal,
            Retry::Conflict | Retry::Memory => refusals::reply(Refusal::Busy),
        };
        if self.host.monotonic() >= self.until {
            return Err(Stop::Reply(refusal));
        }
        self.host.sleep(self.pause).await;
        self.pause = PAUSES[1].min(2 * self.pause);
        Ok(())
    }
}

impl<H: TransactionHost> Attempt<'_, H> {
    async fn statistics(&self, call: &Call) -> Result<Statistics, Retry> {
        let (selection, mut statistics) = (call.selection(Timestamp::ZERO), Statistics::default());
        if selection.is_some_and(|it| it.needs_statistics()) {
            for (_, answer) in self.ask_all(|_| Question::Statistics).await? {
                if let Answer::Statistics(part) = answer {
                    statistics.add(part);
                }
            }
        }
        Ok(statistics)
    }

    async fn find(&mut self, call: &Call) -> Result<Merged, Retry> {
        if let [_] = self.shards[..] {
            return match self.ask_all(|_| Question::Whole).await?.pop() {
                Some((_, Answer::Found(_, found))) => Ok(Merged::whole(call, found)?),
                _ => Err(Refusal::Busy.into()),
            };
        }
        let statistics = self.statistics(call).await?;
        let (mut before, mut parts) = (Vec::new(), Vec::new());
        for answered in self.ask_all(|_| Question::Find(statistics.clone())).await? {
            let (mark, Answer::Found(token, found)) = answered else {
                return Err(Refusal::Busy.into());
            };
            before.push((token, mark.slots));
            parts.push(found);
        }
        let time = before.iter().map(|it| it.0.time).max();
        self.time = time;
        let behind = (before.iter().enumerate())
            .filter(|(_, it)| it.0.next_expiry.is_some_and(|at| Some(at) <= time));
        let again = |at: usize| self.ask(self.shards[at], Question::Find(statistics.clone()));
        for (at, answered) in join_all(behind.map(async |(at, _)| (at, again(at).await))).await {
            // Keep the token from the shard's first answer. It identifies the state of the index at that moment, so step 3 checks all
            // changes since then.
            let (_, Answer::Found(_, found)) = answered? else {
                return Err(Refusal::Busy.into());
            };
            parts[at] = found;
        }
        let (mut merged, cutoff) = Merged::new(call, parts)?;
        let found = &mut merged.found;
        // For each shard, the positions of the hits whose fields it returns.
        let mut wanted = vec![Vec::new(); self.shards.len()];
        if let (Call::Search(search), Some(_)) = (call, call.projection()) {
            for (position, hit) in found.hits.iter().enumerate().skip(search.offset) {
                let mut owners = self.shards.iter().zip(&before);
                let owner = owners.position(|(shard, it)| it.1.owner_of_key(&hit.key) == *shard);
                wanted[owner.ok_or(Retry::Conflict)?].push(position);
            }
        }
        let check = |at: usize| Question::Check {
            token: before[at].0,
            is_locked: self.is_locked,
            statistics: statistics.clone(),
            cutoff: cutoff.clone(),
            keys: Vec::from_iter(wanted[at].iter().map(|it| found.hits[*it].key.clone())),
        };
        let checked = self.ask_all(check).await?;
        for (((mark, answer), before), wanted) in checked.into_iter().zip(&before).zip(wanted) {
            let (Answer::Contents(contents), true) = (answer, mark.slots == before.1) else {
                return Err(Retry::Conflict);
            };
            for (position, fields) in wanted.into_iter().zip(contents) {
                found.hits[position].fields = fields;
            }
        }
        Ok(merged)
    }

    /// Asks all shards. `question` gets an index into `shards`, and the answers are in that order.
    async fn ask_all(&self, question: impl Fn(usize) -> Question) -> Result<Vec<Answered>, Retry> {
        let shards = self.shards.iter().enumerate();
        let each = shards.map(async |(at, shard)| (at, self.ask(*shard, question(at)).await));
        let mut outcomes = join_all(each).await;
        // Sorting puts shard 0's error first. If shard 0 has dropped the index, that ends the call, which would otherwise wait for another
        // shard to build it.
        outcomes.sort_by_key(|(at, _)| *at);
        let all: Result<Vec<Answered>, Retry> = outcomes.into_iter().map(|it| it.1).collect();
        let moving = || Retry::Wait(refusals::reply(Refusal::Busy));
        // A shard may have been removed.
        if all.is_err() && shards_of_store(self.host) != self.shards {
            return Err(moving());
        }
        let all = all?;
        if !owns_all_slots(&self.shards, all.iter().map(|it| &it.0)) {
            all.iter().for_each(|it| self.host.adopt_slots(&it.0.slots));
            return Err(moving());
        }
        Ok(all)
    }

    async fn ask(&self, shard: ShardId, question: Question) -> Result<Answered, Retry> {
        let is_last = matches!(question, Question::Whole | Question::Check { .. });
        // The answer to `Collect` may be large, and cannot be computed again. So it is requested at once as a background job (`is_long`),
        // and kept even if memory is short.
        let is_collected = matches!(question, Question::Collect(_));
        let mut request = Request {
            reads_numerals: true,
            is_long: is_collected || self.is_long,
            definition: self.definition,
            limit_bytes: ANSWER_BYTES.min(2 * ANSWER_BYTES / self.shards.len()) as u64,
            time: self.time,
            question,
        };
        let nobody = protocol::ids_argument([TransactionId {
            nonce: 0,
            home: META,
            epoch: 0,
        }]);
        loop {
            let encoded = Plain::encode(&request);
            let args = [&[SEARCH.spec.name.as_bytes(), &encoded], self.args].concat();
            let add = |commands: &mut Commands| {
                commands.push(&MARK, Db::default(), &[MARK.spec.name.as_bytes(), &nobody]);
                commands.push(&SEARCH, Db::default(), &args);
            };
            let mut replies = if is_last {
                unlocked::read(self.host, shard, &[], add).await?
            } else {
                let mut commands = Commands::default();
                add(&mut commands);
                self.host.submit(shard, commands).await.outcome?
            };
            if Halt::split_off(&mut replies).is_some() {
                return Err(Retry::Wait(refusals::reply(Refusal::Busy)));
            }
            if let Some(error) = replies.iter().find(|it| it.is_error()) {
                return Err(Stop::Reply(error.clone()).into());
            }
            let answered = match &replies[..] {
                [mark, Reply::Bulk(answer)] => {
                    Mark::of(mark).zip(Plain::decode(answer, "answer").ok())
                }
                _ => None,
            };
            return match answered.ok_or(Refusal::Busy)? {
                (_, Answer::Long) if !request.is_long => {
                    request.is_long = true;
                    continue;
                }
                (_, Answer::OtherDefinition) if shard == META => {
                    Err(Stop::Unless(UNKNOWN_INDEX).into())
                }
                (_, Answer::OtherDefinition) => Err(not_ready(shard, 0, false)),
                (
                    _,
                    Answer::NotReady {
                        permille,
                        lacks_memory,
                    },
                ) => Err(not_ready(shard, permille, lacks_memory)),
                (_, answer)
                    if !self.memory.add(self.host, answer.memory_bytes()) && !is_collected =>
                {
                    Err(Retry::Memory)
                }
                answered => Ok(answered),
            };
        }
    }
}

fn not_ready(shard: ShardId, permille: u16, lacks_memory: bool) -> Retry {
    let (shard, percent) = (shard.0, permille / 10);
    match lacks_memory && permille < 1000 {
        true => Retry::Stop(Stop::Reply(Reply::error(format_args!(
            "OOM the leader of shard {shard} has built {percent} % of the index, and has no memory for the rest; add memory, delete keys or drop an index"
        )))),
        false => Retry::Wait(Reply::error(format_args!(
            "TRYAGAIN the index is still being built ({percent} % on shard {shard}); FT.INFO shows its progress"
        ))),
    }
}
