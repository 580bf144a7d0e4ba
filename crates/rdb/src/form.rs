//! The byte that tells how a value is written.

use crate::Corrupt;
use crate::payload::{VERSION_VALKEY, VERSION_WRITTEN};
use crate::reader::COMPRESSED;

macro_rules! forms {
    ($($(#[$doc:meta])* $form:ident = $number:literal,)*) => {
        /// How a value is written, by its number in RDB.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Form {
            $($(#[$doc])* $form = $number,)*
        }

        impl Form {
            #[inline]
            pub(crate) fn of_number(number: u8) -> Result<Form, Corrupt> {
                match number {
                    $($number => Ok(Form::$form),)*
                    _ => Err(Corrupt("unknown value type")),
                }
            }
        }
    };
}

forms! {
    String = 0,
    /// Strings, their number before them.
    List = 1,
    Set = 2,
    /// Members, each with a score in digits.
    SortedSet = 3,
    Hash = 4,
    /// Members, each with a score as a double.
    SortedSet2 = 5,
    HashZipmap = 9,
    ListZiplist = 10,
    SetIntset = 11,
    SortedSetZiplist = 12,
    HashZiplist = 13,
    /// Ziplists, their number before them.
    ListQuicklist = 14,
    Stream = 15,
    HashListpack = 16,
    SortedSetListpack = 17,
    /// Listpacks and large strings, each with its kind before it.
    ListQuicklist2 = 18,
    /// With counters, since Redis 7.0.
    Stream2 = 19,
    SetListpack = 20,
    /// With the time when consumers were last given something, since Redis 7.2.
    Stream3 = 21,
    /// Valkey 9: each field and value, then its expiry time in 8 bytes, or -1. Redis's type 22 is read as
    /// [`Form::HashExpiring`], see [`Dialect`](crate::dialect::Dialect).
    HashValkey = 22,
    /// [`Form::HashListpackExpiring`] without the earliest time, from the release candidates of Redis 7.4.
    HashListpackCandidate = 23,
    /// Redis 7.4: the earliest expiry time in 8 bytes, the number of fields, and before each field and value a length: 0
    /// without expiry, else 1 more than the distance from the earliest time.
    HashExpiring = 24,
    /// Redis 7.4: the earliest expiry time in 8 bytes, then a listpack of fields, values and expiry times, or 0.
    HashListpackExpiring = 25,
    /// With the state of idempotent producers, since Redis 8.6.
    Stream4 = 26,
    /// With the entries that XNACK released, since Redis 8.8.
    Stream5 = 27,
}

impl Form {
    /// Whether neither Redis 7.2 nor Valkey knows it.
    pub(crate) fn needs_redis_8(self) -> bool {
        self > Form::HashValkey
    }

    /// The oldest version of RDB that has this type, but at least the one that is written.
    pub(crate) fn version(self) -> u16 {
        match self {
            Form::SetListpack | Form::Stream3 => 11,
            Form::HashListpackCandidate | Form::HashExpiring | Form::HashListpackExpiring => 12,
            Form::Stream4 => 13,
            Form::Stream5 => 14,
            Form::HashValkey => VERSION_VALKEY,
            _ => VERSION_WRITTEN,
        }
    }
}

/// Whether a value is a string that is not compressed, so that reading it takes no more than a copy.
pub fn is_plain_string(value: &[u8]) -> bool {
    matches!(*value, [kind, first, ..] if kind == Form::String as u8 && first != COMPRESSED)
}

/// Whether a value is a hash in an encoding that has expiry times for fields.
pub fn has_field_ttls(value: &[u8]) -> bool {
    let forms = Form::HashValkey as u8..=Form::HashListpackExpiring as u8;
    value.first().is_some_and(|kind| forms.contains(kind))
}
