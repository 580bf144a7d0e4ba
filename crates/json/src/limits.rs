//! The limits of documents and paths, and the errors of this crate.

use crate::Numbers;

/// How deep arrays and objects may nest.
pub const DEPTH_MAX: usize = 127;
/// The longest compact text of a document. Its CBOR, which can be 2.25 times as long, still fits an RDB string.
pub const TEXT_BYTES_MAX: usize = 200 << 20;
/// The longest path.
pub(crate) const PATH_BYTES_MAX: usize = 64 << 10;
/// How deep filters and their parentheses may nest.
pub(crate) const FILTER_DEPTH_MAX: usize = 32;
/// How deep the evaluation of a path may recurse, which bounds its stack.
pub(crate) const RECURSION_MAX: usize = 400;
/// How many matches and steps of their locations an evaluation may hold at once.
pub(crate) const MATCHES_MAX: usize = 4_000_000;
/// The longest regular expression.
pub(crate) const PATTERN_BYTES_MAX: usize = 4096;
/// The most states of a regular expression once its repetitions are unrolled.
pub(crate) const PATTERN_STATES_MAX: usize = 250_000;

/// Why an operation was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input is not a document.
    #[error("{0}")]
    Malformed(String),
    /// A path lacks the named part at that offset.
    #[error("invalid JSON path at position {0}: expected {1}")]
    Path(usize, &'static str),
    /// The document would nest deeper than [`DEPTH_MAX`].
    #[error("recursion limit exceeded")]
    TooDeep,
    /// The document would exceed [`TEXT_BYTES_MAX`].
    #[error("the JSON document would exceed {} MiB", TEXT_BYTES_MAX >> 20)]
    TooLarge,
    /// The result would exceed the caller's memory limit.
    #[error("the result exceeds the memory limit")]
    NoMemory,
    /// A path exceeds the named limit.
    #[error("the JSON path exceeds the limit on {0}; use a narrower path")]
    TooComplex(&'static str),
    /// The [`Work`] is used up.
    #[error("the JSON path exceeds the limit on work; use a narrower path")]
    OutOfWork,
    /// An integer result does not fit 64 bits.
    #[error("numeric overflow")]
    Overflow,
    /// A result is infinite or undefined.
    #[error("result is not a number")]
    NotFinite,
}

/// Counts the steps of one command. A step takes a few nanoseconds.
pub struct Work {
    steps: usize,
    limit: usize,
    /// What a step of a regular expression counts.
    matching: usize,
    /// The most memory that was held at once, and its limit.
    held_bytes: usize,
    limit_bytes: usize,
    /// How the command treats numbers.
    pub numbers: Numbers,
}

impl Work {
    /// The steps for visiting a value.
    pub const VISIT: usize = 8;

    /// Allows that many steps.
    pub fn within(limit: usize) -> Work {
        Work {
            steps: 0,
            limit,
            matching: 1,
            held_bytes: 0,
            limit_bytes: usize::MAX,
            numbers: Numbers::Exact,
        }
    }

    /// The same, and the steps of regular expressions count by their time, which is twice that of others.
    pub fn by_time(limit: usize) -> Work {
        Work {
            matching: 2,
            ..Work::within(limit)
        }
    }

    /// The same with a limit on the memory of matches and other temporary data.
    #[must_use]
    pub fn holding(self, limit_bytes: usize) -> Work {
        Work {
            limit_bytes,
            ..self
        }
    }

    /// Notes that temporary data takes that much memory, and fails beyond the limit.
    #[inline]
    pub fn hold(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes > self.limit_bytes {
            return Err(Error::NoMemory);
        }
        self.held_bytes = self.held_bytes.max(bytes);
        Ok(())
    }

    /// The most that was [held](Work::hold).
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Allows that many more.
    #[inline]
    pub fn allow(&mut self, steps: usize) {
        self.limit = self.limit.saturating_add(steps);
    }

    /// As [`Work::spend`], for a regular expression.
    pub(crate) fn spend_matching(&mut self, steps: usize) -> Result<(), Error> {
        self.spend(steps.saturating_mul(self.matching))
    }

    /// The steps so far.
    pub fn steps(&self) -> usize {
        self.steps.min(self.limit)
    }

    /// Counts steps, and fails beyond the limit.
    #[inline]
    pub fn spend(&mut self, steps: usize) -> Result<(), Error> {
        self.steps = self.steps.saturating_add(steps);
        match self.steps <= self.limit {
            true => Ok(()),
            false => Err(Error::OutOfWork),
        }
    }
}
