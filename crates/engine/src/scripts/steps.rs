//! The steps that a script is charged for a command: for its arguments, and for the work that the command did.
//!
//! Handlers count their searches with the [`Meter`]. The interpreter charges for the reply as it allocates it.

use base::Feature;
use command_spec::reply::{LEAST_BYTES, NO_MEMORY, TOO_LONG};
use command_spec::{Flags, Meter, Reply, Spec, Steps, WriteContext};
use keyspace::{Keyspace, Kind, ShardState};

use crate::format1;

/// The steps per argument. Most arguments name an element to look up or to store.
const ARGUMENT: u64 = 12;

/// The charge for a command that is running.
pub(super) struct Charge {
    /// The part that is known beforehand.
    steps: u64,
    /// The size of a string that the command may pad with zeros.
    unpadded: Option<u64>,
}

impl Charge {
    /// Starts the charge. Must be called right before the command runs.
    pub(super) fn start(
        spec: &Spec,
        args: &[&[u8]],
        state: &ShardState,
        context: WriteContext,
    ) -> Charge {
        let steps = if state.format().lacks(Feature::ScriptLimits) {
            format1::looked_at(spec, args, state, context)
        } else {
            let of_arguments = args[1..].iter().map(|arg| ARGUMENT + arg.len() as u64 / 16);
            let of_value = match spec.steps {
                Steps::Fixed(steps) => steps,
                Steps::Copying => value_steps(args[1], Meter::VISIT, state, context),
                // A string is stored together with its key, so moving it copies its bytes. A collection shares its parts with the moved
                // value, and costs less.
                Steps::Moving(per_element) => value_steps(args[1], per_element, state, context) / 4,
                Steps::Float => 200 + format1::hidden(spec.name, args, state, context),
                Steps::Padding | Steps::Restoring => 0,
            };
            of_arguments.sum::<u64>() + of_value
        };
        let pads = matches!(spec.steps, Steps::Padding);
        Charge {
            steps,
            unpadded: pads.then(|| value_steps(args[1], 1, state, context)),
        }
    }

    /// The steps to pay, once the command has run with a meter of its own.
    pub(super) fn finish(
        self,
        spec: &Spec,
        args: &[&[u8]],
        reply: &Reply<'_>,
        keyspace: &Keyspace,
        context: WriteContext,
    ) -> u64 {
        let padding = self.unpadded.map_or(0, |before| {
            value_steps(args[1], 1, keyspace, context).saturating_sub(before)
        });
        if keyspace.format().lacks(Feature::ScriptLimits) {
            return self.steps + padding;
        }
        // Before format 5, RESTORE-ASKING paid only for its arguments.
        let restores = matches!(spec.steps, Steps::Restoring)
            && (keyspace.format().has(Feature::WorkLimit) || !spec.flags.contains(Flags::ASKING));
        let built = match reply {
            Reply::Ok if restores => value_steps(args[1], Meter::INSERT, keyspace, context),
            _ if restores => args[3].len() as u64,
            Reply::Error(_) if *reply == TOO_LONG => Reply::OWNED_BYTES_MAX as u64 / 32,
            Reply::Error(_)
                if *reply == NO_MEMORY && keyspace.format().has(Feature::ResultBudgets) =>
            {
                LEAST_BYTES as u64 / 32
            }
            _ => 0,
        };
        self.steps + padding + built + context.meter.work()
    }
}

/// The steps for a whole value: `per_element` for each element of a collection, one for 16 bytes of a string.
fn value_steps(key: &[u8], per_element: u64, keyspace: &Keyspace, context: WriteContext) -> u64 {
    let Some(entry) = keyspace.get(context.db, key, context.stamp) else {
        return 0;
    };
    let size = format1::size(&entry, keyspace, context) as u64;
    match entry.kind() {
        Kind::String => size,
        _ => size * per_element,
    }
}
