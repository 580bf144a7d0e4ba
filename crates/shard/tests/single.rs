//! One replica with an in-memory disk, driven without threads or files.

mod crashes;
mod driver;
mod model;
mod recovery;
mod turns;
