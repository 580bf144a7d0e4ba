//! Finds the requests whose reads may not fit into memory, before their writes are proposed.
//!
//! A read is pinned if a write of its request follows it. Once that write is in the log, it runs whatever becomes of the read, and may
//! remove what the read was to return. So such a request is [divided](commands::cross::Halt::Divide), and a read that fails stops the rest.

use commands::blocking::FINDS;
use commands::cross::{EXPECT, GUARD};
use commands::transaction::ReadBudget;
use commands::{Reply, returned, transient};
use keyspace::ShardState;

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
        let read_bytes = transient::limit_again(state, free_bytes).min(Reply::OWNED_BYTES_MAX);
        let begun_bytes = free_bytes.saturating_add(transient::LEAST_BYTES);
        let (mut budget, mut pinned_bytes, mut renamed_bytes) = (ReadBudget::default(), 0, 0);
        let (mut position, mut written, mut exceeds, mut first) = (0, 0, false, None);
        self.for_each(|command, db, args| {
            // The client's node adds these to each part.
            if first.is_some() || [GUARD.id, EXPECT.id, FINDS.id].contains(&command.id) {
                return;
            }
            if !command.handler.is_write() {
                if !exceeds && commands::by_id(command.id).is_some() {
                    let bytes = returned::by_read(state, (command, db, args), renamed_bytes);
                    exceeds = budget.memory_bytes() > begun_bytes
                        || budget.is_spent(state)
                        || bytes > read_bytes
                        || bytes > spare_bytes.saturating_sub(budget.memory_bytes());
                    budget.expect(bytes);
                }
            } else if exceeds {
                // The reads before the last write that fits keep their higher limit.
                first = Some(if written > 0 { written } else { position });
            } else {
                (written, pinned_bytes) = (position + 1, budget.memory_bytes());
                renamed_bytes = renamed_bytes.max(returned::renamed(state, command, db, args));
            }
            position += 1;
        });
        first.map_or(Ok(pinned_bytes), Err)
    }
}
