//! A sample of the keys whose values reads have found in memory. It consists of the first such keys after each [`HotKeys::take`].

use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use base::{Db, lock};

/// Longer keys are not sampled.
const KEY_BYTES_MAX: usize = 512;

/// A sample of recently read keys. A leader sends it to its followers, which then keep those values in memory too. Once the sample is
/// full, it costs each read one atomic load.
#[derive(Default)]
pub struct HotKeys {
    wanted: AtomicUsize,
    keys: Mutex<Vec<(Db, Vec<u8>)>>,
}

impl HotKeys {
    /// Whether the sample takes more keys.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.wanted.load(Relaxed) > 0
    }

    /// Adds keys until the sample is full.
    #[cold]
    pub fn add<'k>(&self, db: Db, keys: impl Iterator<Item = &'k [u8]>) {
        let mut sample = lock(&self.keys);
        let keys = keys.filter(|key| key.len() <= KEY_BYTES_MAX);
        for key in keys.take(self.wanted.load(Relaxed)) {
            sample.push((db, key.to_vec()));
            self.wanted.fetch_sub(1, Relaxed);
        }
    }

    /// Returns the sample, and starts a new one of `next` keys.
    pub fn take(&self, next: usize) -> Vec<(Db, Vec<u8>)> {
        let mut sample = lock(&self.keys);
        self.wanted.store(next, Relaxed);
        std::mem::take(&mut sample)
    }
}
