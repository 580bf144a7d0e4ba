//! Auxiliary fields in RDB files. Redis ignores fields that it does not know.

use crate::reader::Reader;
use crate::{Corrupt, Writer};

/// Redis's creation time, in Unix seconds.
pub const CREATED: &[u8] = b"ctime";
/// `1` in the base file of a multi-part AOF (Redis 7.0 and later).
pub const AOF_BASE: &[u8] = b"aof-base";
/// Before a stream in the encoding of Redis 7.0, which lacks them: the active time of each consumer in order, as 8 bytes
/// of Unix milliseconds, little-endian, or -1. [`File`](crate::File) merges them into the value.
pub(crate) const ACTIVE_TIMES: &[u8] = b"piccolo-active-times";
/// KeyDB writes it after a key, for each member that has an expiry time.
pub(crate) const MEMBER_EXPIRY: &[u8] = b"keydb-subexpire-when";
/// `SHARD INDEX`: the keys that follow are those of that shard at that log index.
pub const SHARD: &[u8] = b"piccolo-shard";
/// The rules of each user, as `ACL LIST` shows them, by name. See [`encode_pairs`].
pub const USERS: &[u8] = b"piccolo-users";
/// The settings that were changed by `CONFIG SET`, by name. See [`encode_pairs`].
pub const SETTINGS: &[u8] = b"piccolo-settings";

/// Names with their values.
pub type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Encodes a field's value: names and values in turn, each as an RDB string.
pub fn encode_pairs(pairs: &Pairs) -> Vec<u8> {
    let mut writer = Writer::of_nothing();
    for (name, value) in pairs {
        writer.string(name);
        writer.string(value);
    }
    writer.into_bytes()
}

/// Decodes what [`encode_pairs`] wrote.
///
/// # Errors
/// The bytes are not an even number of strings.
pub fn decode_pairs(bytes: &[u8]) -> Result<Pairs, Corrupt> {
    let (mut reader, mut pairs) = (Reader::new(bytes), Vec::new());
    while reader.len() > 0 {
        pairs.push((reader.string()?.into_owned(), reader.string()?.into_owned()));
    }
    Ok(pairs)
}
