//! The task of one connection: it drives a session with a stream and the clock.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::{NodeId, lock};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

use crate::gate::{Gate, Keyring};
use crate::greeting::{Greeting, Side, Stance};
use crate::hang_up::HangUp;
use crate::hub::Origin;
use crate::sender::Sender;
use crate::session::{Input, Session};
use crate::shared::{Ends, Mail, Shared};

/// How long the final refusal or goodbye of a connection may take to arrive.
const FAREWELL_TIMEOUT: Duration = Duration::from_millis(500);

/// How many bytes a connection reads before it yields to the other tasks of this thread.
///
/// The budget grows by as much for each millisecond that those tasks take, up to 64. Otherwise a busy thread would leave megabytes in the
/// socket for seconds, and the heartbeats behind them.
const READ_BUDGET: usize = 256 * 1024;

/// The result of a connection.
pub(crate) struct Ended {
    pub(crate) why: HangUp,
    /// The peer, if the handshake was completed.
    pub(crate) greeted: Option<NodeId>,
}

/// The facts about the other end that are known before the handshake.
#[derive(Clone, Copy, Default)]
pub(crate) struct Remote {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) has_certificate: bool,
    /// The node that must answer.
    pub(crate) expected: Option<NodeId>,
    /// See [`Stance::expects_member`].
    pub(crate) is_member: bool,
}

struct Connection<'a> {
    shared: &'a Arc<Shared>,
    origin: Origin,
    ends: Ends,
    mail: Mail,
    session: Session,
    /// `None` if the other side needs no keys.
    keyring: Option<&'a Keyring>,
    sender: Arc<Mutex<Sender>>,
    /// The peer, once this side has admitted it.
    peer: Option<NodeId>,
    greeted: Option<NodeId>,
}

/// Runs the protocol until one side disconnects. `on_greeted` is called when both sides have admitted each other.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    mut reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Send + 'static,
    side: Side,
    remote: Remote,
    on_greeted: &mut (dyn FnMut(NodeId) + Send),
) -> Ended {
    let ends = shared.register(side);
    let own = Greeting {
        to: remote.expected,
        stance: Stance {
            expects_member: remote.is_member,
            ..ends.greeting.stance
        },
        ..ends.greeting.clone()
    };
    let keyring = shared.keyring.as_ref().filter(|_| !remote.has_certificate);
    let session = Session::guarded(
        own,
        shared.secret.clone(),
        keyring.map_or_else(Gate::default, |it| it.gate(ends.id)),
        shared.heartbeat,
        shared.moment(),
    );
    let origin = Origin {
        id: ends.id,
        side,
        remote: remote.address,
        expected: remote.expected,
    };
    let mut connection = Connection {
        shared,
        origin,
        ends,
        mail: Mail::default(),
        session,
        keyring,
        sender: Arc::new(Mutex::new(Sender::new(writer))),
        peer: None,
        greeted: None,
    };
    let why = connection.talk(&mut reader, on_greeted).await;
    let mut left = shared.deregister(origin.id, &why);
    if connection.greeted.is_some() && why.goodbye_code().is_some() {
        // A goodbye promises that all queued payloads were sent before it.
        let outbox = &mut lock(&connection.sender).outbox;
        for mail in [&mut connection.mail, &mut left] {
            outbox.push_urgent(&mut mail.urgent);
            outbox.push_payloads(&mut mail.payloads);
        }
    }
    connection.say_goodbye(&why, &mut reader).await;
    Ended {
        why,
        greeted: connection.greeted,
    }
}

impl Connection<'_> {
    async fn talk(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        on_greeted: &mut (dyn FnMut(NodeId) + Send),
    ) -> HangUp {
        let mut alarm = pin!(sleep_until(self.shared.instant(self.session.deadline())));
        let bell = Arc::clone(&self.ends.bell);
        let mut budget = READ_BUDGET;
        loop {
            if let Err(why) = self.turn(on_greeted) {
                return why;
            }
            let deadline = self.shared.instant(self.session.deadline());
            if alarm.deadline() != deadline {
                alarm.as_mut().reset(deadline);
            }
            let is_idle = lock(&self.sender).is_idle();
            let result = tokio::select! {
                read = reader.read_buf(self.session.read_buffer()) => match read {
                    Ok(0) => Err(self.session.closed()),
                    Ok(count) => {
                        debug!(connection = self.origin.id.0, bytes = count, "read");
                        self.session.received(self.shared.moment());
                        budget = budget.saturating_sub(count);
                        Ok(())
                    }
                    Err(error) => Err(error.into()),
                },
                wrote = send(&self.sender), if !is_idle => match wrote {
                    Ok(count) => {
                        debug!(connection = self.origin.id.0, bytes = count, "wrote");
                        Ok(())
                    }
                    Err(error) => Err(error.into()),
                },
                () = bell.notified() => Ok(()),
                () = &mut alarm => self.check_keys().and_then(|()| self.session.tick(self.shared.moment())),
            };
            if let Err(why) = result {
                return why;
            }
            if budget == 0 {
                let paused = Instant::now();
                yield_now().await;
                budget = READ_BUDGET * (1 + paused.elapsed().as_millis().min(64) as usize);
            }
        }
    }

    fn check_keys(&mut self) -> Result<(), HangUp> {
        (self.keyring).map_or(Ok(()), |it| self.session.check_keys(&*it.keys))
    }

    /// Handles all pending input. Mail from this node's other tasks goes first, so that no payload of a peer is delivered after the event
    /// that reports its restart.
    fn turn(&mut self, on_greeted: &mut (dyn FnMut(NodeId) + Send)) -> Result<(), HangUp> {
        self.shared.take_mail(self.origin.id, &mut self.mail);
        if let Some(why) = self.mail.hang_up.take() {
            return Err(why);
        }
        if let Some(cluster_id) = self.mail.cluster_id.take() {
            self.check_keys()?;
            self.session.set_cluster_id(cluster_id)?;
        }
        for others in self.mail.introductions.drain(..) {
            self.session.introduce(&others);
        }
        let was_greeted = self.greeted.is_some();
        let now = self.shared.moment();
        while let Some(input) = self.session.poll(now)? {
            self.take_in(input, on_greeted)?;
        }
        let is_unread = {
            let outbox = &mut lock(&self.sender).outbox;
            outbox.push_control(&self.session.take_output());
            outbox.push_urgent(&mut self.mail.urgent);
            outbox.push_payloads(&mut self.mail.payloads);
            self.ends
                .queued
                .fetch_sub(outbox.take_framed_cost(), Ordering::Relaxed);
            outbox.is_unread()
        };
        if !was_greeted && self.greeted.is_some() {
            // If the sender were shared earlier, a payload could overtake the handshake.
            self.shared.share_sender(self.origin.id, &self.sender);
        }
        match is_unread {
            true => Err(HangUp::Unread),
            false => Ok(()),
        }
    }

    fn take_in(
        &mut self,
        input: Input,
        on_greeted: &mut (dyn FnMut(NodeId) + Send),
    ) -> Result<(), HangUp> {
        if let Input::Payload(bytes) = input {
            // Payloads are the hot path, so they bypass the hub and its lock.
            let from = self.greeted.expect("payloads come after the confirmation");
            self.shared.deliver(from, bytes);
            return Ok(());
        }
        let is_confirmation = input == Input::Confirmed;
        let introduced = match &input {
            Input::Introduced(greeting) => Some(greeting.node_id),
            _ => None,
        };
        if introduced.is_some() {
            self.check_keys()?;
        }
        let (origin, session, now) = (&self.origin, &mut self.session, self.shared.moment());
        self.shared
            .with_hub(|hub, effects| hub.take_in(origin, session, input, now, effects))?;
        self.peer = introduced.or(self.peer);
        if is_confirmation && let Some(peer) = self.peer {
            self.greeted = Some(peer);
            on_greeted(peer);
        }
        Ok(())
    }

    /// Sends the reason for disconnecting, if it is useful to the peer, and gives the peer time to read it: closing a socket with unread
    /// bytes resets the connection and may lose that message.
    async fn say_goodbye(&mut self, why: &HangUp, reader: &mut (impl AsyncRead + Unpin)) {
        if !self.session.farewell(why) {
            return;
        }
        let farewell = async {
            while send(&self.sender).await? > 0 {}
            // The goodbye follows all payloads, so the peer knows that it has read all of them.
            lock(&self.sender)
                .outbox
                .push_control(&self.session.take_output());
            while send(&self.sender).await? > 0 {}
            poll_fn(|context| lock(&self.sender).writer.as_mut().poll_shutdown(context)).await?;
            let mut ignored = [0; 4096];
            while reader.read(&mut ignored).await? > 0 {}
            io::Result::Ok(())
        };
        match timeout(FAREWELL_TIMEOUT, farewell).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                let error = error.to_string();
                debug!(
                    connection = self.origin.id.0,
                    error, "cannot send the disconnect message"
                );
            }
            Err(_) => debug!(
                connection = self.origin.id.0,
                "timed out sending the disconnect message"
            ),
        }
    }
}

/// [`Sender::poll_send`]. Dropping the future loses nothing.
async fn send(sender: &Mutex<Sender>) -> io::Result<usize> {
    poll_fn(|context| lock(sender).poll_send(context)).await
}

#[cfg(test)]
mod tests;
