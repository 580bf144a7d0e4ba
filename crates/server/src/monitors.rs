//! Clients that see every call on this node: MONITOR.

use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::{Clock, Db, Timestamp};
use keyspace::called_args;
use runtime::{Heard, SystemClock};

use crate::clients::Client;
use crate::redacted::redacted;
use crate::server::Shared;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    clients: Mutex<Vec<Arc<Client>>>,
    /// Whether there are any: sessions look at this alone.
    any: AtomicBool,
}

/// A client sees the calls as long as this is there.
pub(crate) struct Monitoring {
    shared: Arc<Shared>,
    client: Arc<Client>,
}

impl Monitors {
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// What is to hear of the calls of scripts.
    pub(crate) fn listener(
        monitors: &Arc<Monitors>,
        limit_bytes: usize,
    ) -> impl Fn(&Heard<'_>) + Send + Sync + use<> {
        let monitors = Arc::clone(monitors);
        move |heard| {
            let args = called_args(heard.text);
            monitors.show(&args, (&"lua", heard.db, SystemClock.now()), limit_bytes);
        }
    }

    /// Shows a call to all of them; at most so many bytes wait for each.
    pub(crate) fn show(
        &self,
        args: &[&[u8]],
        (caller, db, at): (&dyn Display, Db, Timestamp),
        limit_bytes: usize,
    ) {
        let mut line = format!(
            "+{}.{:03}000 [{} {caller}]",
            at.millis() / 1000,
            at.millis() % 1000,
            db.number()
        );
        for arg in redacted(args) {
            line.push_str(" \"");
            quote(arg, &mut line);
            line.push('"');
        }
        line.push_str("\r\n");
        for client in self.lock().iter() {
            client.push(|_| line.as_bytes(), limit_bytes);
        }
    }

    /// Changes who sees the calls.
    fn change(&self, shared: &Shared, change: impl FnOnce(&mut Vec<Arc<Client>>)) {
        let mut clients = self.lock();
        change(&mut clients);
        let any = !clients.is_empty();
        self.any.store(any, Ordering::Relaxed);
        // Under the lock, so that two who change it at once leave it as it is.
        shared.key_events.set_monitored(any, shared.store());
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Client>>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Monitoring {
    /// From now on the client sees all calls.
    pub(crate) fn begin(shared: &Arc<Shared>, client: Arc<Client>) -> Monitoring {
        client.note_monitoring(true);
        let seen_by = Arc::clone(&client);
        shared.monitors.change(shared, |all| all.push(seen_by));
        Monitoring {
            shared: Arc::clone(shared),
            client,
        }
    }
}

impl Drop for Monitoring {
    fn drop(&mut self) {
        self.client.note_monitoring(false);
        let own = self.client.id();
        let monitors = &self.shared.monitors;
        monitors.change(&self.shared, |all| all.retain(|client| client.id() != own));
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
