//! Decides which script calls may run during `CLIENT PAUSE WRITE`.

use command_spec::Role;
use keyspace::ShardState;

use super::{digest, flags, functions};

/// Whether a call of `EVAL`, `EVALSHA` or `FCALL` runs code with the `no-writes` flag. False if the
/// keyspace lacks that code.
pub fn declares_no_writes(state: &ShardState, role: Role, args: &[&[u8]]) -> bool {
    let of_text = |text: &[u8]| flags::parse(text).is_ok_and(|flags| flags.no_writes);
    match role {
        Role::Eval => of_text(args[1]),
        Role::EvalSha => digest(args[1])
            .and_then(|digest| state.scripts.get(&digest))
            .is_some_and(|text| of_text(text)),
        Role::Fcall => functions::flags_of(state, args).is_some_and(|flags| flags.no_writes),
        _ => false,
    }
}
