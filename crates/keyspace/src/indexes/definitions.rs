//! The definitions of indexes and their aliases are [settings](crate::Settings) that every shard has.
//!
//! A definition is the arguments of `FT.CREATE` after the name, each behind its length as a varint. An alias holds an index's name.

use base::varint;
use search::schema::Schema;

use crate::Settings;

const INDEX: &str = "index ";
const ALIAS: &str = "alias ";

/// Whether the setting of that name is one of these.
pub(crate) fn is_setting(name: &str) -> bool {
    name.starts_with(INDEX) || name.starts_with(ALIAS)
}

/// The name of the setting that defines an index.
pub fn setting_of_index(name: &str) -> String {
    [INDEX, name].concat()
}

/// The same for an alias.
pub fn setting_of_alias(name: &str) -> String {
    [ALIAS, name].concat()
}

/// The names and definitions of all indexes.
pub fn indexes(settings: &Settings) -> impl Iterator<Item = (&str, &[u8])> {
    (settings.without_users()).filter_map(|(name, text)| Some((name.strip_prefix(INDEX)?, text)))
}

/// All aliases, each with the name of its index.
pub fn aliases(settings: &Settings) -> impl Iterator<Item = (&str, &[u8])> {
    (settings.without_users()).filter_map(|(name, text)| Some((name.strip_prefix(ALIAS)?, text)))
}

/// The name and definition of the index that has that name or alias.
pub fn resolve<'s>(settings: &'s Settings, name: &'s [u8]) -> Option<(&'s str, &'s [u8])> {
    let of = |name: &'s [u8]| {
        let name = str::from_utf8(name).ok()?;
        Some((name, settings.get(&setting_of_index(name))?))
    };
    of(name).or_else(|| of(settings.get(&setting_of_alias(str::from_utf8(name).ok()?))?))
}

/// The definition that has these arguments.
pub fn encode(args: &[&[u8]]) -> Vec<u8> {
    let mut definition = Vec::new();
    (args.iter()).for_each(|arg| varint::put_bytes(&mut definition, arg));
    definition
}

/// Its arguments.
pub fn arguments(mut definition: &[u8]) -> Vec<&[u8]> {
    std::iter::from_fn(|| varint::take_bytes(&mut definition).ok()).collect()
}

/// Reads a definition.
///
/// # Errors
/// It is invalid, or of a later version.
pub fn schema(definition: &[u8]) -> Result<Schema, search::Error> {
    Schema::parse(&arguments(definition))
}
