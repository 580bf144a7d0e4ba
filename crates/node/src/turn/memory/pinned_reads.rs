//! Keeps a write out of the log if the reads before it in its request may not fit into memory.

use base::Feature;
use base::spare::GRANTED_BYTES;
use commands::cross::Halt;
use commands::transient::LEAST_BYTES;
use keyspace::Budget;
use shard::Request;

use crate::turn::guests::is_guest;
use crate::turn::routes::answered;
use crate::turn::{Outside, Turn};

impl Turn {
    /// Answers those of the `writes` with [`Halt::Divide`]. `budget` is that of their entry.
    #[inline(never)]
    pub(in crate::turn) fn divide_large_reads(
        &mut self,
        budget: &Budget,
        writes: &mut Vec<Request>,
        outside: &mut impl Outside,
    ) {
        if self.config.format.lacks(Feature::DividedRequests) {
            return;
        }
        let counts: Vec<Option<usize>> = outside.read_keyspace(|state| {
            let headroom = budget.hard_bytes.saturating_sub(state.data_bytes());
            let free = headroom.max(state.free_memory());
            let here = base::spare::bytes().unwrap_or(usize::MAX);
            let fullest = (self.memory.limits(state)).map_or(usize::MAX, |it| it.spare_bytes);
            let mut taken = 0_usize;
            let count = |request: &Request| {
                // A replica that has forwarded the request may compute the replies too.
                let spare = match is_guest(request.ticket) {
                    true => here.min(fullest),
                    false => here,
                };
                let left = spare.max(LEAST_BYTES).saturating_sub(taken);
                let commands = Some(&request.commands).filter(|it| it.has_pinned_reads())?;
                let bytes = commands.pinned_bytes(state, free, left.max(GRANTED_BYTES));
                taken = taken.saturating_add(bytes.unwrap_or(0));
                bytes.err()
            };
            writes.iter().map(count).collect()
        });
        let mut is_divided = counts.iter().map(Option::is_some);
        let divided = writes.extract_if(.., |_| is_divided.next() == Some(true));
        for (request, count) in divided.zip(counts.iter().flatten()) {
            let halt = Halt::Divide(*count).reply();
            self.effects
                .responses
                .push(answered(request, Ok(vec![halt])));
        }
    }
}
