//! The *fence* keeps a pipeline from continuing after a refused command.
//!
//! The protocol does not mark the end of a pipeline. But everything that arrives before the refusal is delivered was sent without knowing
//! of it. So the front end holds the replies back, and refuses further writes, until the client has been silent for a moment. A client that
//! never pauses is disconnected instead.

use std::time::Duration;

use engine::Reply;
use shard::Refusal;

use crate::refusals;

/// A pipeline counts as ended after this long without input. It is longer than TCP's minimum retransmission timeout, so one lost packet
/// does not end it.
const PIPELINE_GAP: Duration = Duration::from_millis(250);
/// The shorter wait after a command that arrived alone, since its client is most likely waiting for the reply.
const COMMAND_GAP: Duration = Duration::from_millis(10);
/// Replies are held back for at most this long.
const LIMIT: Duration = Duration::from_secs(3);

/// Tracks whether a connection is refusing the rest of a pipeline.
#[derive(Default)]
pub struct Fence(Option<Box<Raised>>);

struct Raised {
    reply: Reply<'static>,
    /// The fence was raised for a full disk. That condition lasts, and reads must continue meanwhile. So only the writes that have already
    /// arrived are refused, without waiting for the client to fall silent.
    is_disk_full: bool,
    is_pipeline: bool,
    held_since: Option<Duration>,
}

/// The action for a front end that has run out of input while it holds replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// Wait this long for more input. If none arrives, call [`Fence::lower`] and send the replies.
    For(Duration),
    /// Wait this long for the rest of a command, then ask again.
    MidCommand(Duration),
    /// Send the replies.
    Release,
    /// Send the replies and close the connection.
    Close,
}

impl Fence {
    /// Whether commands are being refused.
    #[inline]
    pub fn is_raised(&self) -> bool {
        self.0.is_some()
    }

    /// Refuses the rest of the pipeline with `reply`, unless it is being refused already.
    pub fn raise(&mut self, reply: Reply<'static>) {
        self.set(reply, false, false);
    }

    /// Raises the fence before the connection is closed. Clients resend a pipeline that a close interrupts, so the rest of it must be
    /// received and refused first, without any further effect.
    pub fn raise_to_close(&mut self) {
        self.set(refusals::CUT_OFF, false, true);
    }

    /// Raises the fence after a shard has refused its part of a batch of `commands`.
    pub fn raise_for(&mut self, refusal: Refusal, commands: usize) {
        let reply = refusals::behind(refusal);
        self.set(reply, refusal == Refusal::DiskFull, commands > 1);
    }

    /// Raises the fence after a call in a batch of `commands` has exceeded a limit.
    pub(crate) fn raise_for_limit(&mut self, commands: usize) {
        self.set(refusals::BEHIND_TOO_LARGE, false, commands > 1);
    }

    fn set(&mut self, reply: Reply<'static>, is_disk_full: bool, is_pipeline: bool) {
        match &mut self.0 {
            Some(raised) if is_disk_full || !raised.is_disk_full => raised.is_pipeline = true,
            _ => {
                self.0 = Some(Box::new(Raised {
                    reply,
                    is_disk_full,
                    is_pipeline,
                    held_since: None,
                }));
            }
        }
    }

    /// The reply to a command that must not run.
    #[cold]
    pub fn refusal(&mut self, is_write: bool) -> Option<Reply<'static>> {
        let raised = self.0.as_mut()?;
        raised.is_pipeline = true;
        (is_write || !raised.is_disk_full).then(|| raised.reply.clone())
    }

    /// Decides how long to hold the replies. `now` is monotonic, and the last input arrived `idle` ago.
    pub fn hold(&mut self, now: Duration, idle: Duration, mid_command: bool) -> Hold {
        let Some(raised) = &mut self.0 else {
            return Hold::Release;
        };
        let left = (*raised.held_since.get_or_insert(now) + LIMIT).saturating_sub(now);
        if raised.is_disk_full && (left.is_zero() || !(mid_command || raised.is_pipeline)) {
            self.lower();
            Hold::Release
        } else if left.is_zero() {
            Hold::Close
        } else if mid_command {
            Hold::MidCommand(left)
        } else if raised.is_disk_full {
            Hold::For(Duration::ZERO)
        } else if raised.is_pipeline {
            Hold::For(PIPELINE_GAP.saturating_sub(idle))
        } else {
            Hold::For(COMMAND_GAP.saturating_sub(idle))
        }
    }

    /// Accepts commands again, after the pipeline has ended.
    pub fn lower(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZERO: Duration = Duration::ZERO;

    #[test]
    fn a_pipeline_ends_by_silence_or_by_the_limit() {
        let mut fence = Fence::default();
        fence.raise_for(Refusal::Uncertain, 1);
        assert_eq!(fence.hold(ZERO, ZERO, false), Hold::For(COMMAND_GAP));
        assert_eq!(fence.refusal(false), Some(refusals::BEHIND_UNCERTAIN));
        assert_eq!(fence.hold(ZERO, ZERO, false), Hold::For(PIPELINE_GAP));
        assert_eq!(fence.hold(ZERO, LIMIT, false), Hold::For(ZERO));
        assert_eq!(fence.hold(ZERO, LIMIT, true), Hold::MidCommand(LIMIT));
        assert_eq!(fence.hold(LIMIT, ZERO, false), Hold::Close);
        fence.lower();
        assert_eq!(fence.refusal(true), None);
    }

    #[test]
    fn closing_waits_for_the_end_of_the_pipeline() {
        let mut fence = Fence::default();
        fence.raise_to_close();
        assert_eq!(fence.hold(ZERO, ZERO, false), Hold::For(PIPELINE_GAP));
        assert_eq!(fence.refusal(true), Some(refusals::CUT_OFF));
        fence.raise_to_close();
        assert_eq!(fence.hold(LIMIT, ZERO, false), Hold::Close);
    }

    #[test]
    fn a_full_disk_neither_refuses_reads_nor_closes_the_connection() {
        let mut fence = Fence::default();
        fence.raise_for(Refusal::DiskFull, 2);
        assert_eq!(fence.refusal(false), None);
        assert_eq!(
            fence.refusal(true),
            Some(refusals::reply(Refusal::DiskFull))
        );
        assert_eq!(fence.hold(ZERO, ZERO, false), Hold::For(ZERO));
        assert_eq!(fence.hold(LIMIT, ZERO, true), Hold::Release);
        assert!(!fence.is_raised());
    }
}
