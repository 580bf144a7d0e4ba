//! A shard and a disk that remembers what it was given, driven without threads or files.

mod crashes;
mod driver;
mod model;
mod recovery;
mod turns;
