//! The ports of a node: their sockets, the resources that connections share, and what the Sentinel and cluster ports announce.

pub(crate) mod buffers;
pub(crate) mod cluster_port;
pub(crate) mod open_files;
pub(crate) mod placement;
pub(crate) mod port;
pub(crate) mod sentinel;
pub(crate) mod stream;
