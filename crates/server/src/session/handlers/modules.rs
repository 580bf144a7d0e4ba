//! The built-in value types and the query engine, which are modules in Redis. Clients look for them by the modules' names.

use base::{Feature, Format};
use commands::{Reply, Spec};
use values::ValueType;

use super::argument::{map, word};

/// The name and version of Redis's query engine.
pub(super) const SEARCH: (&str, u32) = ("search", 80800);

fn types(format: Format) -> impl Iterator<Item = &'static ValueType> {
    (values::TYPES.iter().copied()).filter(move |it| format.has(it.feature))
}

/// The name and version of each module that the format has.
pub(super) fn all(format: Format) -> impl Iterator<Item = (&'static str, u32)> {
    let search = format.has(Feature::Search).then_some(SEARCH);
    types(format).filter_map(|it| it.module).chain(search)
}

/// The name of a command's module.
pub(super) fn of_command(spec: &Spec, format: Format) -> Option<&'static str> {
    if spec.group == SEARCH.0 {
        return format.has(Feature::Search).then_some(SEARCH.0);
    }
    let is_own = |it: &&ValueType| spec.categories.names().any(|name| name == it.category);
    Some(types(format).find(is_own)?.module?.0)
}

/// The reply of `MODULE LIST`, which `HELLO` includes.
pub(super) fn list(format: Format) -> Reply<'static> {
    let entry = |(name, version): (&'static str, u32)| {
        map(vec![
            ("name", word(name)),
            ("ver", Reply::Integer(version.into())),
            ("path", word("")),
            ("args", Reply::Array(Vec::new())),
        ])
    };
    Reply::Array(all(format).map(entry).collect())
}
