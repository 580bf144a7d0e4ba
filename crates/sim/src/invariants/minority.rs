//! The faults of a minority stay hidden from the clients of the other nodes. For plans that [spare the majority](crate::plan::Plan::spares_majority).

use std::time::Duration;

use base::ShardId;
use engine::Reply;
use keyspace::ShardState;

use super::{Invariant, Violation, violated};
use crate::clock::EPOCH_MILLIS;
use crate::network::Machine;
use crate::op::{Failure, Words};

/// How far the right clocks of such a plan can be off.
pub const CLOCK_ERROR_MS: i64 = 200;

/// No write has an unknown outcome, so each popped element reaches its client.
pub fn check_delivery(
    machine: Machine,
    commands: &[Words],
    replies: &[Reply<'_>],
) -> Result<(), Violation> {
    let Some(at) = replies
        .iter()
        .position(|it| Failure::of(it) == Some(Failure::Uncertain))
    else {
        return Ok(());
    };
    let command = commands[at].join(&b' ');
    violated(
        Invariant::Delivery,
        format!(
            "m{} does not know the outcome of {}",
            machine.0,
            command.escape_ascii()
        ),
    )
}

/// Keys expire by the time of the log, so that must not be ahead of all right clocks. A ping may misjudge them by as much again.
pub fn check_time(shard: ShardId, state: &ShardState, now: Duration) -> Result<(), Violation> {
    match state.stamp().millis().cast_signed() - EPOCH_MILLIS - now.as_millis() as i64 {
        ahead if ahead > 2 * CLOCK_ERROR_MS => violated(
            Invariant::Expiry,
            format!("the time of shard {} is {ahead} ms ahead", shard.0),
        ),
        _ => Ok(()),
    }
}
