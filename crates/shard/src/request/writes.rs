//! The buffer that holds the encoded writes of a request.

use std::ops::Deref;

use bytes::Bytes;

/// Writes whose first command has arguments of this size are [indented](Writes::Indented). A copy of less costs no more than an entry.
const LARGE_BYTES: usize = 32 << 10;
/// The free space before indented writes. It suffices for a batch header and one origin.
const INDENT_BYTES: usize = 256;
/// The most bytes that the encoding adds for an argument, or for a command's id and database.
const OVERHEAD_BYTES: usize = 16;

/// Encoded writes. They are kept until the request is answered, because it may have to be sent to another leader.
///
/// The rare variants are boxed, so that the type is no larger than a `Vec`.
#[derive(Clone, Debug)]
pub(crate) enum Writes {
    Own(Vec<u8>),
    /// They follow [`INDENT_BYTES`] of free space, so that the buffer can [become a log entry](Writes::become_entry).
    #[expect(clippy::box_collection, reason = "see the type")]
    Indented(Box<Vec<u8>>),
    /// A part of the log entry that holds them.
    Shared(Box<Bytes>),
}

impl Default for Writes {
    fn default() -> Writes {
        Writes::Own(Vec::new())
    }
}

impl Deref for Writes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Writes::Own(bytes) => bytes,
            Writes::Indented(bytes) => &bytes[INDENT_BYTES..],
            Writes::Shared(bytes) => bytes,
        }
    }
}

impl Writes {
    /// Frees these bytes, and refers to the equal bytes `same` instead.
    pub(crate) fn share(&mut self, same: Bytes) {
        debug_assert!(**self == *same);
        *self = Writes::Shared(Box::new(same));
    }

    /// Returns `front` followed by the writes, without copying them, and shares those bytes from now on. Returns `None`, and changes
    /// nothing, if there is not enough free space before the writes.
    pub(crate) fn become_entry(&mut self, front: &[u8]) -> Option<Bytes> {
        let (Writes::Indented(bytes), Some(start)) =
            (&mut *self, INDENT_BYTES.checked_sub(front.len()))
        else {
            return None;
        };
        bytes[start..INDENT_BYTES].copy_from_slice(front);
        let all = Bytes::from(std::mem::take(&mut **bytes));
        *self = Writes::Shared(Box::new(all.slice(INDENT_BYTES..)));
        Some(all.slice(start..))
    }

    /// The buffer to which a command with these arguments is to be appended. Its earlier content must not be changed.
    #[inline]
    pub(super) fn for_append(&mut self, args: &[&[u8]]) -> &mut Vec<u8> {
        if matches!(self, Writes::Own(bytes) if bytes.is_empty())
            && let size @ LARGE_BYTES.. = args.iter().map(|arg| arg.len()).sum()
        {
            self.indent(size + OVERHEAD_BYTES * (args.len() + 1));
        }
        if let Writes::Shared(_) = self {
            self.prepend(Vec::new());
        }
        match self {
            Writes::Own(bytes) => bytes,
            Writes::Indented(bytes) => bytes,
            Writes::Shared(_) => unreachable!("they were copied"),
        }
    }

    #[cold]
    fn indent(&mut self, capacity: usize) {
        let mut bytes = Vec::with_capacity(INDENT_BYTES + capacity);
        bytes.resize(INDENT_BYTES, 0);
        *self = Writes::Indented(Box::new(bytes));
    }

    /// Puts an encoded command before the others.
    #[inline(never)]
    pub(super) fn prepend(&mut self, command: Vec<u8>) {
        let (mut bytes, free) = match std::mem::take(self) {
            Writes::Own(bytes) => (bytes, 0),
            Writes::Indented(bytes) => (*bytes, INDENT_BYTES),
            Writes::Shared(bytes) => (bytes.to_vec(), 0),
        };
        bytes.splice(..free, command);
        *self = Writes::Own(bytes);
    }
}

#[cfg(test)]
mod tests {
    use base::Db;

    use super::*;
    use crate::Commands;

    /// The commands, and their encoding.
    fn sets(sizes: &[usize]) -> (Commands, Vec<u8>) {
        let (set, db) = (engine::by_name(b"set").unwrap(), Db::default());
        let (mut commands, mut encoded) = (Commands::default(), Vec::new());
        for size in sizes {
            let args: [&[u8]; 3] = [b"set", b"key", &vec![7; *size]];
            commands.push(set, db, &args);
            engine::log::encode(&mut encoded, set.id, db, &args[1..]);
        }
        (commands, encoded)
    }

    #[test]
    fn large_writes_become_an_entry_in_place_if_its_front_fits() {
        for front_bytes in [0, 17, INDENT_BYTES] {
            let (mut commands, encoded) = sets(&[LARGE_BYTES, 1, 3 * LARGE_BYTES]);
            assert!(
                commands
                    .writes
                    .become_entry(&[1; INDENT_BYTES + 1])
                    .is_none()
            );
            let (front, address) = (vec![1; front_bytes], commands.writes.as_ptr());
            let entry = commands.writes.become_entry(&front).unwrap();
            assert!(entry == [&front[..], &encoded].concat() && *commands.writes == *encoded);
            assert_eq!(entry[front_bytes..].as_ptr(), address);
            assert!(commands.writes.become_entry(&front).is_none());
            commands.clear();
            assert!(entry.is_unique() && !commands.has_writes());
        }
    }

    #[test]
    fn indented_writes_are_changed_like_others() {
        let (mut commands, encoded) = sets(&[LARGE_BYTES]);
        assert!(commands.can_become_entry() && commands.size_bytes() == encoded.len());
        assert!(*commands.copy_of_call().writes == *encoded);
        commands.writes.prepend(vec![1, 2]);
        assert!(*commands.writes == [&[1, 2], &encoded[..]].concat());
        assert!(!sets(&[1, LARGE_BYTES]).0.can_become_entry());
    }
}
