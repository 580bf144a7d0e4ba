//! How replies reach a connection's output: its protocol, `CLIENT REPLY`, the pushes around a reply, and the output limit.

use std::sync::Arc;
use std::time::Instant;

use base::Clock;
use base::spare::{GRANTED_BYTES, Spare, WAIT};
use commands::Reply;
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
    /// The read runs again after [`Replies::take_wait`].
    NoRoom,
}

impl Unwritten {
    /// The reply that takes its place.
    pub(super) fn reply(self) -> Reply<'static> {
        match self {
            Unwritten::OverLimit => Reply::refusal(
                "OOM the reply exceeds redis.output_buffer_limit or client-output-buffer-limit; ask for less at once",
            ),
            Unwritten::NoMemory | Unwritten::NoRoom => commands::transient::SHORT_OF_MEMORY,
        }
    }
}

/// Which replies the client does without (`CLIENT REPLY`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    /// It wants all.
    None,
    /// Not the next one.
    Next,
    /// It wants none.
    All,
}

/// See the module.
pub(crate) struct Replies {
    client: Arc<Client>,
    pub(crate) protocol: Protocol,
    /// Set by a command after whose reply the connection ends.
    pub(crate) closing: Option<&'static str>,
    /// Replies to one command that has more than one: these come before the one that it gives.
    pub(crate) several: Vec<Reply<'static>>,
    /// Messages that come before the replies of the current command.
    pub(super) pushes_before: Vec<u8>,
    /// Messages and surplus confirmations that come after the reply to EXEC.
    pub(super) pushes_after: Vec<u8>,
    pub(super) silence: Silence,
    /// Whether the reply of the current command is left out.
    pub(super) silent: bool,
    /// How many replies of [`Step::Submit`](super::Step::Submit) are left out, the first ones.
    pub(super) left_out: usize,
    /// They may carry data that a write has removed, so the output limit must not drop them.
    pub(crate) are_kept: bool,
    /// The next replies have waited in vain for those of other clients, so large ones are refused.
    pub(crate) lacks_room: bool,
    /// Whether the output waits for a socket, and so counts towards the budget of all clients.
    pub(super) has_socket: bool,
    limit_bytes: usize,
    /// Output up to this size needs no [`Replies::admit`].
    small_bytes: usize,
    /// The size of a reply that has found no room.
    awaited_bytes: Option<usize>,
    /// The end of the wait for that, which lasts over several attempts.
    waits_until: Option<Instant>,
}

impl Replies {
    pub(super) fn new(client: Arc<Client>, limit_bytes: usize) -> Replies {
        Replies {
            client,
            protocol: Protocol::Resp2,
            closing: None,
            several: Vec::new(),
            pushes_before: Vec::new(),
            pushes_after: Vec::new(),
            silence: Silence::None,
            silent: false,
            left_out: 0,
            are_kept: false,
            lacks_room: false,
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

    /// `RESET`.
    pub(super) fn reset(&mut self) {
        self.set_protocol(Protocol::Resp2);
        if self.silence == Silence::All {
            (self.silence, self.silent) = (Silence::None, false);
        }
    }

    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client.described().resp3 = protocol == Protocol::Resp3;
    }

    /// What the client wants from this command on, whose own reply falls under it.
    pub(crate) fn set_silence(&mut self, wanted: Silence) {
        self.silent = wanted != Silence::None;
        if wanted != Silence::Next || self.silence != Silence::All {
            self.silence = wanted;
        }
    }

    /// Decides whether the next command gets a reply.
    #[inline(always)]
    pub(super) fn begin_command(&mut self) {
        self.silent = self.silence != Silence::None;
        if self.silence == Silence::Next {
            self.silence = Silence::None;
        }
    }

    /// The messages that wait for the client come before the replies of the current command.
    pub(crate) fn take_pushes_first(&mut self) {
        self.client.take_pushes(&mut self.pushes_before);
    }

    /// Gives the last of the replies to a command that has several back as the one that it gives. They are pushes, which
    /// come even to a client that wants no replies.
    pub(crate) fn last_of_several(&mut self) -> Reply<'static> {
        self.silent = false;
        self.several.pop().unwrap_or(Reply::Null)
    }

    /// Appends a reply, unless it exceeds the output limit, or it is large and there is no memory for it. That is checked only
    /// with `spare`, for a reply that can be asked for again.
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

    /// Admits a reply of that size to the output. It counts towards the budget of all clients before it is written, so that others
    /// give way in time.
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
        if spare.is_some_and(|it| !it.covers(bytes)) || self.lacks_room && bytes > GRANTED_BYTES {
            return Err(Unwritten::NoMemory);
        }
        // Sending the output takes it off the account.
        if self.has_socket && !self.silent {
            if spare.is_some() && !self.client.account.has_room(bytes) {
                let now = Instant::now();
                // An older one is of a read whose reply has become small.
                let until = waits_until
                    .filter(|it| now < *it + WAIT)
                    .unwrap_or(now + WAIT);
                if now >= until {
                    return Err(Unwritten::NoMemory);
                }
                (self.awaited_bytes, self.waits_until) = (Some(bytes), Some(until));
                return Err(Unwritten::NoRoom);
            }
            self.awaited_bytes = None;
            // The wait for the reply must not count as a stall.
            self.client.note_activity(SystemClock.now());
            self.client.account.hold_reply(output_bytes + bytes);
        }
        Ok(())
    }

    /// The step after [`Unwritten::NoRoom`].
    pub(super) fn take_wait(&mut self) -> Option<Step> {
        let (bytes, until) = self.awaited_bytes.take().zip(self.waits_until)?;
        Some(Step::AwaitRoom { bytes, until })
    }

    /// A shard of a format before 3 has dropped replies.
    #[cold]
    pub(super) fn close_for_lost_replies(&mut self) {
        tracing::warn!(
            client = self.client.id,
            address = %self.client.address,
            "disconnecting a client: the replies to its pipeline are too large; upgrade all nodes"
        );
        self.closing = Some("its replies are too large");
    }
}
