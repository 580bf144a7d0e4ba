//! The cluster gives the replies and ends in the state of one keyspace that runs the same requests one at a time.
//!
//! 1. The logs give the order and the time of the requests that wrote (`order`): a request takes effect when its entry, or the
//!    decision of its transaction, is first applied anywhere. The logs contribute nothing else.
//! 2. The `model` runs these requests as their clients sent them. Its replies must be theirs.
//! 3. Any other request must get its reply from the model, without changing it, at one point between its start and its end, in
//!    the order of its pipeline, and at one time that some clock may have shown.
//! 4. SCAN, DBSIZE and RANDOMKEY promise less: they see the keys that exist throughout, and no key that never exists meanwhile.
//! 5. A write runs at a time that some clock showed, and not before the last write of its keys, unless their time was set back in between.
//!    EXEC fails if and only if a watched key has changed.

mod corrected;
mod model;
mod order;
mod replies;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use base::{Db, Timestamp};
use engine::blocking::{Wait, found_nothing};
use engine::{Reply, by_name};

use self::corrected::Corrected;
pub(crate) use self::model::Model;
use self::model::{Content, Key, KeyState};
pub use self::order::Proposals;
use self::order::{Step, Swept};
use self::replies::{Time, Value};
use super::replay::Replayed;
use super::{Invariant, Violation, violated};
use crate::clock::EPOCH_MILLIS;
use crate::op::Failure;
use crate::table::{Record, Request, TIME_WENT_BACK, scan_page};

/// What the clients of the [workload](crate::table) did.
pub struct Observed<'o> {
    /// Their sessions.
    pub records: &'o [Record],
    /// The transactions of their requests.
    pub proposals: &'o Proposals,
    /// How far a shard's time may be from the true time, in ms.
    pub clock_errors: RangeInclusive<i64>,
    /// From then on, all shards serve.
    pub quiet_since: Duration,
    /// Whether slots have moved.
    pub has_moves: bool,
}

/// A session while the model runs.
struct Cursor<'r> {
    record: &'r Record,
    db: Db,
    replies: Vec<Option<&'r Reply<'static>>>,
    /// The number of steps that are still to come for each request, and the position of the last one that has run.
    steps: Vec<(usize, Option<usize>)>,
    /// The first request whose reply is not explained yet.
    next: usize,
    /// The model's last reply to it.
    expected: Option<Value>,
}

struct Oracle<'o> {
    model: Model,
    steps: &'o [Step],
    observed: &'o Observed<'o>,
    /// The keys at the start and after each step so far. A *position* is an index into this.
    states: Vec<BTreeMap<Key, KeyState>>,
    /// The time and the session of each key's last change.
    changed_at: BTreeMap<Key, (Timestamp, usize)>,
    corrected: Corrected<'o>,
    /// The first write that went back in time. Wrong replies are reported before it.
    wrong_time: Option<Violation>,
    /// The position of the first SWAPDB.
    first_swap: Option<usize>,
    /// The requests of item 4, each with its session and its first position.
    whole_reads: Vec<(usize, usize, usize)>,
}

/// Returns the number of requests that wrote.
pub(super) fn check(
    observed: &Observed<'_>,
    replayed: &Replayed,
    hash_seed: u64,
) -> Result<usize, Violation> {
    let mut records: Vec<&Record> = observed.records.iter().collect();
    records.sort_by_key(|record| record.moments[0]);
    let steps = order::steps(&records, observed.proposals, &replayed.executed);
    let steps = steps.or_else(|text| violated(Invariant::Acknowledged, text))?;
    let mut cursors: Vec<Cursor<'_>> = records.into_iter().map(Cursor::new).collect();
    for step in steps.iter().filter(|step| step.corrected.is_none()) {
        cursors[step.session].steps[step.request].0 += 1;
    }
    let steps = order::with_corrections(steps, &replayed.corrections);
    let mut oracle = Oracle {
        model: Model::new(hash_seed),
        steps: &steps,
        observed,
        states: vec![BTreeMap::new()],
        changed_at: BTreeMap::new(),
        corrected: Corrected::new(replayed.corrections.iter().chain(&replayed.guarded_moves)),
        wrong_time: None,
        first_swap: None,
        whole_reads: Vec::new(),
    };
    for step in steps.iter().map(Some).chain([None]) {
        for (session, cursor) in cursors.iter_mut().enumerate() {
            oracle.explain_reads(session, cursor)?;
        }
        match step.map(|step| (step, &step.corrected)) {
            Some((step, Some(Swept::Shard(slots)))) => oracle.correct_time(slots, step.time),
            Some((step, Some(Swept::Keys(names)))) => oracle.expire(names, step.time),
            Some((step, None)) => oracle.run(step, &mut cursors[step.session])?,
            None => {}
        }
    }
    for &(session, request, first) in &oracle.whole_reads {
        oracle.check_whole_read(&cursors[session], request, first)?;
    }
    for cursor in &cursors {
        oracle.check_scan(cursor)?;
        oracle.check_watch(cursor)?;
    }
    compare_states(&oracle.model, replayed)?;
    oracle.wrong_time.map_or(Ok(steps.len()), Err)
}

impl<'r> Cursor<'r> {
    fn new(record: &'r Record) -> Cursor<'r> {
        Cursor {
            record,
            db: Db::new(record.session.db),
            replies: record.replies().0,
            steps: vec![(0, None); record.session.requests.len()],
            next: 0,
            expected: None,
        }
    }

    fn request(&self, number: usize) -> &'r Request {
        &self.record.session.requests[number]
    }

    /// The reply to a request, unless it is missing or an error of the cluster.
    fn answer(&self, number: usize) -> Option<&'r Reply<'static>> {
        self.replies[number].filter(|reply| Failure::of(reply).is_none())
    }

    /// The request, and if it blocks also the same call for each key alone: the key that ends the wait is served by itself.
    fn forms(&self, number: usize) -> Vec<Request> {
        let mut forms = vec![self.request(number).clone()];
        if let Request::Call(call) = self.request(number) {
            let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
            if let Some(wait) = by_name(args[0]).and_then(|command| Wait::of(command, &args)) {
                let calls = args[wait.keys.clone()]
                    .iter()
                    .map(|key| wait.narrowed(&args, key));
                let text =
                    |call: Vec<&[u8]>| String::from_utf8_lossy(&call.join(&b' ')).into_owned();
                forms.extend(calls.map(text).map(Request::Call));
            }
        }
        forms
    }

    /// Whether the answer says that a script is missing, and the session's own request to load it has failed. The model has them all.
    fn lacks_script(&self, answer: &Reply<'_>) -> bool {
        let load = match answer {
            Reply::Error(text) if text.starts_with("NOSCRIPT") => "script load",
            Reply::Error(text) if text.starts_with("ERR Function not found") => "function load",
            _ => return false,
        };
        let mut requests = self.record.session.requests.iter();
        let own =
            requests.position(|it| matches!(it, Request::Call(call) if call.starts_with(load)));
        own.is_some_and(|number| self.answer(number).is_none())
    }

    fn blocks(&self, number: usize) -> bool {
        self.forms(number).len() > 1
    }

    fn fails<T>(&self, invariant: Invariant, number: usize, what: &str) -> Result<T, Violation> {
        let (record, request) = (self.record, self.request(number));
        let reply = self.replies[number].map(Value::plain);
        let (session, called) = (record.number, record.moments[0].1.as_secs_f64());
        let text =
            format!("{request:?} of session {session} at {called:.4} got {reply:?}, but {what}");
        violated(invariant, text)
    }
}

impl Oracle<'_> {
    /// The position when a session began that round, or got the replies to the one before.
    fn position(&self, record: &Record, round: usize) -> usize {
        let progress = record.moments[round].0;
        self.steps.partition_point(|step| step.progress < progress)
    }

    /// What clocks may have shown during that round, which has its replies.
    fn times(&self, record: &Record, round: usize) -> RangeInclusive<Timestamp> {
        let time = |round: usize, error: &i64| {
            let millis = record.moments[round].1.as_millis() as i64;
            Timestamp::from_millis((EPOCH_MILLIS + millis + error).cast_unsigned())
        };
        time(round, self.observed.clock_errors.start())
            ..=time(round + 1, self.observed.clock_errors.end())
    }

    /// The time of the shard with these keys is set back from that one.
    fn correct_time(&mut self, slots: &keyspace::SlotOwnership, from: Timestamp) {
        for key in self.model.keys().keys().filter(|it| slots.is_for(&it.1)) {
            self.model.sweep(key, from);
        }
        self.changed_at.retain(|key, _| !slots.is_for(&key.1));
        self.states.push(self.model.keys());
    }

    /// The keys of these names, and their fields, are removed if they expire by that time.
    fn expire(&mut self, names: &[Vec<u8>], time: Timestamp) {
        for key in self.model.keys().keys().filter(|it| names.contains(&it.1)) {
            self.model.sweep(key, time);
        }
        self.states.push(self.model.keys());
    }

    /// Items 2 and 5.
    fn run(&mut self, step: &Step, cursor: &mut Cursor<'_>) -> Result<(), Violation> {
        let (number, position) = (step.request, self.states.len() - 1);
        let (request, time) = (cursor.request(number), Time::Known(step.time));
        let reply = match &step.take {
            Some(take) => self.model.call(cursor.db, take, step.time),
            None => self.model.run(cursor.db, request, step.time),
        };
        let (expected, keys) = (Value::of(request, &reply, time), self.model.keys());
        if self.wrong_time.is_none() {
            self.wrong_time = self.check_time(step, cursor, &expected, &keys).err();
        }
        if request.commands().concat().contains(&b"swapdb".to_vec()) {
            self.first_swap.get_or_insert(position);
        }
        self.states.push(keys);
        cursor.steps[number] = (cursor.steps[number].0 - 1, Some(position));
        let waits_on = cursor.blocks(number) && found_nothing(&reply);
        let is_last = cursor.steps[number].0 == 0;
        let failure = cursor.replies[number].and_then(Failure::of);
        if !waits_on && (!is_last || failure == Some(Failure::Refused)) {
            let what = "it took effect once more than that allows";
            return cursor.fails(Invariant::Acknowledged, number, what);
        }
        let Some(answer) = cursor.answer(number).filter(|_| is_last) else {
            return Ok(());
        };
        let round = cursor.record.session.round_of(number);
        if position >= self.position(cursor.record, round + 1) && !waits_on {
            return cursor.fails(Invariant::Acknowledged, number, "it took effect later");
        }
        if !self.times(cursor.record, round).contains(&step.time) && !waits_on {
            let what = format!("no clock showed its time, {:?}", step.time);
            return cursor.fails(Invariant::Time, number, &what);
        }
        if cursor.next < number {
            let what = format!(
                "before request {number} wrote, one keyspace gave {:?}",
                cursor.expected
            );
            return cursor.fails(Invariant::Oracle, cursor.next, &what);
        }
        // A client that waits for several shards may be ended by a read.
        if Value::of(request, answer, time) == expected {
            cursor.next = number + 1;
        } else if !waits_on {
            let what = format!("one keyspace gives {expected:?}");
            return cursor.fails(Invariant::Oracle, number, &what);
        }
        Ok(())
    }

    /// Whether a step that has led to these keys ran no earlier than the last writes to them.
    fn check_time(
        &mut self,
        step: &Step,
        cursor: &Cursor<'_>,
        reply: &Value,
        keys: &BTreeMap<Key, KeyState>,
    ) -> Result<(), Violation> {
        let fails = |what: &str| cursor.fails(Invariant::Time, step.request, what);
        let before = self.states.last().expect("there is an initial state");
        // Only hashes store times.
        let words = cursor.request(step.request).commands().concat();
        let named = (before.iter()).filter(|(key, it)| it.is_hash && words.contains(&key.1));
        let stored = named.map(|(key, _)| self.corrected.of_value(&key.1, step.progress));
        let stored = stored.max().unwrap_or_default();
        if reply.has_error(TIME_WENT_BACK) && step.time >= stored {
            return fails("it read a later time from its key");
        }
        for (key, state) in keys {
            let former = before.get(key);
            if former.map(|it| it.version) == Some(state.version) {
                continue;
            }
            if state.is_hash {
                self.corrected.note_copy(&key.1, stored);
            }
            let corrected_from = self.corrected.of_key(&key.1, step.progress);
            let was_in_flight = |time| step.time < corrected_from && time > step.time.with_lead();
            if let Some((time, session)) = self
                .changed_at
                .get(key)
                .filter(|it| it.0 > step.time && !was_in_flight(it.0))
            {
                let (name, own) = (key.1.escape_ascii(), step.time);
                return fails(&format!(
                    "it changed {name} at {own:?}, and session {session} before it at {time:?}"
                ));
            }
            // The model may only have dropped expired fields, which the shard had swept earlier.
            if !former.is_some_and(|it| it.may_expire && it.is_hash) {
                let change = (step.time, cursor.record.number);
                self.changed_at.insert(key.clone(), change);
            }
        }
        Ok(())
    }

    /// Item 3, for the next requests of a session at the current position.
    fn explain_reads(&mut self, session: usize, cursor: &mut Cursor<'_>) -> Result<(), Violation> {
        let (record, position) = (cursor.record, self.states.len() - 1);
        while cursor.next < cursor.replies.len() {
            let (number, request) = (cursor.next, cursor.request(cursor.next));
            let round = record.session.round_of(number);
            match cursor.answer(number) {
                None => {}
                Some(_)
                    if cursor.steps[number].0 > 0 || position < self.position(record, round) =>
                {
                    break;
                }
                Some(Reply::NullArray) if round == 1 => {}
                Some(answer) if cursor.lacks_script(answer) => {}
                // Its timeout may have passed while the shard had no leader.
                Some(Reply::NullArray)
                    if cursor.blocks(number) && record.moments[0].1 < self.observed.quiet_since => {
                }
                Some(_) if reads_whole_database(request) => {
                    self.whole_reads.push((session, number, position));
                }
                Some(answer)
                    if (cursor.forms(number).iter())
                        .any(|it| self.explains(cursor, it, answer)) => {}
                Some(_) if position < self.position(record, round + 1) => break,
                Some(_) => {
                    let what = format!(
                        "no point of its interval gives that, the last {:?}",
                        cursor.expected
                    );
                    return cursor.fails(Invariant::Oracle, number, &what);
                }
            }
            (cursor.next, cursor.expected) = (number + 1, None);
        }
        Ok(())
    }

    /// Whether the model gives that answer to the session's next request, and stays as it is.
    fn explains(&mut self, cursor: &mut Cursor<'_>, request: &Request, answer: &Reply<'_>) -> bool {
        let round = cursor.record.session.round_of(cursor.next);
        let (first, last) = self.times(cursor.record, round).into_inner();
        let expiries = self.model.expiries();
        let times = [first]
            .into_iter()
            .chain(expiries.range(first..=last).copied());
        times.chain([last]).any(|time| {
            let answer = Value::of(request, answer, Time::About(time));
            // A consumer that waits in vain is not recorded each time.
            let may_change = cursor.blocks(cursor.next) && answer == Value::Nil;
            let mut copy = request.is_write().then(|| self.model.copy());
            let reply = (copy.as_mut().unwrap_or(&mut self.model)).run(cursor.db, request, time);
            let expected = Value::of(request, &reply, Time::About(time));
            let is_same =
                |copy: Model| may_change || copy.content(time) == self.model.content(time);
            *cursor.expected.insert(expected) == answer && copy.is_none_or(is_same)
        })
    }

    /// The keys of a database that are there at all of these positions and cannot expire, and those that are there at any.
    fn bounds(&self, db: Db, positions: RangeInclusive<usize>) -> [BTreeSet<&[u8]>; 2] {
        let states = &self.states[positions];
        let keys = states.iter().flat_map(BTreeMap::keys);
        let ever: BTreeSet<&Key> = keys.filter(|key| key.0 == db).collect();
        let stays = |key: &&&Key| {
            let mut states = states.iter().map(|state| state.get(**key));
            states.all(|state| state.is_some_and(|state| !state.may_expire))
        };
        let always = ever.iter().filter(stays).map(|key| &key.1[..]).collect();
        [always, ever.iter().map(|key| &key.1[..]).collect()]
    }

    /// Item 4 for one call.
    fn check_whole_read(
        &self,
        cursor: &Cursor<'_>,
        number: usize,
        first: usize,
    ) -> Result<(), Violation> {
        let round = cursor.record.session.round_of(number);
        let last = self.position(cursor.record, round + 1).max(first);
        let [always, ever] = self.bounds(cursor.db, first..=last);
        let holds = match cursor.answer(number) {
            Some(Reply::Integer(count)) => {
                // Shards and the model remove expired keys at different times.
                let mut earlier = self.states[..=last].iter().flat_map(BTreeMap::values);
                let count = usize::try_from(*count).unwrap_or(0);
                always.len() <= count && (count <= ever.len() || earlier.any(|it| it.may_expire))
            }
            Some(Reply::Null) => always.is_empty(),
            Some(Reply::Bulk(key)) => ever.contains(&key[..]),
            Some(page) => scanned(std::slice::from_ref(page)).is_some_and(|(keys, is_full)| {
                keys.is_subset(&ever) && (!is_full || always.is_subset(&keys))
            }),
            None => true,
        };
        let what = format!(
            "{} keys existed throughout, and {} at some point",
            always.len(),
            ever.len()
        );
        match holds {
            true => Ok(()),
            false => cursor.fails(Invariant::Scan, number, &what),
        }
    }

    /// Item 4 for the scan at the end of a session.
    fn check_scan(&self, cursor: &Cursor<'_>) -> Result<(), Violation> {
        let (record, pages) = (cursor.record, cursor.record.replies().1);
        let Some((keys, true)) = scanned(pages) else {
            return Ok(());
        };
        let last = record.moments.len() - 1;
        let positions = self.position(record, last - pages.len())..=self.position(record, last);
        let [always, ever] = self.bounds(cursor.db, positions);
        let missed = always.difference(&keys).map(|key| ("missed", key));
        match missed
            .chain(keys.difference(&ever).map(|key| ("invented", key)))
            .next()
        {
            None => Ok(()),
            Some((what, key)) => {
                let text = format!(
                    "the scan of session {} {what} {}",
                    record.number,
                    key.escape_ascii()
                );
                violated(Invariant::Scan, text)
            }
        }
    }

    /// Item 5 for a session's EXEC. WATCH notes the keys at some point of the first round.
    fn check_watch(&self, cursor: &Cursor<'_>) -> Result<(), Violation> {
        let (record, watched) = (cursor.record, &cursor.record.session.watched);
        if watched.is_empty() || record.moments.len() < 2 {
            return Ok(());
        }
        let number = cursor.replies.len() - 1;
        let states = |key: &String, positions: RangeInclusive<usize>| {
            let key = (cursor.db, key.clone().into_bytes());
            let states = self.states[positions].iter();
            states.map(move |state| state.get(&key).map(|it| (it.watched, it.may_expire)))
        };
        if let (_, Some(ran_at)) = cursor.steps[number] {
            let positions = self.position(record, 1).min(ran_at)..=ran_at;
            let has_changed = |key| {
                let states: Vec<_> = states(key, positions.clone()).collect();
                let may_expire = states.iter().flatten().any(|state| state.1);
                !may_expire && states.iter().any(|state| *state != states[0])
            };
            if watched.iter().any(has_changed) {
                return cursor.fails(Invariant::Oracle, number, "a watched key had changed");
            }
        } else if cursor.answer(number) == Some(&Reply::NullArray) {
            // An absent key may be taken for changed, and so may any key when slots move after a SWAPDB.
            let positions = self.position(record, 0)..=self.position(record, 2);
            let is_unchanged = |key| {
                let states: Vec<_> = states(key, positions.clone()).collect();
                matches!(states[0], Some((_, false))) && states.iter().all(|it| *it == states[0])
            };
            let has_swapped = self.first_swap.is_some_and(|at| at < *positions.end());
            if watched.iter().all(is_unchanged) && !(self.observed.has_moves && has_swapped) {
                return cursor.fails(Invariant::Oracle, number, "no watched key had changed");
            }
        }
        Ok(())
    }
}

fn reads_whole_database(request: &Request) -> bool {
    let names = ["dbsize", "randomkey", "scan"];
    matches!(request, Request::Call(call) if names.iter().any(|name| call.starts_with(name)))
}

/// The keys of these pages, and whether the last one ends the scan. `None` unless all are pages.
fn scanned<'r>(pages: &'r [Reply<'_>]) -> Option<(BTreeSet<&'r [u8]>, bool)> {
    let (mut all, mut is_full) = (BTreeSet::new(), false);
    for page in pages {
        let (cursor, keys) = scan_page(page)?;
        is_full = cursor == "0";
        all.extend(keys.iter().filter_map(|key| match key {
            Reply::Bulk(key) => Some(&key[..]),
            _ => None,
        }));
    }
    Some((all, is_full))
}

fn compare_states(model: &Model, replayed: &Replayed) -> Result<(), Violation> {
    let stamps = replayed.keyspaces.iter().map(|state| state.stamp());
    let now = stamps.max().unwrap_or_default();
    let shards = replayed.keyspaces.iter();
    let found: Content = shards
        .flat_map(|shard| model::content(shard, now))
        .collect();
    let expected = model.content(now);
    let mut keys = found.keys().chain(expected.keys());
    let Some(key) = keys.find(|key| found.get(key) != expected.get(key)) else {
        return Ok(());
    };
    let (name, found, expected) = (key.1.escape_ascii(), found.get(key), expected.get(key));
    let text = format!("in the end {name} is {found:?}, but in one keyspace {expected:?}");
    violated(Invariant::Oracle, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Session;

    #[test]
    fn a_function_may_be_missing_only_if_its_load_was_refused() {
        let missing = Reply::refusal("ERR Function not found");
        for (loaded, may_be_missing) in [
            (Reply::refusal("MISCONF the disk is full"), true),
            (Reply::Ok, false),
        ] {
            let record = Record {
                number: 0,
                session: Session {
                    db: 0,
                    watched: Vec::new(),
                    requests: vec![Request::Call("function load replace $library".into())],
                    scan: None,
                },
                moments: Vec::new(),
                // The first reply is that of SELECT.
                replies: vec![Reply::Ok, loaded],
            };
            assert_eq!(Cursor::new(&record).lacks_script(&missing), may_be_missing);
        }
    }
}
