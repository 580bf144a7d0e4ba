//! The setting `notify-keyspace-events`: which classes of events are published, and on which channels.

use keyspace::{Class, Classes};

/// `K`: published by key.
pub(crate) const BY_KEY: u32 = 1 << 16;
/// `E`: published by event.
pub(crate) const BY_EVENT: u32 = 1 << 17;
/// `m`: reads that find nothing. They leave no entry, so this is never published.
const MISSES: u32 = 1 << 20;
/// `S`: published by key, with the fields of a hash.
pub(crate) const FIELDS_BY_KEY: u32 = 1 << 24;
/// `T`: likewise by event.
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

/// The letters of `notify-keyspace-events`, in the order in which Redis prints them, but for `A`, the channels and `m`.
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

/// What `A` stands for: all but `m`, `n`, `o` and `c`.
const ALL: u32 = Classes::ALL.bits();

/// The setting `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted(pub(crate) u32);

impl Wanted {
    /// Reads letters; none if one of them means nothing.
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

    /// What has to be noticed for it; nothing unless it is published on some channel.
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

/// As Redis prints it.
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
    fn nothing_is_noticed_that_is_not_published() {
        let classes = |letters: &str| Wanted::parse(letters.as_bytes()).map(Wanted::classes);
        assert_eq!(classes("g$"), Some(Classes::default()));
        assert_eq!(classes("Kx"), Some(Classes::default().with(Class::Expired)));
        assert_eq!(classes("gS"), Some(Classes::default()));
        assert_eq!(classes("hT"), Some(Classes::default().with(Class::Fields)));
        assert_eq!(classes("AE"), Some(Classes::ALL));
        assert_eq!(classes("EnAm"), Some(Classes::ALL.with(Class::New)));
    }
}
