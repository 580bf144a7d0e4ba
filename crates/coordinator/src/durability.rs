//! Commands that wait for copies of the data or make them: `WAIT`, `SAVE` and backups.

pub mod capture;
pub mod replication;
pub mod save;
