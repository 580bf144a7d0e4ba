//! The Redis side of a node: its listener, its connections and their sessions.
//!
//! Life of a request, on one core and its thread:
//! 1. `connection` reads what the socket has into a buffer.
//! 2. `session` parses the commands, runs those of the connection itself and passes the others to the [`coordinator`].
//! 3. The connection waits for the batch that this produced, if there is one.
//! 4. All replies go out in one write.
//!
//! It reaches the store through `coordinator` and `runtime` alone: no log, no Raft, no peer messages.

mod acl;
mod admin;
mod audit;
mod blocking_keys;
mod buffers;
mod client_memory;
mod clients;
mod cluster_port;
mod connection;
mod export;
mod key_events;
mod latency;
mod listener;
mod loading;
mod local;
mod messages;
mod monitors;
mod open_files;
mod pause;
mod placement;
mod port;
mod pubsub;
mod rate;
mod redacted;
mod render;
mod sentinel;
mod server;
mod session;
mod session_commands;
mod settings;
mod slowlog;
mod statistics;
mod stats;
mod stream;
mod tracking;

pub use admin::{Admin, AdminAnswer, AdminRequest};
pub use coordinator::sentinel::Endpoints;
pub use listener::{Arrivals, Listener, serve};
pub use local::{CallError, CallLimits, Credentials, LocalClient};
pub use open_files::allow_clients;
pub use port::Port;
pub use sentinel::SentinelFacts;
pub use server::{ClusterFacts, Config, Links, NodeFacts, PeerFacts, Server};
pub use settings::initial::{ClusterSetting, InitialSettings};
pub use settings::node_passwords::password_warning;
pub use settings::protection_warnings;
pub use statistics::{Load, Statistics};
pub use stats::Latencies;
