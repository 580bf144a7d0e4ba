//! Returns the keys that a forwarded script has read to its client's node, which tracks them.

use std::sync::{Arc, Mutex, PoisonError};

use base::varint;
use commands::{Flags, ScriptEvent, ScriptObserver};

/// With more bytes of keys, the client's cache is flushed instead.
const KEY_BYTES: usize = 1 << 20;

/// The keys of one request, as [`Feed::Reads`](crate::wire::Feed::Reads) has them.
#[derive(Clone, Debug, Default)]
pub(in crate::turn) struct ScriptReads(Arc<Mutex<Vec<u8>>>);

impl ScriptReads {
    pub(in crate::turn) fn observer(&self) -> ScriptObserver {
        let keys = Arc::clone(&self.0);
        ScriptObserver::new(move |event| {
            if let ScriptEvent::Called(args) = event
                && let Some(command) = commands::by_name(args[0])
                && let Ok(spec) = command.spec.check(args)
                && spec.flags.contains(Flags::READONLY)
            {
                let mut keys = keys.lock().unwrap_or_else(PoisonError::into_inner);
                for (at, _) in spec.keys_of(args) {
                    if keys.len() <= KEY_BYTES {
                        varint::put_bytes(&mut keys, args[at]);
                    }
                }
            }
        })
    }

    /// `None` if there are too many.
    pub(in crate::turn) fn take(&self) -> Option<Vec<u8>> {
        let mut keys = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Some(std::mem::take(&mut *keys)).filter(|keys| keys.len() <= KEY_BYTES)
    }
}

/// Hands the keys to the connection that sent the script.
pub(super) fn report(keys: Option<&[u8]>, observer: &ScriptObserver) {
    let keys: Option<Vec<&[u8]>> =
        keys.map(|mut bytes| std::iter::from_fn(|| varint::take_bytes(&mut bytes).ok()).collect());
    observer.report(ScriptEvent::Read(keys.as_deref()));
}
