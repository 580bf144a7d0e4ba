//! Observes a session's scripts: counts the commands that they call, and tracks the keys that those read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::lock;
use engine::{Flags, ScriptEvent, ScriptObserver, Spec, Traced};

use super::Session;
use super::handlers::{CATALOG, called, is_parameter};
use crate::access::audit::Call;
use crate::clients::Client;
use crate::shared::Shared;

/// Whether `CLIENT TRACKING` records the keys that the client's scripts in flight read.
#[derive(Default)]
pub(super) struct TrackedScripts(AtomicBool);

impl TrackedScripts {
    pub(super) fn add(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    /// Call it when all scripts are answered. Returns whether any was tracked.
    pub(super) fn clear(&self) -> bool {
        self.0.swap(false, Ordering::SeqCst)
    }
}

impl Session {
    /// Observes the scripts of this connection from now on.
    pub(super) fn observe_scripts(&mut self) -> &TrackedScripts {
        self.scripts.get_or_insert_with(|| {
            let scripts = Arc::<TrackedScripts>::default();
            let (client, tracked) = (Arc::clone(&self.client), Arc::clone(&scripts));
            let shared = Arc::clone(&self.shared);
            self.state.caller.scripts = Some(ScriptObserver::new(move |event| {
                match event {
                    ScriptEvent::Finished(calls) => client.counters.commands.add(calls as usize),
                    ScriptEvent::Committed(trace) => report(trace, &client, &shared),
                    _ => {}
                }
                let tracking = &shared.tracking;
                if !client.flags.reading.get() || !tracked.0.load(Ordering::SeqCst) {
                    return;
                }
                match event {
                    ScriptEvent::Finished(_) | ScriptEvent::Committed(_) => {}
                    ScriptEvent::Delegated => tracking.record_changes(&client, true),
                    ScriptEvent::Read(keys) => tracking.note_late(&client, keys),
                    ScriptEvent::Called(args) => {
                        if let Some(spec) = called(args)
                            && spec.flags.contains(Flags::READONLY)
                        {
                            tracking.note(&client, spec.keys_of(args).map(|(at, _)| args[at]));
                        }
                    }
                }
            }));
            scripts
        })
    }
}

/// Counts the calls in a script's trace, and shows them to the monitors of all nodes.
fn report(trace: &[u8], client: &Client, shared: &Shared) {
    let totals = || lock(&shared.metrics.script_calls);
    for record in Traced::all(trace) {
        match record {
            Traced::Call(db, args) => shared
                .monitors
                .show(&args, &"lua", db, Some(shared.store())),
            Traced::Command(name, counts) => {
                client.counters.commands.add(counts.calls as usize);
                let Some(spec) = CATALOG.by_name(name.as_bytes()) else {
                    continue;
                };
                if spec.is_audited.is_some() && counts.calls > 0 {
                    audit(spec, counts.failed == counts.calls, client, shared);
                }
                let mut totals = totals();
                let total = totals.commands.entry(spec.name).or_default();
                total.calls += counts.calls;
                total.failed += counts.failed;
                total.rejected += counts.rejected;
            }
            Traced::Error(prefix, count) => {
                *totals().errors.entry(prefix.to_owned()).or_default() += count;
            }
        }
    }
}

/// Logs an administrative command that a script has called. The script's trace has only the command's name, so no arguments are logged.
fn audit(spec: &Spec, is_refused: bool, client: &Client, shared: &Shared) {
    let (name, user) = (spec.name.to_uppercase(), client.info().user.clone());
    let call = Call {
        spec,
        args: &[name.as_bytes(), b"(in a script)"],
        user: &user,
        client,
        is_queued: false,
        is_refused,
    };
    if let Some((class, text)) = shared.audit.command(&call, is_parameter) {
        shared.store().note_audited(class, text);
    }
}
