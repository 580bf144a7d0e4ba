//! What a session learns from its scripts: how many commands they call, and which keys those read.

use std::sync::{Arc, Mutex};

use base::lock;
use commands::{Flags, ScriptEvent, ScriptObserver, Spec, Traced};

use super::Session;
use super::handlers::{CATALOG, called, is_parameter};
use crate::access::audit::Call;
use crate::clients::Client;
use crate::shared::Shared;

/// The declared keys of the scripts that a tracking client waits for; `None` if their reads are not to be tracked.
#[derive(Default)]
pub(super) struct TrackedScripts(Mutex<Option<Vec<Vec<u8>>>>);

impl TrackedScripts {
    pub(super) fn add<'k>(&self, declared: impl Iterator<Item = &'k [u8]>) {
        let mut keys = lock(&self.0);
        keys.get_or_insert_default()
            .extend(declared.map(<[u8]>::to_vec));
    }

    /// All scripts are answered. Returns whether any was tracked.
    pub(super) fn clear(&self) -> bool {
        lock(&self.0).take().is_some()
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
                if !client.flags.reading.get() {
                    return;
                }
                match (event, &mut *lock(&tracked.0)) {
                    (_, None) | (ScriptEvent::Finished(_) | ScriptEvent::Committed(_), _) => {}
                    (ScriptEvent::Forwarded, Some(declared)) => {
                        tracking.note(&client, declared.iter().map(Vec::as_slice));
                        declared.clear();
                    }
                    (ScriptEvent::Delegated, Some(_)) => tracking.record_changes(&client, true),
                    (ScriptEvent::Read(keys), Some(_)) => tracking.note_late(&client, keys),
                    (ScriptEvent::Called(args), Some(_)) => {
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

/// Logs an administrative command that a script has called. A trace has no arguments.
fn audit(spec: &Spec, is_refused: bool, client: &Client, shared: &Shared) {
    let (name, user) = (spec.name.to_uppercase(), client.described().user.clone());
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
