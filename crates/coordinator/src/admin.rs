//! Administrative commands that act on all shards or all nodes.

pub mod libraries;
pub mod pause;
pub mod scripts;
pub mod settings;
