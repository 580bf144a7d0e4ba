//! When the next batch of one kind begins.
//!
//! It begins when the shards have answered the one before. Under load that alone splits the clients into several groups that take
//! turns, because those who have just got their replies miss the next batch. So after a slow round with many members, it waits for them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use super::draft::Draft;
use crate::Timers;
use crate::cross::silence::Silence;
use crate::host::within;

/// No batch waits for fewer members.
const MEMBERS_MIN: usize = 8;
/// Timers are too coarse for a shorter wait.
const WAIT_MIN: Duration = Duration::from_millis(2);
const WAIT_MAX: Duration = Duration::from_millis(30);

/// See the module.
#[derive(Default)]
pub(in crate::cross) struct Lane {
    /// Members join the last one.
    pub(super) drafts: RefCell<VecDeque<Draft>>,
    /// Present while the next batch waits: it begins with so many members, or so many commands.
    awaited: Cell<Option<(usize, usize)>>,
    is_busy: Cell<bool>,
    pub(in crate::cross) silence: Silence,
}

impl Lane {
    pub(super) fn next(&self) -> Option<Draft> {
        let draft = (!self.is_busy.get()).then(|| self.drafts.borrow_mut().pop_front())??;
        self.is_busy.set(true);
        Some(draft)
    }

    /// Whether the next batch can begin. A member that makes it so wakes the batcher.
    pub(super) fn is_due(&self) -> bool {
        let Some((members, commands)) = self.awaited.get() else {
            return !self.is_busy.get();
        };
        let is_ready =
            |it: &Draft| it.members.len() >= members || it.items >= commands || it.is_full();
        self.drafts.borrow().front().is_some_and(is_ready)
    }

    /// Ends the round of a batch with so many members, which may be back with their next requests within `time`. A batch with so
    /// many `commands` does not wait for them.
    pub(super) async fn end_round(
        &self,
        host: &impl Timers,
        members: usize,
        time: Duration,
        commands: usize,
    ) {
        let waiting = self
            .drafts
            .borrow()
            .front()
            .map_or(0, |it| it.members.len());
        let awaited = (members + waiting) * 7 / 8;
        if awaited >= MEMBERS_MIN && time >= WAIT_MIN {
            self.awaited.set(Some((awaited, commands)));
            let due = poll_fn(|_| match self.is_due() {
                true => Poll::Ready(()),
                false => Poll::Pending,
            });
            within(host, time.min(WAIT_MAX), due).await;
        }
        self.awaited.set(None);
        self.is_busy.set(false);
    }
}
