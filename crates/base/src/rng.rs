//! The seeded random number generator.
//!
//! Its sequence is part of the log format: replicas draw from the seed of an entry for SPOP and eviction.

use std::time::Duration;

/// SplitMix64 (Steele, Lea, Flood: Fast Splittable Pseudorandom Number Generators, 2014). Not for secrets.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// The sequence that the seed begins.
    pub fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    /// A sequence of its own for each label, so that one more draw here changes nothing there.
    pub fn of(seed: u64, label: u64) -> Rng {
        let mut rng = Rng(seed ^ label.wrapping_mul(0xd134_2543_de82_ef95));
        Rng(rng.draw())
    }

    /// The seed of the rest of its sequence.
    pub fn state(&self) -> u64 {
        self.0
    }

    /// The next number.
    #[inline]
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number below `bound`, which is not 0.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.draw()) * u128::from(bound)) >> 64) as u64
    }

    /// An index into `len` elements.
    ///
    /// # Panics
    /// If `len` is 0.
    #[inline]
    pub fn index(&mut self, len: usize) -> usize {
        assert!(len > 0, "there is something to pick");
        self.below(len as u64) as usize
    }

    /// The next number other than 0.
    pub fn id(&mut self) -> u64 {
        loop {
            if let id @ 1.. = self.draw() {
                return id;
            }
        }
    }

    /// True that often in a thousand draws.
    pub fn per_mille(&mut self, odds: u32) -> bool {
        self.below(1000) < u64::from(odds)
    }

    /// A time from `least` to `most`.
    pub fn between(&mut self, least: Duration, most: Duration) -> Duration {
        let spread = most.saturating_sub(least).as_nanos() as u64;
        least + Duration::from_nanos(self.below(spread + 1))
    }

    /// Milliseconds from `least` to `most`.
    pub fn millis(&mut self, least: u64, most: u64) -> Duration {
        self.between(Duration::from_millis(least), Duration::from_millis(most))
    }

    /// One of them, which are not none.
    pub fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.index(all.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sequence_is_that_of_format_1() {
        let mut rng = Rng::new(7);
        let drawn = [
            rng.draw(),
            rng.id(),
            rng.index(1000) as u64,
            Rng::of(7, 3).draw(),
            rng.millis(3, 5).as_nanos() as u64,
        ];
        assert_eq!(
            drawn,
            [
                7191089600892374487,
                309689372594955804,
                900,
                6422331024597837901,
                4165861
            ]
        );
    }

    #[test]
    fn draws_repeat_for_a_seed_and_stay_within_bounds() {
        let draws = |seed| {
            let mut rng = Rng::new(seed);
            (0..100).map(|_| rng.below(10)).collect::<Vec<_>>()
        };
        assert_eq!(draws(1), draws(1));
        assert_ne!(draws(1), draws(2));
        for drawn in 0..10 {
            assert!(draws(1).contains(&drawn), "{drawn} never comes");
        }
        let (least, most) = (Duration::from_millis(3), Duration::from_millis(5));
        let mut rng = Rng::of(1, 2);
        for _ in 0..100 {
            assert!((least..=most).contains(&rng.between(least, most)));
        }
    }
}
