//! Messages that clients receive without a request: Pub/Sub, keyspace events, invalidations and `MONITOR` lines.

pub(crate) mod key_events;
pub(crate) mod monitors;
pub(crate) mod pubsub;
pub(crate) mod tracking;
