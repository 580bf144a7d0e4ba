//! A connection whose client waits for a reply, a key, replicas, or the end of a pause.
//!
//! Further input is buffered but not parsed meanwhile. A hang-up must still be detected, so that no element is popped for a client that is
//! gone.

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

/// The most input that is buffered behind a waiting command. If a client sends more than this and the socket's buffer hold together, its
/// hang-up goes unnoticed, because TCP reports a close only after the last byte.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// How often the socket is checked for a hang-up once that buffer is full.
const FULL_BUFFER_POLL: Duration = Duration::from_millis(100);

/// While a batch is in flight and further input waits, the socket is checked this often for a hang-up.
const HANG_UP_POLL: Duration = Duration::from_millis(10);

/// A write that waits because the unsent replies of all clients exceed `maxmemory-clients` is refused after this time. The time exceeds
/// `STALL`, so the clients that do not read their replies have been evicted by then.
const BACKPRESSURE_TIMEOUT: Duration = STALL.saturating_add(Duration::from_secs(5));

/// How long a tracking invalidation for a blocked client is held back in case the blocked command's reply arrives. If one log entry caused
/// both, the client must get the reply first.
const INVALIDATION_DELAY: Duration = Duration::from_millis(50);

/// An event while a client waits.
enum Event {
    /// The command has its answer, or the pause is over.
    Answered,
    /// The client was killed.
    Killed,
    /// Messages are queued for the client.
    Pushes,
    /// The client has sent input, or has hung up.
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

    /// The result of `awaited`, or `None` if the socket becomes readable first. Continue with [`Serving::watching`] then.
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

    /// The result of `awaited`. If the client hangs up meanwhile, that is recorded in the coordinator's state of the session.
    pub(super) async fn watching<T>(
        &mut self,
        mut awaited: impl Future<Output = T> + Unpin,
        session: &Session,
        request: &[u8],
    ) -> T {
        tokio::select! {
            biased;
            result = &mut awaited => return result,
            () = self.hung_up() => {
                let clients = &self.server.shared.half_closed;
                session.state.note_end_of_input(session.waited(), request, clients);
            }
        }
        awaited.await
    }

    /// Reserves memory for the copies of a write batch in the log and in the keyspace. Returns false if the batch must wait: there is no
    /// memory, or the batch may have large replies while the unsent replies of all clients exceed `maxmemory-clients`.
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

    /// Waits until [`Serving::admit`] succeeds. Refuses the batch and returns false if the wait times out, or if the client hangs up. Such
    /// a client may have resent its writes on a new connection, so they must not run here too.
    pub(super) async fn await_admission(
        &mut self,
        batch: &mut Batch,
        reserved: &mut Reservation,
    ) -> bool {
        let (client, held, spare) = (self.client, &*batch, &self.server.shared.store().spare);
        let timeout = if client.account.is_congested() {
            BACKPRESSURE_TIMEOUT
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
            () = self.hung_up_after_grace() => false,
        };
        if !is_admitted {
            batch.refuse_all(Refusal::Busy);
        }
        is_admitted
    }

    /// Waits until this node knows whether the client's password was still valid at its login ([`Session::await_login`]). Returns a refusal
    /// if the commands must not run. That includes a client that hangs up: it may have resent its writes on a new connection, so they must
    /// not run here too.
    pub(super) async fn await_login(&mut self, session: &Session) -> Option<Refusal> {
        tokio::select! {
            biased;
            refusal = session.await_login() => refusal,
            () = self.hung_up_after_grace() => Some(Refusal::Unreachable),
        }
    }

    /// Registers the `FT` searches of a transaction at the shards before `EXEC` ([`Session::prepare_searches`]). Returns false if the
    /// client hangs up. It may have resent its transaction on a new connection, so that must not run here too.
    pub(super) async fn prepare_searches(&mut self, session: &mut Session) -> bool {
        let server = self.server;
        tokio::select! {
            biased;
            () = session.prepare_searches(server) => true,
            () = self.hung_up_after_grace() => false,
        }
    }

    /// As [`Serving::hung_up`], but waits one heartbeat interval first. A client may send its commands and close at once, and after only a
    /// short wait those commands should still run.
    async fn hung_up_after_grace(&mut self) {
        tokio::time::sleep(self.server.shared.store().config().heartbeat).await;
        self.hung_up().await;
    }

    async fn hung_up(&mut self) {
        while matches!(self.stream.is_read_closed().await, Ok(false)) {
            tokio::time::sleep(HANG_UP_POLL).await;
            // Keep reading: the close arrives only after all earlier input, which may not fit into the socket's buffer.
            if !matches!(self.read_while_waiting().await, Ok(true)) {
                return;
            }
        }
    }

    /// Runs a blocking command. Returns false if the connection ended before the reply.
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
                // The client has hung up or was killed. Cancel the command, but await its outcome: a pop may already be in flight, and a
                // client that has closed only its sending side can still read the element.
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
                let mut socket = pin!(self.socket_event());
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
                    socket.as_mut().poll(context)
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
                            Box::pin(tokio::time::timeout(INVALIDATION_DELAY, &mut waiting)).await
                    {
                        client.keep_pushes();
                        return Ok(Some(value));
                    }
                    let mut output = Vec::new();
                    client.take_pushes(&mut output);
                    if !self.send(&output).await? {
                        // The client was killed while a message may have been only partly written, so no reply can be sent after it.
                        return Err(io::ErrorKind::ConnectionAborted.into());
                    }
                }
                Event::Killed | Event::Pushes => return Ok(None),
                Event::Readable => {
                    if !self.read_while_waiting().await? {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Waits until loading and any pause may be over. Returns false if the connection ended first; its pending commands must not run then.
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
                let mut socket = pin!(self.socket_event());
                // A client that was disconnected meanwhile must not get to run its commands.
                poll_fn(|context| match socket.as_mut().poll(context) {
                    Poll::Pending => over.as_mut().poll(context).map(|()| Ok(Event::Answered)),
                    socket => socket,
                })
                .await?
            };
            match event {
                Event::Answered => return Ok(true),
                Event::Readable if self.read_while_waiting().await? => {}
                _ => return Ok(false),
            }
        }
    }

    /// Waits until the socket is readable or the client is killed.
    async fn socket_event(&mut self) -> io::Result<Event> {
        let is_full = self.input.len() - self.consumed_bytes >= READ_AHEAD_BYTES;
        let Serving { stream, killed, .. } = self;
        // With a full buffer the socket stays readable, so poll it at intervals.
        let mut pause = pin!(is_full.then(|| tokio::time::sleep(FULL_BUFFER_POLL)));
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

    /// Buffers the input that follows the waiting command. Returns false if the client has hung up.
    async fn read_while_waiting(&mut self) -> io::Result<bool> {
        if self.input.len() - self.consumed_bytes >= READ_AHEAD_BYTES {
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
        // Read on while more has arrived, so that all of it joins the next batch. With slow commits, the batch size limits the throughput
        // of a bulk loader.
        while let Some(bytes @ 1..) = &mut read
            && input.len() == input.capacity()
            && input.len() < READ_AHEAD_BYTES
        {
            input.reserve(input.len());
            // The next read reports a closed or broken stream.
            match stream.try_read_buf(input) {
                Ok(0) | Err(_) => break,
                Ok(more) => *bytes += more,
            }
        }
        self.has_new_input |= read > Some(0);
        server.stats.note_input(read.unwrap_or(0));
        self.client.note_read(read.unwrap_or(0));
        self.client.account.hold(Buffer::Input, input.len());
        self.client.note_activity(server.shared.coarse_now());
        Ok(read != Some(0))
    }
}
