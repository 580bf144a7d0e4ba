//! The Redis side of a node: its listener, its connections and their sessions.
//!
//! Life of a request, on one core and its thread:
//! 1. `connection` reads what the socket has into a buffer.
//! 2. `session` takes the commands in it, one after another: commands of the connection and reads
//!    run at once; from the first write on, or from the first read that another node must answer,
//!    commands are gathered (`batch`).
//! 3. What was gathered goes to the shards, to each in one piece; the connection waits for the replies.
//! 4. All replies go out in one write.
//!
//! It knows the store through `runtime` alone: no log, no Raft, no peers.

mod acl;
mod admin;
mod batch;
mod buffers;
mod clients;
mod connection;
mod export;
mod key_events;
mod latency;
mod listener;
mod loading;
mod monitors;
mod open_files;
mod pause;
mod placement;
mod pubsub;
mod rate;
mod redacted;
mod refusals;
mod render;
mod server;
mod session;
mod session_commands;
mod settings;
mod slowlog;
mod stats;
mod tracking;

pub use admin::{Admin, AdminAnswer, AdminRequest};
pub use listener::{Arrivals, Listener, serve};
pub use open_files::allow_clients;
pub use server::{ClusterFacts, Config, Links, NodeFacts, PeerFacts, Server};
