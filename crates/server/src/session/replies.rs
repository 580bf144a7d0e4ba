//! How replies reach a connection's output: its protocol, `CLIENT REPLY`, the pushes around a reply, and the output limit.
//!
//! The *budget of all clients* is `maxmemory-clients`, which limits their buffers together; see `clients::memory`.

use std::sync::Arc;
use std::time::Instant;

use base::Clock;
use base::spare::{GRANTED_BYTES, Spare, WAIT};
use engine::Reply;
use resp::Protocol;
use runtime::SystemClock;

use super::Step;
use super::render::render;
use crate::clients::Client;

/// Why the reply to a read was not written. The later writes of its pipeline must not run.
#[derive(Clone, Copy)]
pub(super) enum Unwritten {
    OverLimit,
    NoMemory,
    /// The reply does not fit the budget of all clients yet. The read runs again after [`Replies::take_wait`].
    OverBudget,
}

impl Unwritten {
    /// The error that replaces the reply.
    pub(super) fn reply(self) -> Reply<'static> {
        match self {
            Unwritten::OverLimit => Reply::refusal(
                "OOM the reply exceeds redis.output_buffer_limit or client-output-buffer-limit; ask for less at once",
            ),
            Unwritten::NoMemory | Unwritten::OverBudget => engine::transient::SHORT_OF_MEMORY,
        }
    }
}

/// The mode set by `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    /// All replies are sent.
    On,
    /// The next reply is suppressed.
    Skip,
    /// All replies are suppressed.
    Off,
}

/// The output state of one session.
pub(crate) struct Replies {
    client: Arc<Client>,
    pub(crate) protocol: Protocol,
    /// Set by a command after whose reply the connection ends.
    pub(crate) closing: Option<&'static str>,
    /// For a command with several replies: those that precede the one that its handler returns.
    pub(crate) leading: Vec<Reply<'static>>,
    /// Messages that come before the replies of the current command.
    pub(super) pushes_before: Vec<u8>,
    /// Output that follows the reply to `EXEC`: messages, and the extra confirmations of a queued `SUBSCRIBE` or `UNSUBSCRIBE` with several
    /// channels.
    pub(super) pushes_after: Vec<u8>,
    pub(super) reply_mode: ReplyMode,
    /// Whether the reply of the current command is suppressed.
    pub(super) silent: bool,
    /// The number of suppressed replies at the start of the batch of [`Step::Submit`](super::Step::Submit).
    pub(super) suppressed: usize,
    /// The replies may carry data that a write has removed, so the output limit must not drop them.
    pub(crate) are_kept: bool,
    /// The wait for the budget of all clients has timed out, so the next large replies are refused.
    pub(crate) is_over_budget: bool,
    /// Whether the output waits for a socket, and so counts towards the budget of all clients.
    pub(super) has_socket: bool,
    limit_bytes: usize,
    /// Output up to this size needs no [`Replies::admit`].
    small_bytes: usize,
    /// The size of a reply that did not fit the budget.
    awaited_bytes: Option<usize>,
    /// The deadline for that reply, which lasts over several attempts.
    waits_until: Option<Instant>,
}

impl Replies {
    pub(super) fn new(client: Arc<Client>, limit_bytes: usize) -> Replies {
        Replies {
            client,
            protocol: Protocol::Resp2,
            closing: None,
            leading: Vec::new(),
            pushes_before: Vec::new(),
            pushes_after: Vec::new(),
            reply_mode: ReplyMode::On,
            silent: false,
            suppressed: 0,
            are_kept: false,
            is_over_budget: false,
            has_socket: false,
            limit_bytes,
            small_bytes: limit_bytes.min(GRANTED_BYTES),
            awaited_bytes: None,
            waits_until: None,
        }
    }

    #[inline]
    pub(super) fn set_limit(&mut self, bytes: usize) {
        (self.limit_bytes, self.small_bytes) = (bytes, bytes.min(GRANTED_BYTES));
    }

    /// Applies `RESET`.
    pub(super) fn reset(&mut self) {
        self.set_protocol(Protocol::Resp2);
        if self.reply_mode == ReplyMode::Off {
            (self.reply_mode, self.silent) = (ReplyMode::On, false);
        }
    }

    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.info().resp3 = protocol == Protocol::Resp3;
    }

    /// Applies `CLIENT REPLY`. The new mode also covers the reply of that command.
    pub(crate) fn set_reply_mode(&mut self, wanted: ReplyMode) {
        self.silent = wanted != ReplyMode::On;
        if wanted != ReplyMode::Skip || self.reply_mode != ReplyMode::Off {
            self.reply_mode = wanted;
        }
    }

    /// Decides whether the next command gets a reply.
    #[inline(always)]
    pub(super) fn begin_command(&mut self) {
        self.silent = self.reply_mode != ReplyMode::On;
        if self.reply_mode == ReplyMode::Skip {
            self.reply_mode = ReplyMode::On;
        }
    }

    /// Moves the client's queued messages ahead of the replies of the current command.
    pub(crate) fn take_pushes_first(&mut self) {
        self.client.take_pushes(&mut self.pushes_before);
    }

    /// Removes the last reply from `leading`, for the handler to return. These replies are pushes, so `CLIENT REPLY OFF` does not suppress
    /// them.
    pub(crate) fn pop_last_reply(&mut self) -> Reply<'static> {
        self.silent = false;
        self.leading.pop().unwrap_or(Reply::Null)
    }

    /// Appends a reply, unless it exceeds the output limit, or it is large and there is no memory for it. Memory is checked only with
    /// `spare`, which is given for a read that can run again.
    #[inline(always)]
    pub(super) fn write(
        &mut self,
        reply: &Reply<'_>,
        output: &mut Vec<u8>,
        spare: Option<&Spare>,
    ) -> Result<(), Unwritten> {
        let bytes = reply.size_bytes();
        if output.len() + bytes > self.small_bytes {
            self.admit(output.len(), bytes, spare)?;
        }
        render(reply, self.protocol, output);
        Ok(())
    }

    /// Admits a reply of `bytes` to the output. It counts towards the budget of all clients before it is written, so that other clients are
    /// evicted in time.
    #[cold]
    pub(super) fn admit(
        &mut self,
        output_bytes: usize,
        bytes: usize,
        spare: Option<&Spare>,
    ) -> Result<(), Unwritten> {
        if bytes > self.limit_bytes && !self.are_kept {
            return Err(Unwritten::OverLimit);
        }
        let waits_until = self.waits_until.take();
        if spare.is_some_and(|it| !it.covers(bytes)) || self.is_over_budget && bytes > GRANTED_BYTES
        {
            return Err(Unwritten::NoMemory);
        }
        // Charge the client's account only for output that goes to a socket, because only writing to the socket releases the charge.
        if self.has_socket && !self.silent {
            if spare.is_some() && !self.client.account.fits_budget(bytes) {
                let now = Instant::now();
                // Keep the deadline from the earlier attempts of this read. Ignore one that expired more than `WAIT` ago: it was left by
                // another read, whose reply was small on its retry and so never came here to clear it.
                let until = waits_until
                    .filter(|it| now < *it + WAIT)
                    .unwrap_or(now + WAIT);
                if now >= until {
                    return Err(Unwritten::NoMemory);
                }
                (self.awaited_bytes, self.waits_until) = (Some(bytes), Some(until));
                return Err(Unwritten::OverBudget);
            }
            self.awaited_bytes = None;
            // Reset the idle time. Otherwise the time that the client waited for this reply would make it look like a client that does not
            // read, which can be evicted.
            self.client.note_activity(SystemClock.now());
            self.client.account.hold_reply(output_bytes + bytes);
        }
        Ok(())
    }

    /// After [`Unwritten::OverBudget`], takes the step that waits until the reply fits the budget of all clients.
    pub(super) fn take_wait(&mut self) -> Option<Step> {
        let (bytes, until) = self.awaited_bytes.take().zip(self.waits_until)?;
        Some(Step::AwaitBudget { bytes, until })
    }

    /// Closes the connection because a leader has dropped replies that were too large. Only a leader that still believes the cluster to be
    /// in format 2 or earlier does that.
    #[cold]
    pub(super) fn close_for_lost_replies(&mut self) {
        tracing::warn!(
            client = self.client.id,
            address = %self.client.address,
            "disconnecting a client: the replies to its pipeline are too large"
        );
        self.closing = Some("its replies are too large");
    }
}
