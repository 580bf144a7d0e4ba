//! The keys of one piece of a file, with their values. Most share one allocation.

use std::borrow::Cow;
use std::ops::Range;

use rdb::{BufferedEntry, Overflow};

/// Further values get their own allocations. The allocator returns the pages of larger blocks, and the next piece would fault them in again.
const SHARED_BYTES_MAX: usize = 240 << 10;

/// A key with its value.
pub(super) struct Entry<'e> {
    pub(super) key: &'e [u8],
    /// In Unix milliseconds.
    pub(super) expires_at: Option<u64>,
    /// As `RESTORE` takes it, unless there is an overflow.
    pub(super) payload: Cow<'e, [u8]>,
    pub(super) overflow: Overflow,
}

/// Entries in the order of their file.
#[derive(Default)]
pub(crate) struct Entries {
    bytes: Vec<u8>,
    entries: Vec<Stored>,
}

/// Its ranges are those of [`Entries::bytes`].
struct Stored {
    key: Range<usize>,
    expires_at: Option<u64>,
    payload: Payload,
}

enum Payload {
    Shared(Range<usize>),
    Own(Box<(Vec<u8>, Overflow)>),
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn push_buffered(&mut self, entry: &BufferedEntry<'_>) {
        let key = self.share(&entry.key);
        let payload = if key.end + entry.payload_bytes() <= SHARED_BYTES_MAX {
            entry.write_payload(&mut self.bytes);
            Payload::Shared(key.end..self.bytes.len())
        } else {
            let mut own = Vec::with_capacity(entry.payload_bytes());
            entry.write_payload(&mut own);
            Payload::Own(Box::new((own, Overflow::default())))
        };
        self.entries.push(Stored {
            key,
            expires_at: entry.expires_at,
            payload,
        });
    }

    pub(super) fn push(&mut self, entry: Entry<'_>) {
        let key = self.share(entry.key);
        self.entries.push(Stored {
            key,
            expires_at: entry.expires_at,
            payload: Payload::Own(Box::new((entry.payload.into_owned(), entry.overflow))),
        });
    }

    fn share(&mut self, bytes: &[u8]) -> Range<usize> {
        self.bytes.extend_from_slice(bytes);
        self.bytes.len() - bytes.len()..self.bytes.len()
    }

    /// Removes the first `count` entries.
    pub(super) fn take(&mut self, count: usize) -> impl Iterator<Item = Entry<'_>> {
        let bytes = &self.bytes;
        self.entries.drain(..count).map(|stored| {
            let (payload, overflow) = match stored.payload {
                Payload::Shared(range) => (Cow::Borrowed(&bytes[range]), Overflow::default()),
                Payload::Own(own) => (Cow::Owned(own.0), own.1),
            };
            Entry {
                key: &bytes[stored.key],
                expires_at: stored.expires_at,
                payload,
                overflow,
            }
        })
    }

    /// Removes all entries.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Entry<'_>> {
        self.take(self.len())
    }
}
