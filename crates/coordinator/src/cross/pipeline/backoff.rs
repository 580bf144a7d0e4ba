//! Keeps a pipeline from repeating steps that fail, or that save no time. Positions count the pipeline's commands from 0.
//!
//! A batch that is cut short makes the next one shorter, because commands behind a refused one are sent in vain.
//!
//! A *stretch* is consecutive commands that commit as one transaction, after a dry run (*speculation*). If it fails, the next one is half
//! as long. Once a stretch would be too short to save time, some commands run by themselves instead, and twice as many after each further
//! failure.

/// The bounds of [`Backoff::batch_window`], the most commands that the pipeline puts into its next batch.
pub(super) const BATCH_MIN: usize = 16;
const BATCH_MAX: usize = 4096;
/// The most commands in a speculated stretch.
const STRETCH_MAX: usize = 4096;
/// A speculated stretch saves time only if it replaces more requests than this.
pub(super) const STRETCH_MIN: usize = 6;
/// The number of commands that run by themselves after a shard has first refused a stretch.
const REFUSED_PAUSE: usize = 64;

/// The position from which each kind of step may be planned, and its greatest length.
#[derive(Clone, Copy)]
pub(super) struct Backoff {
    /// Commands before this position are not grouped into a batch, a transaction without speculation, or one update of the script caches.
    pub(super) groups_from: usize,
    pub(super) batches_from: usize,
    pub(super) batch_window: usize,
    pub(super) stretches_from: usize,
    pub(super) stretch_window: usize,
    /// How many commands run by themselves after the next failure of a short stretch. `refused_pause` is the same for the next stretch that
    /// a shard refuses.
    failed_pause: usize,
    refused_pause: usize,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff {
            groups_from: 0,
            batches_from: 0,
            batch_window: BATCH_MAX,
            stretches_from: 0,
            stretch_window: STRETCH_MAX,
            failed_pause: 1,
            refused_pause: REFUSED_PAUSE,
        }
    }
}

impl Backoff {
    pub(super) fn drop_first(&mut self, count: usize) {
        self.stretches_from = self.stretches_from.saturating_sub(count);
        self.allow_batches(self.groups_from.saturating_sub(count));
    }

    /// Forgets how earlier batches fared, and allows groups of commands again from `position` on.
    pub(super) fn allow_batches(&mut self, position: usize) {
        (self.groups_from, self.batches_from, self.batch_window) = (position, 0, BATCH_MAX);
    }

    pub(super) fn on_batch_done(&mut self) {
        self.batch_window = BATCH_MAX.min(2 * self.batch_window);
    }

    /// A batch has run its first `done` commands, and refused the next one.
    pub(super) fn on_batch_stopped(&mut self, done: usize) {
        self.batch_window = (2 * done).clamp(BATCH_MIN, BATCH_MAX);
    }

    pub(super) fn has_full_batch_window(&self) -> bool {
        self.batch_window == BATCH_MAX
    }

    /// A shard is unlikely to take the commands from `position` on in any batch.
    pub(super) fn on_unbatched(&mut self, position: usize) {
        self.batches_from = position + BATCH_MAX;
    }

    /// The commands before `end` are not worth a stretch.
    pub(super) fn skip_stretch(&mut self, end: usize) {
        self.stretches_from = end;
        self.stretch_window = STRETCH_MAX.min(2 * self.stretch_window);
    }

    pub(super) fn on_stretch_done(&mut self, count: usize) {
        self.stretch_window = STRETCH_MAX.min(2 * count);
        (self.failed_pause, self.refused_pause) = (1, REFUSED_PAUSE);
    }

    /// A shard has refused a stretch of `count` commands. A shorter stretch would wait for the same shard, so the length stays, and the
    /// next commands run by themselves. If they succeed, the refusal was brief, and stretches resume.
    pub(super) fn on_stretch_refused(&mut self, position: usize, count: usize) {
        self.stretches_from = position + count.min(self.refused_pause);
        self.refused_pause = STRETCH_MAX.min(2 * self.refused_pause);
    }

    /// A stretch has failed without an effect, as when a script left its shard or needed more steps than a stretch allows.
    pub(super) fn on_stretch_failed(&mut self, position: usize, count: usize) {
        if count / 2 > STRETCH_MIN {
            self.stretch_window = count / 2;
        } else {
            self.stretches_from = position + self.failed_pause;
            (self.stretch_window, self.failed_pause) = (count, 2 * self.failed_pause);
        }
    }
}
