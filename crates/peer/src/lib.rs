//! Node-to-node connections: discovery, handshakes, failure detection and reconnection.
//!
//! The crate owns the listener for peers, a connection to every host of `discovery.hosts` and to every node that is a member or was
//! introduced by a peer, and the table of live peers. Payloads are opaque to it, and it knows only the id of a cluster. Its user is called
//! the *owner*. It never imports Raft, commands or the keyspace.
//!
//! One connection's life:
//! 1. The `dialer` follows a plan ([`dialling`]): it resolves a name, connects, and hands the stream to `connection`; or the `listener`
//!    accepts a stream and does the same. `transport` adds TLS in between.
//! 2. `connection` feeds a [`session::Session`] with bytes and ticks and writes its output. The dialling side sends its handshake first
//!    ([`greeting::Greeting`], in a [`frame`]).
//! 3. The session checks the handshake for another version, a connection to itself and another cluster. The [`hub`] checks it against its
//!    [`directory`] for duplicates, restarts and copied data directories.
//! 4. The owner gets [`Event::Greeted`] with the first connection of a peer on which both sides have admitted each other. The new peer and
//!    the live peers are introduced to each other, so that nodes which know only one host in common find each other.
//! 5. Pings go both ways all the time ([`session::ping_period`]); [`Peers::send`] queues payloads, an [`outbox`] frames them, long ones in
//!    [`parts`], and [`Event::Payload`] delivers them.
//! 6. The connection ends for a [`HangUp`]. If payloads may be lost with it, or it was the last one of the peer, the owner gets
//!    [`Event::Lost`], at both ends. The plan waits for its [`backoff`] and starts over.
//!
//! Decisions ([`session`], [`hub`], [`directory`], [`dialling`], [`outbox`], [`backoff`], the rate of log lines) are deterministic and
//! take the time as an argument, so the simulator can drive them. Only `shared` reads clocks, and only `listener`, `dialer`, `transport`,
//! `connection` and `sender` touch sockets.
//!
//! Limits: [`frame::PAYLOAD_LIMIT`], [`frame::UNGREETED_PAYLOAD_LIMIT`], [`SEND_LIMIT`], [`SEND_QUEUE_LIMIT`], [`CONNECTIONS_LIMIT`],
//! [`hub::UNGREETED_LIMIT`], [`session::GREETING_TIMEOUT`], [`directory::PEERS_LIMIT`], [`directory::INCARNATIONS_LIMIT`],
//! [`hub::DIALLED_LIMIT`], [`hub::LEARNED_LIMIT`], [`hub::FOREIGN_LIMIT`], [`gate::PROOFS_LIMIT`].

/// Logs at a level that is chosen at run time.
macro_rules! log_at {
    ($level:expr, $($rest:tt)*) => {
        match $level {
            ::tracing::Level::WARN => ::tracing::warn!($($rest)*),
            ::tracing::Level::INFO => ::tracing::info!($($rest)*),
            _ => ::tracing::debug!($($rest)*),
        }
    };
}

pub mod backoff;
mod connection;
mod dialer;
pub mod dialling;
pub mod directory;
mod driver;
mod foreign;
pub mod frame;
pub mod gate;
pub mod greeting;
mod hang_up;
mod host_addr;
pub mod hub;
mod link;
mod listener;
pub mod message;
mod outage;
pub mod outbox;
mod own_address;
pub mod parts;
#[cfg(test)]
#[path = "../../base/tests/pins/mod.rs"]
mod pins;
pub mod secret;
mod sender;
pub mod session;
mod shared;
mod status;
mod transport;

pub use dialer::runs_at;
pub use driver::{Peers, StartError, start};
pub use foreign::{ClusterSummary, ForeignNode};
pub use hang_up::{HangUp, Refusal};
pub use host_addr::{HostAddr, HostAddrError};
pub use link::Link;
pub use listener::CONNECTIONS_LIMIT;
pub use outbox::Payload;
pub use secret::Secret;
pub use status::{
    Config, Event, HostState, HostStatus, LocalNode, PeerState, PeerStatus, SEND_LIMIT,
    SEND_QUEUE_LIMIT, SendError,
};
pub use transport::Tls;
