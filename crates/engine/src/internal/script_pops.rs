//! Decides whether a command or a script [*pops*](crate::pops): whether its reply is the only copy of data that it removes. Also has the
//! command that asks a shard this about one of its cached scripts or functions.

use std::collections::BTreeSet;

use command_spec::{
    Categories, Command, Flags, Handler, KeyFlags, Loads, Reply, Returns, Role, Spec, internal,
};
use keyspace::ShardState;

use crate::scripts;
use crate::table::by_name;

/// Takes the name of a stored script, as [`may_pop`](crate::pops::may_pop) gives it: `e` and the hexadecimal digest of a script, or `f` and
/// the name of a function. Returns whether the script pops, or null if the shard lacks it.
pub static POPS: Command = internal(
    952,
    "script-pops",
    2,
    Handler::Read(|state, args, _| {
        stored_pops(state, args[1]).map_or(Reply::Null, |it| Reply::Integer(it.into()))
    }),
)
.loading(Loads::Nothing);

fn has_key(spec: &Spec, flags: KeyFlags) -> bool {
    spec.keys.iter().any(|key| key.flags.contains(flags))
}

pub(crate) fn reads(spec: &Spec) -> bool {
    !spec.flags.contains(Flags::WRITE) && has_key(spec, KeyFlags::ACCESS)
}

pub(crate) fn removes(spec: &Spec) -> bool {
    spec.flags.contains(Flags::WRITE) && has_key(spec, KeyFlags::DELETE)
}

pub(crate) fn pops(spec: &Spec) -> bool {
    // RENAME and SMOVE move data that the caller has named, so their replies carry no removed data.
    let is_named = spec.categories.contains(Categories::KEYSPACE) || spec.role == Role::MoveMember;
    spec.flags.contains(Flags::WRITE)
        && (has_key(spec, KeyFlags::TAKE) && !is_named
            || spec.role == Role::ReadStreams
            || spec.returns == Returns::Data)
}

pub(crate) fn script_pops(text: &[u8]) -> bool {
    names_pop(scripts::quoted(text))
}

/// Whether a script that contains these strings as command names pops.
fn names_pop(strings: BTreeSet<&[u8]>) -> bool {
    let named = Vec::from_iter(strings.into_iter().filter_map(by_name).map(|it| &it.spec));
    // Reads of strings are ignored. The usual script that releases a lock compares a string and deletes it, but returns no removed data.
    let reads_elements = |it: &&Spec| reads(it) && !it.categories.contains(Categories::STRING);
    named.iter().any(|it| pops(it))
        || named.iter().any(reads_elements) && named.iter().any(|it| removes(it))
}

/// Whether the stored script of that name pops; `None` if `state` lacks it.
pub fn stored_pops(state: &ShardState, name: &[u8]) -> Option<bool> {
    scripts::stored_pops(state, name, names_pop)
}
