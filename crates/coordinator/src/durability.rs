//! Commands that wait for copies of the data or make them: `WAIT`, `SAVE`, `BGREWRITEAOF` and backups.

pub mod capture;
pub mod erase;
pub mod replication;
pub mod save;
