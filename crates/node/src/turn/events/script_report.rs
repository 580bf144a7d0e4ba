//! Reports the effects of a forwarded script to the client's node: the keys that it read, for tracking, and the counts of its calls.

use std::sync::{Arc, Mutex, MutexGuard};

use base::{lock, varint};
use engine::{Flags, ScriptEvent, ScriptObserver};

use crate::wire::Feed;

/// The size limit for the keys, and for the call counts. If the keys exceed it, the client's whole cache is flushed instead of tracking
/// them. Counts beyond it are dropped.
const BYTES_MAX: usize = 1 << 20;

/// The keys read and the calls made by the scripts of one request.
#[derive(Clone, Debug, Default)]
pub(in crate::turn) struct ScriptReport(Arc<Mutex<Collected>>);

#[derive(Debug, Default)]
struct Collected {
    keys: Vec<u8>,
    trace: Vec<u8>,
}

impl ScriptReport {
    /// Returns an observer that records the scripts' call counts in this report, and also the keys read if the client `tracks` keys.
    pub(in crate::turn) fn observer(&self, tracks: bool) -> ScriptObserver {
        let report = self.clone();
        let observer = ScriptObserver::new(move |event| match event {
            ScriptEvent::Called(args) if tracks => report.note_keys(args),
            ScriptEvent::Committed(trace) => {
                let mut collected = report.lock();
                if collected.trace.len() <= BYTES_MAX {
                    collected.trace.extend_from_slice(trace);
                }
            }
            _ => {}
        });
        observer.remote()
    }

    fn note_keys(&self, args: &[&[u8]]) {
        if let Some(command) = engine::by_name(args[0])
            && let Ok(spec) = command.spec.check(args)
            && spec.flags.contains(Flags::READONLY)
        {
            let mut collected = self.lock();
            for (at, _) in spec.keys_of(args) {
                if collected.keys.len() <= BYTES_MAX {
                    varint::put_bytes(&mut collected.keys, args[at]);
                }
            }
        }
    }

    /// Empties the report, and returns its keys and counts as messages for the node that forwarded the request `id`.
    pub(in crate::turn) fn take(&self, id: u64) -> Vec<Feed> {
        let Collected { keys, trace } = std::mem::take(&mut *self.lock());
        let mut messages = Vec::new();
        if !keys.is_empty() {
            let keys = (keys.len() <= BYTES_MAX).then_some(keys);
            messages.push(Feed::Reads { id, keys });
        }
        if !trace.is_empty() {
            messages.push(Feed::Counts { id, trace });
        }
        messages
    }

    fn lock(&self) -> MutexGuard<'_, Collected> {
        lock(&self.0)
    }
}

/// Hands the keys that a forwarded script has read to the connection that sent it. `None` means that there were too many to list.
pub(super) fn report_reads(keys: Option<&[u8]>, observer: &ScriptObserver) {
    let keys: Option<Vec<&[u8]>> =
        keys.map(|mut bytes| std::iter::from_fn(|| varint::take_bytes(&mut bytes).ok()).collect());
    observer.report(ScriptEvent::Read(keys.as_deref()));
}
