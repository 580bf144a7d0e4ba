//! What was acknowledged is executed exactly once; what has an unknown outcome at most once; what
//! was refused with the promise that it had no effect, never. A failed `SET NX` is a read, and must set nothing if it is logged.
//!
//! Linearizability sees most of this as well, but only where somebody reads.

use std::collections::BTreeMap;

use engine::Reply;

use super::replay::Executed;
use super::{Invariant, Violation, violated};
use crate::history::{Call, History, Outcome};
use crate::op::{Answer, Op};
use crate::pipeline::find_tag;
use crate::workload::PREFIX;

/// How often commands were executed, by their words.
type Counts = BTreeMap<Vec<Vec<u8>>, u64>;

/// Compares what clients were told with what was committed.
pub(super) fn check(history: &History, executed: &[Executed]) -> Result<(), Violation> {
    let mut counts = Counts::new();
    let is_failed_set =
        |it: &&Executed| it.reply == Reply::Null && it.words.last().is_some_and(|it| it == b"nx");
    for Executed { words: args, .. } in executed.iter().filter(|it| !is_failed_set(it)) {
        // Pipelines have a check of their own.
        let is_pipelined = args[0] == b"fcall"
            || args[0].starts_with(b"libraries-")
            || args.iter().any(|arg| find_tag(arg).is_some());
        // The multi-key workload is checked by its replies alone.
        let has_prefix =
            |arg: &Vec<u8>| arg.windows(PREFIX.len()).any(|at| at == PREFIX.as_bytes());
        let is_multi_key = args.iter().any(has_prefix)
            || matches!(&args[0][..], b"swapdb" | b"flushdb" | b"search-here");
        if !is_pipelined && !is_multi_key {
            *counts.entry(args.clone()).or_default() += 1;
        }
    }
    let mut groups: BTreeMap<Vec<Vec<u8>>, Vec<&Call>> = BTreeMap::new();
    // One call that waits may be tried any number of times; settings are changed by no client of the history.
    let is_call = |name: &[u8]| !matches!(name, b"blpop" | b"take" | b"configure" | b"adopt");
    counts.retain(|words, _| is_call(&words[0]));
    let calls = history.calls.iter();
    let has_failed = |call: &Call| {
        matches!(
            (call.op, &call.outcome),
            (Op::SetNx(_), Outcome::Answered(_, Answer::Nil))
        )
    };
    for call in
        calls.filter(|call| !call.op.is_read() && call.op.waits().is_none() && !has_failed(call))
    {
        groups
            .entry(call.op.words(call.key))
            .or_default()
            .push(call);
    }
    for (group, calls) in &groups {
        let found = counts.remove(group).unwrap_or(0);
        let with = |wanted: fn(&Outcome) -> bool| {
            calls.iter().filter(|call| wanted(&call.outcome)).count() as u64
        };
        let known = with(|outcome| matches!(outcome, Outcome::Answered(..)));
        let unknown = with(|outcome| *outcome == Outcome::Unknown);
        if !(known..=known + unknown).contains(&found) {
            let text = group.iter().map(|word| String::from_utf8_lossy(word));
            return violated(
                Invariant::Acknowledged,
                format!(
                    "{:?} was acknowledged {known} times, {unknown} times its outcome is unknown, and it \
                     was committed {found} times",
                    text.collect::<Vec<_>>().join(" ")
                ),
            );
        }
    }
    if let Some((words, _)) = counts.pop_first() {
        let text = words.iter().map(|word| String::from_utf8_lossy(word));
        return violated(
            Invariant::Acknowledged,
            format!(
                "{:?} was committed and nobody asked for it",
                text.collect::<Vec<_>>().join(" ")
            ),
        );
    }
    Ok(())
}
