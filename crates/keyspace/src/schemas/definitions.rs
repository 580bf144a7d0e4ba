//! The definitions of indexes and their aliases are [settings](crate::Settings) that every shard has.
//!
//! A definition is the arguments of `FT.CREATE` after the name, each prefixed with its length as a varint. An alias holds an index's name.

use base::varint;
use search::schema::Schema;

use crate::settings::{ALIAS, INDEX, Settings};

/// The maximum size of all definitions and aliases, including their names.
pub const BYTES_MAX: usize = Settings::DEFINITION_BYTES_MAX;

/// The name of the setting that defines an index.
pub fn setting_of_index(name: &str) -> String {
    [INDEX, name].concat()
}

/// The name of the setting that defines an alias.
pub fn setting_of_alias(name: &str) -> String {
    [ALIAS, name].concat()
}

/// The names and definitions of all indexes.
pub fn indexes(settings: &Settings) -> impl Iterator<Item = (&str, &[u8])> {
    settings.under(INDEX)
}

/// The indexes whose definitions differ between `old` and `new`, with their definitions in `new`.
pub(crate) fn changes<'s>(
    old: &'s Settings,
    new: &'s Settings,
) -> impl Iterator<Item = (&'s str, Option<&'s [u8]>)> {
    let names = old.differences(new).into_iter();
    names.filter_map(|name| Some((name.strip_prefix(INDEX)?, new.get(name))))
}

/// The number of indexes.
pub fn count(settings: &Settings) -> usize {
    settings.size_under(INDEX).0
}

/// The size that counts against [`BYTES_MAX`].
pub fn size_bytes(settings: &Settings) -> usize {
    settings.definition_bytes()
}

/// All aliases, each with the name of its index.
pub fn aliases(settings: &Settings) -> impl Iterator<Item = (&str, &[u8])> {
    settings.under(ALIAS)
}

/// The name and definition of the index that has that name or alias.
pub fn resolve<'s>(settings: &'s Settings, name: &'s [u8]) -> Option<(&'s str, &'s [u8])> {
    let of = |name: &'s [u8]| {
        let name = str::from_utf8(name).ok()?;
        Some((name, settings.get(&setting_of_index(name))?))
    };
    of(name).or_else(|| of(settings.get(&setting_of_alias(str::from_utf8(name).ok()?))?))
}

/// Encodes `FT.CREATE` arguments as a definition.
pub fn encode(args: &[&[u8]]) -> Vec<u8> {
    let mut definition = Vec::new();
    (args.iter()).for_each(|arg| varint::put_bytes(&mut definition, arg));
    definition
}

/// Decodes the arguments of a definition.
pub fn arguments(mut definition: &[u8]) -> Vec<&[u8]> {
    std::iter::from_fn(|| varint::take_bytes(&mut definition).ok()).collect()
}

/// Parses a definition.
///
/// # Errors
/// If the definition is invalid, or needs a later version.
pub fn schema(definition: &[u8]) -> Result<Schema, search::Error> {
    Schema::parse(&arguments(definition))
}
