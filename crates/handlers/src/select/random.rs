//! Picks elements at random. A write seeds the RNG from its log entry, so replicas that apply the same entry pick the same elements. A
//! read seeds it from `ReadContext::random`.

use std::collections::BTreeSet;

use base::Rng;
use command_spec::Reply;
use command_spec::argument::{SYNTAX, integer, negatable};

/// Picks `count` distinct numbers below `end` uniformly, or all of them if there are fewer. The result is ascending.
fn different(rng: &mut Rng, count: usize, end: usize) -> Vec<usize> {
    if count >= end {
        return (0..end).collect();
    }
    // Floyd's algorithm: exactly one draw per pick, however many are taken.
    let mut draw_all = |insert: &mut dyn FnMut(usize) -> bool| {
        for last in end - count..end {
            if !insert(rng.index(last + 1)) {
                insert(last);
            }
        }
    };
    let words = end.div_ceil(64);
    if words > count.saturating_mul(2) {
        let mut taken = BTreeSet::new();
        draw_all(&mut |number| taken.insert(number));
        return taken.into_iter().collect();
    }
    let mut taken = vec![0_u64; words];
    draw_all(&mut |number| {
        let (word, bit) = (&mut taken[number / 64], 1 << (number % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    });
    let mut picked = Vec::with_capacity(count);
    for (at, mut word) in taken.into_iter().enumerate() {
        while word != 0 {
            picked.push(at * 64 + word.trailing_zeros() as usize);
            word &= word - 1;
        }
    }
    picked
}

/// How many elements are to be picked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Picks {
    /// This many distinct elements.
    Different(usize),
    /// This many elements, with repeats allowed.
    Any(usize),
}

/// The maximum number of picks with repeats, so that the reply fits in memory.
const ANY_MAX: u64 = 4 << 20;

impl Picks {
    /// Parses the count of SRANDMEMBER and similar commands. A negative count allows repeats.
    pub(crate) fn parse(arg: &[u8]) -> Result<Picks, Reply<'static>> {
        let number = negatable(arg)?;
        let count = number.unsigned_abs();
        if number >= 0 {
            return Ok(Picks::Different(
                usize::try_from(count).unwrap_or(usize::MAX),
            ));
        }
        if count > ANY_MAX {
            return Err(Reply::error(format_args!(
                "ERR value is out of range, at most {ANY_MAX} elements may be picked with repetition: ask several times"
            )));
        }
        Ok(Picks::Any(count as usize))
    }

    /// Parses a count that may be followed by `option`, such as `WITHVALUES`. Also returns whether the option is present.
    pub(crate) fn parse_with(
        args: &[&[u8]],
        option: &str,
    ) -> Result<(Picks, bool), Reply<'static>> {
        let number = integer(args[0])?;
        let in_pairs = match args {
            [_] => false,
            [_, word] if command_spec::argument::is(word, option) && number != i64::MIN => true,
            [_, _, ..] if number != i64::MIN => return Err(SYNTAX),
            _ => false,
        };
        if in_pairs && number.unsigned_abs() > i64::MAX as u64 / 2 {
            return Err(Reply::refusal("ERR value is out of range"));
        }
        Ok((Picks::parse(args[0])?, in_pairs))
    }

    /// How many elements are picked among `len`.
    pub(crate) fn count(self, len: usize) -> usize {
        match self {
            Picks::Different(count) => count.min(len),
            Picks::Any(count) => count,
        }
    }

    /// The indices of the elements picked among `len`.
    pub(crate) fn pick(self, len: usize, rng: &mut Rng) -> Vec<usize> {
        match self {
            Picks::Different(count) => different(rng, count, len),
            Picks::Any(count) => (0..count).map(|_| rng.index(len)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn picks_are_different_and_even() {
        let mut drawn = [0; 10];
        let mut rng = Rng::new(1);
        for _ in 0..10_000 {
            let picked = different(&mut rng, 3, 10);
            assert!(picked.is_sorted_by(|one, other| one < other) && picked.len() == 3);
            picked.into_iter().for_each(|number| drawn[number] += 1);
        }
        assert!(
            drawn.iter().all(|&count| (2800..3200).contains(&count)),
            "{drawn:?}"
        );
        assert_eq!(different(&mut rng, 12, 10), (0..10).collect::<Vec<_>>());
        assert!(different(&mut rng, 0, 10).is_empty());
    }

    #[test]
    fn few_and_many_picks_follow_the_same_draws() {
        for (count, end) in [(1, 2), (3, 1000), (8, 1000), (500, 1000), (127, 128)] {
            let (mut rng, mut taken) = (Rng::new(1), BTreeSet::new());
            for last in end - count..end {
                assert!(taken.insert(rng.index(last + 1)) || taken.insert(last));
            }
            assert_eq!(
                different(&mut Rng::new(1), count, end),
                Vec::from_iter(taken)
            );
        }
    }

    #[test]
    fn the_same_may_come_again_where_that_is_asked_for() {
        let mut rng = Rng::new(1);
        assert_eq!(
            Picks::parse(b"-40").map(|picks| picks.pick(3, &mut rng).len()),
            Ok(40)
        );
        assert_eq!(
            Picks::parse(b"40").map(|picks| picks.pick(3, &mut rng).len()),
            Ok(3)
        );
        assert!(Picks::parse(b"-9223372036854775808").is_err());
        assert!(Picks::parse(b"-4194305").is_err());
    }
}
