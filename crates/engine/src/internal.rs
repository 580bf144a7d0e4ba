//! Commands for one shard that nodes and tools put in its log. Redis has none of them.

pub(crate) mod claim_order;
pub mod eviction;
pub(crate) mod import;
pub mod libraries;
pub(crate) mod put;
pub mod resize;
pub(crate) mod script_pops;
pub mod settings;
