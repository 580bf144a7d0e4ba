//! Lists of calls, and the counters of each command.
//!
//! A session times each pass over its buffered input as a whole, not each command. Commands that were answered immediately each get an
//! equal share of that time. Commands that waited for their shard, a majority and the disk each get all of it.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use base::lock;
use engine::{Command, Reply, Spec};

use super::histogram::{Histogram, Latencies};
use super::{Stats, add, read};

/// The key under which a command or subcommand is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counted {
    /// The id of a data command without subcommands; [`NO_ID`] for all others.
    id: u16,
    /// Points into the spec, which keeps this small and cheap to compare.
    name: &'static &'static str,
}

const NO_ID: u16 = u16::MAX;

impl Counted {
    /// The key of a data command. `spec` is its own spec, or that of the called subcommand.
    #[inline]
    pub(crate) fn of_data(command: &Command, spec: &'static Spec) -> Counted {
        let own = spec.subcommands.is_empty() && std::ptr::eq(&command.spec, spec);
        Counted {
            id: if own { command.id.0 } else { NO_ID },
            name: &spec.name,
        }
    }

    /// The key of a session command or a subcommand.
    pub(crate) fn of(spec: &'static Spec) -> Counted {
        Counted {
            id: NO_ID,
            name: &spec.name,
        }
    }

    #[inline]
    fn is(&self, other: &Counted) -> bool {
        self.id == other.id && std::ptr::eq(self.name, other.name)
    }
}

/// The capacity that a cleared list keeps, so that one long mixed pipeline does not hold memory forever.
const KEPT_RUNS: usize = 64;

/// A run-length encoded list of calls.
#[derive(Debug, Default)]
pub(crate) struct Calls(Vec<Run>);

#[derive(Debug)]
struct Run {
    /// `None` for a call that has a reply but is not counted, such as one queued after `MULTI`.
    command: Option<Counted>,
    calls: u32,
    failed: u32,
    /// For an `EXEC`, its queued calls.
    inner: Option<Box<Calls>>,
}

/// A saved end of a list of calls, for [`Calls::truncate`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    runs: usize,
    calls: u32,
    failed: u32,
}

/// A cursor over a list of calls, which advances with each reply.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    replies: usize,
    /// A run at or before the cursor. `before` is the number of calls that precede that run.
    run: usize,
    before: usize,
}

impl Calls {
    #[inline]
    pub(crate) fn push(&mut self, command: Option<Counted>, failed: bool) {
        let failed = u32::from(failed);
        if let Some(last) = self.0.last_mut()
            && last.inner.is_none()
            && match (&last.command, &command) {
                (Some(last), Some(command)) => last.is(command),
                (None, None) => true,
                _ => false,
            }
        {
            last.calls += 1;
            last.failed += failed;
            return;
        }
        self.0.push(Run {
            command,
            calls: 1,
            failed,
            inner: None,
        });
    }

    /// Adds an EXEC.
    pub(crate) fn push_exec(&mut self, command: Option<Counted>, inner: Calls) {
        self.0.push(Run {
            command,
            calls: 1,
            failed: 0,
            inner: Some(Box::new(inner)),
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.0.clear();
        self.0.shrink_to(KEPT_RUNS);
    }

    pub(crate) fn end(&self) -> End {
        let last = self.0.last();
        End {
            runs: self.0.len(),
            calls: last.map_or(0, |last| last.calls),
            failed: last.map_or(0, |last| last.failed),
        }
    }

    /// Drops the calls that were added after `end`.
    pub(crate) fn truncate(&mut self, end: End) {
        self.0.truncate(end.runs);
        if let Some(last) = self.0.last_mut() {
            (last.calls, last.failed) = (end.calls, end.failed);
        }
    }

    /// Drops the last `count` calls, none of which has failed.
    pub(crate) fn drop_last(&mut self, count: usize) {
        for _ in 0..count {
            if let Some(last) = self.0.last_mut() {
                last.calls -= 1;
            }
            self.0.pop_if(|last| last.calls == 0);
        }
    }

    /// Records the reply to the call at `seen`, and advances that cursor. Errors nested in the reply to an `EXEC` are added to `stats`.
    #[inline]
    pub(crate) fn note_reply(&mut self, seen: &mut Seen, reply: &Reply<'_>, stats: &Stats) {
        if let Reply::Error(_) | Reply::Array(_) = reply {
            self.count_errors(seen, reply, stats);
        }
        seen.replies += 1;
    }

    fn count_errors(&mut self, seen: &mut Seen, reply: &Reply<'_>, stats: &Stats) {
        while let Some(run) = self.0.get_mut(seen.run) {
            if seen.replies >= seen.before + run.calls as usize {
                seen.before += run.calls as usize;
                seen.run += 1;
                continue;
            }
            match (reply, &mut run.inner) {
                (Reply::Error(_), _) => run.failed += 1,
                (Reply::Array(replies), Some(inner)) => {
                    let mut seen = Seen::default();
                    for reply in replies {
                        if let Reply::Error(text) = reply {
                            stats.note_error(text);
                        }
                        inner.note_reply(&mut seen, reply, stats);
                    }
                }
                _ => {}
            }
            return;
        }
    }

    /// The number of calls.
    pub(crate) fn len(&self) -> u32 {
        self.0.iter().map(|run| run.calls).sum()
    }
}

/// One core's counters for one command.
#[derive(Debug, Default)]
struct Counter {
    calls: AtomicU64,
    nanos: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
    latencies: Histogram,
}

/// One core's counters for all commands.
#[derive(Debug)]
pub(super) struct Counters {
    /// By command id.
    of_data: Box<[OnceLock<Box<Counter>>]>,
    others: Mutex<BTreeMap<&'static str, Counter>>,
}

impl Default for Counters {
    fn default() -> Counters {
        let ids = engine::COMMANDS.iter().map(|command| command.id.0);
        let last = ids.max().unwrap_or(0);
        Counters {
            of_data: (0..=last).map(|_| OnceLock::new()).collect(),
            others: Mutex::default(),
        }
    }
}

impl Counters {
    fn with(&self, command: Counted, count: impl FnOnce(&Counter)) {
        if let Some(counter) = self.of_data.get(usize::from(command.id)) {
            return count(counter.get_or_init(Box::default));
        }
        let mut others = lock(&self.others);
        count(others.entry(*command.name).or_default());
    }

    /// Counts answered calls that took `nanos` each, and returns their number.
    pub(super) fn note_calls(&self, calls: &Calls, nanos: u64) -> u64 {
        let mut counted = 0;
        for run in &calls.0 {
            let number = u64::from(run.calls);
            if let Some(command) = run.command {
                counted += number;
                self.with(command, |counter| {
                    add(&counter.calls, number);
                    add(&counter.nanos, nanos.saturating_mul(number));
                    counter.latencies.note(nanos, number);
                    if run.failed > 0 {
                        add(&counter.failed, run.failed.into());
                    }
                });
            }
            if let Some(inner) = &run.inner {
                let share = nanos / u64::from(inner.len().max(1));
                counted += self.note_calls(inner, share);
            }
        }
        counted
    }

    /// Counts one answered call.
    pub(super) fn note_call(&self, command: Counted, failed: bool, took: Duration) {
        let mut calls = Calls::default();
        calls.push(Some(command), failed);
        self.note_calls(&calls, took.as_nanos() as u64);
    }

    /// Counts a call that was refused before it ran.
    pub(super) fn note_rejected(&self, command: Counted) {
        self.with(command, |counter| add(&counter.rejected, 1));
    }

    /// Adds these counters to the totals.
    pub(super) fn add_to(&self, totals: &mut BTreeMap<&'static str, CommandTotals>) {
        for command in engine::COMMANDS {
            let counter = self.of_data.get(usize::from(command.id.0));
            if let Some(counter) = counter.and_then(OnceLock::get) {
                totals.entry(command.spec.name).or_default().add(counter);
            }
        }
        let others = lock(&self.others);
        for (name, counter) in others.iter() {
            totals.entry(name).or_default().add(counter);
        }
    }
}

/// The counters of one command, summed over all cores.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct CommandTotals {
    pub(crate) calls: u64,
    pub(crate) nanos: u64,
    pub(crate) rejected: u64,
    pub(crate) failed: u64,
    pub(crate) latencies: Latencies,
}

impl CommandTotals {
    fn add(&mut self, counter: &Counter) {
        self.calls += read(&counter.calls);
        self.nanos += read(&counter.nanos);
        self.rejected += read(&counter.rejected);
        self.failed += read(&counter.failed);
        self.latencies.add(&counter.latencies);
    }

    pub(super) fn subtract(&mut self, earlier: &CommandTotals) {
        self.calls = self.calls.saturating_sub(earlier.calls);
        self.nanos -= earlier.nanos;
        self.rejected = self.rejected.saturating_sub(earlier.rejected);
        self.failed = self.failed.saturating_sub(earlier.failed);
        self.latencies = self.latencies.since(&earlier.latencies);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_data_command_is_counted_once_and_without_the_lock() {
        let counters = Counters::default();
        for command in engine::COMMANDS {
            let counted = Counted {
                id: command.id.0,
                name: &command.spec.name,
            };
            counters.note_call(counted, false, Duration::ZERO);
        }
        let mut totals = BTreeMap::new();
        counters.add_to(&mut totals);
        assert_eq!(totals.len(), engine::COMMANDS.len());
        assert!(totals.values().all(|total| total.calls == 1));
        assert!(counters.others.lock().unwrap().is_empty());
    }
}
