//! The setting `notify-keyspace-events`: which classes of events are published, and on which channels.

use keyspace::{Class, Classes};

/// `K`: published by key.
pub(crate) const BY_KEY: u32 = 1 << 16;
/// `E`: published by event.
pub(crate) const BY_EVENT: u32 = 1 << 17;
/// `m`: key misses. Reads create no log entry, so these are never published.
const MISSES: u32 = 1 << 20;
/// `S`: published by key, with the fields of a hash.
pub(crate) const FIELDS_BY_KEY: u32 = 1 << 24;
/// `T`: published by event, with the fields of a hash.
pub(crate) const FIELDS_BY_EVENT: u32 = 1 << 25;
/// `I`: published by key and field.
pub(crate) const BY_FIELD: u32 = 1 << 26;
/// `V`: published by event and key, with the fields.
pub(crate) const FIELDS_BY_BOTH: u32 = 1 << 27;

/// The letters that choose channels, in the order in which Redis prints them.
const CHANNELS: [(u8, u32); 6] = [
    (b'K', BY_KEY),
    (b'E', BY_EVENT),
    (b'S', FIELDS_BY_KEY),
    (b'T', FIELDS_BY_EVENT),
    (b'I', BY_FIELD),
    (b'V', FIELDS_BY_BOTH),
];

/// The letters of `notify-keyspace-events`, in the order in which Redis prints them, except `A`, the channels and `m`.
const LETTERS: [(u8, u32); 14] = [
    (b'g', Class::Generic as u32),
    (b'$', Class::String as u32),
    (b'l', Class::List as u32),
    (b's', Class::Set as u32),
    (b'h', Class::Hash as u32),
    (b'z', Class::SortedSet as u32),
    (b'x', Class::Expired as u32),
    (b'e', Class::Evicted as u32),
    (b't', Class::Stream as u32),
    (b'd', Class::Module as u32),
    (b'a', Class::Array as u32),
    (b'n', Class::New as u32),
    (b'o', Class::Overwritten as u32),
    (b'c', Class::TypeChanged as u32),
];

/// The classes that `A` stands for: all but `m`, `n`, `o` and `c`.
const ALL: u32 = Classes::ALL.bits();

/// The setting `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted(pub(crate) u32);

impl Wanted {
    /// Parses the letters of the setting; `None` if one is unknown.
    pub(crate) fn parse(letters: &[u8]) -> Option<Wanted> {
        let flag = |letter: &u8| match letter {
            b'A' => Some(ALL),
            b'm' => Some(MISSES),
            letter => {
                let found = LETTERS
                    .iter()
                    .chain(&CHANNELS)
                    .find(|(known, _)| known == letter);
                found.map(|(_, flag)| *flag)
            }
        };
        let mut flags = letters.iter().map(flag);
        let sum = flags.try_fold(0, |sum, flag| Some(sum | flag?))?;
        Some(Wanted(sum))
    }

    pub(crate) fn has(self, flag: u32) -> bool {
        self.0 & flag == flag
    }

    /// The event classes that shards must report; none unless a channel is enabled.
    pub(crate) fn classes(self) -> Classes {
        let of_keys = match self.0 & (BY_KEY | BY_EVENT) {
            0 => Classes::default(),
            _ => Classes::of_bits(self.0 & (0xffff | ALL)),
        };
        let of_fields = self.0 & (FIELDS_BY_KEY | FIELDS_BY_EVENT | BY_FIELD | FIELDS_BY_BOTH);
        match of_fields != 0 && self.has(Class::Hash as u32) {
            true => of_keys.with(Class::Fields),
            false => of_keys,
        }
    }
}

/// Prints the letters in Redis's order.
impl std::fmt::Display for Wanted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let all = self.has(ALL);
        if all {
            f.write_str("A")?;
        }
        for (letter, flag) in LETTERS {
            if self.has(flag) && !(all && ALL & flag != 0) {
                write!(f, "{}", char::from(letter))?;
            }
        }
        for (letter, flag) in CHANNELS.into_iter().chain([(b'm', MISSES)]) {
            if self.has(flag) {
                write!(f, "{}", char::from(letter))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_read_and_printed_as_redis_does() {
        for (letters, printed) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Kg$lshzxetda", "AK"),
            ("Kg$lshzxetd", "g$lshzxetdK"),
            ("Elg", "glE"),
            ("KEAmn", "AnKEm"),
            ("cEo", "ocE"),
            ("Ex", "xE"),
            ("g", "g"),
            ("VhIKTS", "hKSTIV"),
        ] {
            let wanted = Wanted::parse(letters.as_bytes());
            assert_eq!(
                wanted.map(|wanted| wanted.to_string()).as_deref(),
                Some(printed)
            );
        }
        assert_eq!(Wanted::parse(b"KEq"), None);
    }

    #[test]
    fn no_class_is_reported_without_a_channel() {
        let classes = |letters: &str| Wanted::parse(letters.as_bytes()).map(Wanted::classes);
        assert_eq!(classes("g$"), Some(Classes::default()));
        assert_eq!(classes("Kx"), Some(Classes::default().with(Class::Expired)));
        assert_eq!(classes("gS"), Some(Classes::default()));
        assert_eq!(classes("hT"), Some(Classes::default().with(Class::Fields)));
        assert_eq!(classes("AE"), Some(Classes::ALL));
        assert_eq!(classes("EnAm"), Some(Classes::ALL.with(Class::New)));
    }
}
