//! How replies reach a connection's output: its protocol, `CLIENT REPLY`, the pushes around a reply, and the output limit.

use std::sync::Arc;

use base::Clock;
use commands::Reply;
use resp::Protocol;
use runtime::SystemClock;

use super::HELD_BYTES;
use super::render::render;
use crate::clients::Client;
use crate::clients::memory::Buffer;

/// Why the reply to a read was not written. The later writes of its pipeline must not run.
#[derive(Clone, Copy)]
pub(super) enum Unwritten {
    OverLimit,
    NoMemory,
}

impl Unwritten {
    /// The reply that takes its place.
    pub(super) fn reply(self) -> Reply<'static> {
        match self {
            Unwritten::OverLimit => Reply::refusal(
                "OOM the reply exceeds redis.output_buffer_limit or client-output-buffer-limit; ask for less at once",
            ),
            Unwritten::NoMemory => commands::transient::SHORT_OF_MEMORY,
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
    /// Whether the output waits for a socket, and so counts towards the budget of all clients.
    pub(super) has_socket: bool,
    limit_bytes: usize,
    /// Output up to this size needs no [`Replies::admit`].
    small_bytes: usize,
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
            has_socket: false,
            limit_bytes,
            small_bytes: limit_bytes.min(HELD_BYTES),
        }
    }

    #[inline]
    pub(super) fn set_limit(&mut self, bytes: usize) {
        (self.limit_bytes, self.small_bytes) = (bytes, bytes.min(HELD_BYTES));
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

    /// Appends a reply, unless it exceeds the output limit, or it is large and `lacks` finds no memory for it.
    #[inline(always)]
    pub(super) fn write(
        &mut self,
        reply: &Reply<'_>,
        output: &mut Vec<u8>,
        lacks: impl FnOnce(usize) -> bool,
    ) -> Result<(), Unwritten> {
        let bytes = reply.size_bytes();
        if output.len() + bytes > self.small_bytes {
            self.admit(output.len(), bytes, lacks(bytes))?;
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
        lacks_memory: bool,
    ) -> Result<(), Unwritten> {
        if bytes > self.limit_bytes && !self.are_kept {
            return Err(Unwritten::OverLimit);
        }
        if lacks_memory {
            return Err(Unwritten::NoMemory);
        }
        // Sending the output takes it off the account.
        if self.has_socket && !self.silent {
            // The wait for the reply must not count as a stall.
            self.client.note_activity(SystemClock.now());
            self.client
                .account
                .hold(Buffer::Output, output_bytes + bytes);
        }
        Ok(())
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
