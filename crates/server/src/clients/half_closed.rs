//! The clients that have closed their connection while they waited for a reply, and whose slow scripts run all the same.
//!
//! TCP does not show whether such a client still reads, or has timed out and retried. So it gets the benefit of the doubt, unless
//! another one has sent the same request or there are too many.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, Weak};

use base::lock;

/// The limit for a node, and so for the retries that can pile up there.
const CLIENTS_MAX: usize = 4;

/// The hashes of their requests.
#[derive(Default)]
pub(crate) struct HalfClosed(Mutex<Vec<Weak<u64>>>, RandomState);

impl HalfClosed {
    /// The client counts for as long as it holds the result. `None` if it is taken to be gone.
    pub(crate) fn admit(&self, request: &[u8]) -> Option<Arc<u64>> {
        let (mut all, own) = (lock(&self.0), Arc::new(self.1.hash_one(request)));
        all.retain(|it| it.strong_count() > 0);
        if all.len() >= CLIENTS_MAX || all.iter().any(|it| it.upgrade().as_ref() == Some(&own)) {
            return None;
        }
        all.push(Arc::downgrade(&own));
        Some(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_refused_while_the_first_requests_run() {
        let clients = HalfClosed::default();
        let held = [b"a", b"a", b"b", b"c", b"d", b"e"].map(|it| clients.admit(it));
        assert_eq!(
            held.map(|it| it.is_some()),
            [true, false, true, true, true, false]
        );
        assert!(clients.admit(b"a").is_some());
    }
}
