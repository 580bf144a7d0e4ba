//! Auxiliary fields in RDB files. Redis ignores fields that it does not know.

use std::collections::BTreeMap;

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
/// The search indexes and their aliases, if there are any. See [`Definitions`].
pub const INDEXES: &[u8] = b"piccolo-indexes";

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

/// The definitions of search indexes, and their aliases.
///
/// The field has two RDB strings, each with [pairs](encode_pairs): the indexes, and the aliases. An index's value is its
/// arguments, each as an RDB string.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definitions {
    /// By name, the arguments of `FT.CREATE` after the name.
    pub indexes: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// By alias, the name of the index.
    pub aliases: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Definitions {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.aliases.is_empty()
    }

    /// The value of [`INDEXES`].
    pub fn encode(&self) -> Vec<u8> {
        let indexes = self.indexes.iter();
        let indexes = indexes.map(|(name, args)| (name.clone(), encode_strings(args)));
        let aliases = self.aliases.clone().into_iter();
        encode_strings(&[
            encode_pairs(&indexes.collect()),
            encode_pairs(&aliases.collect()),
        ])
    }

    /// Decodes what [`Definitions::encode`] wrote.
    ///
    /// # Errors
    /// The bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Definitions, Corrupt> {
        let mut reader = Reader::new(bytes);
        let indexes = decode_pairs(&reader.string()?)?.into_iter();
        let indexes = indexes.map(|(name, args)| Ok((name, decode_strings(&args)?)));
        Ok(Definitions {
            indexes: indexes.collect::<Result<_, Corrupt>>()?,
            aliases: decode_pairs(&reader.string()?)?.into_iter().collect(),
        })
    }
}

fn encode_strings(strings: &[Vec<u8>]) -> Vec<u8> {
    let mut writer = Writer::of_nothing();
    for string in strings {
        writer.string(string);
    }
    writer.into_bytes()
}

fn decode_strings(bytes: &[u8]) -> Result<Vec<Vec<u8>>, Corrupt> {
    let (mut reader, mut strings) = (Reader::new(bytes), Vec::new());
    while reader.len() > 0 {
        strings.push(reader.string()?.into_owned());
    }
    Ok(strings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_read_back_unless_they_are_truncated() {
        let args = [&b"PREFIX"[..], b"2", b"", b"\xff \n"].map(Vec::from);
        let definitions = Definitions {
            indexes: [(b"i".to_vec(), args.to_vec())].into(),
            aliases: [(b"a".to_vec(), b"i".to_vec())].into(),
        };
        let bytes = definitions.encode();
        assert_eq!(Definitions::decode(&bytes).unwrap(), definitions);
        for end in 0..bytes.len() {
            assert!(Definitions::decode(&bytes[..end]).is_err());
        }
    }
}
