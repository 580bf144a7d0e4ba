//! The decisions behind the Redis Cluster protocol on `redis.cluster_port` (ADR 33).
//!
//! - Nodes add their [`Roles`] to the announcements of Sentinel discovery, and each derives a [`Topology`] from these.
//! - A [`Router`] per connection decides whether a command runs, is redirected, or is a [`FanOut`].
//!
//! Every node can still run every command, so an outdated topology costs a forwarding hop, never a write.

mod describe;
mod fan_out;
mod router;
mod scope;
#[cfg(test)]
mod tests;
mod topology;

pub use crate::announcement::{Role, Roles};
pub use fan_out::FanOut;
pub use router::{Router, Routing};
pub use scope::Scans;
pub use topology::{Member, Topology};
