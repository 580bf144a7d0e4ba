//! One client connection: with its [`outbox`], the only place that reads and writes its socket.

pub(crate) mod acceptor;
mod export;
mod outbox;
mod waiting;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use base::Clock;
use commands::Reply;
use coordinator::{Hold, refusals};
use runtime::SystemClock;
use tokio::sync::futures::Notified;
use tracing::debug;

use self::outbox::{Outbox, Sender};
use crate::clients::Client;
use crate::clients::memory::Buffer;
use crate::ports::buffers::KEPT_BYTES;
use crate::ports::stream::{Detached, Stream};
use crate::session::{Asked, OVER_LIMIT, Session, Step};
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
    Moved,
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
                input,
                taken: 0,
                number,
                server,
            };
            let ended = serving.run(&mut session).await;
            drop(serving.sender);
            if !matches!(ended, Ok(End::Moved)) {
                serving.stream.close();
            }
            ended.map(|end| (end, serving.stream, serving.input))
        };
        match ended {
            Ok((End::Moved, stream, input)) => match stream.detach() {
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
            Ok((End::Closed(why), ..)) => debug!(client = client.id, why, "the connection ended"),
            Err(error) => debug!(client = client.id, %error, "connection lost"),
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
    number: usize,
    server: &'s CoreServer,
}

impl Serving<'_, '_, '_> {
    async fn run(&mut self, session: &mut Session) -> io::Result<End> {
        let server = self.server;
        let buffers = &server.buffers;
        self.client.counters.thread.set(server.core.index());
        let mut output = Vec::new();
        let mut more = false;
        let mut taken_on = 0;
        let mut has_queued_write = false;
        // From now on a kill wakes this task, so `fill` need only look at the flag.
        poll_fn(|context| Poll::Ready(self.killed.as_mut().poll(context).is_ready())).await;
        loop {
            if taken_on >= TURN_BYTES {
                // The runtime looks whether others have sent something before it comes back.
                taken_on = 0;
                tokio::task::yield_now().await;
            }
            if !more {
                if server.is_moved(self.number) && self.sender.is_settled() {
                    self.compact();
                    return Ok(End::Moved);
                }
                let filled = self.fill(session).await?;
                if !self.sender.is_settled() {
                    self.client.account.set_awaits_write(has_queued_write);
                    let Some(has_read) = Box::pin(self.settle(session)).await? else {
                        return Ok(End::Closed("closed by the server"));
                    };
                    more = has_read;
                }
                match filled {
                    Filled::Unsent => continue,
                    Filled::Input => session.note_activity(),
                    Filled::Pushes => {
                        session.client().take_pushes(&mut output);
                        if !self.send(&output).await? {
                            return Ok(End::Closed("closed by the server"));
                        }
                        output.clear();
                        if output.capacity() > KEPT_BYTES {
                            // It goes back to where messages wait, and a burst is seldom followed by another.
                            output = Vec::new();
                        }
                        if !session.must_rediscover() {
                            continue;
                        }
                    }
                    Filled::End => {
                        return Ok(End::Closed("closed by the client or the server"));
                    }
                }
            }
            if output.capacity() == 0 {
                output = buffers.take();
            }
            let mut consumed = 0;
            let rest = &self.input[self.taken..];
            let step = session.take_commands(rest, &mut consumed, &mut output, server);
            taken_on += consumed;
            let waits = matches!(
                step,
                Step::Submit(_) | Step::Wait { .. } | Step::Ask(_) | Step::Publish(_)
            );
            let (mut taken, from) = if waits {
                self.take_taken(consumed)
            } else {
                self.consume(consumed);
                (Vec::new(), 0)
            };
            let refusal = match session.is_held(&step) {
                true => Box::pin(self.await_login(session)).await,
                false => None,
            };
            more = match step {
                // Its commands on data may have run.
                Step::Ask(Asked::Exec(_)) if refusal.is_some() => {
                    return self.close_after(&output, CUT_OFF).await;
                }
                Step::Ask(_) if let Some(refusal) = refusal => {
                    session.answer_asked(&refusals::reply(refusal), &taken[from..], &mut output);
                    !self.input.is_empty()
                }
                Step::NeedsInput => false,
                Step::Submit(mut batch) => {
                    let mut must_submit = refusal.is_none();
                    if let Some(refusal) = refusal {
                        batch.refuse_all(refusal);
                    } else if batch.may_write() {
                        self.client.account.set_awaits_write(true);
                        if Serving::must_hold_back(self.client, &batch) {
                            must_submit = Box::pin(self.hold_back(&mut batch)).await;
                        }
                    }
                    if must_submit && let Some((shard, commands)) = batch.take_writes() {
                        let mut submitted = server.core.submit_now(shard.0 as usize, commands);
                        let response = match self.before_input(&mut submitted).await {
                            Some(response) => response,
                            None => {
                                Box::pin(self.watching(submitted, session, &taken[from..])).await
                            }
                        };
                        must_submit = !batch.note_response(response);
                    }
                    if must_submit {
                        self.submit(&mut batch, session, &taken[from..]).await;
                    }
                    while let Some(mut rest) =
                        session.answer(batch, &taken[from..], &mut output, server)
                    {
                        let read_ahead = server.shared.config.query_limit_bytes;
                        if !output.is_empty() && !self.send_reading(&output, read_ahead).await? {
                            return Ok(End::Closed("closed by the server"));
                        }
                        output.clear();
                        output.shrink_to(KEPT_BYTES);
                        if self.client.flags.killed.get() {
                            return self.close_after(&[], "closed by the server").await;
                        }
                        if !rest.may_write() || Box::pin(self.hold_back(&mut rest)).await {
                            self.submit(&mut rest, session, &taken[from..]).await;
                        }
                        batch = rest;
                    }
                    session.finish(&mut output, server).await;
                    if let Some(why) = session.replies.closing {
                        return self.close_after(&output, why).await;
                    }
                    !self.input.is_empty()
                }
                Step::Wait { mut batch, timeout } => {
                    let is_alone = !more && output.is_empty();
                    if !output.is_empty() && !self.send(&output).await? {
                        return Ok(End::Closed("closed by the server"));
                    }
                    // Thousands may wait for long: they hold no buffers meanwhile.
                    buffers.give(std::mem::take(&mut output));
                    let commands = taken[from..].to_vec();
                    buffers.give(taken);
                    if let Some(refusal) = refusal {
                        batch.refuse_all(refusal);
                    } else if !self.wait(&mut batch, timeout, session).await? {
                        return Ok(End::Closed(
                            "the connection ended while the client was blocked",
                        ));
                    }
                    if session.must_rediscover() {
                        if is_alone && coordinator::sentinel::may_go_unanswered(&mut batch) {
                            return self.close_after(&[], CUT_OFF).await;
                        }
                        session.state.fence.raise_to_close();
                    }
                    session.calls.has_waited();
                    self.client.account.set_awaits_write(true);
                    (taken, output) = (Vec::new(), buffers.take());
                    session.answer(batch, &commands, &mut output, server);
                    if let Some(why) = session.replies.closing {
                        self.send(&output).await?;
                        return Ok(End::Closed(why));
                    }
                    !self.input.is_empty()
                }
                Step::Ask(Asked::Export(export)) => {
                    // Boxed, so that it does not enlarge every connection's future.
                    let sent = Box::pin(self.export(export, std::mem::take(&mut output))).await?;
                    let reply = sent.as_ref().unwrap_or(&commands::Reply::Ok);
                    session.answer_asked(reply, &taken[from..], &mut output);
                    if sent.is_none() {
                        return Ok(End::Closed("its RDB transfer ended"));
                    }
                    !self.input.is_empty()
                }
                Step::Ask(asked) => {
                    let Some(reply) = self.ask(asked, session, &mut output).await? else {
                        return Ok(End::Closed("the connection ended before the reply"));
                    };
                    session.answer_asked(&reply, &taken[from..], &mut output);
                    if let Some(why) = session.replies.closing {
                        self.send(&output).await?;
                        return Ok(End::Closed(why));
                    }
                    !self.input.is_empty()
                }
                Step::Publish(publications) => {
                    let counts = match refusal {
                        Some(refusal) => Err(refusal),
                        None => server.publish(&publications).await,
                    };
                    session.answer_publications(
                        &publications,
                        &counts,
                        &taken[from..],
                        &mut output,
                    );
                    !self.input.is_empty()
                }
                Step::Join(with_events) => {
                    if !Box::pin(self.join(with_events, session, &mut output)).await? {
                        return Ok(End::Closed("the connection ended before the reply"));
                    }
                    true
                }
                Step::Flush => true,
                Step::Pause => {
                    if !self.send(&output).await? || !self.pause().await? {
                        return Ok(End::Closed("closed by the server"));
                    }
                    output.clear();
                    true
                }
                Step::Close(why @ OVER_LIMIT) => return self.close_after(&output, why).await,
                Step::Close(why) => {
                    self.send(&output).await?;
                    return Ok(End::Closed(why));
                }
            };
            buffers.give(taken);
            if self.is_owed_last_replies() {
                return self.close_after(&output, "closed by the server").await;
            }
            let is_leaving = !more && session.must_rediscover();
            if is_leaving {
                session.state.fence.raise_to_close();
            }
            if !more && session.state.fence.is_raised() {
                match Box::pin(self.hold(session, &mut output)).await? {
                    Some(false) if is_leaving => return self.close_after(&output, CUT_OFF).await,
                    Some(has_input) => more = has_input,
                    None => return self.close_after(&output, "its pipeline was refused").await,
                }
            }
            // Replies wait for those to come, so that all go out in one write, up to a bound.
            if !more && self.queue(&mut output) {
                has_queued_write = self.client.account.awaits_write();
                self.client.account.set_awaits_write(false);
            } else if !more || output.len() >= session.flush_at() {
                let unread = self.input.len() - self.taken;
                let read_ahead = self.read_ahead(session);
                if !output.is_empty() && !self.send_reading(&output, read_ahead).await? {
                    return Ok(End::Closed("closed by the server"));
                }
                if self.is_owed_last_replies() {
                    return self.close_after(&[], "closed by the server").await;
                }
                self.client.account.set_awaits_write(false);
                more |= self.input.len() - self.taken > unread;
                buffers.give(std::mem::take(&mut output));
            }
        }
    }

    /// Leaves the replies to the core's outbox, if that takes them.
    #[inline(always)]
    fn queue(&self, output: &mut Vec<u8>) -> bool {
        let size = output.len();
        let is_queued = size > 0
            && !self.server.is_moved(self.number)
            && self
                .stream
                .plain_socket()
                .is_some_and(|socket| self.sender.queue(socket, output));
        if is_queued {
            self.count_output(size);
        }
        is_queued
    }

    /// Sends what is left of the queued replies. Returns whether input has arrived meanwhile; `None` if the connection is to end.
    async fn settle(&mut self, session: &Session) -> io::Result<Option<bool>> {
        let (unsent, unread) = (self.sender.settle(), self.input.len() - self.taken);
        let is_open =
            unsent.is_empty() || self.write_all(&unsent, self.read_ahead(session)).await?;
        self.client.account.set_awaits_write(false);
        Ok(is_open.then_some(self.input.len() - self.taken > unread))
    }

    /// See [`Serving::send_reading`].
    fn read_ahead(&self, session: &Session) -> usize {
        match session.state.access.is_authenticated() {
            true => self.server.shared.config.query_limit_bytes,
            false => 0,
        }
    }

    /// Sends the last replies to a client that may still be sending. It would resend the commands whose replies it missed.
    async fn close_after(&mut self, output: &[u8], why: &'static str) -> io::Result<End> {
        if self.send(output).await? {
            self.stream.close();
            Box::pin(self.stream.linger()).await;
        }
        Ok(End::Closed(why))
    }

    /// Holds replies back until the refused pipeline has ended. Returns whether more of it has arrived, or `None` if the
    /// connection must be closed.
    async fn hold(
        &mut self,
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> io::Result<Option<bool>> {
        loop {
            let hold = session.hold(!self.input.is_empty());
            let time = match hold {
                Hold::For(time) | Hold::MidCommand(time) => time,
                Hold::Release => return Ok(Some(false)),
                Hold::Close => return Ok(None),
            };
            let filled = tokio::time::timeout(time, self.fill(session)).await;
            match filled.ok().transpose()? {
                Some(Filled::Input) => return Ok(Some(true)),
                Some(Filled::Pushes) => self.client.take_pushes(output),
                Some(Filled::End) => return Ok(None),
                None if hold == Hold::For(time) => session.state.fence.lower(),
                Some(Filled::Unsent) | None => {}
            }
        }
    }

    /// Carries out [`Step::Join`]; false if the connection is to end.
    async fn join(
        &mut self,
        with_events: bool,
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> io::Result<bool> {
        if !output.is_empty() && !self.send(&std::mem::take(output)).await? {
            return Ok(false);
        }
        let joining = Box::pin(session.join(with_events, self.server));
        let joined = self.block_on(joining, session).await?;
        Ok(joined.map(|it| session.note_joined(it)).is_some())
    }

    /// Waits for the reply to [`Step::Ask`]; `None` if the connection is to end without one.
    async fn ask(
        &mut self,
        asked: Asked,
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> io::Result<Option<Reply<'static>>> {
        if let Asked::FanOut(call) = asked {
            let scans = (&self.server.shared.scans, SystemClock.monotonic());
            let reply = call.run(
                &*self.server.core,
                &self.server.pool,
                &mut session.state,
                scans,
            );
            return Ok(Some(Box::pin(reply).await));
        }
        if let Asked::Sentinel(lookup) = asked {
            let reply = Box::pin(lookup.carry_out(self.server)).await;
            if session.is_turned_away(&reply) {
                return self.close_after(output, CUT_OFF).await.map(|_| None);
            }
            return Ok(Some(reply));
        }
        let blocks = matches!(asked, Asked::Replicas(_));
        let stops = matches!(asked, Asked::Shutdown(_));
        if (blocks || stops) && !output.is_empty() {
            if !self.send(output).await? {
                return Ok(None);
            }
            output.clear();
        }
        // On the heap, or every idle connection would have room for the largest of them.
        let answer = Box::pin(asked.carry_out(self.server));
        if blocks {
            let blocked_in = session.block_in_last_command();
            let reply = self.block_on(answer, session).await?;
            drop(blocked_in);
            session.calls.has_waited();
            return Ok(reply);
        }
        Ok(Some(answer.await).filter(|reply| !stops || *reply != Reply::Ok))
    }

    /// Reads once, at least one byte, unless messages wait for the client before that.
    async fn fill(&mut self, session: &Session) -> io::Result<Filled> {
        self.compact();
        self.client.account.hold(Buffer::Input, self.input.len());
        let needed = session.needed();
        session.note_answered();
        let (client, gets_pushes) = (self.client, session.gets_pushes());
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
                let readable = stream.poll_read_ready(context);
                readable.map_ok(|()| Filled::Input)
            });
            match filled.await? {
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
