//! The default key names of the common job libraries.

use base::Prefix;

/// The default key names of a job library.
pub(super) struct Library {
    /// It is in use if a stem starts with one of these.
    pub(super) signs: &'static [&'static str],
    /// Further keys that it uses together with those.
    pub(super) others: &'static [&'static str],
    /// Each queue has a prefix and keys of its own, so queues may go to different shards.
    pub(super) has_separate_queues: bool,
}

impl Library {
    const fn of(signs: &'static [&'static str], others: &'static [&'static str]) -> Library {
        Library {
            signs,
            others,
            has_separate_queues: false,
        }
    }
}

pub(super) const LIBRARIES: &[Library] = &[
    // Bull and BullMQ.
    Library {
        has_separate_queues: true,
        ..Library::of(&["bull:"], &[])
    },
    Library::of(&["dramatiq:"], &[]),
    Library::of(&["rq:"], &[]),
    Library::of(&["resque:"], &[]),
    Library::of(&["arq:"], &[]),
    // Sidekiq.
    Library::of(
        &["queues", "processes"],
        &["queue:", "schedule", "retry", "dead", "stat:"],
    ),
];

pub(super) fn prefixes(texts: &[&str]) -> impl Iterator<Item = Prefix> {
    texts.iter().filter_map(|text| Prefix::new(text.as_bytes()))
}

/// Whether the namespace of a library begins with that prefix.
pub(crate) fn covers_library(prefix: &Prefix) -> bool {
    LIBRARIES
        .iter()
        .flat_map(|it| it.signs)
        .any(|sign| sign.as_bytes().starts_with(prefix))
}

/// The library whose namespace holds that stem, and the namespace.
pub(super) fn library_of(stem: &Prefix) -> Option<(&'static Library, Prefix)> {
    LIBRARIES.iter().find_map(|library| {
        let holds = |sign: &Prefix| sign.ends_with(b":") && stem.starts_with(sign);
        Some((library, prefixes(library.signs).find(holds)?))
    })
}

/// The prefix by which this stem shows that a library is in use, if it does.
pub fn library_sign(stem: &Prefix) -> Option<Prefix> {
    let mut signs = LIBRARIES.iter().flat_map(|it| prefixes(it.signs));
    signs.find(|sign| stem == sign || sign.ends_with(b":") && stem.starts_with(sign))
}

/// The prefix of the stem's queue, if its library keeps queues separate.
pub(super) fn queue_of(stem: &Prefix) -> Option<Prefix> {
    library_of(stem).filter(|(library, _)| library.has_separate_queues)?;
    stem.ancestors().chain([*stem]).nth(1)
}
