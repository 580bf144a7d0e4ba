//! The byte that tells how a value is written.

use crate::Corrupt;

macro_rules! forms {
    ($($(#[$doc:meta])* $form:ident = $number:literal,)*) => {
        /// How a value is written, by its number in RDB.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Form {
            $($(#[$doc])* $form = $number,)*
        }

        impl Form {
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
}
