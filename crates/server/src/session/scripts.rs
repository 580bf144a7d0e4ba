//! What a session learns from its scripts: how many commands they call, and which keys those read.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use commands::{Flags, ScriptEvent, ScriptObserver};

use super::Session;
use super::showing::called;

/// The declared keys of the scripts that a tracking client waits for; `None` if their reads are not to be tracked.
#[derive(Default)]
pub(super) struct TrackedScripts(Mutex<Option<Vec<Vec<u8>>>>);

impl TrackedScripts {
    fn lock(&self) -> MutexGuard<'_, Option<Vec<Vec<u8>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add<'k>(&self, declared: impl Iterator<Item = &'k [u8]>) {
        let mut keys = self.lock();
        keys.get_or_insert_default()
            .extend(declared.map(<[u8]>::to_vec));
    }

    /// All scripts are answered. Returns whether any was tracked.
    pub(super) fn clear(&self) -> bool {
        self.lock().take().is_some()
    }
}

impl Session {
    /// Observes the scripts of this connection from now on.
    pub(super) fn observe_scripts(&mut self) -> &TrackedScripts {
        self.scripts.get_or_insert_with(|| {
            let scripts = Arc::<TrackedScripts>::default();
            let (client, tracked) = (Arc::clone(&self.client), Arc::clone(&scripts));
            let tracking = Arc::clone(&self.shared.tracking);
            let clients = Arc::clone(&self.shared.clients);
            let limit_bytes = self.shared.config.pubsub_limit_bytes;
            self.state.caller.scripts = Some(ScriptObserver::new(move |event| {
                if let ScriptEvent::Called(_) = event {
                    client.counters.commands.add(1);
                }
                if !client.is_reading() {
                    return;
                }
                match (event, &mut *tracked.lock()) {
                    (_, None) => {}
                    (ScriptEvent::Forwarded, Some(declared)) => {
                        tracking.note(&client, declared.iter().map(Vec::as_slice));
                        declared.clear();
                    }
                    (ScriptEvent::Delegated, Some(_)) => tracking.record_changes(&client, true),
                    (ScriptEvent::Read(keys), Some(_)) => {
                        tracking.note_late(&client, keys, &clients, limit_bytes);
                    }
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
