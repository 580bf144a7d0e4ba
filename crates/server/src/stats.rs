//! Statistics of client commands. Each core has its own counters with a single writer, so that counting is cheap.

mod calls;
mod errors;
mod histogram;
pub(crate) mod latency;
pub(crate) mod metrics;
mod rate;
pub(crate) mod redacted;
pub(crate) mod slowlog;
pub(crate) mod workload;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::lock;
use keyspace::{Lookups, ScriptCalls};

use calls::Counters;

pub(crate) use calls::{Calls, CommandTotals, Counted, End, Seen};
pub(crate) use errors::ErrorCounts;
pub use histogram::Latencies;

/// One core's counters since the start. Aligned so that no two cores write to one cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Stats {
    commands: AtomicU64,
    reads: AtomicU64,
    writes: AtomicU64,
    batched_writes: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
    calls: Counters,
    connections: AtomicU64,
    rejected: AtomicU64,
    input_bytes: AtomicU64,
    output_bytes: AtomicU64,
    errors: Mutex<ErrorCounts>,
    pub(crate) samplers: workload::Samplers,
}

impl Stats {
    /// The commands, input bytes and output bytes, summed over these cores.
    pub(crate) fn traffic<'s>(cores: impl Iterator<Item = &'s Stats>) -> [u64; 3] {
        cores.fold([0; 3], |sum, stats| {
            let counters = [&stats.commands, &stats.input_bytes, &stats.output_bytes];
            std::array::from_fn(|index| sum[index] + read(counters[index]))
        })
    }

    /// Counts one read of `bytes` from a client.
    pub(crate) fn note_input(&self, bytes: usize) {
        add(&self.reads, 1);
        add(&self.input_bytes, bytes as u64);
    }

    /// Counts one write of `bytes` to a client.
    pub(crate) fn note_output(&self, bytes: usize) {
        add(&self.writes, 1);
        add(&self.output_bytes, bytes as u64);
    }

    /// Counts writes that went through io_uring.
    pub(crate) fn note_batched_sends(&self, count: usize) {
        add(&self.batched_writes, count as u64);
    }

    /// Counts answered calls that took `nanos` each. Returns the number of commands, including those that an `EXEC` ran.
    pub(crate) fn note_calls(&self, calls: &Calls, nanos: u64) -> usize {
        let counted = self.calls.note_calls(calls, nanos);
        add(&self.commands, counted);
        counted as usize
    }

    /// Counts one answered call.
    pub(crate) fn note_call(&self, command: Counted, failed: bool, took: Duration) {
        self.calls.note_call(command, failed, took);
        add(&self.commands, 1);
    }

    /// Counts a call that was refused before it ran.
    pub(crate) fn note_rejected_call(&self, command: Counted) {
        self.calls.note_rejected(command);
    }

    /// The number of keyspace hits.
    pub(crate) fn hits(&self) -> u64 {
        read(&self.hits)
    }

    /// Counts keyspace hits and misses.
    pub(crate) fn note_lookups(&self, lookups: Lookups) {
        add(&self.hits, lookups.hits);
        add(&self.misses, lookups.misses);
    }

    /// Counts an error reply by its code.
    #[cold]
    pub(crate) fn note_error(&self, text: &str) {
        let prefix = text.split(' ').next().unwrap_or_default();
        let mut errors = lock(&self.errors);
        errors.add(prefix, 1);
    }

    /// Clears the error counts. Only a limited number of custom error codes is counted, so this also makes room for new ones.
    pub(crate) fn reset_errors(&self) {
        *lock(&self.errors) = ErrorCounts::default();
    }

    /// Counts an accepted connection.
    pub(crate) fn note_connection(&self) {
        add(&self.connections, 1);
    }

    /// Counts a refused connection.
    pub(crate) fn note_rejected(&self) {
        add(&self.rejected, 1);
    }
}

/// Only the core's own thread writes, so no read-modify-write is needed.
fn add(counter: &AtomicU64, count: u64) {
    counter.store(read(counter) + count, Ordering::Relaxed);
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// The sums of the counters of several cores.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Totals {
    /// Calls of commands that ran.
    pub(crate) commands: u64,
    /// Reads from sockets.
    pub(crate) reads: u64,
    /// Writes to sockets.
    pub(crate) writes: u64,
    pub(crate) batched_writes: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) expired: u64,
    pub(crate) expired_fields: u64,
    pub(crate) evicted: u64,
    pub(crate) evicted_clients: u64,
    pub(crate) connections: u64,
    pub(crate) rejected: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) calls: BTreeMap<&'static str, CommandTotals>,
}

impl Totals {
    /// The sum over all cores. [`Totals::calls`], which has a histogram for each command, stays empty unless `with_calls`.
    pub(crate) fn of<'s>(cores: impl IntoIterator<Item = &'s Stats>, with_calls: bool) -> Totals {
        let mut totals = Totals::default();
        for stats in cores {
            totals.commands += read(&stats.commands);
            totals.reads += read(&stats.reads);
            totals.writes += read(&stats.writes);
            totals.batched_writes += read(&stats.batched_writes);
            totals.hits += read(&stats.hits);
            totals.misses += read(&stats.misses);
            totals.connections += read(&stats.connections);
            totals.rejected += read(&stats.rejected);
            totals.input_bytes += read(&stats.input_bytes);
            totals.output_bytes += read(&stats.output_bytes);
            let errors = lock(&stats.errors);
            for (prefix, count) in errors.by_code() {
                *totals.errors.entry(prefix.clone()).or_default() += count;
            }
            if with_calls {
                stats.calls.add_to(&mut totals.calls);
            }
        }
        totals
    }

    /// Adds the calls that scripts made. They have no time of their own: it counts as that of the script.
    pub(crate) fn add_script_calls(&mut self, calls: &ScriptCalls, with_calls: bool) {
        for (name, counts) in &calls.commands {
            if with_calls {
                let total = self.calls.entry(name).or_default();
                total.calls += counts.calls;
                total.failed += counts.failed;
                total.rejected += counts.rejected;
            }
            self.commands += counts.calls;
        }
        for (prefix, count) in &calls.errors {
            *self.errors.entry(prefix.clone()).or_default() += count;
        }
    }

    /// The difference from earlier totals. Most counters only grow. Those kept in a keyspace can fall, when a snapshot from another node
    /// replaces the keyspace, so their subtraction saturates.
    pub(crate) fn since(mut self, earlier: &Totals) -> Totals {
        self.commands = self.commands.saturating_sub(earlier.commands);
        self.reads -= earlier.reads;
        self.writes -= earlier.writes;
        self.batched_writes -= earlier.batched_writes;
        self.hits = self.hits.saturating_sub(earlier.hits);
        self.misses = self.misses.saturating_sub(earlier.misses);
        self.expired = self.expired.saturating_sub(earlier.expired);
        self.expired_fields = self.expired_fields.saturating_sub(earlier.expired_fields);
        self.evicted = self.evicted.saturating_sub(earlier.evicted);
        self.evicted_clients -= earlier.evicted_clients;
        self.connections -= earlier.connections;
        self.rejected -= earlier.rejected;
        self.input_bytes -= earlier.input_bytes;
        self.output_bytes -= earlier.output_bytes;
        for (prefix, count) in &earlier.errors {
            if let Some(total) = self.errors.get_mut(prefix) {
                *total = total.saturating_sub(*count);
            }
        }
        self.errors.retain(|_, count| *count > 0);
        for (name, earlier) in &earlier.calls {
            if let Some(total) = self.calls.get_mut(name) {
                total.subtract(earlier);
            }
        }
        self.calls
            .retain(|_, totals| totals.calls + totals.rejected + totals.failed > 0);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_are_the_sum_of_the_cores_since_the_reset() {
        let cores = [Stats::default(), Stats::default()];
        let get = engine::by_name(b"get").unwrap();
        let calls = |number| {
            let mut calls = Calls::default();
            for _ in 0..number {
                calls.push(Some(Counted::of_data(get, &get.spec)), false);
            }
            calls
        };
        cores[0].note_calls(&calls(3), 7000);
        cores[0].note_input(100);
        cores[0].note_error("WRONGTYPE Operation against a key");
        let reset = Totals::of(&cores, true);
        cores[0].note_calls(&calls(1), 1000);
        cores[1].note_calls(&calls(2), 2000);
        cores[0].note_input(10);
        cores[1].note_input(20);
        cores[1].note_error("ERR syntax error");
        cores[0].note_error("ERR");
        let totals = Totals::of(&cores, true).since(&reset);
        assert_eq!((totals.commands, totals.input_bytes), (3, 30));
        assert_eq!(totals.errors, BTreeMap::from([("ERR".to_owned(), 2)]));
        assert_eq!(totals.calls.len(), 1);
        let get = &totals.calls["get"];
        assert_eq!((get.calls, get.nanos, get.failed), (3, 5000, 0));
        assert_eq!(get.latencies.calls(), 3);
    }
}
