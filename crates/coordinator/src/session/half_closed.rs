//! Decides what the end of a client's input means for its batch in flight.
//!
//! TCP does not show whether the client has closed only its sending side and still reads, or has timed out and retried.
//! - A client that closes right after sending has not timed out, so its commands run.
//! - A client that closes later is *half-closed*: it is assumed to read, and its long scripts still run.
//! - Such a client is instead assumed to have given up if another half-closed client has sent the same request, or if there are too many
//!   half-closed clients. Its long scripts are then refused, because each retry would block the shard again.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base::lock;

use super::Session;

/// A client that sends its commands and closes at once needs less time than this.
const SEND_AND_CLOSE: Duration = Duration::from_millis(100);
/// The limit of half-closed clients per node, which bounds the retries that can pile up.
const CLIENTS_MAX: usize = 4;

/// The hashes of the requests of a node's half-closed clients. Each entry lasts as long as its [`Session`].
#[derive(Default)]
pub struct HalfClosed(Mutex<Vec<Weak<u64>>>);

impl HalfClosed {
    /// Registers a half-closed client until the result is dropped. Returns `None` if the client is assumed to have given up.
    fn admit(&self, request: impl Hash) -> Option<Arc<u64>> {
        let mut hasher = DefaultHasher::new();
        request.hash(&mut hasher);
        let (mut all, own) = (lock(&self.0), Arc::new(hasher.finish()));
        all.retain(|it| it.strong_count() > 0);
        if all.len() >= CLIENTS_MAX || all.iter().any(|it| it.upgrade().as_ref() == Some(&own)) {
            return None;
        }
        all.push(Arc::downgrade(&own));
        Some(own)
    }
}

impl Session {
    /// Records the end of the client's input, when `request` has been in flight for `waited`. The client may still be reading.
    pub fn note_end_of_input(&self, waited: Duration, request: impl Hash, clients: &HalfClosed) {
        if self.may_have_timed_out(waited)
            && let Some(entry) = clients.admit(request)
        {
            self.half_closed.get_or_init(|| entry);
            self.hang_up.set_late();
        }
        self.note_disconnect(waited);
    }

    /// Records that the client reads no more replies, when its request has been in flight for `waited`.
    pub fn note_disconnect(&self, waited: Duration) {
        match self.may_have_timed_out(waited) {
            true => self.hang_up.give_up(),
            false => self.hang_up.set(),
        }
    }

    /// Whether the client may have closed because it timed out. Only the first report of the close counts: the connection's later batches
    /// report it again, with waits that say nothing about the client.
    fn may_have_timed_out(&self, waited: Duration) -> bool {
        waited >= SEND_AND_CLOSE && !self.hang_up.is_set()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;
    use crate::acl::{Catalog, Users};

    fn closed(waited: Duration, request: &str, clients: &HalfClosed) -> Session {
        static CATALOG: LazyLock<Catalog> = LazyLock::new(|| Catalog::new(std::iter::empty()));
        let session = Session::new(&Users::new(&CATALOG));
        session.note_end_of_input(waited, request, clients);
        assert!(session.hang_up.is_set());
        session
    }

    #[test]
    fn retries_are_refused_while_the_first_requests_run() {
        let clients = HalfClosed::default();
        let held = ["a", "a", "b", "c", "d", "e"].map(|it| closed(SEND_AND_CLOSE, it, &clients));
        assert_eq!(
            held.map(|it| it.hang_up.has_given_up()),
            [false, true, false, false, false, true]
        );
        assert!(closed(SEND_AND_CLOSE, "a", &clients).hang_up.is_late());
    }

    #[test]
    fn a_client_that_sends_and_closes_has_not_timed_out_however_long_its_batches_take() {
        let clients = HalfClosed::default();
        let session = closed(Duration::ZERO, "a", &clients);
        session.note_end_of_input(SEND_AND_CLOSE, "b", &clients);
        assert!(!session.hang_up.is_late() && !session.hang_up.has_given_up());
    }
}
