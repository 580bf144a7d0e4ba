//! Recognizes Sentinel clients. Their data connections look like any other, but follow a lookup from the same host.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// The longest time between a client's lookup and its data connection. It allows for three lost TCP SYN packets.
const WINDOW: Duration = Duration::from_secs(10);
/// Beyond this, the host with the oldest lookup is forgotten.
pub(super) const HOSTS_MAX: usize = 4096;

/// The hosts that discovery has sent to this node, each with the monotonic time of its last lookup, and whether that asked for replicas.
pub struct Referrals {
    hosts: BTreeMap<IpAddr, (Duration, bool)>,
    is_behind_nat: bool,
}

impl Referrals {
    /// Creates an empty record. With `is_behind_nat`, all hosts count as one, because nodes may then see different addresses for one
    /// client.
    pub fn new(is_behind_nat: bool) -> Referrals {
        Referrals {
            hosts: BTreeMap::new(),
            is_behind_nat,
        }
    }

    /// Records that a client on `host` is being given this node's address as the master.
    pub fn add(&mut self, host: IpAddr, now: Duration) {
        self.insert(host, now, false);
    }

    /// Records that a client on `host` is being given the list of replicas.
    pub fn add_reader(&mut self, host: IpAddr, now: Duration) {
        self.insert(host, now, true);
    }

    /// Whether the last lookup from `host` was recent and asked for the replicas. Its client then takes this node for a replica, unless
    /// this node is the master.
    pub(super) fn expects_replica(&self, host: IpAddr, now: Duration) -> bool {
        self.is_recent(host, now) && self.hosts[&self.key(host)].1
    }

    fn insert(&mut self, host: IpAddr, now: Duration, is_reader: bool) {
        self.hosts.insert(self.key(host), (now, is_reader));
        if self.hosts.len() > HOSTS_MAX
            && let Some((&oldest, _)) = self.hosts.iter().min_by_key(|(_, at)| **at)
        {
            self.hosts.remove(&oldest);
        }
    }

    /// Whether a new connection from `host` belongs to a Sentinel client.
    pub fn is_recent(&self, host: IpAddr, now: Duration) -> bool {
        self.hosts
            .get(&self.key(host))
            .is_some_and(|(at, _)| now <= *at + WINDOW)
    }

    /// Like [`Referrals::is_recent`], but without a time limit. It is for a connection that sends `ROLE`, as a client does to verify a
    /// cached address.
    pub fn contains(&self, host: IpAddr) -> bool {
        self.hosts.contains_key(&self.key(host))
    }

    fn key(&self, host: IpAddr) -> IpAddr {
        let host = host.to_canonical();
        if self.is_behind_nat || host.is_loopback() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            host
        }
    }
}
