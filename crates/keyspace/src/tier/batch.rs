//! Reading many values with few disk reads. Spills are written in the order of snapshots, so a walk meets runs of neighbours.

use super::fetch::MISSES;
use super::{Fetch, attempt};

/// One read covers two values with a gap of up to this size.
const GAP_BYTES: usize = 8 << 10;
/// It takes no further value beyond this size.
const READ_BYTES: usize = 1 << 20;

impl Fetch {
    /// Runs them all. It blocks.
    pub(crate) fn run_all(fetches: &[Fetch]) {
        let mut sorted = Vec::from_iter(fetches.iter().filter(|it| !it.is_done()));
        sorted.sort_unstable_by_key(|it| it.location());
        let (mut rest, mut buffer) = (&sorted[..], Vec::new());
        while let Some(first) = rest.first() {
            let ((segment, start), mut end) = (first.location(), 0);
            let range = |it: &Fetch| {
                let from = (it.location().1 - start) as usize;
                from..from + it.size_bytes()
            };
            let near = rest.iter().take_while(|it| {
                let is_near = it.location().0 == segment
                    && range(it).start <= end + GAP_BYTES
                    && range(it).end <= READ_BYTES;
                end = if is_near { end.max(range(it).end) } else { end };
                is_near
            });
            let group;
            (group, rest) = rest.split_at(near.count().max(1));
            buffer.resize(end, 0);
            if group.len() > 1 && first.segment().read_at(&mut buffer, start.into()).is_ok() {
                group.iter().for_each(|it| it.offer(&buffer[range(it)]));
            }
            // A damaged one is read again alone, and reported then.
            group.iter().for_each(|it| it.run());
        }
    }
}

/// Runs `read` once or twice, and reads the values that it needs together. It blocks even within an [`attempt`], so it is for jobs.
pub(crate) fn read_together<R>(mut read: impl FnMut() -> R) -> R {
    attempt(&mut read).unwrap_or_else(|fetches| {
        Fetch::run_all(&fetches);
        let (outer, result) = (MISSES.take(), read());
        MISSES.set(outer);
        result
    })
}
