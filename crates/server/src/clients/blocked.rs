//! The command that a client is blocked in. It is kept so that it can be checked again, and refused, when the client's ACL user changes.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::lock;
use coordinator::acl::{Denial, Refused, User};
use engine::{Flags, Reply, Spec};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::{Client, Clients};

/// Empty while the client is not blocked.
#[derive(Debug, Default)]
pub(crate) struct BlockedCall(Mutex<Option<Box<Call>>>, Notify);

#[derive(Debug)]
struct Call {
    spec: &'static Spec,
    args: Vec<Vec<u8>>,
    refused: Option<Refused>,
    revocation: Option<RevokedCalls>,
}

impl BlockedCall {
    pub(crate) fn begin(&self, spec: &'static Spec, args: &[&[u8]]) {
        *lock(&self.0) = Some(Box::new(Call {
            spec,
            args: args.iter().map(|arg| arg.to_vec()).collect(),
            refused: None,
            revocation: None,
        }));
    }

    pub(super) fn pops(&self) -> bool {
        lock(&self.0)
            .as_ref()
            .is_some_and(|it| it.spec.flags.contains(Flags::WRITE))
    }

    /// Returns the entry for `ACL LOG` if the call was refused.
    pub(crate) fn end(&self) -> Option<Denial> {
        lock(&self.0).take()?.refused?.denial
    }

    /// Checks the call against the user's rules. Returns whether it is refused.
    pub(crate) fn check(&self, user: &User) -> bool {
        let mut call = lock(&self.0);
        let Some(call) = call.as_mut() else {
            return false;
        };
        if call.refused.is_none() && !user.is_unrestricted() {
            let args: Vec<&[u8]> = call.args.iter().map(Vec::as_slice).collect();
            call.refused = Refused::of(user, call.spec, &args);
        }
        call.refused.is_some()
    }

    /// The error, if [`BlockedCall::check`] has refused the call.
    pub(crate) fn refusal(&self) -> Option<Reply<'static>> {
        Some(lock(&self.0).as_ref()?.refused.as_ref()?.reply.clone())
    }

    /// Ends the call after it was refused or its client was killed, wherever it waits.
    pub(crate) fn withdraw(&self) {
        self.1.notify_waiters();
    }

    /// Resolves at the next [`BlockedCall::withdraw`].
    pub(crate) fn withdrawn(&self) -> Notified<'_> {
        self.1.notified()
    }

    /// Counts the call among `revoked_calls` until it ends.
    pub(crate) fn mark_revoked(&self, revoked_calls: &RevokedCalls) {
        if let Some(call) = lock(&self.0).as_mut() {
            call.revocation = Some(revoked_calls.clone());
        }
    }
}

/// How long the reply to a change of users waits for [`RevokedCalls`]. If the change was made on another node, that node waits twice as
/// long for this node's answer.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(1);
const REVOCATION_POLL: Duration = Duration::from_millis(1);

/// Counts the blocked calls that have lost their permission but are still queued at a shard: each holds a clone. A change of users is
/// acknowledged once they have left the queues, so that they cannot pop an element that is pushed after the change.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevokedCalls(Arc<()>);

impl RevokedCalls {
    fn are_pending(&self, since: Instant) -> bool {
        Arc::strong_count(&self.0) > 1 && since.elapsed() < REVOCATION_TIMEOUT
    }

    pub(crate) async fn wait(&self) {
        let since = Instant::now();
        while self.are_pending(since) {
            tokio::time::sleep(REVOCATION_POLL).await;
        }
    }

    /// As [`RevokedCalls::wait`], for a thread that serves no clients.
    pub(crate) fn wait_blocking(&self) {
        let since = Instant::now();
        while self.are_pending(since) {
            std::thread::sleep(REVOCATION_POLL);
        }
    }

    /// Closes a connection that has lost its access.
    pub(crate) fn close(&self, clients: &Clients, client: &Client) {
        client.blocked_call.mark_revoked(self);
        client.flags.revoked.set(true);
        clients.kill(client);
    }
}
