//! The command records (`Spec`s) for [sparse arrays](extension_types::array). The handlers are in the submodules.

mod aggregate;
mod grep;
mod indexes;
mod info;
mod reading;
mod regex;
mod writing;

use command_spec::{
    Categories, Command, Cost, Flags, KeyFlags, KeySpec, Reach, Spec, estimates, reads, writes,
};

use aggregate::arop;
use grep::argrep;
use info::arinfo;
use reading::{
    arcount, arget, argetrange, arlastitems, arlen, armget, arnext, arscan, last_items_reach,
    range_padding, range_reach, scan_reach,
};
use writing::{
    CHANGE_COST, arinsert, armset, arring, arseek, arset, delete, delete_cost, ring_cost,
};

const READ: Spec = Spec {
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    categories: Categories::ARRAY,
    group: "array",
    since: "8.8.0",
    ..Spec::EMPTY
};

const LOOKUP: Spec = Spec {
    flags: Flags::READONLY.with(Flags::FAST),
    ..READ
};

const WRITE: Spec = Spec {
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
    ..READ
};

const DELETE: Spec = Spec {
    flags: Flags::WRITE,
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
    ..READ
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "arcount",
        arity: 2,
        summary: "Counts the elements of an array.",
        complexity: "O(1)",
        syntax: "key",
        ..LOOKUP
    }
    .command(850, reads!(arcount)),
    Spec {
        name: "ardel",
        arity: -3,
        summary: "Removes the elements of an array that have these indexes.",
        complexity: "O(log N) for each index",
        syntax: "key index [index ...]",
        flags: Flags::WRITE.with(Flags::FAST),
        cost: Cost::Of(estimates!(delete_cost, 1)),
        ..DELETE
    }
    .command(851, writes!(delete, "ardel", 1)),
    Spec {
        name: "ardelrange",
        arity: -4,
        summary: "Removes ranges of indexes from an array.",
        complexity: "O(log N + M) for each range of M elements",
        syntax: "key start end [start end ...]",
        cost: Cost::Of(estimates!(delete_cost, 2)),
        ..DELETE
    }
    .command(852, writes!(delete, "ardelrange", 2)),
    Spec {
        name: "arget",
        arity: 3,
        summary: "Returns one element of an array.",
        complexity: "O(log N)",
        syntax: "key index",
        ..LOOKUP
    }
    .command(853, reads!(arget)),
    Spec {
        name: "argetrange",
        arity: 4,
        summary: "Returns a value or a null for each index in a range of an array.",
        complexity: "O(log N + M) for M indexes",
        syntax: "key start end",
        reach: Reach::Of(range_reach),
        padding: range_padding,
        ..READ
    }
    .command(854, reads!(argetrange)),
    Spec {
        name: "argrep",
        arity: -6,
        summary: "Finds the elements of an array that match strings or patterns.",
        complexity: "O(B * P) for B bytes in the range and patterns of size P",
        syntax: "key from to <<EXACT> string | <MATCH> string | <GLOB> glob | <RE> regex> ... \
                 [AND | OR | LIMIT limit | WITHVALUES | NOCASE] ...",
        reach: Reach::Of(grep::reach),
        most_steps: grep::most_steps,
        ..READ
    }
    .command(855, reads!(argrep)),
    Spec {
        name: "arinfo",
        arity: -2,
        summary: "Describes the size of an array and the spread of its indexes.",
        complexity: "O(S log N) for S slices in use",
        syntax: "key [FULL]",
        reach: Reach::Of(info::reach),
        padding: |_| info::REPLY_ELEMENTS,
        ..READ
    }
    .command(856, reads!(arinfo)),
    Spec {
        name: "arinsert",
        arity: -3,
        summary: "Writes values at the cursor of an array, and advances it.",
        complexity: "O(log N + M) for M values",
        syntax: "key value [value ...]",
        ..WRITE
    }
    .command(857, writes!(arinsert)),
    Spec {
        name: "arlastitems",
        arity: -3,
        summary: "Returns the values before the cursor of an array.",
        complexity: "O(log N + M) for M values",
        syntax: "key count [REV]",
        reach: Reach::Of(last_items_reach),
        ..READ
    }
    .command(858, reads!(arlastitems)),
    Spec {
        name: "arlen",
        arity: 2,
        summary: "Returns the index after the last element of an array.",
        complexity: "O(1)",
        syntax: "key",
        ..LOOKUP
    }
    .command(859, reads!(arlen)),
    Spec {
        name: "armget",
        arity: -3,
        summary: "Returns several elements of an array.",
        complexity: "O(log N) for each index",
        syntax: "key index [index ...]",
        ..LOOKUP
    }
    .command(860, reads!(armget)),
    Spec {
        name: "armset",
        arity: -4,
        summary: "Writes values to an array, each at its own index.",
        complexity: "O(log N) for each value",
        syntax: "key index value [index value ...]",
        cost: Cost::Of(|args, _, _| args.len() / 2 * CHANGE_COST),
        ..WRITE
    }
    .command(861, writes!(armset)),
    Spec {
        name: "arnext",
        arity: 2,
        summary: "Returns the cursor of an array.",
        complexity: "O(1)",
        syntax: "key",
        ..LOOKUP
    }
    .command(862, reads!(arnext)),
    Spec {
        name: "arop",
        arity: -5,
        summary: "Reduces a range of an array to one number.",
        complexity: "O(log N + M) for M elements in the range",
        syntax: "key start end <SUM | MIN | MAX | AND | OR | XOR | <MATCH> value | USED>",
        reach: Reach::Of(aggregate::reach),
        ..READ
    }
    .command(863, reads!(arop)),
    Spec {
        name: "arring",
        arity: -4,
        summary: "Writes values at the cursor of an array, which wraps around at a given length.",
        complexity: "O(log N + M) for M values; O(N + M) if the length changes",
        syntax: "key len value [value ...]",
        flags: Flags::WRITE.with(Flags::DENYOOM),
        cost: Cost::Of(ring_cost),
        ..WRITE
    }
    .command(864, writes!(arring)),
    Spec {
        name: "arscan",
        arity: -4,
        summary: "Lists the elements in a range of an array with their indexes.",
        complexity: "O(log N + M) for M elements returned",
        syntax: "key start end [LIMIT limit]",
        reach: Reach::Of(scan_reach),
        ..READ
    }
    .command(865, reads!(arscan)),
    Spec {
        name: "arseek",
        arity: 3,
        summary: "Moves the cursor of an array.",
        complexity: "O(1)",
        syntax: "key index",
        flags: Flags::WRITE.with(Flags::FAST),
        ..WRITE
    }
    .command(866, writes!(arseek)),
    Spec {
        name: "arset",
        arity: -4,
        summary: "Writes values to an array from an index on.",
        complexity: "O(log N + M) for M values",
        syntax: "key index value [value ...]",
        ..WRITE
    }
    .command(867, writes!(arset)),
];
