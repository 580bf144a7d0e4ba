//! A client's socket, with or without TLS. A connection without TLS pays one branch per call.
//!
//! A Unix socket is held as a `TcpStream` too: reading, writing and polling are the same system calls, and only the listener
//! asks for addresses or sets TCP options.

use std::cell::Cell;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::net::{RecvFlags, recv, send};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::coop::has_budget_remaining;
use tokio::time::timeout;

/// The most ciphertext per read.
const READ_BYTES: usize = 64 << 10;
/// How long a refused client has to read the reason.
const LINGER: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake record.
const HANDSHAKE_RECORD: u8 = 0x16;
const NEEDS_TLS: &[u8] = b"-ERR this port requires TLS: connect with --tls or rediss://\r\n";

/// A socket, and its TLS session if it has one.
pub(crate) struct Stream<S = TcpStream> {
    socket: S,
    tls: Option<Box<Encrypted>>,
    /// Whether the connection's task has registered its waker for reading since the last read. If so, either Tokio still holds the waker,
    /// or it has woken the task and marked the socket as readable. In both cases the waker need not be registered again.
    is_awaited: Cell<bool>,
}

/// A stream that belongs to no runtime, so that any core can take it.
pub(crate) type Detached = Stream<std::net::TcpStream>;

struct Encrypted {
    session: tls::Session,
    /// Plaintext that arrived together with the end of the handshake.
    early: Vec<u8>,
}

impl Detached {
    pub(crate) fn new(socket: std::net::TcpStream, session: Option<tls::Session>) -> Detached {
        let early = Vec::new();
        Stream {
            socket,
            tls: session.map(|session| Box::new(Encrypted { session, early })),
            is_awaited: Cell::new(false),
        }
    }

    pub(crate) fn attach(self) -> io::Result<Stream> {
        Ok(Stream {
            socket: TcpStream::from_std(self.socket)?,
            tls: self.tls,
            is_awaited: Cell::new(false),
        })
    }
}

impl Stream {
    pub(crate) fn detach(self) -> io::Result<Detached> {
        Ok(Stream {
            socket: self.socket.into_std()?,
            tls: self.tls,
            is_awaited: Cell::new(false),
        })
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// The socket, unless replies must be encrypted first.
    #[inline]
    pub(crate) fn plain_socket(&self) -> Option<RawFd> {
        self.tls.is_none().then(|| self.socket.as_raw_fd())
    }

    /// Completes the TLS handshake, if there is one. The handshakes of a core share `turn`, a single permit.
    pub(crate) async fn handshake(&mut self, turn: &Semaphore) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            return Ok(());
        };
        let outcome = timeout(tls::HANDSHAKE_TIMEOUT, tls.handshake(&self.socket, turn)).await?;
        if outcome.is_err() {
            self.linger().await;
        }
        outcome
    }

    /// Sends `why` and closes. Without TLS it never waits, and sends what the socket takes at once.
    pub(crate) async fn refuse(mut self, why: &[u8], turn: &Semaphore) -> io::Result<()> {
        if !self.is_encrypted() {
            // Write through the standard socket. Tokio has not yet seen this new socket become writable, so `try_write` would fail.
            return self.socket.into_std()?.write_all(why);
        }
        timeout(LINGER, self.handshake(turn)).await??;
        self.try_write(why)?;
        self.close();
        self.linger().await;
        Ok(())
    }

    /// Shuts the socket down and drains its input. Closing with unread input would reset the connection, and the client might not see the
    /// last message.
    pub(crate) async fn linger(&mut self) {
        let drained = async {
            self.socket.shutdown().await?;
            tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await
        };
        // The connection ends either way.
        timeout(LINGER, drained).await.ok();
    }

    /// Announces the end to a TLS client, which would otherwise report a truncation.
    pub(crate) fn close(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.session.close(&mut NonBlocking(&self.socket));
        }
    }

    /// Polls for input. Only the connection's own task may call it.
    #[inline(always)]
    pub(crate) fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.tls {
            Some(tls) if tls.session.is_closed() || !tls.early.is_empty() => Poll::Ready(Ok(())),
            // Registering the waker again would take a lock.
            _ if self.is_awaited.get() => match self.socket.try_io(Interest::READABLE, || Ok(())) {
                Ok(()) => Poll::Ready(Ok(())),
                Err(_) => Poll::Pending,
            },
            _ => {
                let readable = self.socket.poll_read_ready(context);
                // A task that has used up its Tokio coop budget gets `Pending` without its waker being registered.
                self.is_awaited
                    .set(readable.is_pending() && has_budget_remaining());
                readable
            }
        }
    }

    /// Appends to `input` and returns how much: 0 at the end of the stream, `None` if nothing has arrived.
    #[inline(always)]
    pub(crate) fn read_now(
        &mut self,
        context: &mut Context<'_>,
        input: &mut Vec<u8>,
    ) -> io::Result<Option<usize>> {
        self.is_awaited.set(false);
        let read = match &mut self.tls {
            None if let Some(bytes) = try_receive(&self.socket, input)? => return Ok(Some(bytes)),
            None => pin!(self.socket.read_buf(input)).poll(context),
            Some(tls) => tls.poll_read(&mut self.socket, context, input),
        };
        match read {
            Poll::Ready(read) => read.map(Some),
            Poll::Pending => Ok(None),
        }
    }

    /// Reads more without waiting, after a read that filled `input`. With TLS it returns `WouldBlock`: a TLS read grows `input` as needed,
    /// so a full buffer does not mean that more is waiting.
    pub(crate) fn try_read_buf(&self, input: &mut Vec<u8>) -> io::Result<usize> {
        self.is_awaited.set(false);
        match self.tls {
            None => self.socket.try_read_buf(input),
            Some(_) => Err(ErrorKind::WouldBlock.into()),
        }
    }

    /// Waits until the socket is readable. Returns whether the client has closed its side, even if unread bytes remain.
    pub(crate) async fn is_read_closed(&self) -> io::Result<bool> {
        Ok(self.tls.as_ref().is_some_and(|tls| tls.session.is_closed())
            || self
                .socket
                .ready(Interest::READABLE)
                .await?
                .is_read_closed())
    }

    /// Writes without waiting. After `WouldBlock`, the next call must offer the same bytes.
    #[inline]
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.try_io(Interest::WRITABLE, || {
                Ok(send(&self.socket, bytes, platform::SEND_FLAGS)?)
            }),
            Some(tls) => tls.session.write(&mut NonBlocking(&self.socket), bytes),
        }
    }

    pub(crate) fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_write_ready(context)
    }
}

/// Reads from a socket that is known to be readable, with fewer instructions than `read_buf`. It registers no waker.
#[inline(always)]
fn try_receive(socket: &TcpStream, input: &mut Vec<u8>) -> io::Result<Option<usize>> {
    if input.len() == input.capacity() {
        input.reserve(64);
    }
    let mut received = None;
    let outcome = socket.try_io(Interest::READABLE, || {
        let (bytes, _) = recv(socket, spare_capacity(input), RecvFlags::empty())?;
        received = Some(bytes);
        // A short read has drained the socket. This error clears its readiness, which saves a system call.
        match bytes > 0 && input.len() < input.capacity() {
            true => Err(ErrorKind::WouldBlock.into()),
            false => Ok(()),
        }
    });
    match outcome {
        Err(error) if received.is_none() && error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Ok(received),
    }
}

impl Encrypted {
    async fn handshake(&mut self, socket: &TcpStream, turn: &Semaphore) -> io::Result<()> {
        let mut first = [0];
        socket.writable().await?;
        if socket.peek(&mut first).await? == 1 && first != [HANDSHAKE_RECORD] {
            socket.try_write(NEEDS_TLS)?;
            return Err(io::Error::other(
                "the client sent plaintext to the TLS port",
            ));
        }
        let mut received = Vec::with_capacity(8 << 10);
        while self.session.is_handshaking() {
            socket.readable().await?;
            received.clear();
            match socket.try_read_buf(&mut received) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                read => read?,
            };
            // A handshake's signature can take milliseconds of CPU time. Holding the single permit across a yield lets only one handshake
            // proceed per round of the event loop, so a storm of connections cannot delay heartbeats and other clients.
            let permit = turn.acquire().await;
            tokio::task::yield_now().await;
            drop(permit);
            let decrypted = self.session.decrypt(&received, &mut self.early);
            while let Err(error) = self.session.flush(&mut NonBlocking(socket)) {
                if error.kind() != ErrorKind::WouldBlock {
                    return decrypted.and(Err(error));
                }
                socket.writable().await?;
            }
            decrypted?;
        }
        Ok(())
    }

    // Not inlined, to keep its buffer out of the stack frame of plaintext connections.
    #[inline(never)]
    fn poll_read(
        &mut self,
        socket: &mut TcpStream,
        context: &mut Context<'_>,
        input: &mut Vec<u8>,
    ) -> Poll<io::Result<usize>> {
        let mut length = self.early.len();
        input.extend(std::mem::take(&mut self.early));
        let mut buffer = [const { MaybeUninit::uninit() }; READ_BYTES];
        while length == 0 && !self.session.is_closed() {
            let mut received = ReadBuf::uninit(&mut buffer);
            ready!(Pin::new(&mut *socket).poll_read(context, &mut received))?;
            if received.filled().is_empty() {
                break;
            }
            length = self.session.decrypt(received.filled(), input)?;
        }
        Poll::Ready(Ok(length))
    }
}

struct NonBlocking<'s>(&'s TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        match records {
            // `send` is cheaper than `writev`.
            [record] => self.write(record),
            _ => self.0.try_write_vectored(records),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
