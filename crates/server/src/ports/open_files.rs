//! The limit of open files, of which every connection takes one.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::debug;

/// Peers may open a tenth of the limit, up to this many connections; their listener enforces that.
const ACCEPTED_PEERS: u64 = 1_024;
/// The files reserved for the log, snapshots, outgoing peer connections, listeners and clients that are being refused. At most half of the
/// limit is reserved for these.
const OTHER_FILES: u64 = 176;
/// For the runtime and the io_uring of each core.
const FILES_PER_CORE: u64 = 5;

/// The count given to [`reserve_files`]. It is global, like the limit of the process.
static MORE_FILES: AtomicU64 = AtomicU64::new(0);

/// Makes [`allow_clients`] reserve `count` more files for the node itself.
pub fn reserve_files(count: u64) {
    MORE_FILES.store(count, Relaxed);
}

/// Raises this process's limit of open files to what `max_clients` connections need, as far as the
/// system lets it. Returns how many connections the limit allows for: at most `max_clients` and at
/// least 1.
pub fn allow_clients(max_clients: u32, cores: usize) -> u32 {
    let wanted = (u64::from(max_clients) + reserved(u64::MAX, cores)).max(10 * ACCEPTED_PEERS);
    let limit = getrlimit(Resource::Nofile);
    let Some(current) = limit.current.filter(|current| *current < wanted) else {
        return max_clients;
    };
    let raised = limit.maximum.map_or(wanted, |maximum| maximum.min(wanted));
    let new = Rlimit {
        current: Some(raised),
        maximum: limit.maximum,
    };
    let reached = match setrlimit(Resource::Nofile, new) {
        Ok(()) => raised,
        Err(_) => current,
    };
    debug!(from = current, to = reached, "open file limit");
    within(reached, max_clients, cores)
}

/// The part of a limit that clients must leave free: a node that cannot open a log segment stops.
fn reserved(limit: u64, cores: usize) -> u64 {
    (limit / 10).min(ACCEPTED_PEERS)
        + (limit / 2).min(OTHER_FILES + MORE_FILES.load(Relaxed))
        + FILES_PER_CORE * cores as u64
}

/// How many of `max_clients` connections fit into a limit of open files.
fn within(limit: u64, max_clients: u32, cores: usize) -> u32 {
    let available = limit.saturating_sub(reserved(limit, cores)).max(1);
    u32::try_from(available).map_or(max_clients, |available| available.min(max_clients))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_raised_as_far_as_it_goes() {
        let before = getrlimit(Resource::Nofile);
        allow_clients(100, 2);
        let allowed = allow_clients(1_000_000, 2);
        let after = getrlimit(Resource::Nofile);
        assert_eq!(after.maximum, before.maximum);
        let reachable = after.maximum.unwrap_or(u64::MAX).min(1_001_210);
        assert!(after.current.is_none_or(|current| current >= reachable));
        assert_eq!(allowed, within(reachable, 1_000_000, 2));
    }

    #[test]
    fn a_low_limit_lets_fewer_clients_in_but_always_one() {
        for (limit, clients) in [
            (u64::MAX, 10_000),
            (11_209, 9_999),
            (1_024, 736),
            (256, 93),
            (16, 1),
        ] {
            assert_eq!(within(limit, 10_000, 2), clients);
        }
        assert_eq!(within(1_024, 10_000, 64), 426);
    }
}
