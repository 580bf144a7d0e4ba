//! `MONITOR`: streams every command to the clients that ask for it.
//!
//! A node with monitors announces that every second. The other nodes broadcast their clients' commands while they receive announcements.

use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use base::spare::Spare;
use base::{Clock, Db, lock};
use coordinator::message::Message;
use keyspace::called_args;
use runtime::{EventRef, Store, SystemClock};

use super::key_events::KeyEvents;
use crate::clients::Client;
use crate::stats::redacted::redacted;

/// Commands are broadcast for this many seconds after the last announcement.
const REMOTE_SECONDS: u8 = 3;
/// A longer line is truncated before it is sent to other nodes, because Raft replication uses the same connections. If the process is near
/// its memory limit, the monitors of this node get the truncated line too.
const REMOTE_LINE_BYTES: usize = 64 << 10;
const TRUNCATED: &str = " \"(truncated)\"\r\n";

/// The `MONITOR` clients of a node.
pub(crate) struct Monitors {
    events: Arc<KeyEvents>,
    /// The limit of queued bytes for each monitor.
    limit_bytes: usize,
    clients: Mutex<Vec<Arc<Client>>>,
    /// Whether this node has monitors. Sessions read it without the lock.
    any: AtomicBool,
    /// For how many more seconds this node broadcasts its clients' commands to the other nodes.
    remote: AtomicU8,
    spare: Spare,
}

/// A guard that keeps a client registered as a monitor.
pub(crate) struct Monitoring {
    monitors: Arc<Monitors>,
    client: Arc<Client>,
}

impl Monitors {
    pub(crate) fn new(events: Arc<KeyEvents>, limit_bytes: usize, spare: Spare) -> Arc<Monitors> {
        Arc::new(Monitors {
            events,
            limit_bytes,
            clients: Mutex::default(),
            any: AtomicBool::new(false),
            remote: AtomicU8::new(0),
            spare,
        })
    }

    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed) || self.any_remote()
    }

    #[inline]
    fn any_remote(&self) -> bool {
        self.remote.load(Ordering::Relaxed) > 0
    }

    /// Records that another node has monitors.
    pub(crate) fn renew_remote(&self) {
        self.remote.store(REMOTE_SECONDS, Ordering::Relaxed);
    }

    /// Call it once a second. Returns whether this node has monitors.
    pub(crate) fn tick(&self) -> bool {
        let order = Ordering::Relaxed;
        let left = self.remote.load(order);
        // Count down, unless `renew_remote` has reset the counter since it was loaded.
        self.remote
            .compare_exchange(left, left.saturating_sub(1), order, order)
            .unwrap_or_default();
        self.any.load(order)
    }

    /// Reports a command that a replica on this node has applied for a script.
    pub(crate) fn show_applied(&self, notification: &EventRef<'_>) {
        self.show(
            &called_args(notification.text),
            &"lua",
            notification.db,
            None,
        );
    }

    /// Reports a command to this node's monitors. With `others`, also to those of other nodes.
    pub(crate) fn show(
        &self,
        args: &[&[u8]],
        caller: &dyn Display,
        db: Db,
        others: Option<&Store>,
    ) {
        let at = SystemClock.now();
        let mut line = format!(
            "+{}.{:03}000 [{} {caller}]",
            at.millis() / 1000,
            at.millis() % 1000,
            db.number()
        );
        // Quoting may turn a byte into four, and each monitor gets a copy.
        let size_bytes: usize = args.iter().map(|arg| arg.len()).sum();
        let is_whole = size_bytes <= REMOTE_LINE_BYTES
            || self
                .spare
                .covers(4 * size_bytes * (1 + lock(&self.clients).len()));
        let (mut fits, mut is_truncated) = (line.len(), false);
        for arg in redacted(args) {
            is_truncated = !is_whole && line.len() + arg.len() > REMOTE_LINE_BYTES;
            if is_truncated {
                break;
            }
            line.push_str(" \"");
            quote(arg, &mut line);
            line.push('"');
            if line.len() <= REMOTE_LINE_BYTES {
                fits = line.len();
            }
        }
        let is_long = fits < line.len();
        line.push_str(if is_truncated { TRUNCATED } else { "\r\n" });
        self.push(line.as_bytes());
        if let Some(store) = others.filter(|_| self.any_remote()) {
            if is_long {
                line.replace_range(fits.., TRUNCATED);
            }
            drop(store.broadcast(&Message::Call(line.as_bytes()).encode()));
        }
    }

    /// Sends a line to the monitors of this node.
    pub(crate) fn push(&self, line: &[u8]) {
        for client in lock(&self.clients).iter() {
            client.push(|_| line, self.limit_bytes);
        }
    }

    /// Changes the list of monitors.
    fn change(&self, change: impl FnOnce(&mut Vec<Arc<Client>>)) {
        let mut clients = lock(&self.clients);
        change(&mut clients);
        let any = !clients.is_empty();
        self.any.store(any, Ordering::Relaxed);
        // Under the lock, so that concurrent changes leave the flag consistent with the list.
        self.events.set(&self.events.monitored, || any);
    }
}

impl Monitoring {
    /// Registers the client as a monitor.
    pub(crate) fn begin(monitors: &Arc<Monitors>, client: Arc<Client>) -> Monitoring {
        client.flags.monitoring.set(true);
        let seen_by = Arc::clone(&client);
        monitors.change(|all| all.push(seen_by));
        Monitoring {
            monitors: Arc::clone(monitors),
            client,
        }
    }
}

impl Drop for Monitoring {
    fn drop(&mut self) {
        self.client.flags.monitoring.set(false);
        let own = self.client.id;
        self.monitors
            .change(|all| all.retain(|client| client.id != own));
    }
}

/// Appends `arg`, escaped as in a quoted argument of an inline command.
fn quote(arg: &[u8], line: &mut String) {
    for byte in arg {
        match byte {
            b'\\' | b'"' => {
                line.push('\\');
                line.push(char::from(*byte));
            }
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            0x07 => line.push_str("\\a"),
            0x08 => line.push_str("\\b"),
            0x20..=0x7e => line.push(char::from(*byte)),
            _ => write!(line, "\\x{byte:02x}").expect("writing to a String does not fail"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_shown_as_they_could_be_typed() {
        let mut line = String::new();
        quote(b"a \"b\"\\\r\n\x07\xff\0", &mut line);
        assert_eq!(line, r#"a \"b\"\\\r\n\a\xff\x00"#);
    }
}
