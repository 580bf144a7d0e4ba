//! Logs administrative commands, failed logins and failed TLS handshakes.
//!
//! Flushes and changes of users, settings or the cluster are always logged; a client that floods the log with them is slowed down. Each
//! other kind of event has its own rate limit, so a flood of one kind cannot hide another. Text that a client has supplied goes only into
//! string fields, which both log formats escape.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base::lock;
use engine::{Categories, Flags, Role, Spec, Traits};
use runtime::AuditClass;
use tokio::sync::Notify;
use tracing::{debug, info, warn};

use crate::clients::Client;
use crate::stats::redacted::{REDACTED, redacted};

/// The `tracing` target of audit events. Operators filter the log by it (`docs/security.md`).
pub const TARGET: &str = "server::audit";
/// The field that marks audit events which must never be dropped.
pub const CHANGES_FIELD: &str = "changes";
/// The limit of change events, in bytes per second. Beyond it their clients wait for the next second, so the log's queue cannot overflow.
const CHANGE_BYTES_MAX: usize = 1 << 20;
/// The approximate size of a log line without its user and command.
const LINE_BYTES: usize = 200;
/// The rate limits of the other events, in lines per second.
const COMMANDS_MAX: u64 = 100;
const FAILURES_MAX: u64 = 10;
const WORDS_MAX: usize = 16;
const WORD_BYTES_MAX: usize = 128;
/// Identical cluster commands within this time are logged once: `piccolo node` and `piccolo shard` poll by repeating their request.
const REPEAT: Duration = Duration::from_secs(2);

/// The rate limits of a node's audit log.
#[derive(Default)]
pub(crate) struct Audit {
    change_bytes: AtomicUsize,
    renewed: Notify,
    commands: Budget<COMMANDS_MAX>,
    refusals: Budget<COMMANDS_MAX>,
    logins: Budget<FAILURES_MAX>,
    handshakes: Budget<FAILURES_MAX>,
    last: Mutex<Option<(Request, Instant)>>,
}

/// A command that has passed the ACL check.
pub(crate) struct Call<'c> {
    pub(crate) spec: &'c Spec,
    pub(crate) args: &'c [&'c [u8]],
    pub(crate) user: &'c str,
    pub(crate) client: &'c Client,
    /// The command is queued in a transaction.
    pub(crate) is_queued: bool,
    /// The command is known to have no effect.
    pub(crate) is_refused: bool,
}

impl Call<'_> {
    fn class(&self) -> AuditClass {
        let spec = self.spec;
        match spec.role {
            _ if self.is_refused => AuditClass::Refused,
            Role::SetUser | Role::DeleteUsers => AuditClass::Users,
            Role::SetConfig | Role::SetSearchOption => AuditClass::Settings,
            _ if spec.has(Traits::OF_CLUSTER) => AuditClass::Cluster,
            _ if spec.flags.contains(Flags::WRITE) && spec.is_audited.is_some() => AuditClass::Data,
            _ => AuditClass::Other,
        }
    }
}

/// Whether the command is a flush or swap that its shard will refuse. `is_database` checks a database number.
pub(crate) fn is_malformed(
    spec: &Spec,
    args: &[&[u8]],
    is_database: impl Fn(&[u8]) -> bool,
) -> bool {
    let is_mode =
        |word: &[u8]| word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async");
    match spec.role {
        Role::FlushAll | Role::FlushDb => args.len() > 2 || !args[1..].iter().all(|it| is_mode(it)),
        Role::SwapDb => !args[1..].iter().all(|it| is_database(it)),
        _ => false,
    }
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

/// Whether calls of the command may have to be audited. This cheap check lets other commands skip [`Audit::command`].
#[inline]
pub(crate) fn may_concern(spec: &Spec) -> bool {
    spec.flags.contains(Flags::ADMIN) || spec.categories.contains(Categories::DANGEROUS)
}

/// Whether the command changes something. Commands that only report are not audited, because monitoring calls them constantly.
fn is_action(spec: &Spec, args: &[&[u8]]) -> bool {
    match spec.is_audited {
        Some(is_audited) => is_audited(args),
        None => spec.flags.contains(Flags::ADMIN) && !spec.has(Traits::REPORTS),
    }
}

impl Audit {
    /// Resets the rate limits. Call it once a second.
    pub(crate) fn renew(&self) {
        self.change_bytes.store(0, Ordering::Relaxed);
        self.renewed.notify_waiters();
        self.commands.renew("admin command");
        self.refusals.renew("refused admin command");
        self.logins.renew("login failed");
        self.handshakes.renew("TLS handshake failed");
    }

    /// Logs an administrative command, and returns its event for the cluster's history if it was logged. `is_parameter` recognizes the
    /// parameter names of `CONFIG SET`.
    pub(crate) fn command(
        &self,
        call: &Call<'_>,
        is_parameter: fn(&[u8]) -> bool,
    ) -> Option<(AuditClass, String)> {
        let (spec, address, class) = (call.spec, call.client.address, call.class());
        if !is_action(spec, call.args) {
            return None;
        }
        let (user, command) = (
            word(call.user.as_bytes()),
            line(spec, call.args, is_parameter),
        );
        if spec.has(Traits::OF_CLUSTER)
            && self.is_repeated(&(user.clone(), address.ip(), command.clone()))
        {
            return None;
        }
        let changes = match class {
            AuditClass::Data => Some("data"),
            AuditClass::Users => Some("users"),
            AuditClass::Settings => Some("settings"),
            AuditClass::Cluster => Some("cluster"),
            AuditClass::Other => self.commands.take().then_some(None)?,
            AuditClass::Refused => self.refusals.take().then_some(None)?,
        };
        let queued = call.is_queued.then_some(true);
        if let Some(changes) = changes {
            info!(target: TARGET, user, %address, command, queued, changes, "admin command");
            let bytes = LINE_BYTES + user.len() + command.len();
            if self.change_bytes.fetch_add(bytes, Ordering::Relaxed) > CHANGE_BYTES_MAX {
                call.client.flags.throttled.set(true);
            }
        } else {
            info!(target: TARGET, user, %address, command, queued, "admin command");
        }
        let verb = if call.is_queued { "queued" } else { "sent" };
        Some((
            class,
            format!("user {user} at {} {verb} {command}", address.ip()),
        ))
    }

    /// Waits until a throttled client may send commands again.
    pub(crate) async fn release(&self, client: &Client) {
        // Registered before the check, so that the renewal is not missed.
        let renewed = self.renewed.notified();
        if client.flags.throttled.get()
            && self.change_bytes.load(Ordering::Relaxed) > CHANGE_BYTES_MAX
        {
            renewed.await;
        }
        client.flags.throttled.set(false);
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
            // Redact everything from the first unknown parameter name on: after a misspelled name or a missing value, any word may be a
            // password.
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
