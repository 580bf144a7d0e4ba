//! Finds the requests whose reads may not fit into memory, before their writes are proposed.
//!
//! A read is pinned if a write of its request follows it. Once that write is in the log, it runs whatever becomes of the read, and may
//! remove what the read was to return. So such a request is [divided](commands::cross::Halt::Divide), and a read that fails stops the rest.

use base::Db;
use commands::blocking::FINDS;
use commands::cross::{EXPECT, GUARD};
use commands::filled::Filled;
use commands::transaction::ReadBudget;
use commands::{Command, Reply, returned, transient};
use keyspace::ShardState;

use crate::apply::decode_read;
use crate::request::{Access, Commands};

impl Commands {
    /// Whether a write follows a read.
    #[inline]
    pub fn has_pinned_reads(&self) -> bool {
        let mut from_read = self.order.iter().skip_while(|it| **it == Access::Write);
        !self.reads.is_empty() && from_read.any(|it| *it == Access::Write)
    }

    /// The expected memory of the replies to the pinned reads, in an entry with `free_bytes` of free memory.
    ///
    /// # Errors
    /// If they exceed `spare_bytes` or the limits of the entry: the number of the client's commands to send first.
    pub fn pinned_bytes(
        &self,
        state: &ShardState,
        free_bytes: usize,
        spare_bytes: usize,
    ) -> Result<usize, usize> {
        let mut expected = Expected {
            read_bytes: transient::limit_again(state, free_bytes).min(Reply::OWNED_BYTES_MAX),
            begun_bytes: free_bytes.saturating_add(transient::LEAST_BYTES),
            spare_bytes,
            budget: ReadBudget::default(),
            shared_bytes: 0,
            filled: Filled::default(),
        };
        if self.reads_fit_as_stored(state, &mut expected) {
            return Ok(expected.budget.memory_bytes());
        }
        (expected.budget, expected.shared_bytes) = (ReadBudget::default(), 0);
        let (mut position, mut written, mut pinned_bytes) = (0, 0, 0);
        let (mut exceeds, mut first) = (false, None);
        self.for_each(|command, db, args| {
            // The client's node adds these to each part.
            if first.is_some() || [GUARD.id, EXPECT.id, FINDS.id].contains(&command.id) {
                return;
            }
            if !command.handler.is_write() {
                exceeds = exceeds || !expected.add(state, (command, db, args));
            } else if exceeds {
                // The reads before the last write that fits keep their higher limit.
                first = Some(if written > 0 { written } else { position });
            } else {
                (written, pinned_bytes) = (position + 1, expected.budget.memory_bytes());
                expected.filled.note(state, command, db, args);
            }
            position += 1;
        });
        first.map_or(Ok(pinned_bytes), Err)
    }

    /// Whether no write fills a key, and the pinned reads fit. That is the usual case, and needs no arguments of the writes.
    fn reads_fit_as_stored(&self, state: &ShardState, expected: &mut Expected) -> bool {
        let is_plain = |id| {
            id == GUARD.id || commands::by_id(id).is_some_and(|it| !Filled::concerns(&it.spec))
        };
        let to_last_write = (self.order.iter().rev()).skip_while(|it| **it == Access::Read);
        let (mut reads, mut args) = (&self.reads[..], Vec::new());
        commands::log::ids(&self.writes).all(is_plain)
            && to_last_write.filter(|it| **it == Access::Read).all(|_| {
                let (command, db) = decode_read(&mut reads, &mut args);
                expected.add(state, (command, db, &args))
            })
    }
}

/// The predicted replies to the reads of a request so far.
struct Expected {
    /// The limit of one reply, that of the replies before it, and that of all.
    read_bytes: usize,
    begun_bytes: usize,
    spare_bytes: usize,
    budget: ReadBudget,
    /// How much of [`returned::Read::shared_bytes`] is in the budget.
    shared_bytes: usize,
    filled: Filled,
}

impl Expected {
    /// Counts the next read, and returns whether it fits.
    #[inline]
    fn add(&mut self, state: &ShardState, call: (&Command, Db, &[&[u8]])) -> bool {
        if commands::by_id(call.0.id).is_none() {
            return true;
        }
        let read = returned::by_read(state, call, &self.filled);
        let new_bytes = read.shared_bytes.saturating_sub(self.shared_bytes);
        let bytes = read.own_bytes.max(new_bytes);
        self.shared_bytes += new_bytes;
        let before = self.budget.memory_bytes();
        let fits = before <= self.begun_bytes
            && !self.budget.is_spent(state)
            && read.own_bytes.max(read.shared_bytes) <= self.read_bytes
            // Each reply is copied to the client's buffer, and then freed.
            && bytes.saturating_mul(2) <= self.spare_bytes.saturating_sub(before);
        self.budget.expect(bytes);
        fits
    }
}
