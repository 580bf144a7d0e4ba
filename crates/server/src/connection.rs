//! One client connection: with its [`outbox`], the only place that reads and writes its socket.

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
    /// Decides which core serves it.
    number: usize,
    session: Session,
    /// What was read and not yet taken; no memory while there is nothing.
    input: Vec<u8>,
}

/// An input buffer with more room than this is made smaller when little is left in it.
const INPUT_KEPT_BYTES: usize = 1 << 20;

/// After so many bytes of commands it is the turn of others: a client that never stops sending must not keep them waiting.
const TURN_BYTES: usize = 64 << 10;

/// So much of the commands that wait for their replies is copied, if their input buffer cannot be kept instead.
const TAKEN_KEPT_BYTES: usize = 64 << 10;

/// A killed client that reads nothing for this long loses its last replies.
const LAST_REPLIES: Duration = Duration::from_secs(1);

const KILLED: &str = "closed by the server";
const CUT_OFF: &str = "the node is cut off, and its client uses Sentinel discovery";

/// A connection that moves from one core to another.
pub(crate) type Moving = Connection<Detached>;

impl Moving {
    /// Belongs to the calling thread's core from now on, which counts with `stats`.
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

/// How a connection goes on after a step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// It sends its replies, and reads.
    Read,
    /// It takes further commands from the input that it has.
    Take,
    /// The same, after sending the replies that it has waited for.
    SendAndTake,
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

    /// Serves it until either side ends it, or until it is to move to another core.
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
                half_closed: None,
                has_new_input: !input.is_empty(),
                input,
                taken: 0,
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

/// What there is to do for a connection.
enum Filled {
    /// More has come from the client.
    Input,
    /// Messages wait for it.
    Pushes,
    /// The socket has not taken its queued replies.
    Unsent,
    /// It has ended, or is to end.
    End,
}

struct Serving<'k, 'c, 's> {
    /// Declared before the stream, so that it is dropped first.
    sender: Sender<'s>,
    stream: Stream,
    client: &'c Client,
    killed: Pin<&'k mut Notified<'c>>,
    /// See [`crate::clients::half_closed`].
    half_closed: Option<Arc<u64>>,
    /// What was read; the first `taken` bytes of it are done with.
    input: Vec<u8>,
    taken: usize,
    /// Whether the replies that the outbox has taken last answer a write.
    has_queued_write: bool,
    /// Whether all earlier commands were answered when those of the current step were read.
    begins_pipeline: bool,
    /// Whether input that was read during a wait has yet to be parsed. [`Serving::fill`] does not wait then.
    has_new_input: bool,
    number: usize,
    server: &'s CoreServer,
}

impl Serving<'_, '_, '_> {
    /// Reads, takes commands, waits for their replies and sends them, until the connection ends.
    async fn run(&mut self, session: &mut Session) -> Result<!, End> {
        let (server, output) = (self.server, &mut Vec::new());
        self.client.counters.thread.set(server.core.index());
        let (mut next, mut turn_bytes) = (Next::Read, 0);
        // From now on a kill wakes this task, so `fill` need only look at the flag.
        poll_fn(|context| Poll::Ready(self.killed.as_mut().poll(context).is_ready())).await;
        loop {
            if turn_bytes >= TURN_BYTES {
                // The runtime looks whether others have sent something before it comes back.
                turn_bytes = 0;
                tokio::task::yield_now().await;
            }
            self.begins_pipeline = next == Next::Read && !self.has_new_input;
            while next == Next::Read {
                if server.is_moved(self.number) && self.sender.is_settled() {
                    self.compact();
                    return Err(End::Moved);
                }
                next = match self.fill(session).await? {
                    Filled::Input if self.sender.is_settled() => {
                        session.note_activity();
                        Next::Take
                    }
                    filled => self.attend(filled, session, output).await?,
                };
            }
            if output.capacity() == 0 {
                *output = server.buffers.take();
            }
            let (rest, mut consumed) = (&self.input[self.taken..], 0);
            let step = match self.begins_pipeline && server.core.store().has_other_members() {
                true => session.take_early(rest, &mut consumed, output, server),
                false => session.take_commands(rest, &mut consumed, output, server),
            };
            (turn_bytes, self.has_new_input) = (turn_bytes + consumed, false);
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

    /// Sends queued replies and messages that have kept [`Serving::fill`] from waiting.
    async fn attend(
        &mut self,
        filled: Filled,
        session: &Session,
        output: &mut Vec<u8>,
    ) -> Result<Next, End> {
        let mut next = Next::Read;
        if !self.sender.is_settled() {
            next = Box::pin(self.settle(session)).await?;
        }
        match filled {
            Filled::Unsent => Ok(next),
            Filled::Input => {
                session.note_activity();
                Ok(Next::Take)
            }
            Filled::Pushes => {
                self.client.take_pushes(output);
                match self.has_new_input {
                    true => self.try_flush(output).await?,
                    false => self.flush_reading(output, 0).await?,
                }
                if output.capacity() > KEPT_BYTES {
                    // It goes back to where messages wait, and a burst is seldom followed by another.
                    *output = Vec::new();
                }
                Ok(if session.must_rediscover() {
                    Next::Take
                } else {
                    next
                })
            }
            Filled::End => Err(End::Closed("closed by the client or the server")),
        }
    }

    /// Replies that took no wait are kept for those of the commands behind them, so that all go out in one write, up to a bound.
    async fn send_replies(
        &mut self,
        mut next: Next,
        session: &Session,
        output: &mut Vec<u8>,
    ) -> Result<Next, End> {
        if next == Next::Take && output.len() < session.flush_at() {
            return Ok(next);
        }
        let (unread, read_ahead) = (self.unread(), self.read_ahead(session));
        if !output.is_empty() {
            match self.send_reading(output, read_ahead).await {
                Ok(true) => {}
                Ok(false) => return Err(End::Closed(KILLED)),
                // A client may send a pipeline and close without reading. What has arrived of it still runs.
                Err(_) if next == Next::SendAndTake || self.has_new_input => next = Next::Take,
                Err(error) => return Err(End::Lost(error)),
            }
        }
        if self.is_owed_last_replies() {
            return Err(self.close_after(&[], KILLED).await);
        }
        self.client.account.set_awaits_write(false);
        self.server.buffers.give(std::mem::take(output));
        Ok(if self.unread() > unread {
            Next::Take
        } else {
            next
        })
    }

    /// The bytes of the input that are not taken yet.
    #[inline]
    fn unread(&self) -> usize {
        self.input.len() - self.taken
    }

    /// Sends the output before a wait, and clears it. The client may still be sending its pipeline.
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

    /// Sends the output before commands that run even if their client has closed without reading.
    async fn try_flush(&mut self, output: &mut Vec<u8>) -> Result<(), End> {
        match self.flush_reading(output, 0).await {
            Err(End::Lost(_)) => Ok(()),
            flushed => flushed,
        }
    }

    /// Leaves the replies to the core's outbox, if that takes them.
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

    /// Sends what is left of the queued replies.
    async fn settle(&mut self, session: &Session) -> Result<Next, End> {
        self.client.account.set_awaits_write(self.has_queued_write);
        let (unsent, unread) = (self.sender.settle(), self.unread());
        let is_open =
            unsent.is_empty() || self.write_all(&unsent, self.read_ahead(session)).await?;
        self.client.account.set_awaits_write(false);
        match is_open {
            true if self.unread() > unread => Ok(Next::Take),
            true => Ok(Next::Read),
            false => Err(End::Closed(KILLED)),
        }
    }

    /// See [`Serving::send_reading`].
    fn read_ahead(&self, session: &Session) -> usize {
        match session.state.access.is_authenticated() {
            true => self.server.shared.config.query_limit_bytes,
            false => 0,
        }
    }

    /// Sends the last replies to a client that may still be sending. It would resend the commands whose replies it missed.
    async fn close_after(&mut self, output: &[u8], why: &'static str) -> End {
        match self.send(output).await {
            Ok(true) => self.stream.close(),
            Ok(false) => return End::Closed(why),
            Err(error) => return End::Lost(error),
        }
        Box::pin(self.stream.linger()).await;
        End::Closed(why)
    }

    /// Holds replies back until the refused pipeline has ended, or more of it has arrived.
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
            let filled = tokio::time::timeout(time, self.fill(session)).await;
            match filled.ok().transpose()? {
                Some(Filled::Input) => return Ok(Next::Take),
                Some(Filled::Pushes) => self.client.take_pushes(output),
                Some(Filled::End) => break,
                None if hold == Hold::For(time) => session.state.fence.lower(),
                Some(Filled::Unsent) | None => {}
            }
        }
        Err(self.close_after(output, "its pipeline was refused").await)
    }

    /// Reads once, at least one byte, unless messages wait for the client before that, or it [has input](Serving::has_new_input).
    async fn fill(&mut self, session: &Session) -> io::Result<Filled> {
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
            let filled = poll_fn(|context| {
                if client.flags.killed.get() {
                    return Poll::Ready(Ok(Filled::End));
                }
                if sender.has_unsent() {
                    return Poll::Ready(Ok(Filled::Unsent));
                }
                if let Some(pushed) = pushed.as_mut().as_pin_mut()
                    && pushed.poll(context).is_ready()
                {
                    return Poll::Ready(Ok(Filled::Pushes));
                }
                if has_new_input {
                    return Poll::Ready(Ok(Filled::Input));
                }
                let readable = stream.poll_read_ready(context);
                readable.map_ok(|()| Filled::Input)
            });
            match filled.await? {
                Filled::Input if has_new_input => {
                    // What has arrived since joins the same batch. If the stream has ended or is broken, the next read says so.
                    drop(Box::pin(self.read_arrived()).await);
                    return Ok(Filled::Input);
                }
                Filled::Input => {}
                other => return Ok(other),
            }
            // Only now: an idle connection holds no buffer.
            if input.capacity() == 0 {
                *input = server.buffers.take();
            }
            if input.len() == input.capacity() {
                input.reserve(needed);
            }
            let read = poll_fn(|context| Poll::Ready(stream.read_now(context, input)));
            if let Some(mut bytes) = read.await? {
                // Commands that are read together are committed together, as many as a buffer holds that is kept.
                while bytes > 0 && input.len() == input.capacity() && input.capacity() < KEPT_BYTES
                {
                    input.reserve(input.capacity());
                    // If it has ended or is broken, the next read says so.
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
                    Filled::Input
                } else {
                    Filled::End
                });
            }
            // Nothing has come after all.
            if input.is_empty() {
                server.buffers.give(std::mem::take(input));
            }
        }
    }

    /// So many more bytes of the input are done with. Gives them, from some place on, for the time until the commands in
    /// them are answered; of very many, only the first.
    fn take_taken(&mut self, bytes: usize) -> (Vec<u8>, usize) {
        let from = self.taken;
        if from + bytes == self.input.len() && self.input.capacity() <= KEPT_BYTES {
            self.taken = 0;
            return (std::mem::take(&mut self.input), from);
        }
        let mut kept = self.server.buffers.take();
        kept.extend_from_slice(&self.input[from..][..bytes.min(TAKEN_KEPT_BYTES)]);
        self.consume(bytes);
        (kept, 0)
    }

    /// So many more bytes of the input are done with.
    #[inline(always)]
    fn consume(&mut self, bytes: usize) {
        self.taken += bytes;
        if self.taken == self.input.len() {
            self.taken = 0;
            self.server.buffers.give(std::mem::take(&mut self.input));
        } else if self.taken > INPUT_KEPT_BYTES.max(4 * (self.input.len() - self.taken)) {
            // A large command is not kept for the sake of the few bytes behind it.
            self.compact();
        }
    }

    /// Moves what is not done with to the front of the input, once it can be added to.
    #[inline]
    fn compact(&mut self) {
        if self.taken > 0 {
            self.input.drain(..self.taken);
            self.taken = 0;
            if self.input.capacity() > INPUT_KEPT_BYTES.max(4 * self.input.len()) {
                self.input.shrink_to(INPUT_KEPT_BYTES);
            }
        }
    }

    /// Writes all of it. `false` when the connection is to end.
    async fn send(&mut self, bytes: &[u8]) -> io::Result<bool> {
        self.send_reading(bytes, 0).await
    }

    /// As [`Serving::send`], but buffers up to `read_ahead` bytes of input while the socket is full. Many clients send a whole
    /// pipeline before they read, and both sides would wait for ever.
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

    /// Whether it was killed while replies to its writes were unsent.
    #[inline]
    fn is_owed_last_replies(&self) -> bool {
        let Client { flags, account, .. } = self.client;
        flags.killed.get() && account.awaits_write() && !flags.evicted.get()
    }

    /// Whether it is owed such replies, and has made room for more of them in time.
    async fn takes_last_replies(&mut self) -> bool {
        let is_owed = self.is_owed_last_replies();
        let writable = poll_fn(|context| self.stream.poll_write_ready(context));
        is_owed && tokio::time::timeout(LAST_REPLIES, writable).await.is_ok()
    }

    /// As [`Serving::send_reading`], for bytes that are counted already.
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
                    if self.taken > self.input.len() / 2 {
                        self.compact();
                    }
                    let Serving {
                        stream,
                        killed,
                        input,
                        taken,
                        server,
                        client,
                        ..
                    } = self;
                    let writable = poll_fn(|context| {
                        if killed.as_mut().poll(context).is_ready() {
                            return Poll::Ready(Ok(false));
                        }
                        while input.len() - *taken < read_ahead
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
                    // Who takes long to read is not idle.
                    self.client.note_activity(self.server.shared.now());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}
