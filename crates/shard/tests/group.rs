//! Several replicas of one shard, joined by messages that the test carries.

mod leadership;
mod lost_voters;
mod members;
mod reads;
mod replication;
mod slow;
mod snapshots;
mod world;
