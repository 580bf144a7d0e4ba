//! The sender and the receiver of snapshots against each other, over links and disks that fail.

mod crashes;
mod model;
mod rules;
mod segments;
mod sending;
mod slow_link;
mod world;
