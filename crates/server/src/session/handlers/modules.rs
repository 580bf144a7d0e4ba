//! The built-in value types and the query engine, which are modules in Redis. Clients look for them by the modules' names.

use engine::{Reply, Spec};
use extension_types::{TYPES, ValueType};

use super::argument::{map, word};

/// The name and version of Redis's query engine.
pub(super) const SEARCH: (&str, u32) = ("search", 80800);

/// The name and version of each module.
pub(super) fn all() -> impl Iterator<Item = (&'static str, u32)> {
    TYPES.iter().filter_map(|it| it.module).chain([SEARCH])
}

/// The name of a command's module.
pub(super) fn of_command(spec: &Spec) -> Option<&'static str> {
    if spec.group == SEARCH.0 {
        return Some(SEARCH.0);
    }
    let is_own = |it: &&ValueType| spec.categories.names().any(|name| name == it.category);
    Some(TYPES.iter().copied().find(is_own)?.module?.0)
}

/// The reply of `MODULE LIST`, which `HELLO` includes.
pub(super) fn list() -> Reply<'static> {
    let entry = |(name, version): (&'static str, u32)| {
        map(vec![
            ("name", word(name)),
            ("ver", Reply::Integer(version.into())),
            ("path", word("")),
            ("args", Reply::Array(Vec::new())),
        ])
    };
    Reply::Array(all().map(entry).collect())
}
