//! Glob patterns, as used by KEYS, SCAN and PSUBSCRIBE.
//!
//! `*` is any run of bytes, `?` any byte, `[abc]`, `[a-z]` and `[^a]` are classes, and `\` escapes the next byte. A class that is not
//! closed ends with the pattern. As in Redis, ranges compare signed bytes, and the empty string matches only the empty pattern.
//!
//! Redis tries every length for every star, which takes exponential time and deep recursion for crafted patterns (CVE-2022-36021,
//! CVE-2024-31228). This matcher backtracks only to the last star: every other element consumes exactly one byte, so the shortest match of
//! the earlier stars is as good as any. The time is at most the product of both lengths, and nothing is allocated. If that product is still
//! too large, the match is abandoned.

use keyspace::Keyspace;

use crate::meter::Meter;
use crate::reply::Reply;

/// Without a meter, a match is abandoned after this many steps, which take some tenths of a second.
const STEPS_MAX: usize = 1 << 28;

/// The reply to a command whose match was abandoned.
pub const TOO_SLOW: Reply<'static> = Reply::refusal(
    "ERR matching the pattern against one name takes too long; use a shorter pattern",
);

/// The items whose names match.
///
/// # Errors
/// [`TOO_SLOW`] if a match was abandoned.
pub fn filter<T>(
    pattern: &[u8],
    items: impl IntoIterator<Item = T>,
    name: impl Fn(&T) -> &[u8],
) -> Result<Vec<T>, Reply<'static>> {
    let mut matching = Vec::new();
    for item in items {
        if matches(pattern, name(&item)).ok_or(TOO_SLOW)? {
            matching.push(item);
        }
    }
    Ok(matching)
}

/// Whether all of `string` matches `pattern`; `None` if the match was abandoned.
pub fn matches(pattern: &[u8], string: &[u8]) -> Option<bool> {
    matches_within(pattern, string, STEPS_MAX).0
}

/// Like [`matches()`], for a data command. Work beyond a few passes over the string is charged to `meter`.
pub fn matches_metered(
    pattern: &[u8],
    string: &[u8],
    keyspace: &Keyspace,
    meter: &Meter,
) -> Option<bool> {
    /// How many steps of `request-max-steps` one step of the matcher costs.
    const WEIGHT: u64 = 2;
    let (left, free) = (meter.left(keyspace), 16 + 4 * string.len());
    let limit = left.map_or(STEPS_MAX, |left| (left / WEIGHT) as usize + free);
    let (matched, steps) = matches_within(pattern, string, limit);
    meter.add(steps, 1);
    meter.settle(left.map_or(0, |_| steps.saturating_sub(free) as u64 * WEIGHT));
    matched
}

/// Matches within `limit` steps, and also returns the steps used.
fn matches_within(pattern: &[u8], string: &[u8], limit: usize) -> (Option<bool>, usize) {
    let mut left = limit;
    let matched = run(pattern, string, |steps| {
        left = left.saturating_sub(steps);
        left > 0
    });
    ((left > 0).then_some(matched), limit - left)
}

/// Calls `step` for each visit to a byte of the string, including backtracking, with the number of pattern bytes examined there. Gives up
/// when `step` returns false.
fn run(pattern: &[u8], string: &[u8], mut step: impl FnMut(usize) -> bool) -> bool {
    if string.is_empty() {
        return pattern.is_empty();
    }
    let (mut rest, mut at) = (pattern, 0);
    // The pattern after the last star, and the position in the string where that star's match currently ends.
    let mut star: Option<(&[u8], usize)> = None;
    while let Some(&byte) = string.get(at) {
        let examined = match rest {
            [b'[', class @ ..] => memchr::memchr(b']', class).unwrap_or(class.len()) + 1,
            _ => 1,
        };
        if !step(examined) {
            return false;
        }
        if let [b'*', after @ ..] = rest {
            if after.is_empty() {
                return true;
            }
            star = Some((after, at));
            rest = after;
            continue;
        }
        if let Some(after) = match_byte(rest, byte) {
            rest = after;
            at += 1;
        } else if let Some((after, end)) = star {
            star = Some((after, end + 1));
            rest = after;
            at = end + 1;
        } else {
            return false;
        }
    }
    rest.iter().all(|&byte| byte == b'*')
}

/// Matches `byte` against the pattern's first element, which is not a star. Returns the rest of the pattern on a match.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', rest @ ..] => match_class(rest, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

/// Matches `byte` against a class. `class` starts after the `[`. Returns the rest of the pattern on a match.
fn match_class(class: &[u8], byte: u8) -> Option<&[u8]> {
    let (negated, mut class) = match class {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, class),
    };
    let mut found = false;
    loop {
        class = match class {
            [b'\\', literal, rest @ ..] => {
                found |= *literal == byte;
                rest
            }
            [b']', rest @ ..] => return (found != negated).then_some(rest),
            [] => return (found != negated).then_some(class),
            [start, b'-', end, rest @ ..] => {
                let (start, end) = (*start as i8, *end as i8);
                found |= (start.min(end)..=start.max(end)).contains(&(byte as i8));
                rest
            }
            [literal, rest @ ..] => {
                found |= *literal == byte;
                rest
            }
        };
    }
}

/// The [`Unpredicted`](crate::spec::Unpredicted) rule for a scan of one key: the work of a `MATCH` option cannot be predicted.
pub fn unpredicted(args: &[&[u8]], _: &keyspace::ShardState, _: base::Db, _: usize) -> usize {
    usize::MAX * usize::from(crate::argument::has_any(&args[3..], &["match"]))
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, string, expected) in [
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "hllo", true),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("a\\", "a\\", true),
            ("[\\]]", "]", true),
            ("[a-]", "a", true),
            ("[abc", "c", true),
            ("[abc", "d", false),
            ("[^", "x", true),
            ("[", "[", false),
            ("a*", "a", true),
            ("a**", "a", true),
            ("*?", "a", true),
            ("?*", "", false),
            ("**", "", false),
            ("", "", true),
            ("", "a", false),
            ("*a*b*c*", "xxaxxbxxcxx", true),
            ("*a*b*c", "xxaxxbxxcxx", false),
        ] {
            assert_eq!(
                matches(pattern.as_bytes(), string.as_bytes()),
                Some(expected),
                "{pattern} {string}"
            );
        }
    }

    #[test]
    fn ranges_are_of_signed_bytes() {
        assert_eq!(matches(b"[\x80-\xff]", b"\x90"), Some(true));
        assert_eq!(matches(b"[a-\xff]", b"A"), Some(true));
        assert_eq!(matches(b"[a-\xff]", b"b"), Some(false));
    }

    #[test]
    fn no_pattern_takes_more_than_the_product_of_the_lengths() {
        let string = [b'a'; 1000];
        for pattern in [
            b"*a".repeat(500),
            b"a*".repeat(500),
            b"*".repeat(5000),
            b"*?".repeat(400),
        ] {
            let pattern = [pattern, b"b".to_vec()].concat();
            let mut steps = 0_usize;
            assert!(!run(&pattern, &string, |more| {
                steps += more;
                true
            }));
            assert!(steps <= 2 * (string.len() + pattern.len()), "{steps} steps");
        }
        let pattern = [b"*".to_vec(), b"a".repeat(500), b"b".to_vec()].concat();
        let mut steps = 0;
        assert!(!run(&pattern, &string, |more| {
            steps += more;
            true
        }));
        assert!(steps <= string.len() * pattern.len(), "{steps} steps");
    }

    #[test]
    fn what_would_take_minutes_is_abandoned() {
        let string = [b'a'; 500_000];
        let long = [b"*".to_vec(), b"a".repeat(250_000), b"b".to_vec()].concat();
        assert_eq!(matches(&long, &string), None);
        let class = [&b"*["[..], &b"c".repeat(500_000), b"]"].concat();
        assert_eq!(matches(&class, &string), None);
        assert_eq!(matches(b"a*a", &string), Some(true));
    }

    /// A reference matcher: a star consumes nothing, or one byte and then recurses.
    fn naive(pattern: &[u8], string: &[u8]) -> bool {
        match pattern {
            [] => string.is_empty(),
            [b'*', rest @ ..] => (0..=string.len()).any(|skip| naive(rest, &string[skip..])),
            _ => match string {
                [] => false,
                [byte, tail @ ..] => {
                    match_byte(pattern, *byte).is_some_and(|rest| naive(rest, tail))
                }
            },
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_definition(
            pattern in proptest::collection::vec(prop::sample::select(b"ab*?[]^-\\".to_vec()), 0..12),
            string in proptest::collection::vec(prop::sample::select(b"ab-]^".to_vec()), 1..10),
        ) {
            prop_assert_eq!(matches(&pattern, &string), Some(naive(&pattern, &string)));
        }
    }
}
