//! The Redis side of a node: its listener, its connections and their sessions.
//!
//! Life of a request, on one core and its thread:
//! 1. `connection` reads the socket into a buffer.
//! 2. `session` parses the commands, runs those of the connection itself and passes the others to the [`coordinator`].
//! 3. The connection waits for the batch that this produced, if there is one.
//! 4. All replies go out in one write.
//!
//! This crate reaches the store through `coordinator` and `runtime` alone: no log, no Raft, no peer messages.
//!
//! The modules are layers, from the top down. Each may import only those below it; `cargo xtask tidy` reads this table.
//!
//! | module | subject |
//! | --- | --- |
//! | `server` | the public handle, the listener, background tasks, clients without a socket, calls from other nodes |
//! | `connection` | one socket: admission, reading, writing, waiting |
//! | `session` | one client's commands and replies, and the handlers of the connection's commands |
//! | `shared` | the state of a node and of a core, made of the parts below |
//! | `ports` | sockets, buffers, placement on cores, and what the Sentinel and cluster ports announce |
//! | `access` | `ACL LOG`, the audit log, revocation |
//! | `messaging` | Pub/Sub, keyspace events, tracking, `MONITOR` |
//! | `stats` | counters, latencies, the slow log |
//! | `clients` | the state of each client that all threads share |
//! | `settings` | the cluster's settings |
//! | `node` | the facts that the node's owner supplies |

mod access;
mod clients;
mod connection;
mod messaging;
mod node;
mod ports;
mod server;
mod session;
mod settings;
mod shared;
mod stats;

pub use access::audit::{CHANGES_FIELD as AUDIT_CHANGES_FIELD, TARGET as AUDIT_TARGET};
pub use coordinator::acl::Password;
pub use coordinator::sentinel::Endpoints;
pub use node::{AdminAnswer, ClusterFacts, Links, NodeFacts, PeerFacts, SentinelFacts};
pub use ports::open_files::{allow_clients, reserve_files};
pub use ports::port::Port;
pub use server::Server;
pub use server::listener::{Arrivals, Listener, Loader, serve, start_turns};
pub use server::local::{CallError, CallLimits, Credentials, LocalClient, LocalLogin};
pub use server::statistics::{Load, Statistics};
pub use session::export::StatesFile;
pub use session::handlers::REDIS_VERSION;
pub use settings::initial::{ClusterSetting, InitialSettings};
pub use settings::node_passwords::password_warning;
pub use settings::protection_warnings;
pub use shared::Config;
pub use stats::Latencies;
