//! Answers calls on a large value during speculation, without copying it.
//!
//! Speculation runs writes on a *scratch* keyspace, which normally gets copies of the keys of the shard's real keyspace, the *base*. For a
//! large value, it gets an empty string with the key's expiry as a placeholder. That is enough for commands that ignore the value. The
//! common small changes of strings and lists are tracked here. Any other command needs the copy after all, and the writes so far are then
//! repeated on that copy.

use std::collections::BTreeMap;

use base::{Db, Timestamp};
use command_spec::argument::{STRING_BYTES_MAX, owned, parse_integer};
use command_spec::{Reply, Shortcut};
use keyspace::{End, Entry, Keyspace, Kind};

use super::step::Pending;

/// Smaller values are copied immediately.
pub(super) const LARGE_BYTES: usize = 32 << 10;
/// A string is copied in pages of this size.
const PAGE_BYTES: usize = 256;

/// The changes of a large value that has not been copied.
///
/// It may be kept from one step of the speculation to the next, and the value in the base may change in between. The replies are wrong in
/// that case, but the transaction then fails its validation.
pub(super) struct Deferred {
    value: Value,
    /// The database of the base keyspace that holds the value.
    pub(super) from: Db,
    /// The memory that a copy would take. It is 0 for a collection, whose copy shares its parts.
    pub(super) copy_bytes: usize,
    /// The writes to repeat on a copy.
    pub(super) writes: Vec<Pending>,
}

enum Value {
    String(Text),
    /// For the head and the tail: how many of the base's elements were popped, and the pushed ones, the outermost last.
    List([(usize, Vec<Vec<u8>>); 2]),
    Other,
}

struct Text {
    len: usize,
    /// The changed pages, by number.
    pages: BTreeMap<usize, Vec<u8>>,
}

/// Whether a value is worth deferring. A hash is not, because it may expire with its fields.
pub(super) fn is_large(entry: Entry<'_>) -> bool {
    entry.data_bytes() > LARGE_BYTES && entry.kind() != Kind::Hash
}

impl Deferred {
    pub(super) fn new(from: Db, entry: Entry<'_>) -> Deferred {
        let value = match entry.string_len() {
            Some(len) => Value::String(Text {
                len,
                pages: BTreeMap::new(),
            }),
            None if entry.kind() == Kind::List => Value::List(Default::default()),
            None => Value::Other,
        };
        Deferred {
            value,
            from,
            copy_bytes: entry.string_len().unwrap_or(0),
            writes: Vec::new(),
        }
    }

    /// The memory of the tracked changes, excluding the arguments of the writes.
    pub(super) fn size_bytes(&self) -> usize {
        match &self.value {
            Value::String(text) => text.pages.len() * (PAGE_BYTES + 64),
            Value::List(..) | Value::Other => 0,
        }
    }

    /// Runs a call on the value. `None` if the call needs the command's real handler, as all errors do.
    pub(super) fn answer(
        &mut self,
        (base, time): (&Keyspace, Timestamp),
        shortcut: Shortcut,
        args: &[&[u8]],
    ) -> Option<Reply<'static>> {
        match &mut self.value {
            Value::String(text) => {
                let base = base.entry(self.from, args[1])?.string()?;
                text.answer(base, shortcut, &args[2..])
            }
            Value::List(ends) => {
                let list = base.list(self.from, args[1], time).ok()??;
                let kept = list.len().checked_sub(ends[0].0 + ends[1].0)?;
                let len = kept + ends[0].1.len() + ends[1].1.len();
                let is_tail = matches!(
                    shortcut,
                    Shortcut::Push(End::Tail) | Shortcut::Pop(End::Tail)
                );
                let (popped, pushed) = &mut ends[usize::from(is_tail)];
                match (shortcut, &args[2..]) {
                    (Shortcut::ListLen, []) => Some(len.into()),
                    (Shortcut::Push(_), elements) => {
                        pushed.extend(elements.iter().map(|element| element.to_vec()));
                        Some((len + elements.len()).into())
                    }
                    (Shortcut::Pop(_), []) if !pushed.is_empty() => pushed.pop().map(owned),
                    (Shortcut::Pop(_), []) if kept > 1 => {
                        *popped += 1;
                        let index = if is_tail {
                            list.len() - *popped
                        } else {
                            *popped - 1
                        };
                        Some(Reply::from(list.get(index)?).into_owned())
                    }
                    _ => None,
                }
            }
            Value::Other => None,
        }
    }
}

impl Text {
    fn answer(
        &mut self,
        base: &[u8],
        shortcut: Shortcut,
        args: &[&[u8]],
    ) -> Option<Reply<'static>> {
        let number = |arg| usize::try_from(parse_integer(arg)?).ok();
        let bit = |arg| {
            number(arg)
                .map(|at| (at / 8, 0x80_u8 >> (at % 8)))
                .filter(|(at, _)| *at < STRING_BYTES_MAX)
        };
        match (shortcut, args) {
            (Shortcut::StringLen, []) => {}
            (Shortcut::Append, [tail]) => self.write(base, self.len, tail)?,
            (Shortcut::SetRange, [at, bytes @ [_, ..]]) => self.write(base, number(at)?, bytes)?,
            (Shortcut::GetBit, [at]) => {
                return bit(at).map(|(at, bit)| (self.byte(base, at) & bit != 0).into());
            }
            (Shortcut::SetBit, [at, value @ (b"0" | b"1")]) => {
                let (at, bit) = bit(at)?;
                let byte = self.byte(base, at);
                self.write(
                    base,
                    at,
                    &[if *value == b"1" {
                        byte | bit
                    } else {
                        byte & !bit
                    }],
                )?;
                return Some((byte & bit != 0).into());
            }
            _ => return None,
        }
        Some(self.len.into())
    }

    fn byte(&self, base: &[u8], at: usize) -> u8 {
        match self.pages.get(&(at / PAGE_BYTES)) {
            Some(page) => page[at % PAGE_BYTES],
            None => base.get(at).copied().unwrap_or(0),
        }
    }

    fn write(&mut self, base: &[u8], mut at: usize, mut bytes: &[u8]) -> Option<()> {
        let end = at
            .checked_add(bytes.len())
            .filter(|end| *end <= STRING_BYTES_MAX)?;
        self.len = self.len.max(end);
        while !bytes.is_empty() {
            let (number, within) = (at / PAGE_BYTES, at % PAGE_BYTES);
            let page = self.pages.entry(number).or_insert_with(|| {
                let rest = base.get(number * PAGE_BYTES..).unwrap_or_default();
                let mut page = rest[..rest.len().min(PAGE_BYTES)].to_vec();
                page.resize(PAGE_BYTES, 0);
                page
            });
            let count = bytes.len().min(PAGE_BYTES - within);
            page[within..][..count].copy_from_slice(&bytes[..count]);
            (at, bytes) = (at + count, &bytes[count..]);
        }
        Some(())
    }
}
