//! The built-in value types that are modules in Redis. Clients look for them by the modules' names.

use base::Format;
use commands::{Reply, Spec};
use values::ValueType;

use super::argument::{map, word};

fn types(format: Format) -> impl Iterator<Item = &'static ValueType> {
    (values::TYPES.iter().copied()).filter(move |it| format.has(it.feature))
}

/// The name and version of each module whose type the format can store.
pub(super) fn all(format: Format) -> impl Iterator<Item = (&'static str, u32)> {
    types(format).filter_map(|it| it.module)
}

/// The name of a command's module.
pub(super) fn of_command(spec: &Spec, format: Format) -> Option<&'static str> {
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
