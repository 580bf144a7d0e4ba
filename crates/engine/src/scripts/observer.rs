//! Reports the calls of a script to the connection that sent it, for its statistics and for client-side caching.
//!
//! If the script runs on another node than its connection, a remote observer there collects the calls for that connection.

use command_spec::{Reply, ScriptEvent, Scripting};
use keyspace::ShardState;

use super::counts::Counts;
use super::trace::Trace;

#[inline]
pub(crate) fn called(scripting: &Scripting<'_>, args: &[&[u8]]) {
    if let Some(observer) = scripting.observer {
        observer.report(ScriptEvent::Called(args));
    }
}

/// Encodes the call counts of a script that has ended with `reply` as a `Trace`, the payload of [`ScriptEvent::Committed`].
pub(super) fn trace_of(counts: Counts, reply: &Reply<'_>) -> Vec<u8> {
    let trace = Trace::new(false);
    counts.report(reply, &trace.counts);
    trace.encode()
}

/// Counts the calls of a script that has ended with `reply`: in the keyspace, or on its client's node.
pub(super) fn finished(
    scripting: &Scripting<'_>,
    counts: Counts,
    reply: &Reply<'_>,
    state: &ShardState,
) {
    match scripting.observer {
        Some(observer) if observer.is_remote() || counts.has_audited => {
            observer.report(ScriptEvent::Committed(&trace_of(counts, reply)));
        }
        observer => {
            if let Some(observer) = observer {
                observer.report(ScriptEvent::Finished(counts.executed()));
            }
            counts.report(reply, &state.metrics.script_calls);
        }
    }
}
