//! Executes the [`Step`]s that a session returns to its connection.

use std::time::{Duration, Instant};

use base::Clock;
use base::spare::{Reservation, WAIT};
use coordinator::{Batch, Refusal, refusals};
use engine::Reply;
use platform::Stopwatch;
use runtime::SystemClock;

use super::{CUT_OFF, End, KILLED, Next, Serving};
use crate::ports::buffers::KEPT_BYTES;
use crate::session::{Deferred, Session, Step};

/// If a step took at least this long, its replies are sent before more commands are dispatched. Those of a faster step are not worth a
/// separate write.
const SHORT_WAIT: Duration = Duration::from_micros(100);

const UNANSWERED: End = End::Closed("the connection ended before the reply");

/// The number of input bytes that led to a step, and the refusal of its commands if they must not run.
type Consumed = (usize, Option<Refusal>);

impl Serving<'_, '_, '_> {
    /// Executes any step that [`Serving::run`] does not handle itself.
    pub(super) async fn serve_step(
        &mut self,
        step: Step,
        taken @ (consumed, refusal): Consumed,
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> Result<Next, End> {
        let since = session.calls.began;
        match step {
            Step::Wait { batch, timeout } => {
                self.serve_blocking((batch, timeout), taken, session, output)
                    .await?;
            }
            Step::Confirm => {
                let request = &self.input[self.consumed_bytes..][..consumed];
                if !Box::pin(session.confirm(request, output, self.server)).await {
                    return Ok(Next::Dispatch);
                }
                self.consume(consumed);
            }
            Step::Defer(deferred) => {
                let (request, from) = self.take_request(consumed);
                self.serve_deferred(deferred, (&request[from..], refusal), session, output)
                    .await?;
                self.server.buffers.give(request);
            }
            Step::Publish(publications) => {
                let (request, from) = self.take_request(consumed);
                let counts = match refusal {
                    Some(refusal) => Err(refusal),
                    None => self.server.publish(&publications).await,
                };
                session.answer_publications(&publications, &counts, &request[from..], output);
                self.server.buffers.give(request);
            }
            Step::Close(why) => session.replies.closing = Some(why),
            step => {
                self.consume(consumed);
                match step {
                    Step::Join(with_events) => {
                        Box::pin(self.join(with_events, session, output)).await?;
                    }
                    Step::Prepare => {
                        self.flush(session, output).await?;
                        if refusal.is_some() || !Box::pin(self.prepare_searches(session)).await {
                            session.state.abort();
                        }
                    }
                    Step::AwaitBudget { bytes, until } => {
                        self.flush(session, output).await?;
                        Box::pin(self.client.account.await_budget(bytes, until)).await;
                    }
                    Step::Pause => {
                        self.flush(session, output).await?;
                        self.pause()
                            .await?
                            .then_some(())
                            .ok_or(End::Closed(KILLED))?;
                    }
                    _ => {}
                }
                return Ok(Next::Dispatch);
            }
        }
        if let Some(why) = session.replies.closing {
            self.send(output).await?;
            return Err(End::Closed(why));
        }
        Ok(self.after_wait(session, since))
    }

    /// Chooses the next action after a step that began at `since` and had to wait. After a long wait, the replies are sent even if more
    /// input is buffered: a multiplexing client never stops sending, so its replies and messages must not wait for the end of its input.
    #[inline]
    fn after_wait(&self, session: &Session, since: Stopwatch) -> Next {
        if self.input.is_empty() {
            Next::Read
        } else if session.state.fence.is_raised() || session.state.hang_up.is_set() {
            Next::Dispatch
        } else if self.has_new_input {
            Next::Read
        } else if since.elapsed() >= SHORT_WAIT {
            Next::SendAndDispatch
        } else {
            Next::Dispatch
        }
    }

    /// Executes [`Step::Submit`]: submits the batch, and appends its replies.
    pub(super) async fn serve_batch(
        &mut self,
        mut batch: Box<Batch>,
        (consumed, refusal): Consumed,
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> Result<Next, End> {
        let (server, (taken, from)) = (self.server, self.take_request(consumed));
        let (request, mut must_submit) = (&taken[from..], refusal.is_none());
        let mut reserved = Reservation::default();
        if let Some(refusal) = refusal {
            batch.refuse_all(refusal);
        } else if batch.may_write() {
            self.client.account.set_awaits_write(true);
            if !Serving::admit(
                self.client,
                &batch,
                &server.shared.store().spare,
                &mut reserved,
            ) {
                must_submit = Box::pin(self.await_admission(&mut batch, &mut reserved)).await;
            }
        }
        if must_submit && let Some((shard, commands)) = batch.take_writes() {
            let mut submitted = server.core.submit_now(shard.0 as usize, commands);
            let response = match self.before_input(&mut submitted).await {
                Some(response) => response,
                None => Box::pin(self.watching(submitted, session, request)).await,
            };
            must_submit = !batch.note_response(response);
        }
        if must_submit {
            self.submit(&mut batch, session, request).await;
        }
        drop(reserved);
        if self.client.account.shares_output() && !batch.may_write() {
            session.replies.is_over_budget =
                !Box::pin(self.await_budget(batch.reply_bytes())).await;
        }
        while let Some(rest) = session.answer(batch, request, output, server) {
            batch = rest;
            Box::pin(self.resume(&mut batch, request, session, output)).await?;
        }
        if session.must_finish() {
            session.finish(output, server).await;
        }
        if let Some(why) = session.replies.closing {
            return Err(self.close_after(output, why).await);
        }
        if let Some(returned) = session.take_unexecuted() {
            self.input
                .splice(..std::mem::take(&mut self.consumed_bytes), returned);
        }
        server.buffers.give(taken);
        Ok(self.after_wait(session, session.calls.began))
    }

    /// Continues a batch that stopped early because its replies were large: sends those replies, and submits `rest`, the remaining
    /// commands.
    async fn resume(
        &mut self,
        rest: &mut Batch,
        request: &[u8],
        session: &Session,
        output: &mut Vec<u8>,
    ) -> Result<(), End> {
        match self.flush(session, output).await {
            // A client may send a pipeline and close without reading. Its writes still run.
            Err(End::Lost(_)) if rest.may_write() => output.clear(),
            flushed => flushed?,
        }
        output.shrink_to(KEPT_BYTES);
        if self.client.flags.killed.get() {
            return Err(self.close_after(&[], KILLED).await);
        }
        let mut reserved = Reservation::default();
        if !rest.may_write() || self.await_admission(rest, &mut reserved).await {
            self.submit(rest, session, request).await;
        }
        Ok(())
    }

    /// Executes [`Step::Wait`]: blocks the client, and appends the reply.
    async fn serve_blocking(
        &mut self,
        (mut batch, timeout): (Box<Batch>, Option<Duration>),
        (consumed, refusal): Consumed,
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> Result<(), End> {
        let (server, (taken, from)) = (self.server, self.take_request(consumed));
        let is_alone = self.begins_pipeline && output.is_empty();
        self.flush(session, output).await?;
        // Thousands of clients may block for a long time, so they release their buffers.
        server.buffers.give(std::mem::take(output));
        let request = taken[from..].to_vec();
        server.buffers.give(taken);
        if let Some(refusal) = refusal {
            batch.refuse_all(refusal);
        } else if !self.wait(&mut batch, timeout, session).await? {
            return Err(End::Closed(
                "the connection ended while the client was blocked",
            ));
        }
        if session.must_rediscover() {
            if is_alone && coordinator::sentinel::may_go_unanswered(&mut batch) {
                return Err(self.close_after(&[], CUT_OFF).await);
            }
            session.state.fence.raise_to_close();
        }
        session.calls.has_waited();
        self.client.account.set_awaits_write(true);
        *output = server.buffers.take();
        session.answer(batch, &request, output, server);
        Ok(())
    }

    /// Executes [`Step::Defer`]: awaits the deferred command, and appends its reply.
    async fn serve_deferred(
        &mut self,
        deferred: Deferred,
        (request, refusal): (&[u8], Option<Refusal>),
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> Result<(), End> {
        // The futures are boxed, or every idle connection would be as large as the largest of them.
        let server = self.server;
        let reply = match deferred {
            // The transaction's data commands may have run, so an error reply would be wrong.
            Deferred::Exec(_) if refusal.is_some() => {
                return Err(self.close_after(output, CUT_OFF).await);
            }
            _ if let Some(refusal) = refusal => refusals::reply(refusal),
            Deferred::Export(export) => {
                let Some(reply) = Box::pin(self.export(export, std::mem::take(output))).await?
                else {
                    session.answer_deferred(&Reply::Ok, request, output);
                    return Err(End::Closed("its RDB transfer ended"));
                };
                reply
            }
            Deferred::FanOut(call) => {
                let scans = (&server.shared.scans, SystemClock.monotonic());
                Box::pin(call.run(&*server.core, &server.pool, &mut session.state, scans)).await
            }
            Deferred::Sentinel(lookup) => {
                let reply = Box::pin(lookup.execute(server)).await;
                if session.closes_on_lookup(&reply) {
                    return Err(self.close_after(output, CUT_OFF).await);
                }
                reply
            }
            Deferred::Replicas(_) => {
                self.flush(session, output).await?;
                let blocked_in = session.block_in_last_command();
                let reply = self
                    .block_on(Box::pin(deferred.execute(server)), session)
                    .await?;
                drop(blocked_in);
                session.calls.has_waited();
                reply.ok_or(UNANSWERED)?
            }
            Deferred::Shutdown(_) => {
                self.try_flush(output).await?;
                let reply = Box::pin(deferred.execute(server)).await;
                (reply != Reply::Ok).then_some(reply).ok_or(UNANSWERED)?
            }
            Deferred::Search(ref search) => {
                let can_repeat = search.can_repeat();
                let reply = Box::pin(deferred.execute(server)).await;
                let fits_budget = Box::pin(self.await_budget(reply.size_bytes())).await;
                session.replies.is_over_budget = can_repeat && !fits_budget;
                reply
            }
            _ => Box::pin(session.execute(deferred, server)).await,
        };
        session.answer_deferred(&reply, request, output);
        Ok(())
    }

    /// Waits until a reply that is already in memory fits `maxmemory-clients`, the budget of all clients. Returns false on a timeout.
    async fn await_budget(&self, bytes: usize) -> bool {
        (self
            .client
            .account
            .await_budget(bytes, Instant::now() + WAIT))
        .await
    }

    /// Executes [`Step::Join`]: blocks a client that is about to subscribe until this node receives published messages and has caught up
    /// with the log.
    async fn join(
        &mut self,
        with_events: bool,
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> Result<(), End> {
        self.flush(session, &mut std::mem::take(output)).await?;
        let joining = Box::pin(session.join(with_events, self.server));
        let joined = self.block_on(joining, session).await?;
        session.note_joined(joined.ok_or(UNANSWERED)?);
        Ok(())
    }
}
