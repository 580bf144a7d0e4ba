//! Chooses the sizes for slot moves from the measured speed of the links and disks. A *batch* is the slots that move in one transaction,
//! and it is sent in *pages*. The *window* is the bytes of the pages in flight.
//!
//! A batch takes about six commits besides its data, so its size is made proportional to the time of a commit. The window grows until pages
//! queue somewhere, which shows in their latency. Sizes are multiples of a *unit*, and are one unit if commits are fast.

use std::time::Duration;

use base::{Prefix, SlotRange};

/// A batch gets one unit per this much commit latency.
const TIME_PER_UNIT: Duration = Duration::from_micros(250);
/// A batch gets at most one key per this much commit latency, because the target installs all keys in one step.
const TIME_PER_KEY: Duration = Duration::from_nanos(250);
const BATCH_UNITS_MAX: usize = 128;
/// Staged pages count towards the target's memory limit, so a batch or a window is at most this fraction of it.
const DATA_LIMIT_DIVISOR: u64 = 128;
/// A single slot with fewer keys is too small a sample for the average key size.
const SAMPLE_KEYS: usize = 64;
const WINDOW_UNITS_MIN: usize = 2;
const WINDOW_UNITS_MAX: usize = 32;
/// A window has at least this many pages.
const WINDOW_PAGES: usize = 4;
/// The size limit of a page that is read while the slots are locked, in units. Such a page may list ten times as many keys as another page
/// of its size, because it names the unchanged ones without their values.
const LOCKED_PAGE_UNITS: usize = 2;

/// The measurements from the moves of one resize, and the sizes derived from them.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    unit_bytes: usize,
    /// The shortest commit without data.
    fastest_commit: Option<Duration>,
    /// The shortest commit of a full page.
    fastest_page: Option<Duration>,
    /// The shortest read of a page.
    fastest_read: Option<Duration>,
    /// The key family (key prefix) being moved, and the typical size of one of its keys with its value; 0 if unknown.
    key_bytes: (Prefix, usize),
    /// The most units that the nodes' memory limit allows.
    memory_units: usize,
    /// The limit of a batch in units. It is lowered after a failure.
    ceiling_units: usize,
    window_bytes: usize,
    /// The last batch was copied twice, before and under its lock, and the target lacked the memory for that. The next attempt skips the
    /// first copy.
    pub(super) skips_early_pass: bool,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace::new(Pace::UNIT_BYTES)
    }
}

impl Pace {
    /// The default unit.
    pub const UNIT_BYTES: usize = 512 << 10;

    /// Creates a pace with this unit. Only tests differ from the default.
    pub fn new(unit_bytes: usize) -> Pace {
        let unit_bytes = unit_bytes.max(1);
        Pace {
            unit_bytes,
            fastest_commit: None,
            fastest_page: None,
            fastest_read: None,
            key_bytes: (Prefix::EMPTY, 0),
            memory_units: BATCH_UNITS_MAX,
            ceiling_units: BATCH_UNITS_MAX,
            window_bytes: WINDOW_UNITS_MIN * unit_bytes,
            skips_early_pass: false,
        }
    }

    /// Sets the data size at which a node evicts keys or refuses writes.
    pub fn set_data_limit(&mut self, bytes: u64) {
        let units = bytes / DATA_LIMIT_DIVISOR / Pace::UNIT_BYTES as u64;
        self.memory_units = units.min(BATCH_UNITS_MAX as u64) as usize;
    }

    /// Forgets all measurements.
    pub(crate) fn reset(&mut self) {
        *self = Pace {
            memory_units: self.memory_units,
            ..Pace::new(self.unit_bytes)
        };
    }

    /// Sets the key family of the next batches.
    pub(super) fn begin(&mut self, family: Prefix) {
        if self.key_bytes.0 != family {
            self.key_bytes = (family, 0);
        }
    }

    /// The size of the smallest batch and page.
    pub(super) fn unit_bytes(&self) -> usize {
        self.unit_bytes
    }

    pub(super) fn batch_bytes(&self) -> usize {
        let commit = self.fastest_commit.unwrap_or_default();
        let units = commit.div_duration_f64(TIME_PER_UNIT) as usize;
        let keys = commit.div_duration_f64(TIME_PER_KEY) as usize;
        (units.min(self.ceiling_units).min(self.memory_units) * self.unit_bytes)
            .min(keys.saturating_mul(self.key_bytes.1))
            .max(self.unit_bytes)
    }

    pub(super) fn page_bytes(&self, is_locked: bool) -> usize {
        // Pages are read one after another, so if reads from the source are slow, only large pages can fill the window. Otherwise small
        // ones keep the link busier.
        let times = self.fastest_page.zip(self.fastest_read);
        let reads = times.map_or(0, |(page, read)| page.div_duration_f64(read) as usize);
        let bytes = (self.window_bytes / reads.max(WINDOW_PAGES)).max(self.unit_bytes);
        match is_locked {
            true => bytes.min(LOCKED_PAGE_UNITS * self.unit_bytes),
            false => bytes,
        }
    }

    /// The bytes of pages in flight at which no further page is read.
    pub(super) fn window_bytes(&self) -> usize {
        self.window_bytes
    }

    pub(super) fn note_commit(&mut self, took: Duration) {
        self.fastest_commit = Some(self.fastest_commit.map_or(took, |it| it.min(took)));
    }

    /// Records the latency of reading a page other than the last from the source.
    pub(super) fn note_read(&mut self, took: Duration) {
        self.fastest_read = Some(self.fastest_read.map_or(took, |it| it.min(took)));
    }

    /// Records the latency of committing a page at the target, and adapts the window.
    pub(super) fn note_page(&mut self, bytes: usize, took: Duration) {
        if bytes < self.unit_bytes {
            return;
        }
        let fastest = self.fastest_page.map_or(took, |it| it.min(took));
        self.fastest_page = Some(fastest);
        // Grow the window while pages are fast, and shrink it once they queue. At two to three times the fastest latency, keep it: the
        // cause may as well be a slow sync.
        let window = match took {
            _ if took < 2 * fastest => self.window_bytes + bytes,
            _ if took < 3 * fastest => self.window_bytes,
            _ => self.window_bytes.saturating_sub(bytes / 2),
        };
        let most = self.memory_units.clamp(WINDOW_UNITS_MIN, WINDOW_UNITS_MAX);
        self.window_bytes =
            window.clamp(WINDOW_UNITS_MIN * self.unit_bytes, most * self.unit_bytes);
    }

    /// Records a batch that has moved.
    pub(super) fn note_batch(&mut self, (slots, bytes): (SlotRange, usize), keys: usize) {
        if keys >= if slots.count() > 1 { 1 } else { SAMPLE_KEYS } {
            // Let the estimate at most double. A few large values must not inflate it, or the next batch could take too many small keys.
            let (before, average) = (self.key_bytes.1, bytes / keys);
            self.key_bytes.1 = if before > 0 {
                average.min(2 * before)
            } else {
                average
            };
        }
        self.ceiling_units =
            BATCH_UNITS_MAX.min(self.ceiling_units + self.ceiling_units.div_ceil(4));
    }

    /// Shrinks the sizes after a batch has failed, perhaps because it or its pages were too large.
    pub(super) fn note_failure(&mut self, bytes: usize) {
        if bytes > self.unit_bytes {
            self.ceiling_units = self.ceiling_units.min(bytes / self.unit_bytes / 4);
            self.ceiling_units = self.ceiling_units.max(1);
        }
        self.window_bytes = WINDOW_UNITS_MIN * self.unit_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn after_batch(commit: Duration, key_bytes: usize) -> Pace {
        let mut pace = Pace::default();
        pace.note_commit(commit);
        pace.note_commit(10 * commit);
        pace.note_batch((SlotRange::ALL, 100 * key_bytes), 100);
        pace
    }

    #[test]
    fn a_batch_grows_with_the_time_of_a_commit_and_the_size_of_its_keys() {
        let size =
            |micros, key_bytes| after_batch(Duration::from_micros(micros), key_bytes).batch_bytes();
        assert_eq!(Pace::default().batch_bytes(), MIB / 2);
        assert_eq!([size(400, 1000), size(1000, 100)], [MIB / 2; 2]);
        assert_eq!([size(3000, 1000), size(3000, 100)], [6 * MIB, 1_200_000]);
        assert_eq!([size(40_000, 1000), size(900_000, 100)], [64 * MIB; 2]);
    }

    #[test]
    fn neither_large_values_nor_another_family_hide_small_keys() {
        let mut pace = after_batch(Duration::from_millis(40), 50);
        pace.note_batch((SlotRange::new(7, 7).unwrap(), 9 * MIB), 3);
        assert_eq!(pace.batch_bytes(), 8_000_000);
        pace.note_batch((SlotRange::ALL, 9 * MIB), 3);
        assert_eq!(pace.batch_bytes(), 16_000_000);
        pace.begin(Prefix::new(b"jobs:").unwrap());
        assert_eq!(pace.batch_bytes(), MIB / 2);
    }

    #[test]
    fn batches_and_windows_stay_a_small_part_of_the_memory_limit() {
        let mut pace = after_batch(Duration::from_millis(40), 1000);
        pace.set_data_limit(256 << 20);
        (0..40).for_each(|_| pace.note_page(MIB, Duration::from_millis(80)));
        assert_eq!([pace.batch_bytes(), pace.window_bytes()], [2 * MIB; 2]);
    }

    #[test]
    fn a_failure_shrinks_batches_until_enough_have_moved() {
        let mut pace = after_batch(Duration::from_millis(40), 1000);
        pace.note_failure(64 * MIB);
        assert_eq!(pace.batch_bytes(), 16 * MIB);
        (0..7).for_each(|_| pace.note_batch((SlotRange::ALL, 1000), 1));
        assert_eq!(pace.batch_bytes(), 64 * MIB);
    }

    #[test]
    fn the_window_grows_until_pages_queue() {
        let mut pace = Pace::default();
        let mut acknowledge = |millis| {
            for _ in 0..40 {
                pace.note_page(pace.page_bytes(false), Duration::from_millis(millis));
            }
            (pace.window_bytes(), pace.page_bytes(false))
        };
        assert_eq!(acknowledge(80), (16 * MIB, 4 * MIB));
        assert_eq!(acknowledge(160), (16 * MIB, 4 * MIB));
        assert_eq!(acknowledge(240), (MIB, MIB / 2));
        assert_eq!(acknowledge(160), (MIB, MIB / 2));
        acknowledge(80);
        pace.note_read(Duration::from_millis(1));
        assert_eq!(pace.page_bytes(false), MIB / 2);
    }
}
