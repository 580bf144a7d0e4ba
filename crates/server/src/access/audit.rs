//! Logs administrative commands, failed logins and failed TLS handshakes.
//!
//! Each kind has its own budget, so a flood of failed logins cannot hide an administrator's action. Clients' text goes into
//! string fields, which both log formats escape.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base::lock;
use commands::{Categories, Flags, Role, Spec, Traits};
use tracing::{debug, info, warn};

use crate::stats::redacted::{REDACTED, redacted};

/// The `tracing` target of audit events. Operators filter the log by it (`docs/security.md`).
pub const TARGET: &str = "server::audit";
/// Lines per second.
const COMMANDS_MAX: u64 = 100;
const FAILURES_MAX: u64 = 10;
const WORDS_MAX: usize = 16;
const WORD_BYTES_MAX: usize = 128;
/// `piccolo node` and `piccolo shard` repeat their request more often than this until it is done.
const REPEAT: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Default)]
pub(crate) struct Audit {
    commands: Budget<COMMANDS_MAX>,
    logins: Budget<FAILURES_MAX>,
    handshakes: Budget<FAILURES_MAX>,
    last: Mutex<Option<(Request, Instant)>>,
}

/// User, host and command.
type Request = (String, IpAddr, String);

/// Counts the events of the current second.
#[derive(Default)]
struct Budget<const MAX: u64>(AtomicU64);

impl<const MAX: u64> Budget<MAX> {
    fn take(&self) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed) < MAX
    }

    fn renew(&self, kind: &str) {
        let count = self.0.swap(0, Ordering::Relaxed).saturating_sub(MAX);
        if count > 0 {
            warn!(target: TARGET, kind, count, "too many events to log each");
        }
    }
}

/// A cheap filter for [`Audit::command`].
#[inline]
pub(crate) fn may_concern(spec: &Spec) -> bool {
    spec.flags.contains(Flags::ADMIN) || spec.categories.contains(Categories::DANGEROUS)
}

/// Leaves out what only reports, because monitoring calls that all the time.
fn is_action(spec: &Spec, args: &[&[u8]]) -> bool {
    match spec.is_audited {
        Some(is_audited) => is_audited(args),
        None => spec.flags.contains(Flags::ADMIN) && !spec.has(Traits::REPORTS),
    }
}

impl Audit {
    /// To be called every second.
    pub(crate) fn renew(&self) {
        self.commands.renew("admin command");
        self.logins.renew("login failed");
        self.handshakes.renew("TLS handshake failed");
    }

    /// A command has passed the ACL check; `queued` if it waits for an EXEC. `is_parameter` knows the names of `CONFIG SET`.
    /// If it is logged, returns the text for the history of events.
    pub(crate) fn command(
        &self,
        spec: &Spec,
        args: &[&[u8]],
        user: &str,
        address: SocketAddr,
        queued: bool,
        is_parameter: fn(&[u8]) -> bool,
    ) -> Option<String> {
        if !is_action(spec, args) {
            return None;
        }
        let (user, command) = (word(user.as_bytes()), line(spec, args, is_parameter));
        if spec.has(Traits::OF_CLUSTER)
            && self.is_repeated(&(user.clone(), address.ip(), command.clone()))
        {
            return None;
        }
        self.commands.take().then(|| {
            info!(target: TARGET, user, %address, command, queued = queued.then_some(true), "admin command");
            let verb = if queued { "queued" } else { "sent" };
            format!("user {user} at {} {verb} {command}", address.ip())
        })
    }

    fn is_repeated(&self, request: &Request) -> bool {
        let mut last = lock(&self.last);
        let last = last.replace((request.clone(), Instant::now()));
        last.is_some_and(|(last, at)| last == *request && at.elapsed() < REPEAT)
    }

    pub(crate) fn login_failed(&self, user: &str, address: SocketAddr) {
        if self.logins.take() {
            warn!(target: TARGET, user = word(user.as_bytes()), %address, "login failed");
        }
    }

    pub(crate) fn handshake_failed(&self, address: SocketAddr, error: &io::Error) {
        let reason = tls::explain(error).unwrap_or_else(|| error.to_string());
        // Load balancers probe a port by connecting and hanging up.
        if matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
        ) {
            debug!(target: TARGET, %address, reason, "TLS handshake failed");
        } else if self.handshakes.take() {
            warn!(target: TARGET, %address, reason, "TLS handshake failed");
        }
    }
}

fn line(spec: &Spec, args: &[&[u8]], is_parameter: fn(&[u8]) -> bool) -> String {
    let shown = redacted(args)
        .enumerate()
        .map(|(place, arg)| match (spec.role, place) {
            (Role::SetUser, 2) if !args[2].iter().any(|byte| b"<>#! \t\r\n".contains(byte)) => {
                args[2]
            }
            // An audit log must name the users that were deleted.
            (Role::DeleteUsers, 2..) => args[place],
            // After a misspelled name or a missing value, any word may be a password.
            (Role::SetConfig, 2..)
                if !args[2..=place]
                    .iter()
                    .step_by(2)
                    .all(|name| is_parameter(name)) =>
            {
                REDACTED
            }
            _ => arg,
        });
    let mut words: Vec<String> = shown.take(WORDS_MAX).map(word).collect();
    if args.len() > WORDS_MAX {
        words.push(format!("({} more)", args.len() - WORDS_MAX));
    }
    words.join(" ")
}

fn word(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(WORD_BYTES_MAX)]);
    let ellipsis = if bytes.len() > WORD_BYTES_MAX {
        "..."
    } else {
        ""
    };
    format!("{text}{ellipsis}")
}
