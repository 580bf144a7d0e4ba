//! Access control for a session beyond the check of each command: logins that this node may have checked against outdated users, and
//! commands whose user loses the permission while they are blocked. See also [`crate::access`].

use std::pin::pin;
use std::time::{Duration, Instant};

use coordinator::{Batch, Refusal};
use engine::{Reply, Spec};
use runtime::Core;

use super::{Deferred, Session, Step};

const LOGIN_POLL: Duration = Duration::from_millis(5);

/// While this lives, a change of the user can refuse the call that the client is blocked in.
pub(crate) struct BlockedIn<'s>(&'s Session);

impl Drop for BlockedIn<'_> {
    fn drop(&mut self) {
        let session = self.0;
        if let Some(denial) = session.client.blocked_call.end() {
            let user = session.state.access.user().name();
            session.note_denied(denial.reason, &denial.object, user, false);
        }
    }
}

impl Session {
    /// Picks up changes of the user. Returns false if the connection has lost its access.
    #[inline]
    pub(super) fn refresh_access(&mut self) -> bool {
        let was_authenticated = self.state.access.is_authenticated();
        let exists = self.state.access.refresh(&self.shared.users);
        if !was_authenticated && self.state.access.is_authenticated() {
            self.note_login(None);
        }
        exists && !self.client.flags.revoked.get()
    }

    /// Whether the step must wait for [`Session::await_login`]. It must if it would reach the cluster while this node is cut off and cannot
    /// know whether the client's password was still valid at its login; see `clients::logins`.
    #[inline]
    pub(crate) fn is_held(&self, step: &Step) -> bool {
        self.shared.confirmations.holds(&self.client)
            && match step {
                Step::Submit(batch) => batch.may_write() || !self.state.stale,
                Step::Defer(Deferred::FanOut(_)) => !self.state.stale,
                Step::Wait { .. }
                | Step::Publish(_)
                | Step::Prepare
                | Step::Defer(
                    Deferred::Configure(_)
                    | Deferred::Edits(_)
                    | Deferred::Exec(_)
                    | Deferred::Export(_)
                    | Deferred::Search(_),
                ) => true,
                _ => false,
            }
    }

    /// Waits until the node knows whether the login is valid, for at most `cluster.patience_ms`. Returns the refusal for the dispatched
    /// commands if the wait times out, or if the client's user has changed or lost its access meanwhile.
    pub(crate) async fn await_login(&self) -> Option<Refusal> {
        let deadline = Instant::now() + self.shared.store().config().patience;
        while self.shared.confirmations.holds(&self.client) {
            if Instant::now() >= deadline {
                return Some(Refusal::Unreachable);
            }
            tokio::time::sleep(LOGIN_POLL).await;
        }
        let user = self.state.access.user();
        let is_same = (self.shared.users.get(user.name())).is_some_and(|it| *it == *user);
        (!is_same || self.client.flags.revoked.get()).then_some(Refusal::NotLeader { leader: None })
    }

    /// Records the current user for `CLIENT LIST`, and the password that the client gave, if any.
    pub(crate) fn note_login(&self, password: Option<&[u8]>) {
        let (shared, access) = (&self.shared, &self.state.access);
        let confirmations = &shared.confirmations;
        let login = access
            .is_authenticated()
            .then(|| confirmations.login(password));
        let mut info = self.client.info();
        access.user().name().clone_into(&mut info.user);
        info.login = login;
        drop(info);
        // Check the login again. A node that learns late of a change of users closes the connections whose logins would now fail. If that
        // happened after the password was checked but before `info.login` was set, it has missed this client.
        if !confirmations.is_in_sync() && confirmations.is_outdated(&self.client, &shared.users) {
            shared.revoked_calls.close(&shared.clients, &self.client);
        }
    }

    /// Runs [`Batch::wait`], unless the user has lost the permission since the command arrived. The client must already count as
    /// blocked, so that a later change can unblock it. Returns false if the client was killed, and nothing was popped for it.
    pub(crate) async fn wait_for_keys(
        &self,
        batch: &mut Batch,
        core: &Core,
        over: impl Future<Output = Reply<'static>>,
    ) -> bool {
        let withdrawn = self.client.blocked_call.withdrawn();
        let (blocked, pops) = {
            let (command, _, args) = batch.blocking_call();
            (
                self.block_in(&command.spec, &args),
                command.handler.is_write(),
            )
        };
        let call = &self.client.blocked_call;
        let refusal = match self.shared.users.get(self.state.access.user().name()) {
            Some(user) if !self.client.flags.revoked.get() => {
                call.check(&user);
                call.refusal()
            }
            _ => Some(Reply::error("NOPERM this connection has lost its access")),
        };
        let (killed, hang_up) = (&self.client.flags.killed, &self.state.hang_up);
        if refusal.is_some() || killed.get() {
            batch.refuse_wait(refusal.unwrap_or(Reply::NullArray));
            return !killed.get();
        }
        let draining = &self.shared.clients.draining;
        let is_draining = || pops && draining.has_begun();
        if is_draining() {
            batch.refuse_wait(Reply::NullArray);
        } else {
            let mut waiting = pin!(batch.wait(core, over));
            tokio::select! {
                biased;
                () = withdrawn => {
                    hang_up.set_withdrawn(true);
                    self.client.unblock(true);
                    waiting.await;
                    hang_up.set_withdrawn(false);
                }
                () = &mut waiting => {}
            }
        }
        // If an element was popped before the call was cancelled, the client must still get it.
        let is_owed = pops && batch.is_served();
        if is_owed {
            draining.note_pop();
        } else if let Some(refusal) = call.refusal() {
            batch.refuse_wait(refusal);
        } else if is_draining() {
            // The node is shutting down. Send no reply, because a null reply would claim that the keys are empty. Instead wait until the
            // connection is killed.
            drop(blocked);
            while let (withdrawn, false) = (call.withdrawn(), killed.get()) {
                withdrawn.await;
            }
        }
        is_owed || !killed.get()
    }

    /// Registers the last command as a blocked call. For `WAIT` and `WAITAOF`, whose arguments name no keys.
    pub(crate) fn block_in_last_command(&self) -> Option<BlockedIn<'_>> {
        self.calls
            .accepted
            .map(|spec| self.block_in(spec, &[spec.name.as_bytes()]))
    }

    fn block_in(&self, spec: &'static Spec, args: &[&[u8]]) -> BlockedIn<'_> {
        self.client.blocked_call.begin(spec, args);
        BlockedIn(self)
    }
}
