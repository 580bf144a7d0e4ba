//! Database numbers, sets of them, and values by database.
//!
//! Formats 1 and 2 have 16 databases. Every encoding here keeps their bytes unless a higher one is in use.

use std::fmt;
use std::ops::{BitAnd, BitOr, Index, IndexMut};

use crate::field::{DecodeError, Fields};
use crate::layout::{Decoded, Layout, Plain};

/// The number of a database. Storage takes any; commands check that the cluster has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Db(u8);

impl Db {
    /// The number of databases that every cluster has.
    pub const COUNT_MIN: usize = 16;
    /// The most databases that a cluster can have.
    pub const COUNT_MAX: usize = 256;

    /// The database of that number.
    pub const fn new(number: u8) -> Db {
        Db(number)
    }

    /// The database of that number, if it is among the first `count`.
    pub fn among(count: usize, number: impl TryInto<u8>) -> Option<Db> {
        let number = number.try_into().ok()?;
        (usize::from(number) < count).then_some(Db(number))
    }

    /// The first `count` databases.
    pub fn first(count: usize) -> impl Iterator<Item = Db> {
        (0..count.min(Db::COUNT_MAX)).map(|number| Db(number as u8))
    }

    /// The databases that every cluster has.
    pub fn standard() -> impl Iterator<Item = Db> {
        Db::first(Db::COUNT_MIN)
    }

    /// Whether it is beyond the [standard](Db::standard) ones.
    pub const fn is_extra(self) -> bool {
        self.0 as usize >= Db::COUNT_MIN
    }

    /// The number.
    pub const fn number(self) -> u8 {
        self.0
    }
}

/// A set of databases. It is displayed as a hexadecimal bitmask of at least four digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DbSet([u128; 2]);

impl DbSet {
    /// Every database.
    pub const ALL: DbSet = DbSet([u128::MAX; 2]);

    /// The standard databases whose bits are set.
    pub const fn of_standard_bits(bits: u16) -> DbSet {
        DbSet([bits as u128, 0])
    }

    /// A bit for each of its standard databases.
    pub const fn standard_bits(self) -> u16 {
        self.0[0] as u16
    }

    /// Whether it has a database beyond the standard ones.
    pub fn has_extra(self) -> bool {
        self != DbSet::of_standard_bits(self.standard_bits())
    }

    /// Reads its displayed form.
    pub fn parse(hex: &[u8]) -> Option<DbSet> {
        let (high, low) = hex.split_at(hex.len().saturating_sub(32));
        let half = |digits| u128::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let high = if high.is_empty() { 0 } else { half(high)? };
        Some(DbSet([half(low)?, high]))
    }

    /// Whether it has no database.
    pub fn is_empty(self) -> bool {
        self == DbSet::default()
    }

    /// Whether it has that database.
    pub fn contains(self, db: Db) -> bool {
        self.0[usize::from(db.0 / 128)] >> (db.0 % 128) & 1 == 1
    }

    /// Adds a database.
    pub fn insert(&mut self, db: Db) {
        self.0[usize::from(db.0 / 128)] |= 1 << (db.0 % 128);
    }

    /// Removes a database.
    pub fn remove(&mut self, db: Db) {
        self.0[usize::from(db.0 / 128)] &= !(1 << (db.0 % 128));
    }

    /// Its lowest database.
    pub fn first(self) -> Option<Db> {
        match self.0 {
            [0, 0] => None,
            [0, high] => Some(Db(128 + high.trailing_zeros() as u8)),
            [low, _] => Some(Db(low.trailing_zeros() as u8)),
        }
    }

    /// Its databases in ascending order.
    pub fn iter(mut self) -> impl Iterator<Item = Db> {
        std::iter::from_fn(move || self.first().inspect(|db| self.remove(*db)))
    }
}

impl Extend<Db> for DbSet {
    fn extend<I: IntoIterator<Item = Db>>(&mut self, dbs: I) {
        dbs.into_iter().for_each(|db| self.insert(db));
    }
}

impl FromIterator<Db> for DbSet {
    fn from_iter<I: IntoIterator<Item = Db>>(dbs: I) -> DbSet {
        let mut set = DbSet::default();
        set.extend(dbs);
        set
    }
}

impl BitOr for DbSet {
    type Output = DbSet;

    fn bitor(self, other: DbSet) -> DbSet {
        DbSet([self.0[0] | other.0[0], self.0[1] | other.0[1]])
    }
}

impl BitAnd for DbSet {
    type Output = DbSet;

    fn bitand(self, other: DbSet) -> DbSet {
        DbSet([self.0[0] & other.0[0], self.0[1] & other.0[1]])
    }
}

impl fmt::Display for DbSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [low, 0] => write!(f, "{low:04x}"),
            [low, high] => write!(f, "{high:x}{low:032x}"),
        }
    }
}

/// A value for each database, which is the default until it is written. Only written ones are stored and visited.
///
/// Replicas may differ in which default values they store, so no result may depend on that.
#[derive(Clone, Debug, Default)]
pub struct PerDb<T> {
    /// In ascending order.
    stored: Vec<(Db, T)>,
    default: T,
}

impl<T: Default> PerDb<T> {
    /// The stored values, in the order of their databases.
    pub fn iter(&self) -> impl Iterator<Item = (Db, &T)> {
        self.stored.iter().map(|(db, value)| (*db, value))
    }

    /// The same without the databases.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, value)| value)
    }

    /// The same without the values.
    pub fn dbs(&self) -> impl Iterator<Item = Db> {
        self.iter().map(|(db, _)| db)
    }

    /// Resets a value to the default, and returns it.
    pub fn take(&mut self, db: Db) -> T {
        (self.search(db)).map_or_else(|_| T::default(), |at| self.stored.remove(at).1)
    }

    /// Exchanges two values.
    pub fn swap(&mut self, one: Db, other: Db) {
        if one != other {
            (self[one], self[other]) = (self.take(other), self.take(one));
        }
    }

    /// The fast path: most clusters use one database.
    #[inline(always)]
    fn is_first(&self, db: Db) -> bool {
        self.stored.first().is_some_and(|(first, _)| *first == db)
    }

    #[inline(never)]
    fn search(&self, db: Db) -> Result<usize, usize> {
        self.stored.binary_search_by_key(&db, |(db, _)| *db)
    }

    #[cold]
    fn insert(&mut self, at: usize, db: Db) -> usize {
        self.stored.insert(at, (db, T::default()));
        at
    }
}

impl<T: Default> Index<Db> for PerDb<T> {
    type Output = T;

    #[inline(always)]
    fn index(&self, db: Db) -> &T {
        if self.is_first(db) {
            return &self.stored[0].1;
        }
        (self.search(db)).map_or(&self.default, |at| &self.stored[at].1)
    }
}

impl<T: Default> IndexMut<Db> for PerDb<T> {
    #[inline(always)]
    fn index_mut(&mut self, db: Db) -> &mut T {
        if self.is_first(db) {
            return &mut self.stored[0].1;
        }
        let at = self.search(db).unwrap_or_else(|at| self.insert(at, db));
        &mut self.stored[at].1
    }
}

impl<T: Default + PartialEq> FromIterator<(Db, T)> for PerDb<T> {
    fn from_iter<I: IntoIterator<Item = (Db, T)>>(values: I) -> PerDb<T> {
        let mut all = PerDb::default();
        for (db, value) in values {
            if value != all[db] {
                all[db] = value;
            }
        }
        all
    }
}

impl<T: Default + PartialEq> PartialEq for PerDb<T> {
    fn eq(&self, other: &PerDb<T>) -> bool {
        self.dbs()
            .chain(other.dbs())
            .all(|db| self[db] == other[db])
    }
}

impl<T: Default + Eq> Eq for PerDb<T> {}

/// No counter reaches it.
const EXTRA: u64 = u64::MAX;

impl PerDb<u64> {
    /// The counters of the extra databases that are not 0.
    pub fn extra(&self) -> impl Iterator<Item = (Db, u64)> {
        let all = self.iter().map(|(db, counter)| (db, *counter));
        all.filter(|(db, counter)| db.is_extra() && *counter > 0)
    }

    /// The numbers that encode it: `u64::MAX`, database and counter for each [extra](PerDb::extra) one, then the 16 standard counters.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        let extra = self.extra().flat_map(|(db, it)| [EXTRA, db.0.into(), it]);
        extra.chain(Db::standard().map(|db| self[db]))
    }

    /// Reads [`PerDb::numbers`].
    pub fn from_numbers(mut next: impl FnMut() -> Option<u64>) -> Option<PerDb<u64>> {
        let mut standard = Db::standard().peekable();
        let mut counters = PerDb::default();
        while standard.peek().is_some() {
            let (db, counter) = match next()? {
                EXTRA => (
                    Db::among(Db::COUNT_MAX, next()?).filter(|db| db.is_extra())?,
                    next()?,
                ),
                counter => (standard.next()?, counter),
            };
            if counter > 0 {
                counters[db] = counter;
            }
        }
        Some(counters)
    }
}

impl Layout<'_, PerDb<u64>> for Plain {
    fn put(counters: &PerDb<u64>, out: &mut Vec<u8>) {
        out.extend(counters.numbers().flat_map(u64::to_le_bytes));
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<PerDb<u64>> {
        PerDb::from_numbers(|| fields.read(name).ok()).ok_or(DecodeError::Value(name))
    }
}

/// The combined effect of the swaps of databases since some moment.
#[derive(Debug, Default)]
pub struct Swaps(PerDb<Option<Db>>);

impl Swaps {
    /// Records a swap.
    pub fn swap(&mut self, one: Db, other: Db) {
        (self.0[one], self.0[other]) = (Some(self.origin(other)), Some(self.origin(one)));
    }

    /// The number that the content of a database had at first.
    pub fn origin(&self, db: Db) -> Db {
        self.0[db].unwrap_or(db)
    }

    /// The inverse of [`Swaps::origin`].
    pub fn current(&self, origin: Db) -> Db {
        let found = self.0.iter().find(|(_, it)| **it == Some(origin));
        found.map_or(origin, |(db, _)| db)
    }

    /// The databases that have taken part in a swap.
    pub fn dbs(&self) -> DbSet {
        self.0.dbs().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_end_before_the_count() {
        assert_eq!(Db::among(16, 15), Some(Db(15)));
        assert_eq!(Db::among(256, 255), Some(Db(255)));
        for (count, number) in [(16, 16), (16, -1), (256, 256)] {
            assert_eq!(Db::among(count, number), None);
        }
    }

    #[test]
    fn sets_read_back() {
        let wide = format!("8{0}18{0}1", "0".repeat(30));
        for (numbers, hex) in [
            (&[0, 3][..], "0009"),
            (&[16], "10000"),
            (&[0, 127, 128, 255], &wide),
        ] {
            let set: DbSet = numbers.iter().copied().map(Db).collect();
            assert_eq!(Vec::from_iter(set.iter().map(Db::number)), numbers);
            assert_eq!(set.to_string(), hex);
            assert_eq!(DbSet::parse(hex.as_bytes()), Some(set));
            assert_eq!(set.has_extra(), hex.len() > 4);
        }
        assert_eq!(DbSet::parse(&[b'1'; 65]), None);
    }

    #[test]
    fn only_extra_databases_in_use_extend_the_encoding() {
        let mut counters = PerDb::default();
        (counters[Db(200)], counters[Db(15)]) = (0, 7);
        let standard = [&[0; 15][..], &[7]].concat();
        assert_eq!(Vec::from_iter(counters.numbers()), standard);
        counters[Db(62)] = 9;
        let extended = [&[u64::MAX, 62, 9], &standard[..]].concat();
        assert_eq!(Vec::from_iter(counters.numbers()), extended);
        let mut numbers = extended.into_iter();
        assert_eq!(PerDb::from_numbers(|| numbers.next()), Some(counters));
    }
}
