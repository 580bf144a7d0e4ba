//! Batched disk reads. Values are moved (*spilled*) to disk in the order in which a snapshot visits their keys, so a scan often needs
//! values that are adjacent on disk.

use super::fetch::{Fetch, MISSES, attempt};

/// Two values share one disk read if the gap between them is at most this size.
const GAP_BYTES: usize = 8 << 10;
/// A read is not extended beyond this size.
const READ_BYTES: usize = 1 << 20;

impl Fetch {
    /// Runs all fetches, merging adjacent reads. Blocks.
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
            // Read separately each value that the merged read did not supply. If it failed its checksum there, this reports the damage.
            group.iter().for_each(|it| it.run());
        }
    }
}

/// Runs `read` without disk access to learn which values it needs from disk. If there are any, fetches them in one batch and runs `read`
/// again. Blocks even within `attempt`, which otherwise only records the missing values, so call it only on a worker thread.
pub(crate) fn read_together<R>(mut read: impl FnMut() -> R) -> R {
    attempt(&mut read).unwrap_or_else(|fetches| {
        Fetch::run_all(&fetches);
        let (outer, result) = (MISSES.take(), read());
        MISSES.set(outer);
        result
    })
}
