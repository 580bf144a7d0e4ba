//! The access of a session beyond the check of each command; see [`crate::access`].

use std::pin::pin;
use std::time::{Duration, Instant};

use commands::{Reply, Spec};
use coordinator::{Batch, Refusal};
use runtime::Core;

use super::{Asked, Session, Step};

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

    /// Whether the step must not reach the cluster before [`Session::await_login`].
    #[inline]
    pub(crate) fn is_held(&self, step: &Step) -> bool {
        self.shared.confirmations.holds(&self.client)
            && match step {
                Step::Submit(batch) => batch.may_write() || !self.state.stale,
                Step::Ask(Asked::FanOut(_)) => !self.state.stale,
                Step::Wait { .. }
                | Step::Publish(_)
                | Step::Prepare
                | Step::Ask(
                    Asked::Configure(_) | Asked::Exec(_) | Asked::Export(_) | Asked::Search(_),
                ) => true,
                _ => false,
            }
    }

    /// Waits until the node knows whether the login is valid, as long as a command waits for a leader. Returns the refusal of the
    /// commands that were taken, unless their user is unchanged.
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
        let mut described = self.client.described();
        access.user().name().clone_into(&mut described.user);
        described.login = login;
        drop(described);
        // The node may have caught up between the check of the password and this record.
        if !confirmations.is_in_touch() && confirmations.is_outdated(&self.client, &shared.users) {
            shared.departures.close(&shared.clients, &self.client);
        }
    }

    /// Runs [`Batch::wait`], unless the user has lost the permission since the command arrived. The client must already count as
    /// blocked, so that a later change can unblock it. Returns false if the client was killed, and nothing was taken for it.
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
        // An element that was popped before must not be lost.
        let is_owed = pops && batch.is_served();
        if is_owed {
            draining.note_pop();
        } else if let Some(refusal) = call.refusal() {
            batch.refuse_wait(refusal);
        } else if is_draining() {
            // A null reply would claim that the keys are empty.
            drop(blocked);
            while let (withdrawn, false) = (call.withdrawn(), killed.get()) {
                withdrawn.await;
            }
        }
        is_owed || !killed.get()
    }

    /// For `WAIT` and `WAITAOF`, whose arguments name no keys.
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
