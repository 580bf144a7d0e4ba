//! The protocol state machine of one connection. Its inputs are bytes, ticks and the time; its outputs are bytes, [`Input`]s for the
//! owner, and reasons to disconnect.
//!
//! 1. The dialling side sends its handshake.
//! 2. The accepting side checks it, after both have proved the [`secret`](crate::secret) or passed the [`gate`](crate::gate). It answers
//!    with its own handshake, or refuses and disconnects. To itself and to a node of another cluster it sends its handshake before it
//!    disconnects, so that the dialling side learns which node it has reached.
//! 3. The dialling side checks that handshake in the same way, and confirms the connection with its first ping. Until then the accepting
//!    side sends no payload, because the dialling side may still close the connection unread, for example as a duplicate.
//! 4. Each side pings the other every [`ping_period`] and answers its pings. Payloads, updates and introductions flow both ways.
//! 5. Either side ends the connection with a goodbye, a refusal, or without a message after an error.
//!
//! Invariants:
//! - Before the handshake, only authentication frames, a refusal or a goodbye are accepted. The handshake comes once.
//! - The owner is asked ([`Input::Introduced`]) before a peer is admitted, and no further frame is read until it has answered.
//! - [`Input::Confirmed`] precedes all later inputs.
//!
//! A session is deterministic: it has no socket and no clock.

use std::collections::VecDeque;
use std::time::Duration;

use base::layout::Unversioned;
use base::{ClusterId, Moment};

use crate::HostAddr;
use crate::foreign::ForeignNode;
use crate::frame::{self, Decoder, Kind, PAYLOAD_LIMIT, UNGREETED_PAYLOAD_LIMIT};
use crate::gate::{Gate, Keys};
use crate::greeting::{Greeting, Side};
use crate::hang_up::{HangUp, Refusal, UNPROVEN};
use crate::link::Link;
use crate::message::{self, Goodbye, Introduction, Ping, Pong, Refused, Update};
use crate::parts::Joiner;
use crate::secret::{Guard, Secret};

/// The timeout for the handshake.
pub const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

/// The most unanswered pings that are tracked. The answers to older ones are not measured.
const MEASURED_PINGS: usize = 64;

/// How long a peer may be silent.
pub fn silence_limit(heartbeat: Duration) -> Duration {
    3 * heartbeat + Duration::from_secs(1)
}

/// The ping interval: four pings per silence limit. More would not detect a failure sooner, and would dominate the work of an idle
/// cluster.
pub fn ping_period(heartbeat: Duration) -> Duration {
    silence_limit(heartbeat) / 4
}

/// The first multiple of the period after `now`. All connections of a node ping at the same moments, so that the node and its peers wake
/// once for all of them.
fn next_multiple(period: Duration, now: Duration) -> Duration {
    let period = period.as_micros().max(1);
    Duration::from_micros(((now.as_micros() / period + 1) * period) as u64)
}

/// An event of the peer that the session's owner must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The peer's handshake has passed the session's checks. The owner must call [`Session::admit`] or disconnect.
    Introduced(Box<Greeting>),
    /// The peer has admitted this side too, so payloads may be sent from now on. It comes once, after the admission.
    Confirmed,
    /// The peer sent this payload.
    Payload(Vec<u8>),
    /// The peer has joined this cluster.
    ClusterId(ClusterId),
    /// The peer introduces these other nodes.
    Introductions(Vec<Introduction>),
    /// The peer answered a ping, so [`Session::link`] has changed.
    Measured,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Ungreeted {
        until: Duration,
    },
    /// The session waits for the owner's answer to [`Input::Introduced`].
    Introduced,
    /// This side admitted the other, which has not shown yet that it admitted this one.
    Admitted,
    Greeted,
}

/// One side of one connection.
#[derive(Debug)]
pub struct Session {
    /// This side's handshake, with the current cluster id.
    own: Greeting,
    guard: Guard,
    heartbeat: Duration,
    phase: Phase,
    decoder: Decoder,
    joiner: Joiner,
    out: Vec<u8>,
    /// The cluster id that was last sent to the peer.
    told: Option<ClusterId>,
    /// The cluster id that the peer has sent.
    theirs: Option<ClusterId>,
    /// The peer's handshake, once it has passed [`Session::judge`].
    other: Option<Box<Greeting>>,
    /// See [`Session::check_keys`].
    is_tolerated: bool,
    last_heard: Duration,
    next_ping: Duration,
    sequence: u64,
    waiting: VecDeque<(Ping, Duration)>,
    link: Link,
}

impl Session {
    /// Creates the session of a new connection without a secret. `own` is this side's handshake.
    pub fn new(own: Greeting, heartbeat: Duration, now: Moment) -> Session {
        Session::with_secret(own, None, heartbeat, now)
    }

    /// As [`Session::new`], but admits only a peer that knows the secret.
    ///
    /// # Panics
    /// If there is a secret and the handshake has no nonce, [`Secret::nonce`] of this connection.
    pub fn with_secret(
        own: Greeting,
        secret: Option<Secret>,
        heartbeat: Duration,
        now: Moment,
    ) -> Session {
        Session::guarded(own, secret, Gate::default(), heartbeat, now)
    }

    /// As [`Session::with_secret`]. A peer that is admitted without the secret must pass the gate.
    pub fn guarded(
        own: Greeting,
        secret: Option<Secret>,
        gate: Gate,
        heartbeat: Duration,
        now: Moment,
    ) -> Session {
        assert_eq!(
            own.nonce.is_some(),
            secret.is_some(),
            "a nonce is for a secret"
        );
        let mut session = Session {
            guard: Guard::new(secret, gate, own.side),
            told: None,
            theirs: None,
            other: None,
            is_tolerated: false,
            own,
            heartbeat,
            phase: Phase::Ungreeted {
                until: now.monotonic + GREETING_TIMEOUT,
            },
            decoder: Decoder::new(),
            joiner: Joiner::default(),
            out: Vec::new(),
            last_heard: now.monotonic,
            next_ping: now.monotonic,
            sequence: 0,
            waiting: VecDeque::new(),
            link: Link::default(),
        };
        if session.own.side == Side::Dialled {
            session.greet();
        }
        session
    }

    fn greet(&mut self) {
        self.told = self.own.cluster_id;
        self.guard.greet(&self.own, &mut self.out);
    }

    /// The buffer to append received bytes to. Call [`Session::received`] afterwards.
    pub fn read_buffer(&mut self) -> &mut Vec<u8> {
        self.decoder.read_buffer()
    }

    /// Copies received bytes into the session. Call [`Session::poll`] afterwards.
    pub fn feed(&mut self, bytes: &[u8], now: Moment) {
        self.decoder.extend(bytes);
        self.received(now);
    }

    /// Notes that bytes have arrived. Call [`Session::poll`] afterwards.
    pub fn received(&mut self, now: Moment) {
        self.last_heard = now.monotonic;
    }

    /// The next event of the peer; `None` when more bytes are needed, or until the owner has answered [`Input::Introduced`].
    ///
    /// # Errors
    /// The reason to disconnect. Only [`Session::farewell`] may be called afterwards.
    pub fn poll(&mut self, now: Moment) -> Result<Option<Input>, HangUp> {
        loop {
            let limit = match self.phase {
                Phase::Ungreeted { .. } => UNGREETED_PAYLOAD_LIMIT,
                Phase::Introduced => return Ok(None),
                Phase::Admitted if self.own.side == Side::Dialled => {
                    // The accepting side sends its handshake only after it has admitted this side.
                    self.phase = Phase::Greeted;
                    return Ok(Some(Input::Confirmed));
                }
                Phase::Admitted | Phase::Greeted => PAYLOAD_LIMIT,
            };
            let Some(frame) = self.decoder.next_frame(limit)? else {
                return Ok(None);
            };
            let (kind, payload) = (frame.kind, frame.payload);
            if kind == Kind::REFUSED {
                let refused = Refused::decode(payload)?;
                let member = self.other.take().filter(|it| it.cluster_id.is_some());
                return Err(match member {
                    // A clone of the cluster knows later states of this node's id too, but at another address.
                    Some(it) if refused.is_of_old_copy() && it.stance.expects_member => {
                        HangUp::OldCopy(it.advertised)
                    }
                    Some(it) if refused.code == UNPROVEN => HangUp::Unproven(it.advertised),
                    _ => HangUp::refused_by(refused),
                });
            }
            if kind == Kind::GOODBYE {
                return Err(HangUp::Goodbye(Goodbye::decode(payload)?));
            }
            if let Phase::Admitted = self.phase {
                self.decoder.give_back();
                self.phase = Phase::Greeted;
                return Ok(Some(Input::Confirmed));
            }
            if self.phase != Phase::Greeted {
                let guard = &mut self.guard;
                let Some(greeting) = guard.take_in(&self.own, kind, payload, &mut self.out)? else {
                    continue;
                };
                self.judge(&greeting)?;
                let greeting = Box::new(greeting);
                (self.phase, self.other) = (Phase::Introduced, Some(greeting.clone()));
                return Ok(Some(Input::Introduced(greeting)));
            }
            match kind {
                Kind::PAYLOAD => {
                    self.joiner.check_idle()?;
                    return Ok(Some(Input::Payload(payload.to_vec())));
                }
                Kind::URGENT => return Ok(Some(Input::Payload(payload.to_vec()))),
                Kind::FIRST_PART => self.joiner.first(payload)?,
                Kind::NEXT_PART => {
                    if let Some(whole) = self.joiner.next(payload)? {
                        return Ok(Some(Input::Payload(whole)));
                    }
                }
                Kind::PING => {
                    let pong = Pong {
                        ping: Ping::decode(payload)?,
                        answered_at: now.wall,
                    };
                    frame::encode(&mut self.out, Kind::PONG, &pong.encode());
                }
                Kind::PONG => {
                    let pong = Pong::decode(payload)?;
                    if self.measure(pong, now)? {
                        return Ok(Some(Input::Measured));
                    }
                }
                Kind::UPDATE => {
                    let Update { cluster_id } = Update::decode(payload)?;
                    if self.theirs.is_some_and(|known| known != cluster_id) {
                        return Err(HangUp::Protocol("a node changed its cluster"));
                    }
                    self.theirs = Some(cluster_id);
                    self.check_cluster(None)?;
                    return Ok(Some(Input::ClusterId(cluster_id)));
                }
                Kind::INTRODUCTIONS => {
                    let introductions = message::decode_introductions(payload)?;
                    return Ok(Some(Input::Introductions(introductions)));
                }
                Kind::GREETING => return Err(HangUp::Protocol("duplicate handshake")),
                _ => {}
            }
        }
    }

    fn judge(&mut self, theirs: &Greeting) -> Result<(), HangUp> {
        if theirs.side == self.own.side {
            return Err(HangUp::Protocol(
                "handshake with the wrong role, possibly an echo",
            ));
        }
        if theirs.node_id == self.own.node_id {
            if theirs.run_nonce != self.own.run_nonce {
                return Err(HangUp::Refused(Refusal::NodeIdInUse {
                    node_id: self.own.node_id,
                    incarnation: self.own.incarnation,
                }));
            }
            if self.own.side == Side::Accepted {
                self.greet();
            }
            return Err(HangUp::Myself);
        }
        self.theirs = theirs.cluster_id;
        if let Err(refused) = self.check_cluster(Some(theirs)) {
            // Both sides report the conflict, even if only one of them dials.
            if self.own.side == Side::Accepted && theirs.protocol.has_summary() {
                self.greet();
            }
            return Err(refused);
        }
        if theirs.is_unsupported_release() {
            return Err(HangUp::Refused(Refusal::OldRelease {
                address: theirs.advertised.clone(),
                version: theirs.version.clone(),
                node_id: theirs.node_id,
            }));
        }
        if let Some(expected) = theirs.to.filter(|to| *to != self.own.node_id) {
            // The handshake may have been meant for another node and relayed. If it was a mistake, the peer learns this node's id.
            self.greet();
            let found = self.own.node_id;
            return Err(HangUp::OtherNode { expected, found });
        }
        if self.own.side == Side::Dialled && theirs.stance.refuses_copy {
            return Err(HangUp::OldCopy(theirs.advertised.clone()));
        }
        Ok(())
    }

    fn check_cluster(&self, greeting: Option<&Greeting>) -> Result<(), HangUp> {
        match (self.own.cluster_id, self.theirs) {
            (Some(ours), Some(theirs)) if ours != theirs => {
                let node = greeting.map(|greeting| {
                    Box::new(ForeignNode {
                        cluster_id: theirs,
                        node_id: greeting.node_id,
                        address: greeting.advertised.clone(),
                        summary: greeting.summary,
                        claims_address: self.is_claimed_by(greeting),
                    })
                });
                Err(HangUp::Refused(Refusal::Stranger { ours, theirs, node }))
            }
            _ => Ok(()),
        }
    }

    /// See [`ForeignNode::claims_address`].
    fn is_claimed_by(&self, theirs: &Greeting) -> bool {
        let only_this = HostAddr::list_hash(std::slice::from_ref(&self.own.advertised));
        theirs.stance.expects_member
            && [self.own.hosts_hash, only_this].contains(&theirs.hosts_hash)
    }

    /// Measures a round trip. Returns false if the ping is too old to be tracked.
    fn measure(&mut self, pong: Pong, now: Moment) -> Result<bool, HangUp> {
        if pong.ping.sequence > self.sequence {
            return Err(HangUp::Protocol("unsolicited pong"));
        }
        while let Some((ping, sent)) = self.waiting.pop_front() {
            if ping.sequence == pong.ping.sequence {
                if ping != pong.ping {
                    return Err(HangUp::Protocol("pong does not match the ping"));
                }
                let rtt = now.monotonic.saturating_sub(sent);
                self.link.measured(rtt, ping.sent_at, pong.answered_at);
                self.link.read_clock(pong.answered_at, rtt, now.monotonic);
                return Ok(true);
            }
            if ping.sequence > pong.ping.sequence {
                self.waiting.push_front((ping, sent));
                break;
            }
        }
        Ok(false)
    }

    /// Admits the peer, as the answer to [`Input::Introduced`].
    ///
    /// # Panics
    /// If no such input is pending.
    pub fn admit(&mut self, now: Moment) {
        assert_eq!(
            self.phase,
            Phase::Introduced,
            "only who was introduced is admitted"
        );
        self.phase = Phase::Admitted;
        self.last_heard = now.monotonic;
        self.next_ping = now.monotonic;
        match self.own.side {
            Side::Accepted => self.greet(),
            Side::Dialled => {
                self.ping(now);
                self.update();
            }
        }
    }

    /// Checks a peer that has proved nothing against the current keys: the cluster may have got a password since the handshake.
    ///
    /// # Errors
    /// The reason to disconnect.
    pub fn check_keys(&mut self, keys: impl FnOnce() -> Keys) -> Result<(), HangUp> {
        if let Some(peer) = &self.other
            && !(self.is_tolerated || self.guard.is_proved())
        {
            self.is_tolerated = keys().tolerate(peer)?;
        }
        Ok(())
    }

    /// Records the cluster that this node has joined, and announces it to the peer, now or after the handshake.
    ///
    /// # Errors
    /// The peer belongs to another cluster.
    pub fn set_cluster_id(&mut self, cluster_id: ClusterId) -> Result<(), HangUp> {
        self.own.cluster_id = Some(cluster_id);
        self.check_cluster(None)?;
        if self.is_admitted() {
            self.update();
        }
        Ok(())
    }

    fn update(&mut self) {
        if let Some(cluster_id) = self.own.cluster_id
            && self.told != Some(cluster_id)
        {
            self.told = Some(cluster_id);
            frame::encode(&mut self.out, Kind::UPDATE, &Update { cluster_id }.encode());
        }
    }

    /// Introduces other nodes to the peer.
    ///
    /// # Panics
    /// For more than [`message::INTRODUCTIONS_LIMIT`].
    pub fn introduce(&mut self, others: &[Introduction]) {
        let payload = message::encode_introductions(others);
        frame::encode(&mut self.out, Kind::INTRODUCTIONS, &payload);
    }

    /// When [`Session::tick`] is due.
    pub fn deadline(&self) -> Duration {
        match self.phase {
            Phase::Ungreeted { until } => until,
            Phase::Introduced | Phase::Admitted | Phase::Greeted => {
                self.next_ping.min(self.silent_at())
            }
        }
    }

    fn silent_at(&self) -> Duration {
        self.last_heard + silence_limit(self.heartbeat)
    }

    /// Sends a ping if one is due, and checks the timeouts. If the tick is more than a heartbeat late, because this process was paused or
    /// starved, that delay does not count as the peer's silence.
    ///
    /// # Errors
    /// The reason to disconnect.
    pub fn tick(&mut self, now: Moment) -> Result<(), HangUp> {
        let late = now.monotonic.saturating_sub(self.deadline());
        match self.phase {
            Phase::Ungreeted { until } if now.monotonic >= until => {
                return Err(HangUp::NoGreeting(GREETING_TIMEOUT));
            }
            Phase::Ungreeted { .. } | Phase::Introduced => return Ok(()),
            Phase::Admitted | Phase::Greeted => {}
        }
        if late > self.heartbeat {
            self.last_heard = (self.last_heard + late).min(now.monotonic);
        }
        if now.monotonic >= self.silent_at() {
            return Err(HangUp::Silent(now.monotonic - self.last_heard));
        }
        if now.monotonic >= self.next_ping {
            self.ping(now);
        }
        Ok(())
    }

    fn ping(&mut self, now: Moment) {
        self.next_ping = next_multiple(ping_period(self.heartbeat), now.monotonic);
        self.sequence += 1;
        let ping = Ping {
            sequence: self.sequence,
            sent_at: now.wall,
        };
        frame::encode(&mut self.out, Kind::PING, &ping.encode());
        if self.waiting.len() == MEASURED_PINGS {
            self.waiting.pop_front();
        }
        self.waiting.push_back((ping, now.monotonic));
    }

    /// Queues the reason for disconnecting, if it is useful to the peer. Returns whether there is output that should arrive before the
    /// connection is closed.
    pub fn farewell(&mut self, why: &HangUp) -> bool {
        match why {
            HangUp::Refused(refusal) => {
                let message = refusal.message();
                let understands = self
                    .other
                    .as_ref()
                    .is_some_and(|it| it.protocol.has_stance());
                let awaits_greeting = self.own.side == Side::Accepted && !self.is_admitted();
                if message.is_of_old_copy() && understands && awaits_greeting {
                    self.own.stance.refuses_copy = true;
                    self.greet();
                }
                frame::encode(&mut self.out, Kind::REFUSED, &message.encode());
            }
            // The output still holds the handshake for the dialling side.
            HangUp::Myself => return !self.out.is_empty(),
            _ => {
                let Some(code) = why.goodbye_code() else {
                    return false;
                };
                let text = why.to_string();
                frame::encode(
                    &mut self.out,
                    Kind::GOODBYE,
                    &Goodbye { code, text }.encode(),
                );
            }
        }
        true
    }

    /// The reason to report if the peer closes the connection now.
    pub fn closed(&self) -> HangUp {
        if self.decoder.is_inside_frame() {
            HangUp::Truncated
        } else {
            HangUp::Closed
        }
    }

    /// Removes and returns the whole frames that are to be sent.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// The ping measurements.
    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Whether [`Session::admit`] was called.
    pub fn is_admitted(&self) -> bool {
        matches!(self.phase, Phase::Admitted | Phase::Greeted)
    }

    /// Whether [`Input::Confirmed`] was returned.
    pub fn is_greeted(&self) -> bool {
        self.phase == Phase::Greeted
    }

    /// The capacity of the receive buffers, in bytes: at most 64 KiB, plus twice the received bytes of an incomplete frame and payload,
    /// plus the buffer of the latest large frame.
    pub fn room(&self) -> usize {
        self.decoder.room() + self.joiner.room()
    }
}

#[cfg(test)]
pub(crate) mod tests;
