//! The integration tests of this crate, in one binary to keep the build short.

mod archive;
mod calls;
mod disasters;
mod failovers;
mod memory;
mod moves;
mod outages;
mod placement;
mod planted;
mod pubsub;
mod regressions;
mod resize;
mod round_trips;
mod search;
mod seeds;
mod settings;
mod slow;
mod tiering;
mod transactions;
mod trials;
mod versions;

/// Whether this is `cargo xtask test --full`.
#[allow(
    clippy::disallowed_methods,
    reason = "it chooses how many runs there are, not what they do"
)]
fn is_full() -> bool {
    std::env::var("PICCOLO_FULL").is_ok_and(|value| value == "1")
}
