//! The format of replicated data: which bytes may be written, and what they mean.

use std::fmt;

/// One number for everything that replicas must understand alike.
///
/// The log holds commands, so a format also fixes what each command does. Every entry names its format and is
/// applied with that format's semantics by all later versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Format {
    /// Released as commit `da5d37e`.
    V1 = 1,
    /// Released as commit `d9b8d5c`.
    V2 = 2,
    /// Not released yet.
    V3 = 3,
}

impl Format {
    /// The newest format that this version supports.
    pub const LATEST: Format = Format::V3;

    /// The format with that number, if this version supports it.
    pub const fn from_number(number: u32) -> Option<Format> {
        match number {
            1 => Some(Format::V1),
            2 => Some(Format::V2),
            3 => Some(Format::V3),
            _ => None,
        }
    }

    /// Its number in log entries and in the cluster map.
    pub const fn number(self) -> u8 {
        self as u8
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}
