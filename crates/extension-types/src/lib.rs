//! Value types beyond Redis's six classic ones, behind one trait.
//!
//! A type implements [`Value`] and has a row in [`TYPES`]. The keyspace stores it as an *extension*, and derives expiry, snapshots,
//! digests, rollback, slot moves, eviction, DUMP and backups from the trait. This crate knows neither keys nor commands.

pub mod array;
pub mod bloom;
pub mod json;
pub mod murmur;
pub mod vector_set;

use std::any::Any;

use base::defrag::{Defrag, Walk};
use base::{Feature, Format};
use rdb::{Corrupt, Reader, TypeTag, Writer};

/// Every extension type.
pub static TYPES: &[&ValueType] = &[&json::TYPE, &array::TYPE, &bloom::TYPE, &vector_set::TYPE];

/// The facts about a type that do not depend on a value.
pub struct ValueType {
    /// Its number in snapshots. It never changes.
    pub id: u8,
    /// The reply of `TYPE`.
    pub name: &'static str,
    /// The reply of `OBJECT ENCODING`.
    pub encoding: &'static str,
    /// The feature of the format that can store it.
    pub feature: Feature,
    /// The name and version under which `MODULE LIST` shows it, if it is a module in Redis.
    pub module: Option<(&'static str, u32)>,
    /// The ACL category of its commands.
    pub category: &'static str,
    /// How RDB identifies it.
    pub rdb_tag: TypeTag,
    /// Creates a value to [read pieces](Value::read_piece) into.
    pub empty: fn() -> Box<dyn Value>,
    /// Reads its RDB encoding.
    pub read_rdb: ReadRdb,
}

/// Reads what follows the tag, given a module's encoding version, a memory limit in bytes and the format of the log entry. The input is
/// untrusted. A value beyond the limit is [`rdb::TOO_LARGE`].
pub type ReadRdb = fn(&mut Reader<'_>, u16, usize, Format) -> Result<Box<dyn Value>, Corrupt>;

/// Takes a command's name, and the arguments after its key.
pub type Emit<'e> = dyn FnMut(&str, &[&[u8]]) -> Result<(), Corrupt> + 'e;

/// Where a piece starts. The first is at (0, 0); otherwise the type defines the meaning.
pub type Position = (usize, usize);

/// A value of an extension type.
///
/// Its *content* is what its pieces hold. Replicas reach the same content through different snapshots and rollbacks, so only
/// [`Value::memory_bytes`] may depend on anything else, such as capacities or the shape of a tree.
pub trait Value: Any + Send + Sync {
    /// Its type.
    fn value_type(&self) -> &'static ValueType;

    /// A copy in constant time, for a snapshot, a script's rollback or `COPY`. A later change copies only the parts that it touches.
    fn share(&self) -> Box<dyn Value>;

    /// Walks its allocations, as [`Defrag::defrag`] does.
    fn defrag_parts(&mut self, walk: &mut Walk<'_>);

    /// Whether no key can hold it: it has lost its last element, or lacks some of its pieces.
    fn is_vacant(&self) -> bool;

    /// The most elements in a reply that lists it, in constant time. Scripts and reply limits count them.
    fn count(&self) -> usize;

    /// The memory that it takes, including its box and shared parts, in constant time.
    fn memory_bytes(&self) -> usize;

    /// The size that budgets count, in constant time: about the least memory that the content can take. It is part of the format.
    fn data_bytes(&self) -> usize;

    /// Appends at least one record from `from` on, and more while `out` is shorter than `until`. Returns the next position, if any.
    /// A position that it never returned must not cause a panic. A slot move resends only the records that have changed.
    fn write_piece(&self, from: Position, until: usize, out: &mut Vec<u8>) -> Option<Position>;

    /// Adds the next records, however they were grouped into pieces. The error describes a malformed one.
    fn read_piece(&mut self, piece: &[u8]) -> Result<(), &'static str>;

    /// Its RDB encoding, with the tag. Copies between shards use it, so it holds all that commands can observe.
    fn write_rdb(&self) -> Writer;

    /// Bytes that are equal for a value from Redis and one that the same commands have built here. Imports compare them.
    fn comparable(&self) -> Vec<u8> {
        self.write_rdb().take()
    }

    /// Emits commands of about the given size that build it in a new key. Imports and restores load a large value that way.
    /// The default is one `RESTORE`, which suits only a type whose encoding cannot exceed [`rdb::STRING_BYTES_MAX`].
    fn write_commands(&self, _bytes: usize, emit: &mut Emit<'_>) -> Result<(), Corrupt> {
        emit("RESTORE", &[b"0", &self.write_rdb().seal()])
    }
}

impl Clone for Box<dyn Value> {
    fn clone(&self) -> Box<dyn Value> {
        self.share()
    }
}

impl Defrag for Box<dyn Value> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if walk.picks(&raw const **self, size_of_val(&**self)) {
            *self = self.share();
        }
        self.defrag_parts(walk);
    }
}

/// The type that RDB identifies by this tag.
pub fn by_tag(tag: TypeTag) -> Option<&'static ValueType> {
    TYPES.iter().copied().find(|it| it.rdb_tag == tag)
}

/// Decodes an RDB value within a memory limit.
///
/// # Errors
/// It is of an unknown type, malformed or [too large](rdb::TOO_LARGE).
pub fn from_rdb(value: rdb::Tagged<'_>, limit_bytes: usize) -> Result<Box<dyn Value>, Corrupt> {
    from_rdb_in(Format::LATEST, value, limit_bytes)
}

/// The same for a log entry of that format.
///
/// # Errors
/// As [`from_rdb`].
pub fn from_rdb_in(
    format: Format,
    mut value: rdb::Tagged<'_>,
    limit_bytes: usize,
) -> Result<Box<dyn Value>, Corrupt> {
    let value_type = by_tag(value.tag).ok_or(Corrupt("unknown value type"))?;
    let decoded = (value_type.read_rdb)(&mut value.body, value.version, limit_bytes, format)?;
    value.body.finish()?;
    match decoded.is_vacant() {
        true => Err(Corrupt("a collection is empty")),
        false => Ok(decoded),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_module_type_is_refused() {
        let value = rdb::Tagged::read(Reader::new(b"\x07\0\0")).unwrap();
        assert_eq!(
            from_rdb(value, usize::MAX).err(),
            Some(Corrupt("unknown value type"))
        );
    }

    #[test]
    fn each_type_has_its_own_id_and_a_row_in_the_contract_test() {
        let contract = include_str!("../../../tests/test_type_contract.py");
        for ValueType {
            id, name, category, ..
        } in TYPES
        {
            assert_eq!(TYPES.iter().filter(|it| it.id == *id).count(), 1, "{name}");
            assert!(
                contract.contains(&format!("Type({name:?}, {category:?}")),
                "{name}"
            );
        }
    }
}
