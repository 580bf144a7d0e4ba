//! Tables of commands, built at compile time. A crate that defines commands indexes them together with those of the crates it imports.

use base::Format;

use crate::argument::is;
use crate::spec::{Command, CommandId};

/// Ids stay below this, the end of the last range in [`Command::format`].
const IDS: usize = 1024;

const BUCKETS: usize = 1024;

/// The number of records in these lists.
pub const fn count(lists: &[&[Command]]) -> usize {
    let (mut count, mut list) = (0, 0);
    while list < lists.len() {
        count += lists[list].len();
        list += 1;
    }
    count
}

/// Concatenates the lists. `N` must be their [`count`].
pub const fn concat<const N: usize>(mut lists: &[&[Command]]) -> [Command; N] {
    let mut all = [lists[0][0]; N];
    let mut free = all.as_mut_slice();
    while let [list, rest @ ..] = lists {
        let (part, behind) = free.split_at_mut(list.len());
        part.copy_from_slice(list);
        (lists, free) = (rest, behind);
    }
    all
}

/// Finds records by id and by name. It holds references to the records instead of copies, so that each handler is compiled in the crate of
/// its record.
pub struct Index {
    by_id: [Option<&'static Command>; IDS],
    /// A hash table with open addressing. For a name of 3 to 8 letters, the number is the [`folded`] name, which together with the length
    /// identifies it without a string comparison. For other names, the number is 0.
    by_name: [Option<(&'static Command, u64)>; BUCKETS],
    len: usize,
}

impl Index {
    /// An index without commands.
    pub const EMPTY: Index = Index {
        by_id: [None; IDS],
        by_name: [None; BUCKETS],
        len: 0,
    };

    /// Adds records.
    pub const fn with(mut self, mut commands: &'static [Command]) -> Index {
        self.len += commands.len();
        assert!(self.len * 2 <= BUCKETS, "misses need free buckets");
        while let [command, rest @ ..] = commands {
            let other = self.by_id[command.id.0 as usize].replace(command);
            assert!(other.is_none(), "two commands share an id");
            let name = command.spec.name.as_bytes();
            let (mut bucket, mut letters) = (bucket_of(name), 0);
            while self.by_name[bucket].is_some() {
                bucket = (bucket + 1) % BUCKETS;
            }
            while letters < name.len() && name[letters].is_ascii_lowercase() {
                letters += 1;
            }
            let is_exact = letters == name.len() && matches!(letters, 3..=8);
            self.by_name[bucket] = Some((command, if is_exact { folded(name) } else { 0 }));
            commands = rest;
        }
        self
    }

    /// Looks up a command by id.
    #[inline]
    pub fn by_id(&self, id: CommandId) -> Option<&'static Command> {
        *self.by_id.get(usize::from(id.0))?
    }

    /// Looks up a command by name, ignoring case.
    #[inline(always)]
    pub fn by_name(&self, name: &[u8]) -> Option<&'static Command> {
        let (word, mut bucket) = (folded(name), bucket_of(name));
        loop {
            let (command, own) = self.by_name[bucket]?;
            if command.spec.name.len() == name.len() && (own == word || is(name, command.spec.name))
            {
                return Some(command);
            }
            bucket = (bucket + 1) % BUCKETS;
        }
    }

    /// Looks up a command by name among the commands of `format`.
    pub fn by_name_in(&self, format: Format, name: &[u8]) -> Option<&'static Command> {
        self.by_name(name)?.in_format(format)
    }
}

/// Packs the first four and the last four bytes of a name into a number, or all bytes of a three-byte name. Each byte gets the bit that
/// makes a letter lower case.
#[inline]
const fn folded(name: &[u8]) -> u64 {
    let bytes = match (name.first_chunk(), name.last_chunk(), name) {
        (Some(first), Some(last), _) => {
            (u32::from_le_bytes(*first) as u64) << 32 | u32::from_le_bytes(*last) as u64
        }
        (_, _, &[first, second, third]) => u32::from_le_bytes([first, second, third, 0]) as u64,
        _ => 0,
    };
    bytes | u64::from_le_bytes([0x20; 8])
}

#[inline]
const fn bucket_of(name: &[u8]) -> usize {
    const SHIFT: u32 = u64::BITS - BUCKETS.ilog2();
    let word = folded(name) ^ name.len() as u64;
    (word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> SHIFT) as usize
}
