//! A connection whose client waits for a key, for replicas, or for the end of a pause. Nothing that it sends is looked at meanwhile, but that it
//! hangs up must be noticed: nothing may be taken for who has gone.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use base::spare::{Reservation, Spare, WAIT};
use coordinator::{Batch, Refusal, refusals};

use super::Serving;
use crate::clients::Client;
use crate::clients::memory::{Buffer, STALL};
use crate::session::Session;

/// So much is read of what comes behind a command that waits. What fits neither here nor into the buffer of the socket
/// hides that the client has hung up: TCP tells that only after the last byte.
const BEHIND_BYTES: usize = 1 << 20;
/// With more than that behind it, whether the client is still there is looked at this often.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// While a batch is in flight and further input waits, the socket is checked this often for a hang-up.
const HANG_UP_POLL: Duration = Duration::from_millis(10);

/// A write that is held back by congestion is refused after this time, by when clients that do not read are disconnected.
const HELD_BACK: Duration = STALL.saturating_add(Duration::from_secs(5));

/// An invalidation for a blocked client waits this long for the reply, which it must follow if one entry caused both.
const REPLY_FIRST: Duration = Duration::from_millis(50);

/// What happens while a client waits.
enum Event {
    /// The command has its answer, or the pause is over.
    Answered,
    /// The connection is to end.
    Killed,
    /// Messages wait for the client.
    Pushes,
    /// It has sent something, or has hung up.
    Readable,
}

impl Serving<'_, '_, '_> {
    /// Submits a batch, and reports a hang-up to the coordinator meanwhile. The replies are awaited even then: the client may
    /// have closed only its sending side.
    pub(super) async fn submit(&mut self, batch: &mut Batch, session: &Session, request: &[u8]) {
        let _invalidations = session.batch_invalidations(batch);
        let mut submitted = pin!(self.server.core.run_batch(batch));
        if self.before_input(&mut submitted).await.is_none() {
            Box::pin(self.watching(submitted, session, request)).await;
        }
    }

    /// The result of `awaited`, unless the socket becomes readable first. Go on with [`Serving::watching`] then.
    #[inline]
    pub(super) fn before_input<T>(
        &self,
        awaited: &mut (impl Future<Output = T> + Unpin),
    ) -> impl Future<Output = Option<T>> {
        poll_fn(|context| match Pin::new(&mut *awaited).poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending => self.stream.poll_read_ready(context).map(|_| None),
        })
    }

    /// The result of `awaited`. Reports a hang-up meanwhile.
    pub(super) async fn watching<T>(
        &mut self,
        mut awaited: impl Future<Output = T> + Unpin,
        session: &Session,
        request: &[u8],
    ) -> T {
        tokio::select! {
            biased;
            result = &mut awaited => return result,
            () = self.hung_up() => self.note_hang_up(session, request),
        }
        awaited.await
    }

    /// A client that closes after a wait has given up, or has closed only its sending side.
    fn note_hang_up(&mut self, session: &Session, request: &[u8]) {
        let hang_up = &session.state.hang_up;
        if session.has_waited() && !hang_up.is_set() {
            self.half_closed = self.server.shared.half_closed.admit(request);
            if self.half_closed.is_some() {
                hang_up.set_late();
            }
        }
        session.note_hang_up();
    }

    /// Reserves the memory for the copies of a batch with writes, in the log and in the keyspace. False if it must wait for that, or
    /// because its replies could add to those that congest the node.
    #[inline]
    pub(super) fn admit(
        client: &Client,
        batch: &Batch,
        spare: &Spare,
        reserved: &mut Reservation,
    ) -> bool {
        !(client.account.is_congested() && batch.may_return_data())
            && spare.reserve(reserved, 2 * batch.size_bytes())
    }

    /// Waits until [`Serving::admit`] succeeds. Returns false if it has refused the batch instead: the wait was too long, or
    /// the client has hung up and may have sent its writes again.
    pub(super) async fn hold_back(
        &mut self,
        batch: &mut Batch,
        reserved: &mut Reservation,
    ) -> bool {
        let (client, held, spare) = (self.client, &*batch, &self.server.shared.store().spare);
        let timeout = if client.account.is_congested() {
            HELD_BACK
        } else {
            WAIT
        };
        let relieved = tokio::time::timeout(timeout, async {
            while !Serving::admit(client, held, spare, reserved) {
                tokio::time::sleep(HANG_UP_POLL).await;
            }
        });
        let is_admitted = tokio::select! {
            biased;
            relieved = relieved => relieved.is_ok(),
            () = self.given_up() => false,
        };
        if !is_admitted {
            batch.refuse_all(Refusal::Busy);
        }
        is_admitted
    }

    /// As [`Session::await_login`]. A client that has hung up may have sent its writes again.
    pub(super) async fn await_login(&mut self, session: &Session) -> Option<Refusal> {
        tokio::select! {
            biased;
            refusal = session.await_login() => refusal,
            () = self.given_up() => Some(Refusal::Unreachable),
        }
    }

    /// As [`Session::prepare_searches`]. Returns false if the client has hung up, and may have sent its writes again.
    pub(super) async fn prepare_searches(&mut self, session: &mut Session) -> bool {
        let server = self.server;
        tokio::select! {
            biased;
            () = session.prepare_searches(server) => true,
            () = self.given_up() => false,
        }
    }

    /// As [`Serving::hung_up`], but not within a heartbeat: a client may send its commands and close at once.
    async fn given_up(&mut self) {
        tokio::time::sleep(self.server.shared.store().config().heartbeat).await;
        self.hung_up().await;
    }

    async fn hung_up(&mut self) {
        while matches!(self.stream.is_read_closed().await, Ok(false)) {
            tokio::time::sleep(HANG_UP_POLL).await;
            // The end of the stream may be behind more than the socket's buffer holds.
            if !matches!(self.read_behind().await, Ok(true)) {
                return;
            }
        }
    }

    /// Has the command wait; false if the connection ended before.
    pub(super) async fn wait(
        &mut self,
        batch: &mut Batch,
        timeout: Option<Duration>,
        session: &Session,
    ) -> io::Result<bool> {
        let client = session.client();
        let ended = async {
            let reply = client.wait_over(timeout).await;
            if session.must_rediscover() {
                refusals::CUT_OFF
            } else {
                reply
            }
        };
        let _keys = client.blocking_keys.note(batch);
        let _blocked = client.block();
        let mut waiting = pin!(session.wait_for_keys(batch, &self.server.core, ended));
        Ok(match self.while_blocked(&mut waiting, session).await? {
            Some(has_reply) => has_reply,
            None => {
                // A pop may be in flight, and the client may still be reading.
                client.kill();
                waiting.await
            }
        })
    }

    /// Blocks the client until `waiting` resolves; `None` if the connection ended before.
    pub(super) async fn block_on<T>(
        &mut self,
        waiting: impl Future<Output = T> + Unpin,
        session: &Session,
    ) -> io::Result<Option<T>> {
        let _blocked = self.client.block();
        self.while_blocked(waiting, session).await
    }

    async fn while_blocked<T>(
        &mut self,
        mut waiting: impl Future<Output = T> + Unpin,
        session: &Session,
    ) -> io::Result<Option<T>> {
        let client = session.client();
        client.account.hold(Buffer::Input, self.input.len());
        let listens = session.gets_pushes();
        let mut outcome = None;
        loop {
            let event = {
                let mut pushed = pin!(listens.then(|| client.pushed()));
                let mut news = pin!(self.has_news());
                let event = poll_fn(|context| {
                    if let Poll::Ready(value) = Pin::new(&mut waiting).poll(context) {
                        outcome = Some(value);
                        return Poll::Ready(Ok(Event::Answered));
                    }
                    if let Some(pushed) = pushed.as_mut().as_pin_mut()
                        && pushed.poll(context).is_ready()
                    {
                        return Poll::Ready(Ok(Event::Pushes));
                    }
                    news.as_mut().poll(context)
                });
                event.await?
            };
            match event {
                Event::Answered => return Ok(outcome),
                Event::Pushes if !client.flags.revoked.get() => {
                    if session.must_rediscover() {
                        client.unblock(false);
                    }
                    if session.tracked.is_some()
                        && let Ok(value) =
                            Box::pin(tokio::time::timeout(REPLY_FIRST, &mut waiting)).await
                    {
                        client.keep_pushes();
                        return Ok(Some(value));
                    }
                    let mut output = Vec::new();
                    client.take_pushes(&mut output);
                    if !self.send(&output).await? {
                        // No reply can follow half a message.
                        return Err(io::ErrorKind::ConnectionAborted.into());
                    }
                }
                Event::Killed | Event::Pushes => return Ok(None),
                Event::Readable => {
                    if !self.read_behind().await? {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Waits until the load and a pause may be over; false if the connection ended before, and what the client has sent is not to run.
    pub(super) async fn pause(&mut self) -> io::Result<bool> {
        let shared = &self.server.shared;
        let client = self.client;
        let mut over = pin!(async {
            shared.loading.over().await;
            let _paused = client.pause();
            shared.audit.release(client).await;
            shared.pause.over(shared.now()).await;
        });
        loop {
            let event = {
                let mut news = pin!(self.has_news());
                // A client that was disconnected meanwhile must not get to run its commands.
                poll_fn(|context| match news.as_mut().poll(context) {
                    Poll::Pending => over.as_mut().poll(context).map(|()| Ok(Event::Answered)),
                    news => news,
                })
                .await?
            };
            match event {
                Event::Answered => return Ok(true),
                Event::Readable if self.read_behind().await? => {}
                _ => return Ok(false),
            }
        }
    }

    /// Waits until there is something to read, or until the connection is to end.
    async fn has_news(&mut self) -> io::Result<Event> {
        let is_full = self.input.len() - self.taken >= BEHIND_BYTES;
        let Serving { stream, killed, .. } = self;
        // What is there to be read already is no news then.
        let mut pause = pin!(is_full.then(|| tokio::time::sleep(LOOK_EVERY)));
        poll_fn(|context| {
            if killed.as_mut().poll(context).is_ready() {
                return Poll::Ready(Ok(Event::Killed));
            }
            if let Some(pause) = pause.as_mut().as_pin_mut()
                && pause.poll(context).is_pending()
            {
                return Poll::Pending;
            }
            stream.poll_read_ready(context).map_ok(|()| Event::Readable)
        })
        .await
    }

    /// Reads what the client has sent behind its command; false if it has hung up.
    async fn read_behind(&mut self) -> io::Result<bool> {
        if self.input.len() - self.taken >= BEHIND_BYTES {
            return Ok(!self.stream.is_read_closed().await?);
        }
        self.read_arrived().await
    }

    /// Reads without waiting; false if the client has hung up.
    pub(super) async fn read_arrived(&mut self) -> io::Result<bool> {
        self.compact();
        let Serving {
            stream,
            input,
            server,
            ..
        } = self;
        if input.capacity() == 0 {
            *input = server.buffers.take();
        }
        let read = poll_fn(|context| Poll::Ready(stream.read_now(context, input)));
        let mut read = read.await?;
        // All of it joins the next batch. With slow commits, that size limits a client that sends in bulk.
        while let Some(bytes @ 1..) = &mut read
            && input.len() == input.capacity()
            && input.len() < BEHIND_BYTES
        {
            input.reserve(input.len());
            // If it has ended or is broken, the next read says so.
            match stream.try_read_buf(input) {
                Ok(0) | Err(_) => break,
                Ok(more) => *bytes += more,
            }
        }
        self.has_new_input |= read > Some(0);
        server.stats.note_input(read.unwrap_or(0));
        self.client.note_read(read.unwrap_or(0));
        self.client.account.hold(Buffer::Input, input.len());
        self.client.note_activity(server.shared.about_now());
        Ok(read != Some(0))
    }
}
