//! The secret that the nodes of a cluster share, and how both sides of a connection prove that they know it.
//!
//! 1. The dialling side sends its handshake, with a nonce.
//! 2. The accepting side answers with a nonce of its own ([`Kind::CHALLENGE`]).
//! 3. The dialling side sends its proof ([`Kind::PROOF`]); only then is its handshake trusted.
//! 4. The accepting side sends its proof and its handshake, and the dialling side checks them in turn.
//!
//! A proof is the HMAC-SHA256, under the secret, of the other side's nonce and the sender's encoded handshake. So a recorded proof cannot
//! be replayed. A dialler that does not know the secret gets no data from which to guess it. A handshake names its receiver, if that is
//! known, so a process at the address of a former member cannot relay it to another member.
//!
//! While the secret is changed, a node accepts a second one, and answers with the one that the other side has used. While a first one is
//! added, it also accepts nodes without any.
//!
//! Traffic after the handshake is neither signed nor encrypted, and any process at a configured host gets a handshake. So the secret keeps
//! out clients that can reach the port, but not a man in the middle, or a process at a configured address.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::directory::ConnectionId;
use crate::frame::{self, Kind};
use crate::gate::Gate;
use crate::greeting::{Greeting, GreetingError, NONCE_LEN, Nonce, Side};
use crate::hang_up::{HangUp, Refusal};

/// The size of a proof.
pub(crate) const PROOF_LEN: usize = 32;

/// The key that all nodes of a cluster share. `Debug` does not print it.
#[derive(Clone)]
pub struct Secret {
    key: Hmac<Sha256>,
    /// A second key that is also accepted from nodes that dial.
    other: Option<Hmac<Sha256>>,
    usage: Usage,
}

/// Where a node uses its secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// On every connection.
    Required,
    /// The node dials with the secret, and also accepts nodes without one.
    Preferred,
    /// The node dials without the secret, and accepts nodes with or without it.
    Accepted,
}

impl Secret {
    /// Creates a secret from a text, which can be guessed if it is short.
    pub fn new(text: &str) -> Secret {
        Secret::of_bytes(text.as_bytes())
    }

    /// Creates a secret from a key, or from the digest of a password.
    pub fn of_bytes(bytes: &[u8]) -> Secret {
        let key = Hmac::new_from_slice(bytes).expect("a key of HMAC has any length");
        Secret {
            key,
            other: None,
            usage: Usage::Required,
        }
    }

    /// The same secret with another usage than [`Usage::Required`].
    pub fn used(self, usage: Usage) -> Secret {
        Secret { usage, ..self }
    }

    /// Also accepts nodes that dial with the secret `other`.
    pub fn or(self, other: Option<&str>) -> Secret {
        let other = other.map(|text| Secret::new(text).key);
        Secret { other, ..self }
    }

    /// The nonce of a connection. It is unpredictable without the secret, and never repeats, because each process has its own `run_nonce`.
    pub fn nonce(&self, run_nonce: u64, connection: ConnectionId) -> Nonce {
        let mut mac = self.key.clone();
        mac.update(&run_nonce.to_le_bytes());
        mac.update(&connection.0.to_le_bytes());
        let bytes = mac.finalize().into_bytes();
        *bytes.first_chunk().expect("it is longer than a nonce")
    }

    pub(crate) fn proof(&self, challenge: &Nonce, greeting: &[u8]) -> [u8; PROOF_LEN] {
        self.mac(challenge, greeting).finalize().into_bytes().into()
    }

    pub(crate) fn is_proved_by<'p>(
        &self,
        challenge: &Nonce,
        greeting: &[u8],
        mut proofs: impl Iterator<Item = &'p [u8]>,
    ) -> bool {
        let expected = self.mac(challenge, greeting);
        proofs.any(|proof| check(&expected, proof).is_ok())
    }

    fn mac(&self, challenge: &Nonce, greeting: &[u8]) -> Hmac<Sha256> {
        let mut mac = self.key.clone();
        mac.update(challenge);
        mac.update(greeting);
        mac
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// One side's state of the authentication, for one connection. If neither side uses a secret, the [`Gate`] decides.
#[derive(Debug)]
pub(crate) struct Guard {
    secret: Option<Secret>,
    gate: Gate,
    /// The nonce of the other side, once it is known.
    theirs: Option<Nonce>,
    /// This side's handshake as it was sent.
    greeted: Vec<u8>,
    /// The message that awaits verification: the peer's handshake on the accepting side, the peer's proof on the dialling side.
    kept: Vec<u8>,
}

impl Guard {
    pub(crate) fn new(secret: Option<Secret>, gate: Gate, side: Side) -> Guard {
        Guard {
            gate,
            secret: secret.filter(|it| side == Side::Accepted || it.usage != Usage::Accepted),
            theirs: None,
            greeted: Vec::new(),
            kept: Vec::new(),
        }
    }

    /// After the handshake: whether the other side has proved the secret or a key.
    pub(crate) fn is_proved(&self) -> bool {
        self.secret.is_some() || self.gate.is_proved()
    }

    /// Appends this side's handshake, preceded by a proof if the peer expects one.
    pub(crate) fn greet(&mut self, own: &Greeting, out: &mut Vec<u8>) {
        let mut own = own.clone();
        own.nonce.take_if(|_| self.secret.is_none());
        if own.side == Side::Dialled && self.secret.is_none() {
            own.stance.challenge = self.gate.challenge();
        }
        self.greeted = own.encode();
        if own.side == Side::Accepted {
            self.prove(out);
            self.gate.prove(&self.greeted, out);
        }
        frame::encode(out, Kind::GREETING, &self.greeted);
    }

    fn prove(&self, out: &mut Vec<u8>) {
        if let (Some(secret), Some(theirs)) = (&self.secret, &self.theirs) {
            frame::encode(out, Kind::PROOF, &secret.proof(theirs, &self.greeted));
        }
    }

    /// Handles and answers a frame that arrives before the peer is authenticated. Returns the peer's handshake once it is proved.
    ///
    /// # Errors
    /// The reason to close the connection.
    pub(crate) fn take_in(
        &mut self,
        own: &Greeting,
        kind: Kind,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Greeting>, HangUp> {
        let Some(secret) = &mut self.secret else {
            return self.gate.take_in(own, &self.greeted, kind, payload, out);
        };
        match (own.side, kind, self.theirs) {
            (Side::Dialled, Kind::CHALLENGE, None) => {
                self.theirs = Some(read_challenge(payload)?);
                self.prove(out);
                Ok(None)
            }
            (Side::Dialled, Kind::PROOF, Some(_)) => {
                payload.clone_into(&mut self.kept);
                Ok(None)
            }
            (Side::Accepted, Kind::PROOF, Some(_)) => {
                let ours = own.nonce.as_ref().expect("who has a secret has a nonce");
                if check(&secret.mac(ours, &self.kept), payload).is_err()
                    && let Some(other) = secret.other.take()
                {
                    secret.key = other;
                }
                check(&secret.mac(ours, &self.kept), payload)?;
                read_greeting(Kind::GREETING, &self.kept).map(Some)
            }
            _ => {
                let greeting = read_greeting(kind, payload)?;
                let Some(theirs) = greeting.nonce else {
                    let is_first = own.side == Side::Accepted && self.theirs.is_none();
                    if !is_first || secret.usage == Usage::Required {
                        return Err(HangUp::Refused(Refusal::OneSecret));
                    }
                    self.secret = None;
                    return self.take_in(own, kind, payload, out);
                };
                let ours = own.nonce.as_ref().expect("who has a secret has a nonce");
                if own.side == Side::Dialled {
                    check(&secret.mac(ours, payload), &self.kept)?;
                    return Ok(Some(greeting));
                }
                if self.theirs.replace(theirs).is_some() {
                    return Err(HangUp::Protocol("duplicate handshake"));
                }
                payload.clone_into(&mut self.kept);
                frame::encode(out, Kind::CHALLENGE, ours);
                Ok(None)
            }
        }
    }
}

/// Verifies a proof in constant time.
fn check(expected: &Hmac<Sha256>, proof: &[u8]) -> Result<(), HangUp> {
    let checked = expected.clone().verify_slice(proof);
    checked.map_err(|_| HangUp::Refused(Refusal::OtherSecret))
}

pub(crate) fn read_challenge(payload: &[u8]) -> Result<Nonce, HangUp> {
    let nonce = payload.first_chunk::<NONCE_LEN>().copied();
    nonce.ok_or(HangUp::Protocol("challenge too short"))
}

pub(crate) fn read_greeting(kind: Kind, payload: &[u8]) -> Result<Greeting, HangUp> {
    if kind != Kind::GREETING {
        return Err(HangUp::Protocol("message before the handshake"));
    }
    Greeting::decode(payload).map_err(|error| match error {
        GreetingError::Version(theirs) => HangUp::Refused(Refusal::Version { theirs }),
        error => HangUp::Greeting(error),
    })
}

#[cfg(test)]
mod tests;
