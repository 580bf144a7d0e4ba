//! Redis and Valkey, which give different meanings to the type bytes from 22 to 243.
//!
//! Values leave this crate in one encoding that needs no version to be read: type 22 is Valkey's. Redis wrote its own
//! type 22 only in the release candidates of 7.4, and a new header turns that into type 24.

use crate::form::Form;
use crate::payload::{VERSION_READ, VERSION_VALKEY};

/// Redis's type 22 has absolute times, which are type 24's distances from an earliest time of 1.
pub(crate) const CANDIDATE_HASH_HEADER: [u8; 9] =
    [Form::HashExpiring as u8, 1, 0, 0, 0, 0, 0, 0, 0];

/// Whose meanings the type bytes have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// Up to version 11. Like both servers, the reader accepts later types under such a version.
    Shared,
    Redis,
    Valkey,
}

impl Dialect {
    pub(crate) fn of_version(version: u16) -> Dialect {
        match version {
            ..=VERSION_READ => Dialect::Shared,
            VERSION_VALKEY.. => Dialect::Valkey,
            _ => Dialect::Redis,
        }
    }

    /// Whether this type byte is known, if Redis has it.
    pub(crate) fn shares(self, kind: u8) -> bool {
        self != Dialect::Valkey || kind <= Form::HashValkey as u8
    }

    /// Whether a value of this type needs [`CANDIDATE_HASH_HEADER`] in place of its type byte.
    pub(crate) fn is_candidate_hash(self, kind: u8) -> bool {
        self == Dialect::Redis && kind == Form::HashValkey as u8
    }
}
