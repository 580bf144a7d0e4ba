//! The positions of a command's keys among its arguments.
//!
//! Source: Redis 7, "Command key specifications".

use super::KeyFlags;

/// One rule that finds keys. A command has one for each way in which it uses keys.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// How the command accesses these keys.
    pub flags: KeyFlags,
    /// Where the search for these keys begins.
    pub begin: Begin,
    /// How the keys are found from there.
    pub find: Find,
}

/// Where the search for keys begins.
#[derive(Clone, Copy, Debug)]
pub enum Begin {
    /// At this argument index.
    Index(u16),
    /// After a keyword, searched from this index on. A negative index counts from the end and searches backwards.
    Keyword(&'static str, i16),
    /// At a position that a key specification cannot describe. The function finds it, if there is one.
    Unknown(fn(&[&[u8]]) -> Option<usize>),
}

/// How keys follow from where the search begins.
#[derive(Clone, Copy, Debug)]
pub enum Find {
    /// Every `step`th argument up to `last`.
    Range {
        /// Relative to the first key; where negative, counted from the last argument (-1).
        last: i16,
        /// The distance from key to key.
        step: u16,
        /// If `last` is -1: 0 or 1 takes all remaining arguments, 2 the first half of them, and so on.
        limit: u16,
    },
    /// An argument gives the number of keys.
    KeyNum {
        /// The position of the key count, relative to where the search begins.
        number: u16,
        /// The position of the first key, relative to where the search begins.
        first: u16,
        /// The distance from key to key.
        step: u16,
    },
    /// At most one key, where the search begins.
    Unknown,
}

impl super::Spec {
    /// Whether a call of this command can name more than one key.
    #[inline]
    pub fn may_have_several_keys(&self) -> bool {
        !matches!(
            self.keys,
            [] | [KeySpec {
                find: Find::Range { last: 0, .. },
                ..
            }]
        )
    }
}

/// The indices of the keys of several specifications. Routing and locking need them for each command, so this iterator is written by hand:
/// the compiler does not inline the equivalent `flat_map`.
pub(super) struct Positions<'a> {
    specs: &'static [KeySpec],
    args: &'a [&'a [u8]],
    /// The rest of the current [`KeySpec::span`].
    span: (usize, usize, usize),
}

impl<'a> Positions<'a> {
    #[inline]
    pub(super) fn new(specs: &'static [KeySpec], args: &'a [&'a [u8]]) -> Positions<'a> {
        Positions {
            specs,
            args,
            span: (0, 0, 1),
        }
    }
}

impl Iterator for Positions<'_> {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        while self.span.1 == 0 {
            self.span = self.specs.split_off_first()?.span(self.args);
        }
        let (at, count, step) = self.span;
        self.span = (at + step, count - 1, step);
        Some(at)
    }
}

impl KeySpec {
    /// One key at `index`.
    pub const fn one(index: u16, flags: KeyFlags) -> KeySpec {
        KeySpec::range(index, 0, 1, flags)
    }

    /// Keys from `index` to `last`, which is counted as in [`Find::Range`].
    pub const fn range(index: u16, last: i16, step: u16, flags: KeyFlags) -> KeySpec {
        let find = Find::Range {
            last,
            step,
            limit: 0,
        };
        KeySpec {
            flags,
            begin: Begin::Index(index),
            find,
        }
    }

    /// Keys that follow a key count at `index`.
    pub const fn counted(index: u16, step: u16, flags: KeyFlags) -> KeySpec {
        let find = Find::KeyNum {
            number: 0,
            first: 1,
            step,
        };
        KeySpec {
            flags,
            begin: Begin::Index(index),
            find,
        }
    }

    /// The position of the first key, if it does not depend on the arguments.
    pub(super) const fn first(&self) -> Option<usize> {
        match (self.begin, self.find) {
            (Begin::Index(index), Find::KeyNum { first, .. }) => Some((index + first) as usize),
            (Begin::Index(index), _) => Some(index as usize),
            _ => None,
        }
    }

    /// The distance from key to key.
    pub fn step(&self) -> usize {
        match self.find {
            Find::Range { step, .. } | Find::KeyNum { step, .. } => step.into(),
            Find::Unknown => 1,
        }
    }

    /// The indices of the keys.
    pub(crate) fn positions(&self, args: &[&[u8]]) -> impl Iterator<Item = usize> + use<> {
        let (first, count, step) = self.span(args);
        (0..count).map(move |nth| first + nth * step)
    }

    /// As [`KeySpec::locate`], with no keys for a malformed call.
    #[inline(always)]
    fn span(&self, args: &[&[u8]]) -> (usize, usize, usize) {
        match (self.begin, self.find) {
            (Begin::Index(at), Find::Range { last: 0, .. }) => {
                (at.into(), (usize::from(at) < args.len()).into(), 1)
            }
            _ => self.locate(args).unwrap_or((0, 0, 1)),
        }
    }

    /// Returns the position of the first key, the number of keys and the step.
    fn locate(&self, args: &[&[u8]]) -> Option<(usize, usize, usize)> {
        let begin = match self.begin {
            Begin::Index(index) => usize::from(index),
            Begin::Keyword(word, from) => {
                let is_word = |&index: &usize| {
                    args[index].eq_ignore_ascii_case(word.as_bytes()) && index + 1 < args.len()
                };
                1 + if from >= 0 {
                    (from as usize..args.len()).find(is_word)?
                } else {
                    let from = args.len().checked_sub(usize::from(from.unsigned_abs()))?;
                    (1..=from).rev().find(is_word)?
                }
            }
            Begin::Unknown(find) => find(args)?,
        };
        let (first, count, step) = match self.find {
            Find::Range { last, step, limit } => {
                let last = if last >= 0 {
                    begin + last as usize
                } else if limit <= 1 {
                    args.len().checked_sub(usize::from(last.unsigned_abs()))?
                } else {
                    let part = args.len().checked_sub(begin)? / usize::from(limit);
                    (begin + part).checked_sub(usize::from(last.unsigned_abs()))?
                };
                let step = usize::from(step);
                (begin, (last + step).checked_sub(begin)? / step, step)
            }
            Find::KeyNum {
                number,
                first,
                step,
            } => {
                let number = args.get(begin + usize::from(number))?;
                let count = std::str::from_utf8(number).ok()?.parse::<usize>().ok()?;
                // More keys than arguments is malformed. Returning here also avoids an overflow below.
                if count > args.len() {
                    return None;
                }
                (begin + usize::from(first), count, usize::from(step))
            }
            Find::Unknown => (begin, 1, 1),
        };
        let fits = count == 0 || first + (count - 1) * step < args.len();
        fits.then_some((first, count, step))
    }

    /// Whether the legacy triple of first key, last key and step cannot describe these keys.
    pub(super) fn is_movable(&self) -> bool {
        !matches!(
            (self.begin, self.find),
            (Begin::Index(_), Find::Range { .. })
        ) || self.flags.contains(KeyFlags::INCOMPLETE)
    }
}

/// First, last and step over all rules that are plain ranges.
pub(super) fn legacy_range(specs: &[KeySpec]) -> (i32, i32, i32) {
    let mut range: Option<(i32, i32, i32)> = None;
    for spec in specs {
        let (Begin::Index(first), Find::Range { last, step, .. }) = (spec.begin, spec.find) else {
            continue;
        };
        let (first, mut last) = (i32::from(first), i32::from(last));
        if last >= 0 {
            last += first;
        }
        range = Some(match range {
            None => (first, last, i32::from(step)),
            // A negative end, counted from the last argument, is beyond all others.
            Some((least, most, step)) => (
                least.min(first),
                (most as u32).max(last as u32) as i32,
                step,
            ),
        });
    }
    range.unwrap_or((0, 0, 0))
}
