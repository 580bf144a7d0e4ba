//! Carries out the [`Step`]s of a session.

use std::time::{Duration, Instant};

use base::Clock;
use base::spare::{Reservation, WAIT};
use commands::Reply;
use coordinator::{Batch, Refusal, refusals};
use platform::Stopwatch;
use runtime::SystemClock;

use super::{CUT_OFF, End, KILLED, Next, Serving};
use crate::ports::buffers::KEPT_BYTES;
use crate::session::{Asked, Session, Step};

/// A step that is done sooner is not worth a write of its own.
const SHORT_WAIT: Duration = Duration::from_micros(100);

const UNANSWERED: End = End::Closed("the connection ended before the reply");

/// The bytes of the input that have led to a step, and why its commands must not run.
type Taken = (usize, Option<Refusal>);

impl Serving<'_, '_, '_> {
    /// Any step but those that [`Serving::run`] carries out itself.
    pub(super) async fn serve_step(
        &mut self,
        step: Step,
        taken @ (consumed, refusal): Taken,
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
                let request = &self.input[self.taken..][..consumed];
                if !Box::pin(session.confirm(request, output, self.server)).await {
                    return Ok(Next::Take);
                }
                self.consume(consumed);
            }
            Step::Ask(asked) => {
                let (request, from) = self.take_taken(consumed);
                self.serve_asked(asked, (&request[from..], refusal), session, output)
                    .await?;
                self.server.buffers.give(request);
            }
            Step::Publish(publications) => {
                let (request, from) = self.take_taken(consumed);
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
                    Step::AwaitRoom { bytes, until } => {
                        self.flush(session, output).await?;
                        Box::pin(self.client.account.await_room(bytes, until)).await;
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
                return Ok(Next::Take);
            }
        }
        if let Some(why) = session.replies.closing {
            self.send(output).await?;
            return Err(End::Closed(why));
        }
        Ok(self.after_wait(session, since))
    }

    /// A client that shares its connection never stops sending, so neither replies nor messages may wait for the end of its input.
    #[inline]
    fn after_wait(&self, session: &Session, since: Stopwatch) -> Next {
        if self.input.is_empty() {
            Next::Read
        } else if session.state.fence.is_raised() || session.state.hang_up.is_set() {
            Next::Take
        } else if self.has_new_input {
            Next::Read
        } else if since.elapsed() >= SHORT_WAIT {
            Next::SendAndTake
        } else {
            Next::Take
        }
    }

    /// [`Step::Submit`].
    pub(super) async fn serve_batch(
        &mut self,
        mut batch: Box<Batch>,
        (consumed, refusal): Taken,
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> Result<Next, End> {
        let (server, (taken, from)) = (self.server, self.take_taken(consumed));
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
                must_submit = Box::pin(self.hold_back(&mut batch, &mut reserved)).await;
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
            session.replies.lacks_room = !Box::pin(self.await_room(batch.reply_bytes())).await;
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
        if let Some(returned) = session.take_returned() {
            self.input
                .splice(..std::mem::take(&mut self.taken), returned);
        }
        server.buffers.give(taken);
        Ok(self.after_wait(session, session.calls.began))
    }

    /// Sends the replies of a batch that has paused, and submits its other commands.
    async fn resume(
        &mut self,
        rest: &mut Batch,
        request: &[u8],
        session: &Session,
        output: &mut Vec<u8>,
    ) -> Result<(), End> {
        self.flush(session, output).await?;
        output.shrink_to(KEPT_BYTES);
        if self.client.flags.killed.get() {
            return Err(self.close_after(&[], KILLED).await);
        }
        let mut reserved = Reservation::default();
        if !rest.may_write() || self.hold_back(rest, &mut reserved).await {
            self.submit(rest, session, request).await;
        }
        Ok(())
    }

    /// [`Step::Wait`].
    async fn serve_blocking(
        &mut self,
        (mut batch, timeout): (Box<Batch>, Option<Duration>),
        (consumed, refusal): Taken,
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> Result<(), End> {
        let (server, (taken, from)) = (self.server, self.take_taken(consumed));
        let is_alone = self.begins_pipeline && output.is_empty();
        self.flush(session, output).await?;
        // Thousands may wait for long: they hold no buffers meanwhile.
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

    /// [`Step::Ask`].
    async fn serve_asked(
        &mut self,
        asked: Asked,
        (request, refusal): (&[u8], Option<Refusal>),
        session: &mut Session,
        output: &mut Vec<u8>,
    ) -> Result<(), End> {
        // The futures are boxed, or every idle connection would have room for the largest of them.
        let server = self.server;
        let reply = match asked {
            // Its commands on data may have run.
            Asked::Exec(_) if refusal.is_some() => {
                return Err(self.close_after(output, CUT_OFF).await);
            }
            _ if let Some(refusal) = refusal => refusals::reply(refusal),
            Asked::Export(export) => {
                let Some(reply) = Box::pin(self.export(export, std::mem::take(output))).await?
                else {
                    session.answer_asked(&Reply::Ok, request, output);
                    return Err(End::Closed("its RDB transfer ended"));
                };
                reply
            }
            Asked::FanOut(call) => {
                let scans = (&server.shared.scans, SystemClock.monotonic());
                Box::pin(call.run(&*server.core, &server.pool, &mut session.state, scans)).await
            }
            Asked::Sentinel(lookup) => {
                let reply = Box::pin(lookup.carry_out(server)).await;
                if session.is_turned_away(&reply) {
                    return Err(self.close_after(output, CUT_OFF).await);
                }
                reply
            }
            Asked::Replicas(_) => {
                self.flush(session, output).await?;
                let blocked_in = session.block_in_last_command();
                let reply = self
                    .block_on(Box::pin(asked.carry_out(server)), session)
                    .await?;
                drop(blocked_in);
                session.calls.has_waited();
                reply.ok_or(UNANSWERED)?
            }
            Asked::Shutdown(_) => {
                self.try_flush(output).await?;
                let reply = Box::pin(asked.carry_out(server)).await;
                (reply != Reply::Ok).then_some(reply).ok_or(UNANSWERED)?
            }
            Asked::Search(ref search) => {
                let can_repeat = search.can_repeat();
                let reply = Box::pin(asked.carry_out(server)).await;
                let has_room = Box::pin(self.await_room(reply.size_bytes())).await;
                session.replies.lacks_room = can_repeat && !has_room;
                reply
            }
            _ => Box::pin(session.carry_out(asked, server)).await,
        };
        session.answer_asked(&reply, request, output);
        Ok(())
    }

    /// Lets other clients read their large replies before one that is in memory already. Returns whether it has room.
    async fn await_room(&self, bytes: usize) -> bool {
        (self.client.account.await_room(bytes, Instant::now() + WAIT)).await
    }

    /// [`Step::Join`].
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
