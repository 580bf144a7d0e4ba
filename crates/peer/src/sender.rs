//! The sending half of a connection. Its task writes it, and so does [`Peers::flush`](crate::Peers::flush) while that task cannot run.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use socket2::SockRef;
use tokio::io::AsyncWrite;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::runtime::Handle;

use crate::frame::{self, Kind};
use crate::message::encode_introductions;
use crate::outbox::{Outbox, SLICES};

/// Enough for the frames that precede an urgent payload.
const FLUSH_WRITES: usize = 16;

pub(crate) struct Sender {
    pub(crate) outbox: Outbox,
    pub(crate) writer: Pin<Box<dyn AsyncWrite + Send>>,
    /// The bytes that TLS may still buffer.
    unflushed: usize,
}

impl Sender {
    pub(crate) fn new(writer: impl AsyncWrite + Send + 'static) -> Sender {
        Sender {
            outbox: Outbox::default(),
            writer: Box::pin(writer),
            unflushed: 0,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.unflushed == 0 && self.outbox.is_empty()
    }

    /// Writes and flushes some of the outbox. Returns the number of bytes, which is 0 only if it was idle.
    pub(crate) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.unflushed == 0 && !self.outbox.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let count = self.outbox.slices(&mut slices);
            self.unflushed = ready!(
                self.writer
                    .as_mut()
                    .poll_write_vectored(context, &slices[..count])
            )?;
            if self.unflushed == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.outbox.advance(self.unflushed);
        }
        ready!(self.writer.as_mut().poll_flush(context))?;
        Poll::Ready(Ok(std::mem::take(&mut self.unflushed)))
    }

    /// Writes without waiting. A broken socket is left for the connection's task to find.
    pub(crate) fn flush(&mut self) {
        if self.is_idle() {
            // A second connection to a peer carries no payloads, and must not fall silent either. This frame has no effect.
            let mut empty = Vec::new();
            frame::encode(&mut empty, Kind::INTRODUCTIONS, &encode_introductions(&[]));
            self.outbox.push_control(&empty);
        }
        let context = &mut Context::from_waker(Waker::noop());
        for _ in 0..FLUSH_WRITES {
            if !matches!(self.poll_send(context), Poll::Ready(Ok(1..))) {
                return;
            }
        }
    }
}

/// The write half of a socket. Outside of a runtime it writes to the kernel directly, because a stalled runtime does not learn that a full
/// socket has drained.
pub(crate) struct Socket(pub(crate) OwnedWriteHalf);

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if Handle::try_current().is_ok() {
            return Pin::new(&mut self.0).poll_write_vectored(context, slices);
        }
        match SockRef::from(self.0.as_ref()).send_vectored(slices) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
            sent => Poll::Ready(sent),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
