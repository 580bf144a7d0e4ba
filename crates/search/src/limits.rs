//! Errors, and the limit on the time of a query.

use thiserror::Error;

/// The most memory that a call holds for one document.
const HELD_BYTES_MAX: usize = 64 << 20;

/// Why a call has no result.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    /// The text of the error reply. As in Redis's query engine, it has no code.
    #[error("{0}")]
    Invalid(String),
    /// Its [`Work`] is used up.
    #[error("Timeout limit was reached: the query needs too much work; make it more selective")]
    OutOfWork,
    /// It would hold too much memory for one document.
    #[error(
        "OOM the query needs more than 64 MiB for one document; use fewer or more selective words"
    )]
    OutOfMemory,
}

/// The steps that a call may still take. One is about 10 ns: a word of a bitmap, a token, or 32 elements of a vector.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    left: u64,
    held_bytes: usize,
}

impl Work {
    /// That many steps.
    pub fn within(steps: u64) -> Work {
        Work {
            left: steps,
            held_bytes: 0,
        }
    }

    /// The steps that are left.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Runs `step` while the call holds that much more memory for one document.
    ///
    /// # Errors
    /// [`Error::OutOfMemory`], or that of the step.
    #[inline]
    pub(crate) fn holding<T>(
        &mut self,
        bytes: usize,
        step: impl FnOnce(&mut Work) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.held_bytes += bytes;
        let result = match self.held_bytes <= HELD_BYTES_MAX {
            true => step(self),
            false => Err(Error::OutOfMemory),
        };
        self.held_bytes -= bytes;
        result
    }

    /// Fails at once unless so many steps are left, which the caller expects to spend. A request that is too short for its work is
    /// repeated with more steps, and so wastes none.
    ///
    /// # Errors
    /// As [`Work::spend`].
    pub fn expect(&mut self, steps: u64) -> Result<(), Error> {
        match steps <= self.left {
            true => Ok(()),
            false => self.spend(steps),
        }
    }

    /// Counts steps.
    ///
    /// # Errors
    /// [`Error::OutOfWork`], and none are left then.
    #[inline]
    pub fn spend(&mut self, steps: u64) -> Result<(), Error> {
        let left = self.left.checked_sub(steps);
        self.left = left.unwrap_or(0);
        left.map(drop).ok_or(Error::OutOfWork)
    }
}
