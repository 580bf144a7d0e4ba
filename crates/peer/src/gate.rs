//! Keeps nodes that know no password out of a cluster that has one (ADR 60). It applies to connections that neither a
//! [`secret`](crate::secret) nor TLS has authenticated, and uses the secret's challenge with other keys.
//!
//! 1. The dialling side sends its handshake, with a nonce if it has a password.
//! 2. If either side has a password, the accepting side answers with a nonce of its own ([`Kind::CHALLENGE`]).
//! 3. The dialling side sends a proof for each of its [`Keys`] ([`Kind::PROOF`]).
//! 4. The accepting side sends a proof for the key that has matched, if any, and its handshake.
//!
//! A side with a password refuses the other unless it accepts one of its proofs. New nodes prove a password. Members prove the key in the
//! cluster map, so one that was down while the password changed can return.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use base::NodeId;

use crate::directory::ConnectionId;
use crate::frame::{self, Kind};
use crate::greeting::{Greeting, Nonce, Side};
use crate::hang_up::{HangUp, Refusal};
use crate::secret::{PROOF_LEN, Secret, read_challenge, read_greeting};

/// The most proofs of one handshake, and so the most guesses.
pub const PROOFS_LIMIT: usize = 8;

/// The keys that a node can currently prove and verify.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// The passwords that admit a node, which may be none. `None` if clients need no password: then nodes need none either.
    pub passwords: Option<Vec<Secret>>,
    /// The password in this node's configuration. It is proved even if the cluster has overridden it, and admits nobody then.
    pub configured: Option<Secret>,
    /// The key in the cluster map. There is none before format 5.
    pub cluster: Option<Secret>,
    /// The nodes in the cluster map.
    pub members: Arc<BTreeSet<NodeId>>,
}

/// The source of a node's [`Keys`].
#[derive(Clone)]
pub struct Keyring {
    /// Random for each process. Nonces derive from it, as those of a password would allow offline guessing.
    pub seed: Secret,
    /// Returns the current keys, without blocking.
    pub keys: Arc<dyn Fn() -> Keys + Send + Sync>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keyring")
    }
}

impl Keyring {
    pub(crate) fn gate(&self, connection: ConnectionId) -> Gate {
        Gate::new((self.keys)(), self.seed.nonce(0, connection))
    }
}

/// One side's state of the exchange, for one connection. The default has no keys, and admits everyone.
#[derive(Debug, Default)]
pub struct Gate {
    keys: Keys,
    nonce: Nonce,
    /// Whether the challenge has been sent or answered.
    is_challenged: bool,
    /// The message that awaits verification: the peer's handshake on the accepting side, the peer's proof on the dialling side.
    kept: Vec<u8>,
    /// The key that the other side has proved, and its nonce if it wants a proof in return.
    proved: Option<(Secret, Option<Nonce>)>,
}

impl Gate {
    /// The nonce must be unpredictable, and never repeat.
    pub fn new(keys: Keys, nonce: Nonce) -> Gate {
        Gate {
            keys,
            nonce,
            ..Gate::default()
        }
    }

    /// The nonce for the dialling side's handshake, if it has a password.
    pub(crate) fn challenge(&self) -> Option<Nonce> {
        self.keys.passwords.as_ref().map(|_| self.nonce)
    }

    pub(crate) fn is_proved(&self) -> bool {
        self.proved.is_some()
    }

    /// Appends the proof that precedes the accepting side's handshake.
    pub(crate) fn prove(&self, greeted: &[u8], out: &mut Vec<u8>) {
        if let Some((key, Some(nonce))) = &self.proved {
            frame::encode(out, Kind::PROOF, &key.proof(nonce, greeted));
        }
    }

    /// Handles and answers a frame of the exchange. `greeted` is this side's handshake as it was sent. Returns the peer's handshake once
    /// the peer has passed.
    pub(crate) fn take_in(
        &mut self,
        own: &Greeting,
        greeted: &[u8],
        kind: Kind,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Greeting>, HangUp> {
        let theirs = match (own.side, kind, self.is_challenged) {
            (Side::Dialled, Kind::CHALLENGE, false) => {
                let (nonce, keys) = (read_challenge(payload)?, &self.keys);
                let passwords = keys.passwords.iter().flatten();
                let offered = keys.cluster.iter().chain(&keys.configured).chain(passwords);
                let proofs = (offered.take(PROOFS_LIMIT)).flat_map(|it| it.proof(&nonce, greeted));
                frame::encode(out, Kind::PROOF, &Vec::from_iter(proofs));
                self.is_challenged = true;
                return Ok(None);
            }
            (Side::Dialled, Kind::PROOF, true) => {
                payload.clone_into(&mut self.kept);
                return Ok(None);
            }
            (Side::Dialled, ..) => {
                let theirs = read_plain_greeting(kind, payload)?;
                self.proved = self.verify(payload, &self.kept).map(|key| (key, None));
                theirs
            }
            (Side::Accepted, Kind::PROOF, true) => {
                let theirs = read_plain_greeting(Kind::GREETING, &self.kept)?;
                let key = self.verify(&self.kept, payload);
                self.proved = key.map(|key| (key, theirs.stance.challenge));
                theirs
            }
            (Side::Accepted, _, true) => return Err(HangUp::Protocol("expected a proof")),
            (Side::Accepted, _, false) => {
                let theirs = read_plain_greeting(kind, payload)?;
                let is_wanted = self.challenge().or(theirs.stance.challenge).is_some();
                if is_wanted && theirs.protocol.has_stance() {
                    payload.clone_into(&mut self.kept);
                    frame::encode(out, Kind::CHALLENGE, &self.nonce);
                    self.is_challenged = true;
                    return Ok(None);
                }
                theirs
            }
        };
        match self.is_proved() || !self.needs_proof(own, &theirs) {
            true => Ok(Some(theirs)),
            false => Err(unproven(&theirs)),
        }
    }

    /// The accepted key that one of the proofs is for.
    fn verify(&self, greeting: &[u8], proofs: &[u8]) -> Option<Secret> {
        let (proofs, _) = proofs.as_chunks::<PROOF_LEN>();
        let proofs = || proofs.iter().take(PROOFS_LIMIT).map(|it| &it[..]);
        let passwords = self.keys.passwords.iter().flatten();
        let mut accepted = self.keys.cluster.iter().chain(passwords);
        let key = accepted.find(|key| key.is_proved_by(&self.nonce, greeting, proofs()));
        key.cloned()
    }

    fn needs_proof(&self, own: &Greeting, theirs: &Greeting) -> bool {
        // A process with this node's id is never admitted, and a copy must learn that the id is in use.
        if self.keys.passwords.is_none() || theirs.node_id == own.node_id {
            return false;
        }
        // Without a cluster key, members cannot prove their membership, and older releases can prove nothing. But a new node trusts a
        // claim of membership only from a node that it has dialled itself.
        let is_called = own.cluster_id.is_none() && own.side == Side::Accepted;
        self.keys.cluster.is_some()
            || theirs.protocol.has_stance() && (theirs.cluster_id.is_none() || is_called)
    }
}

impl Keys {
    /// Checks a peer that was admitted without a proof. Returns whether that is final: a member stays connected when the cluster gets a
    /// password.
    pub(crate) fn tolerate(&self, peer: &Greeting) -> Result<bool, HangUp> {
        if self.passwords.is_none() || self.cluster.is_none() {
            return Ok(false);
        }
        match peer.protocol.has_stance() && self.members.contains(&peer.node_id) {
            true => Ok(true),
            false => Err(unproven(peer)),
        }
    }
}

fn unproven(theirs: &Greeting) -> HangUp {
    let member = theirs.cluster_id.map(|_| theirs.advertised.clone());
    HangUp::Refused(Refusal::Unproven { member })
}

/// Decodes the handshake of a peer that uses no secret.
fn read_plain_greeting(kind: Kind, payload: &[u8]) -> Result<Greeting, HangUp> {
    let greeting = read_greeting(kind, payload)?;
    match greeting.nonce {
        None => Ok(greeting),
        Some(_) => Err(HangUp::Refused(Refusal::OneSecret)),
    }
}

#[cfg(test)]
mod tests;
