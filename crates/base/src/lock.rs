//! Locking that ignores poison: a panic ends the process, so no thread goes on with half-changed state.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks the mutex.
#[inline]
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
