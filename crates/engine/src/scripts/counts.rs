//! Counts the calls of one script, for `INFO commandstats` and `errorstats`. Nothing here affects a result.

use std::sync::Mutex;

use base::lock;
use base::usage::Sample;
use command_spec::{Reply, Spec};
use keyspace::{CallCounts, ScriptCalls};

/// The call and error counts of one script.
#[derive(Default)]
pub(super) struct Counts {
    commands: Vec<(&'static str, CallCounts)>,
    /// Error counts, by the first word of the error.
    errors: Vec<(String, u64)>,
    /// The command of the current call, once it is known, and whether it was executed.
    current: Option<(&'static str, bool)>,
    /// The index into `errors` of the last call's error.
    last_error: Option<usize>,
    /// Whether the script called a command that the client's node must record in its audit log.
    pub(super) has_audited: bool,
    /// The keys that the script has used so far, if this run was picked for the sampling of key patterns.
    pub(super) sample: Option<Box<Sample>>,
}

impl Counts {
    /// Starts counting a call of `spec`.
    #[inline]
    pub(super) fn begin(&mut self, spec: &Spec) {
        self.current = Some((spec.name, false));
        self.has_audited |= spec.is_audited.is_some();
    }

    /// Whether no call has ended yet.
    #[inline]
    pub(super) fn is_first(&self) -> bool {
        self.commands.is_empty()
    }

    /// Marks the current call as having passed all checks.
    #[inline]
    pub(super) fn note_executed(&mut self) {
        if let Some((_, was_executed)) = &mut self.current {
            *was_executed = true;
        }
    }

    /// Counts the current call, with its error if it failed.
    #[inline]
    pub(super) fn end(&mut self, error: Option<&str>) {
        if let Some((name, was_executed)) = self.current.take() {
            let at = index_of(&mut self.commands, name);
            let counts = &mut self.commands[at].1;
            counts.calls += u64::from(was_executed);
            counts.failed += u64::from(was_executed && error.is_some());
            counts.rejected += u64::from(!was_executed);
        }
        self.last_error = error.map(|error| {
            let at = index_of(&mut self.errors, prefix(error).to_owned());
            self.errors[at].1 += 1;
            at
        });
    }

    /// The number of calls that were executed.
    pub(super) fn executed(&self) -> u64 {
        self.commands.iter().map(|(_, counts)| counts.calls).sum()
    }

    /// Adds the counts to `all`. An error that became the script's `reply` is counted by the session.
    pub(super) fn report(mut self, reply: &Reply<'_>, all: &Mutex<ScriptCalls>) {
        if self.commands.is_empty() && self.errors.is_empty() {
            return;
        }
        if let (Some(at), Reply::Error(text)) = (self.last_error, reply)
            && self.errors[at].0 == prefix(text)
        {
            self.errors[at].1 -= 1;
        }
        let mut all = lock(all);
        for (name, counts) in self.commands {
            let total = all.commands.entry(name).or_default();
            total.calls += counts.calls;
            total.failed += counts.failed;
            total.rejected += counts.rejected;
        }
        for (prefix, count) in self.errors {
            *all.errors.entry(prefix).or_default() += count;
        }
    }
}

fn prefix(error: &str) -> &str {
    error.split(' ').next().unwrap_or_default()
}

/// The index of a key, which is added if it is new. A script uses few commands, so a search is fastest.
#[inline]
fn index_of<K: PartialEq, V: Default>(rows: &mut Vec<(K, V)>, key: K) -> usize {
    let found = rows.iter().position(|(known, _)| *known == key);
    found.unwrap_or_else(|| {
        rows.push((key, V::default()));
        rows.len() - 1
    })
}
