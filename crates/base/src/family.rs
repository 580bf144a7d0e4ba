//! Families of keys. A family is a prefix: of a key's hash tag if it has one, and otherwise of the key. See ADR 40.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;

use crate::field::{DecodeError, Fields};
use crate::layout::{Decoded, Layout, Plain};
use crate::slot::hash_tag;
use crate::varint;

/// The most families of a cluster.
pub const FAMILIES_MAX: usize = 256;

/// A stem has at most this many segments.
const SEGMENTS_MAX: usize = 3;
/// A longer segment is taken for an id.
const WORD_BYTES_MAX: usize = 31;

/// The start of a key. The empty one stands for the keys without a family.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Prefix {
    len: u8,
    /// Zero from `len` on.
    bytes: [u8; Prefix::BYTES_MAX],
}

fn is_separator(byte: &u8) -> bool {
    matches!(byte, b':' | b'|' | b'/')
}

/// Whether the text begins like a UUID or a token, in which letters follow digits again and again.
fn is_random(text: &[u8]) -> bool {
    let pairs = text
        .windows(2)
        .take_while(|it| it[1].is_ascii_alphanumeric() || it[1] == b'-');
    pairs
        .filter(|it| it[0].is_ascii_digit() && it[1].is_ascii_alphabetic())
        .count()
        >= 2
}

impl Prefix {
    /// The longest prefix.
    pub const BYTES_MAX: usize = 64;
    /// That of all keys.
    pub const EMPTY: Prefix = Prefix {
        len: 0,
        bytes: [0; Prefix::BYTES_MAX],
    };

    /// `None` if it is too long.
    pub fn new(text: &[u8]) -> Option<Prefix> {
        let mut prefix = Prefix::EMPTY;
        prefix.bytes.get_mut(..text.len())?.copy_from_slice(text);
        prefix.len = text.len().try_into().ok()?;
        Some(prefix)
    }

    /// Takes one behind its length, a varint, from the front.
    pub(crate) fn take(bytes: &mut &[u8]) -> Option<Prefix> {
        Prefix::new(varint::take_bytes(bytes).ok()?)
    }

    /// Its first bytes.
    ///
    /// # Panics
    /// If it is shorter.
    #[must_use]
    pub fn truncated(&self, len: usize) -> Prefix {
        Prefix::new(&self[..len]).expect("it is no longer than this one")
    }

    /// As much of a key as can decide its family.
    pub fn start_of(key: &[u8]) -> Prefix {
        let name = hash_tag(key);
        Prefix::new(&name[..name.len().min(Prefix::BYTES_MAX)]).expect("the name was cut")
    }

    /// The entry of the longest prefix that this one starts with.
    pub fn longest_in<'m, V>(&self, all: &'m BTreeMap<Prefix, V>) -> Option<(&'m Prefix, &'m V)> {
        let mut name = *self;
        loop {
            let (before, value) = all.range(..=name).next_back()?;
            if name.starts_with(before) {
                return Some((before, value));
            }
            let common = name.iter().zip(before.iter()).take_while(|(a, b)| a == b);
            name = name.truncated(common.count());
        }
    }

    /// A guess at the family of a key: its start without what looks like an id. It is printable ASCII, and may be empty.
    ///
    /// That is up to three segments that end in `:`, `|` or `/`, such as `jobs:q1:` of `jobs:q1:42:lock`. A key without such a
    /// segment is cut before its first digit, such as `i` of `i42`. One that is a random id has no stem.
    pub fn stem_of(key: &[u8]) -> Prefix {
        let name = hash_tag(key);
        let is_plain = |byte: &&u8| byte.is_ascii_graphic() && **byte != b'{';
        let name = &name[..name
            .iter()
            .take(Prefix::BYTES_MAX)
            .take_while(is_plain)
            .count()];
        let is_word = |segment: &&[u8]| {
            segment.last().is_some_and(is_separator)
                && segment.len() <= WORD_BYTES_MAX + 1
                && !segment[0].is_ascii_digit()
                && segment.iter().filter(|byte| byte.is_ascii_digit()).count() < 3
        };
        let words = name.split_inclusive(is_separator).take(SEGMENTS_MAX);
        let mut len = words.take_while(is_word).map(<[u8]>::len).sum();
        if len == 0 {
            len = name
                .iter()
                .position(u8::is_ascii_digit)
                .map_or(name.len(), |digit| {
                    // The letters before the digit may belong to a hexadecimal id.
                    let joint = name[..digit].iter().rposition(|it| b"-_.".contains(it));
                    let is_word = digit > 2 && !name[..digit].iter().all(u8::is_ascii_hexdigit);
                    let own = if is_word || !is_random(&name[digit..]) {
                        digit
                    } else {
                        0
                    };
                    joint.map_or(own, |at| at + 1)
                });
        }
        Prefix::new(&name[..len]).expect("the name was cut")
    }

    /// Its starts that end a segment, the shortest first, without itself.
    pub fn ancestors(&self) -> impl Iterator<Item = Prefix> {
        let ends = (1..self.len()).filter(|len| is_separator(&self[len - 1]));
        ends.map(|len| self.truncated(len))
    }
}

impl Default for Prefix {
    fn default() -> Prefix {
        Prefix::EMPTY
    }
}

impl Deref for Prefix {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }
}

impl Ord for Prefix {
    fn cmp(&self, other: &Prefix) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl PartialOrd for Prefix {
    fn partial_cmp(&self, other: &Prefix) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        String::from_utf8_lossy(self).fmt(f)
    }
}

impl fmt::Debug for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

impl Layout<'_, Prefix> for Plain {
    fn put(prefix: &Prefix, out: &mut Vec<u8>) {
        Plain::put(&&**prefix, out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Prefix> {
        Prefix::new(fields.read(name)?).ok_or(DecodeError::Value(name))
    }
}

/// The keys that a move takes from its slots: those of a prefix, without those of some longer ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFilter {
    prefix: Prefix,
    /// Ascending. Each is longer than `prefix` and starts with it, and none starts with another.
    except: Vec<Prefix>,
}

impl KeyFilter {
    /// All keys, as in format 2.
    pub const ALL: KeyFilter = KeyFilter {
        prefix: Prefix::EMPTY,
        except: Vec::new(),
    };

    /// The keys of `prefix` that are in no longer one of these families.
    pub fn new(prefix: Prefix, families: impl IntoIterator<Item = Prefix>) -> KeyFilter {
        let is_part = |it: &Prefix| *it != prefix && it.starts_with(&prefix);
        let mut except: Vec<Prefix> = families.into_iter().filter(is_part).collect();
        except.sort_unstable();
        except.dedup_by(|later, earlier| later.starts_with(earlier));
        KeyFilter { prefix, except }
    }

    /// The prefix that all of its keys have.
    pub fn prefix(&self) -> Prefix {
        self.prefix
    }

    /// That prefix, and those that it leaves out.
    pub fn prefixes(&self) -> impl Iterator<Item = Prefix> {
        std::iter::once(self.prefix).chain(self.except.iter().copied())
    }

    /// Whether it is [`KeyFilter::ALL`].
    #[inline]
    pub fn is_all(&self) -> bool {
        self.prefix.is_empty() && self.except.is_empty()
    }

    /// Whether it takes the key.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.is_all() || self.covers(hash_tag(key))
    }

    /// Whether it takes the keys of a family, or a key with this hash tag.
    pub(crate) fn covers(&self, name: &[u8]) -> bool {
        name.starts_with(&self.prefix) && {
            let before = &self.except[..self.except.partition_point(|it| **it <= *name)];
            before.last().is_none_or(|it| !name.starts_with(it))
        }
    }

    /// Appends each of [`KeyFilter::prefixes`] behind its length, a varint; nothing for [`KeyFilter::ALL`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        for prefix in self.prefixes().filter(|_| !self.is_all()) {
            varint::put_bytes(out, &prefix);
        }
    }

    /// Reads one that is all of `bytes`.
    pub fn decode(mut bytes: &[u8]) -> Option<KeyFilter> {
        let mut all = Vec::new();
        while !bytes.is_empty() {
            all.push(Prefix::take(&mut bytes).filter(|_| all.len() <= FAMILIES_MAX)?);
        }
        Some(KeyFilter::new(
            all.first().copied().unwrap_or_default(),
            all,
        ))
    }
}

/// As [`KeyFilter::encode`] writes it, up to the end of the record.
impl Layout<'_, KeyFilter> for Plain {
    fn put(keys: &KeyFilter, out: &mut Vec<u8>) {
        keys.encode(out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<KeyFilter> {
        KeyFilter::decode(std::mem::take(&mut fields.0)).ok_or(DecodeError::Value(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stem_ends_before_an_id() {
        for (key, stem) in [
            ("jobs:q1:42:lock", "jobs:q1:"),
            ("jobs:q1:wait", "jobs:q1:"),
            ("a:b:c:d:e", "a:b:c:"),
            ("user:f81d4fae:cart", "user:"),
            ("cart:{user:7}:items", "user:"),
            ("c123_0", "c"),
            ("usedSpace", "usedSpace"),
            ("celery-task-meta-ab12", "celery-task-meta-"),
            ("7:x", ""),
            ("f81d4fae7dec11d0a76500a0c91e6bf6", ""),
            ("fae81d40-7dec-11d0-a765-00a0c91e6bf6", ""),
            ("job_f81d4fae7dec", "job_"),
            ("session9f3a7c1e", "session"),
            ("d12345678", "d"),
            ("user1profile", "user"),
            ("x\u{1}y:", "x"),
        ] {
            assert_eq!(Prefix::stem_of(key.as_bytes()).to_string(), stem, "{key}");
        }
        assert_eq!(Prefix::stem_of(&[b'x'; 100]).len(), Prefix::BYTES_MAX);
    }

    #[test]
    fn a_filter_leaves_longer_families_alone_and_goes_by_the_tag() {
        let prefix = |text: &str| Prefix::new(text.as_bytes()).unwrap();
        let keys = KeyFilter::new(prefix("a"), ["b", "abc", "ab", "a", "ad"].map(prefix));
        let taken = ["a", "ac", "z{a1}", "ab", "abd", "ad1", "b", "a{b}", ""];
        let taken = taken.map(|key| keys.contains(key.as_bytes()));
        assert_eq!(taken.iter().position(|it| !it), Some(3));
        assert!(!taken[3..].contains(&true));
        assert_eq!(KeyFilter::decode(&Plain::encode(&keys)), Some(keys));
        assert_eq!(Plain::encode(&KeyFilter::ALL), []);
    }
}
