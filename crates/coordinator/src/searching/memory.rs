//! The memory that a search holds on its client's node.
//!
//! A search copies its hits into rows, the reply and a cursor, so it reserves memory for those copies as the hits arrive. If they do not
//! fit beside other requests, the search drops its hits, waits for enough memory, and starts again.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use base::spare::{Reservation, Spare, WAIT};
use engine::Reply;
use engine::transient::{LEAST_BYTES, NO_MEMORY, SHORT_OF_MEMORY};

use crate::host::Host;

/// The most copies of the hits that exist in addition to the originals.
const COPIES: usize = 2;
/// The polling interval of a search that waits for memory.
const PAUSE: Duration = Duration::from_millis(10);

/// The memory reservation of one call.
#[derive(Default)]
pub struct Memory {
    reserved: RefCell<Reservation>,
    /// The size of the answers to the current attempt, also of those that were dropped.
    answer_bytes: Cell<usize>,
    /// When the call stops waiting for memory. The first wait sets this deadline, and later ones share it.
    until: Option<Duration>,
}

impl Memory {
    /// Resets the count for a new attempt.
    pub(super) fn reset(&self) {
        self.answer_bytes.set(0);
    }

    /// Counts an answer. Returns false if it does not fit, and must be dropped.
    pub(super) fn add(&self, host: &impl Host, bytes: usize) -> bool {
        self.answer_bytes.update(|it| it + bytes);
        self.hold(host, self.answer_bytes.get())
    }

    /// Whether the call may hold hits or rows of that size.
    pub(super) fn hold(&self, host: &impl Host, bytes: usize) -> bool {
        let reserved = &mut self.reserved.borrow_mut();
        (host.spare()).is_none_or(|spare| spare.reserve(reserved, COPIES * bytes))
    }

    /// Frees the reservation, and waits for one that covers the answers to the last attempt.
    pub(super) async fn wait(&mut self, host: &impl Host) -> Result<(), Reply<'static>> {
        self.reserved.take();
        let until = *self.until.get_or_insert(host.monotonic() + WAIT);
        while host.monotonic() < until {
            host.sleep(PAUSE).await;
            if self.hold(host, self.answer_bytes.get()) {
                return Ok(());
            }
        }
        Err(self.refuse(host))
    }

    /// Frees the reservation, and returns the error reply. The error suggests a retry if other requests hold memory, or if the node has
    /// almost none.
    pub(super) fn refuse(&self, host: &impl Host) -> Reply<'static> {
        self.reserved.take();
        let is_crowded = |spare: &Spare| spare.is_reserved() || !spare.covers(LEAST_BYTES);
        match host.spare().is_some_and(is_crowded) {
            true => SHORT_OF_MEMORY,
            false => NO_MEMORY,
        }
    }
}
