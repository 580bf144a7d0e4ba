//! The call that a client is blocked in, kept so that a change of its user can refuse it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use commands::{Reply, Spec};
use coordinator::acl::{Denial, Refused, User};

use crate::access::Departures;

/// Empty while the client is not blocked.
#[derive(Debug, Default)]
pub(crate) struct BlockedCall(Mutex<Option<Box<Call>>>);

#[derive(Debug)]
struct Call {
    spec: &'static Spec,
    args: Vec<Vec<u8>>,
    refused: Option<Refused>,
    departure: Option<Departures>,
}

impl BlockedCall {
    pub(crate) fn begin(&self, spec: &'static Spec, args: &[&[u8]]) {
        *self.lock() = Some(Box::new(Call {
            spec,
            args: args.iter().map(|arg| arg.to_vec()).collect(),
            refused: None,
            departure: None,
        }));
    }

    /// Returns the entry for `ACL LOG` if the call was refused.
    pub(crate) fn end(&self) -> Option<Denial> {
        self.lock().take()?.refused?.denial
    }

    /// Checks the call against the user's rules. Returns whether it is refused.
    pub(crate) fn check(&self, user: &User) -> bool {
        let mut call = self.lock();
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
        Some(self.lock().as_ref()?.refused.as_ref()?.reply.clone())
    }

    /// Counts the call among `departures` until it ends.
    pub(crate) fn depart(&self, departures: &Departures) {
        if let Some(call) = self.lock().as_mut() {
            call.departure = Some(departures.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Box<Call>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
