//! One client connection: the only place that reads and writes its socket, apart from the core's [`outbox`], which sends the short replies
//! of many connections with one system call.
//!
//! The connection's `Session` parses and dispatches the input, and returns a `Step`: the work, such as a wait, that the connection must do
//! before it dispatches again. After a refused command, the session raises its *fence*, and refuses the rest of the pipeline too.

pub(crate) mod acceptor;
mod export;
mod outbox;
mod steps;
mod waiting;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use coordinator::Hold;
use tokio::sync::futures::Notified;
use tracing::debug;

use self::outbox::{Outbox, Sender};
use crate::clients::Client;
use crate::clients::memory::Buffer;
use crate::ports::buffers::KEPT_BYTES;
use crate::ports::stream::{Detached, Stream};
use crate::session::{Session, Step};
use crate::shared::CoreServer;
use crate::stats::Stats;

/// A connection that a core serves.
pub(crate) struct Connection<S = Stream> {
    stream: S,
    /// The connection's sequence number, from which `Placement::core_of` derives the core that serves it.
    number: usize,
    session: Session,
    /// Input that is not dispatched yet. An empty buffer holds no memory.
    input: Vec<u8>,
}

/// An input buffer with a larger capacity is shrunk when little is left in it.
const INPUT_KEPT_BYTES: usize = 1 << 20;

/// A connection yields after this many bytes of commands, so that a client that never stops sending cannot starve the others.
const YIELD_BYTES: usize = 64 << 10;

/// The input of commands in flight is kept for the slow log. If their whole buffer cannot be kept, at most this many bytes are copied from
/// it.
const REQUEST_COPY_BYTES: usize = 64 << 10;

/// A killed client that reads nothing for this long loses its last replies.
const LAST_REPLIES_TIMEOUT: Duration = Duration::from_secs(1);

const KILLED: &str = "closed by the server";
const CUT_OFF: &str = "the node is cut off, and its client uses Sentinel discovery";

/// A connection that moves from one core to another.
pub(crate) type Moving = Connection<Detached>;

impl Moving {
    /// Attaches the connection to the calling thread's core, whose counters are `stats`.
    fn arrive(mut self, stats: Arc<Stats>) -> io::Result<Connection> {
        self.session.calls.stats = stats;
        Ok(Connection {
            stream: self.stream.attach()?,
            number: self.number,
            session: self.session,
            input: self.input,
        })
    }
}

/// Why a core no longer serves a connection.
enum End {
    Closed(&'static str),
    Lost(io::Error),
    Moved,
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> End {
        End::Lost(error)
    }
}

/// The next action of a connection after a step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Send the replies, then read.
    Read,
    /// Dispatch more commands from the buffered input.
    Dispatch,
    /// Send the replies, because the step has waited long for them, and then dispatch more commands.
    SendAndDispatch,
}

impl Connection {
    fn new(stream: Stream, number: usize, session: Session) -> Connection {
        Connection {
            stream,
            number,
            session,
            input: Vec::new(),
        }
    }

    /// Serves the connection until either side closes it. Returns it if it must move to another core.
    async fn serve(self, server: &CoreServer, outbox: &Outbox) -> Option<Moving> {
        let Connection {
            stream,
            number,
            mut session,
            input,
        } = self;
        let client = session.client();
        let ended = {
            let killed = pin!(client.killed());
            let mut serving = Serving {
                sender: outbox.sender().await,
                stream,
                client: &client,
                killed,
                has_new_input: !input.is_empty(),
                input,
                consumed_bytes: 0,
                has_queued_write: false,
                begins_pipeline: true,
                number,
                server,
            };
            let Err(end) = serving.run(&mut session).await;
            drop(serving.sender);
            if !matches!(end, End::Moved) {
                serving.stream.close();
            }
            (end, serving.stream, serving.input)
        };
        match ended {
            (End::Moved, stream, input) => match stream.detach() {
                Ok(stream) => {
                    return Some(Moving {
                        stream,
                        number,
                        session,
                        input,
                    });
                }
                Err(error) => debug!(client = client.id, %error, "connection lost"),
            },
            (End::Closed(why), ..) => debug!(client = client.id, why, "the connection ended"),
            (End::Lost(error), ..) => debug!(client = client.id, %error, "connection lost"),
        }
        None
    }
}

/// The event that ended a connection's wait for input.
enum Wakeup {
    /// Input has arrived.
    Input,
    /// Messages are queued for the client.
    Pushes,
    /// The socket has not accepted all replies from the outbox.
    Unsent,
    /// The client has closed the connection, or was killed.
    End,
}

struct Serving<'k, 'c, 's> {
    /// Declared before the stream, so that it is dropped first.
    sender: Sender<'s>,
    stream: Stream,
    client: &'c Client,
    killed: Pin<&'k mut Notified<'c>>,
    /// The input buffer. Its first `consumed_bytes` are dispatched already.
    input: Vec<u8>,
    consumed_bytes: usize,
    /// Whether the replies last queued in the outbox answer a write.
    has_queued_write: bool,
    /// Whether all earlier commands were answered when those of the current step were read.
    begins_pipeline: bool,
    /// Whether input that was read during a wait has yet to be parsed. If so, [`Serving::read_input`] returns without waiting for more.
    has_new_input: bool,
    number: usize,
    server: &'s CoreServer,
}

impl Serving<'_, '_, '_> {
    /// Reads and dispatches commands, awaits their replies and sends them, until the connection ends.
    async fn run(&mut self, session: &mut Session) -> Result<!, End> {
        let (server, output) = (self.server, &mut Vec::new());
        self.client.counters.thread.set(server.core.index());
        let (mut next, mut bytes_since_yield) = (Next::Read, 0);
        // Poll `killed` once to register this task's waker. From now on a kill wakes the task, so `read_input` only needs to check the
        // `killed` flag.
        poll_fn(|context| Poll::Ready(self.killed.as_mut().poll(context).is_ready())).await;
        loop {
            if bytes_since_yield >= YIELD_BYTES {
                // The runtime polls the other sockets before it resumes this task.
                bytes_since_yield = 0;
                tokio::task::yield_now().await;
            }
            self.begins_pipeline = next == Next::Read && !self.has_new_input;
            while next == Next::Read {
                if server.is_moved(self.number) && self.sender.is_settled() {
                    self.compact();
                    return Err(End::Moved);
                }
                next = match self.read_input(session).await? {
                    Wakeup::Input if self.sender.is_settled() => {
                        session.note_activity();
                        Next::Dispatch
                    }
                    wakeup => self.handle_wakeup(wakeup, session, output).await?,
                };
            }
            if output.capacity() == 0 {
                *output = server.buffers.take();
            }
            let (rest, mut consumed) = (&self.input[self.consumed_bytes..], 0);
            let step = match self.begins_pipeline && server.core.store().has_other_members() {
                true => session.dispatch_with_early_reads(rest, &mut consumed, output, server),
                false => session.dispatch(rest, &mut consumed, output, server),
            };
            (bytes_since_yield, self.has_new_input) = (bytes_since_yield + consumed, false);
            let refusal = match session.is_held(&step) {
                true => Box::pin(self.await_login(session)).await,
                false => None,
            };
            next = match step {
                Step::NeedsInput => {
                    self.consume(consumed);
                    Next::Read
                }
                Step::Submit(batch) => {
                    self.serve_batch(batch, (consumed, refusal), session, output)
                        .await?
                }
                step => {
                    self.serve_step(step, (consumed, refusal), session, output)
                        .await?
                }
            };
            if self.is_owed_last_replies() {
                return Err(self.close_after(output, KILLED).await);
            }
            if next == Next::Read && (session.must_rediscover() || session.state.fence.is_raised())
            {
                next = Box::pin(self.hold(session, output)).await?;
            }
            if next != Next::Read || self.has_new_input || !self.queue(output) {
                next = self.send_replies(next, session, output).await?;
            }
        }
    }

    /// Sends the unsent replies or queued messages that ended [`Serving::read_input`].
    async fn handle_wakeup(
        &mut self,
        wakeup: Wakeup,
        session: &Session,
        output: &mut Vec<u8>,
    ) -> Result<Next, End> {
        let mut next = Next::Read;
        if !self.sender.is_settled() {
            next = Box::pin(self.settle(session)).await?;
        }
        match wakeup {
            Wakeup::Unsent => Ok(next),
            Wakeup::Input => {
                session.note_activity();
                Ok(Next::Dispatch)
            }
            Wakeup::Pushes => {
                self.client.take_pushes(output);
                match self.has_new_input {
                    true => self.try_flush(output).await?,
                    false => self.flush_reading(output, 0).await?,
                }
                if output.capacity() > KEPT_BYTES {
                    // Free the large buffer. The next `take_pushes` would swap it in as the client's message queue, where it would stay
                    // allocated, and a burst is seldom followed by another.
                    *output = Vec::new();
                }
                Ok(if session.must_rediscover() {
                    Next::Dispatch
                } else {
                    next
                })
            }
            Wakeup::End => Err(End::Closed("closed by the client or the server")),
        }
    }

    /// Sends the replies in `output`. If more buffered commands are to be dispatched at once and `output` is still small (below
    /// `Session::flush_at`), sends nothing yet, so that the replies of all these commands go out in one write.
    async fn send_replies(
        &mut self,
        mut next: Next,
        session: &Session,
        output: &mut Vec<u8>,
    ) -> Result<Next, End> {
        if next == Next::Dispatch && output.len() < session.flush_at() {
            return Ok(next);
        }
        let (unread, read_ahead) = (self.unread(), self.read_ahead(session));
        if !output.is_empty() {
            match self.send_reading(output, read_ahead).await {
                Ok(true) => {}
                Ok(false) => return Err(End::Closed(KILLED)),
                // A client may send a pipeline and close without reading. The commands that have arrived still run.
                Err(_) if next == Next::SendAndDispatch || self.has_new_input => {
                    next = Next::Dispatch;
                }
                Err(error) => return Err(End::Lost(error)),
            }
        }
        if self.is_owed_last_replies() {
            return Err(self.close_after(&[], KILLED).await);
        }
        self.client.account.set_awaits_write(false);
        self.server.buffers.give(std::mem::take(output));
        Ok(if self.unread() > unread {
            Next::Dispatch
        } else {
            next
        })
    }

    /// The bytes of input that are not dispatched yet.
    #[inline]
    fn unread(&self) -> usize {
        self.input.len() - self.consumed_bytes
    }

    /// Sends the output before a wait, and clears it. Input is buffered meanwhile, because the client may not read until it has sent its
    /// whole pipeline.
    async fn flush(&mut self, session: &Session, output: &mut Vec<u8>) -> Result<(), End> {
        self.flush_reading(output, self.read_ahead(session)).await
    }

    async fn flush_reading(&mut self, output: &mut Vec<u8>, read_ahead: usize) -> Result<(), End> {
        if !output.is_empty() && !self.send_reading(output, read_ahead).await? {
            return Err(End::Closed(KILLED));
        }
        output.clear();
        Ok(())
    }

    /// Sends the output, but ignores a broken socket. It is for commands that must run even if their client has closed the connection
    /// without reading.
    async fn try_flush(&mut self, output: &mut Vec<u8>) -> Result<(), End> {
        match self.flush_reading(output, 0).await {
            Err(End::Lost(_)) => Ok(()),
            flushed => flushed,
        }
    }

    /// Hands the replies to the core's outbox. Returns false if the connection must send them itself.
    #[inline(always)]
    fn queue(&mut self, output: &mut Vec<u8>) -> bool {
        let size = output.len();
        let is_queued = size > 0
            && !self.server.is_moved(self.number)
            && self
                .stream
                .plain_socket()
                .is_some_and(|socket| self.sender.queue(socket, output));
        if is_queued {
            self.count_output(size);
            self.has_queued_write = self.client.account.awaits_write();
            self.client.account.set_awaits_write(false);
        }
        is_queued
    }

    /// Sends the rest of the replies that were queued in the outbox.
    async fn settle(&mut self, session: &Session) -> Result<Next, End> {
        self.client.account.set_awaits_write(self.has_queued_write);
        let (unsent, unread) = (self.sender.settle(), self.unread());
        let is_open =
            unsent.is_empty() || self.write_all(&unsent, self.read_ahead(session)).await?;
        self.client.account.set_awaits_write(false);
        match is_open {
            true if self.unread() > unread => Ok(Next::Dispatch),
            true => Ok(Next::Read),
            false => Err(End::Closed(KILLED)),
        }
    }

    /// The limit of input that [`Serving::send_reading`] may buffer: none before authentication.
    fn read_ahead(&self, session: &Session) -> usize {
        match session.state.access.is_authenticated() {
            true => self.server.shared.config.query_limit_bytes,
            false => 0,
        }
    }

    /// Sends the last replies and closes the connection. Input is drained first, because closing a socket with unread input resets it. The
    /// client could then miss replies, and would resend commands that have already run.
    async fn close_after(&mut self, output: &[u8], why: &'static str) -> End {
        match self.send(output).await {
            Ok(true) => self.stream.close(),
            Ok(false) => return End::Closed(why),
            Err(error) => return End::Lost(error),
        }
        Box::pin(self.stream.linger()).await;
        End::Closed(why)
    }

    /// Holds the replies back while the fence is raised, so that the rest of the refused pipeline can arrive and be refused too. Returns
    /// `Next::Dispatch` if more input arrives, and `Next::Read` once the client has been silent long enough for the pipeline to count as
    /// ended. Closes the connection instead if the client must repeat Sentinel discovery, or never pauses.
    async fn hold(&mut self, session: &mut Session, output: &mut Vec<u8>) -> Result<Next, End> {
        let is_leaving = session.must_rediscover();
        if is_leaving {
            session.state.fence.raise_to_close();
        }
        loop {
            let hold = session.hold(!self.input.is_empty());
            let time = match hold {
                Hold::For(time) | Hold::MidCommand(time) => time,
                Hold::Release if is_leaving => return Err(self.close_after(output, CUT_OFF).await),
                Hold::Release => return Ok(Next::Read),
                Hold::Close => break,
            };
            let wakeup = tokio::time::timeout(time, self.read_input(session)).await;
            match wakeup.ok().transpose()? {
                Some(Wakeup::Input) => return Ok(Next::Dispatch),
                Some(Wakeup::Pushes) => self.client.take_pushes(output),
                Some(Wakeup::End) => break,
                None if hold == Hold::For(time) => session.state.fence.lower(),
                Some(Wakeup::Unsent) | None => {}
            }
        }
        Err(self.close_after(output, "its pipeline was refused").await)
    }

    /// Waits for input and reads it. Returns early if messages are queued, or [input is buffered](Serving::has_new_input) already.
    async fn read_input(&mut self, session: &Session) -> io::Result<Wakeup> {
        self.compact();
        self.client.account.hold(Buffer::Input, self.input.len());
        let needed = session.needed();
        session.note_answered();
        let (client, gets_pushes) = (self.client, session.gets_pushes());
        let has_new_input = self.has_new_input;
        let Serving {
            sender,
            stream,
            input,
            server,
            ..
        } = self;
        loop {
            let mut pushed = pin!(gets_pushes.then(|| client.pushed()));
            let wakeup = poll_fn(|context| {
                if client.flags.killed.get() {
                    return Poll::Ready(Ok(Wakeup::End));
                }
                if sender.has_unsent() {
                    return Poll::Ready(Ok(Wakeup::Unsent));
                }
                if let Some(pushed) = pushed.as_mut().as_pin_mut()
                    && pushed.poll(context).is_ready()
                {
                    return Poll::Ready(Ok(Wakeup::Pushes));
                }
                if has_new_input {
                    return Poll::Ready(Ok(Wakeup::Input));
                }
                let readable = stream.poll_read_ready(context);
                readable.map_ok(|()| Wakeup::Input)
            });
            match wakeup.await? {
                Wakeup::Input if has_new_input => {
                    // Input that has arrived since joins the same batch. The next read reports a closed or broken stream.
                    drop(Box::pin(self.read_arrived()).await);
                    return Ok(Wakeup::Input);
                }
                Wakeup::Input => {}
                other => return Ok(other),
            }
            // Allocated only now, so that an idle connection holds no buffer.
            if input.capacity() == 0 {
                *input = server.buffers.take();
            }
            if input.len() == input.capacity() {
                input.reserve(needed);
            }
            let read = poll_fn(|context| Poll::Ready(stream.read_now(context, input)));
            if let Some(mut bytes) = read.await? {
                // Commands that are read together are committed together, so read on, up to the size of a pooled buffer.
                while bytes > 0 && input.len() == input.capacity() && input.capacity() < KEPT_BYTES
                {
                    input.reserve(input.capacity());
                    // The next read reports a closed or broken stream.
                    match stream.try_read_buf(input) {
                        Ok(0) | Err(_) => break,
                        Ok(more) => bytes += more,
                    }
                }
                debug!(bytes, "read from a client");
                server.stats.note_input(bytes);
                self.client.note_read(bytes);
                self.client.account.hold(Buffer::Input, input.len());
                return Ok(if bytes > 0 {
                    Wakeup::Input
                } else {
                    Wakeup::End
                });
            }
            // The wake-up was spurious.
            if input.is_empty() {
                server.buffers.give(std::mem::take(input));
            }
        }
    }

    /// Consumes `bytes` of input, and returns a buffer that holds them, with their offset in it. The caller keeps the buffer until the
    /// commands are answered. It is the input buffer itself if that is small and the rest of the input is cheaper to move; otherwise it is
    /// a copy of at most the first [`REQUEST_COPY_BYTES`].
    fn take_request(&mut self, bytes: usize) -> (Vec<u8>, usize) {
        let from = self.consumed_bytes;
        if from + bytes == self.input.len() && self.input.capacity() <= KEPT_BYTES {
            self.consumed_bytes = 0;
            return (std::mem::take(&mut self.input), from);
        }
        let (mut kept, rest) = (self.server.buffers.take(), &self.input[from + bytes..]);
        // The rest is usually the start of a command, which `compact` would move anyway.
        if rest.len() <= bytes && self.input.capacity() <= KEPT_BYTES {
            kept.extend_from_slice(rest);
            self.input.truncate(from + bytes);
            self.consumed_bytes = 0;
            return (std::mem::replace(&mut self.input, kept), from);
        }
        kept.extend_from_slice(&self.input[from..][..bytes.min(REQUEST_COPY_BYTES)]);
        self.consume(bytes);
        (kept, 0)
    }

    /// Marks `bytes` more of the input as dispatched.
    #[inline(always)]
    fn consume(&mut self, bytes: usize) {
        self.consumed_bytes += bytes;
        if self.consumed_bytes == self.input.len() {
            self.consumed_bytes = 0;
            self.server.buffers.give(std::mem::take(&mut self.input));
        } else if self.consumed_bytes
            > INPUT_KEPT_BYTES.max(4 * (self.input.len() - self.consumed_bytes))
        {
            // Do not keep a large command in memory for the few bytes after it.
            self.compact();
        }
    }

    /// Moves the undispatched input to the front of the buffer, before more is appended.
    #[inline]
    fn compact(&mut self) {
        if self.consumed_bytes > 0 {
            self.input.drain(..self.consumed_bytes);
            self.consumed_bytes = 0;
            if self.input.capacity() > INPUT_KEPT_BYTES.max(4 * self.input.len()) {
                self.input.shrink_to(INPUT_KEPT_BYTES);
            }
        }
    }

    /// Writes all of `bytes`. Returns false if the client was killed first.
    async fn send(&mut self, bytes: &[u8]) -> io::Result<bool> {
        self.send_reading(bytes, 0).await
    }

    /// As [`Serving::send`], but buffers up to `read_ahead` bytes of input while the socket is full. Many clients send a whole
    /// pipeline before they read, and both sides would wait forever.
    fn send_reading(
        &mut self,
        bytes: &[u8],
        read_ahead: usize,
    ) -> impl Future<Output = io::Result<bool>> {
        self.count_output(bytes.len());
        self.write_all(bytes, read_ahead)
    }

    #[inline]
    fn count_output(&self, bytes: usize) {
        self.server.stats.note_output(bytes);
        self.client.counters.output_bytes.add(bytes);
    }

    /// Whether the client was killed while replies to its writes were unsent.
    #[inline]
    fn is_owed_last_replies(&self) -> bool {
        let Client { flags, account, .. } = self.client;
        flags.killed.get() && account.awaits_write() && !flags.evicted.get()
    }

    /// Whether `is_owed_last_replies` holds, and the socket becomes writable within `LAST_REPLIES_TIMEOUT`.
    async fn takes_last_replies(&mut self) -> bool {
        let is_owed = self.is_owed_last_replies();
        let writable = poll_fn(|context| self.stream.poll_write_ready(context));
        is_owed
            && tokio::time::timeout(LAST_REPLIES_TIMEOUT, writable)
                .await
                .is_ok()
    }

    /// As [`Serving::send_reading`], but does not add the bytes to the output statistics, which already include them.
    async fn write_all(&mut self, mut bytes: &[u8], mut read_ahead: usize) -> io::Result<bool> {
        let size = bytes.len();
        loop {
            match self.stream.try_write(bytes) {
                Ok(written) if written == bytes.len() => {
                    debug!(bytes = written, "wrote to a client");
                    self.client.account.record(Buffer::Output, 0);
                    return Ok(true);
                }
                Ok(written) => bytes = &bytes[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // A client that is slow to read is not idle.
                    self.client.note_activity(self.server.shared.now());
                    self.client.account.hold(Buffer::Output, size);
                    if self.consumed_bytes > self.input.len() / 2 {
                        self.compact();
                    }
                    let Serving {
                        stream,
                        killed,
                        input,
                        consumed_bytes,
                        server,
                        client,
                        ..
                    } = self;
                    let writable = poll_fn(|context| {
                        if killed.as_mut().poll(context).is_ready() {
                            return Poll::Ready(Ok(false));
                        }
                        while input.len() - *consumed_bytes < read_ahead
                            && stream.poll_read_ready(context)?.is_ready()
                        {
                            match stream.read_now(context, input)? {
                                None => break,
                                Some(0) => read_ahead = 0,
                                Some(read) => {
                                    server.stats.note_input(read);
                                    client.note_read(read);
                                    client.account.hold(Buffer::Input, input.len());
                                }
                            }
                        }
                        stream.poll_write_ready(context).map_ok(|()| true)
                    });
                    if !writable.await? && !Box::pin(self.takes_last_replies()).await {
                        return Ok(false);
                    }
                    // A client that is slow to read is not idle.
                    self.client.note_activity(self.server.shared.now());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}
