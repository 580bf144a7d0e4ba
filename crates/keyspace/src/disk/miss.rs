//! Reads that report a cold or damaged value instead of returning a wrong result.

use super::fetch::{DAMAGE, Damage, Fetch, attempt};
use crate::metrics::Lookups;

/// Why a read has no result.
#[derive(Debug)]
pub enum Miss {
    /// The read needs values that are on disk. Run these fetches and retry; the retry may find that more values are missing.
    Cold(Vec<Fetch>),
    /// The read needs a value that this replica cannot read from its disk, so a retry will not help.
    Damaged(Damage),
}

/// Runs `read` without touching the disk. Fails if it needs a value that is only on disk, or one that is damaged there. The key lookups
/// of a failed read are taken back out of the thread's `Lookups` statistics.
#[inline]
pub fn try_read<R>(read: impl FnOnce() -> R) -> Result<R, Miss> {
    checked(|| attempt(read))
}

#[inline]
pub(crate) fn checked<R>(read: impl FnOnce() -> Result<R, Vec<Fetch>>) -> Result<R, Miss> {
    let (lookups, outer, result) = (Lookups::of_thread(), DAMAGE.take(), read());
    let miss = match (DAMAGE.replace(outer), result) {
        (None, Ok(result)) => return Ok(result),
        (None, Err(fetches)) => Miss::Cold(fetches),
        (Some(damage), _) => Miss::Damaged(damage),
    };
    lookups.restore();
    Err(miss)
}
