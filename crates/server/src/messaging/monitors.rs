//! Clients that see every call: MONITOR.
//!
//! A node with monitors says so to the others every second. As long as they receive that, they broadcast their clients' calls.

use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use base::spare::Spare;
use base::{Clock, Db, lock};
use coordinator::message::Message;
use keyspace::called_args;
use runtime::{Heard, Store, SystemClock};

use super::key_events::KeyEvents;
use crate::clients::Client;
use crate::stats::redacted::redacted;

/// Calls are broadcast for so many seconds after the last request.
const REMOTE_SECONDS: u8 = 3;
/// A longer line reaches other nodes without its last arguments: it shares their connections with the log. Near the memory
/// limit, the monitors of this node get the truncated line too.
const REMOTE_LINE_BYTES: usize = 64 << 10;
const TRUNCATED: &str = " \"(truncated)\"\r\n";

/// See the module.
pub(crate) struct Monitors {
    events: Arc<KeyEvents>,
    /// At most so many bytes wait for each.
    limit_bytes: usize,
    clients: Mutex<Vec<Arc<Client>>>,
    /// Whether there are any: sessions look at this alone.
    any: AtomicBool,
    /// For how many more seconds other nodes get the calls.
    remote: AtomicU8,
    spare: Spare,
}

/// A client sees the calls as long as this is there.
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

    /// Another node has monitors.
    pub(crate) fn renew_remote(&self) {
        self.remote.store(REMOTE_SECONDS, Ordering::Relaxed);
    }

    /// A second has passed. Returns whether this node has monitors.
    pub(crate) fn tick(&self) -> bool {
        let order = Ordering::Relaxed;
        let left = self.remote.load(order);
        // If it was renewed meanwhile, that holds.
        self.remote
            .compare_exchange(left, left.saturating_sub(1), order, order)
            .unwrap_or_default();
        self.any.load(order)
    }

    /// Shows a call that a replica on this node has applied for a script.
    pub(crate) fn show_applied(&self, heard: &Heard<'_>) {
        self.show(&called_args(heard.text), &"lua", heard.db, None);
    }

    /// Shows a call to all of them. With `others`, also to the monitors of other nodes.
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
        let (mut fits, mut is_cut) = (line.len(), false);
        for arg in redacted(args) {
            is_cut = !is_whole && line.len() + arg.len() > REMOTE_LINE_BYTES;
            if is_cut {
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
        line.push_str(if is_cut { TRUNCATED } else { "\r\n" });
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

    /// Changes who sees the calls.
    fn change(&self, change: impl FnOnce(&mut Vec<Arc<Client>>)) {
        let mut clients = lock(&self.clients);
        change(&mut clients);
        let any = !clients.is_empty();
        self.any.store(any, Ordering::Relaxed);
        // Under the lock, so that two who change it at once leave it as it is.
        self.events.set(&self.events.monitored, || any);
    }
}

impl Monitoring {
    /// From now on the client sees all calls.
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

/// Appends what an inline command could say between quotes.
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
