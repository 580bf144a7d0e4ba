//! Which shard owns each key.
//!
//! A key's owner follows from its slot and its family. The map has a *plane*, an owner for each slot, for each family that has
//! ever moved apart from other keys, and a default plane for the rest. A key uses the plane of its longest prefix. See ADR 40.
//!
//! Each slot of a plane has an epoch, the number of times that it has moved. Two maps merge slot by slot, and the higher epoch wins,
//! so knowledge about owners can arrive from any source in any order. A map that lacks a family's plane answers with the plane
//! that the family's keys use there, which is what was true before the two parted.
//!
//! [Dropping planes](SlotMap::pruned) begins a new *generation*, whose epochs count from 0. It replaces all maps of earlier ones.

mod plane;
mod reconcile;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, LazyLock};

use plane::Plane;
pub use reconcile::Reconciled;

use crate::slot::hash_tag;
use crate::{FAMILIES_MAX, KeyFilter, Prefix, ShardId, Slot, varint};

/// Consecutive slots, at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotRange {
    /// The lowest slot.
    pub first: Slot,
    /// The highest slot.
    pub last: Slot,
}

impl SlotRange {
    /// All slots.
    pub const ALL: SlotRange = SlotRange {
        first: Slot::new(0),
        last: Slot::new(END - 1),
    };

    /// The slots from `first` to `last`; `None` if there are none, or if `last` is no slot.
    pub fn new(first: u16, last: u16) -> Option<SlotRange> {
        (first <= last && last < END).then(|| SlotRange {
            first: Slot::new(first),
            last: Slot::new(last),
        })
    }

    /// The number of slots.
    pub fn count(self) -> usize {
        self.last.index() - self.first.index() + 1
    }

    /// Whether the slot is one of them.
    #[inline]
    pub fn contains(self, slot: Slot) -> bool {
        self.first <= slot && slot <= self.last
    }

    /// The slots that are in both ranges.
    pub fn intersection(self, other: SlotRange) -> Option<SlotRange> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(SlotRange { first, last })
    }

    /// The slot after the last one.
    pub fn next(self) -> Option<Slot> {
        (self.last < SlotRange::ALL.last).then(|| Slot::new(self.last.number() + 1))
    }

    /// The slots, ascending.
    pub fn slots(self) -> impl Iterator<Item = Slot> {
        (self.first.number()..=self.last.number()).map(Slot::new)
    }

    /// Appends the first and the last slot as varints.
    pub fn encode(self, out: &mut Vec<u8>) {
        varint::put(out, self.first.number().into());
        varint::put(out, self.last.number().into());
    }

    /// Takes one from the front.
    pub fn decode(bytes: &mut &[u8]) -> Option<SlotRange> {
        SlotRange::new(number(bytes)?, number(bytes)?)
    }
}

impl fmt::Display for SlotRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.first.number(), self.last.number()) {
            (first, last) if first == last => first.fmt(f),
            (first, last) => write!(f, "{first}-{last}"),
        }
    }
}

/// The number after the last slot.
const END: u16 = 16384;
const _: () = assert!(END as usize == Slot::COUNT);

/// The first number of an encoded map in which slots have moved, without and with families.
const MOVED: u16 = 1;
const WITH_FAMILIES: u16 = 3;
/// The same after planes were dropped.
const PRUNED: u16 = 5;

/// The owner of each key. Clones share their memory.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotMap(Arc<Planes>);

#[derive(PartialEq, Eq)]
struct Planes {
    shards: u32,
    /// The map's epoch when planes were last dropped.
    generation: u64,
    epoch: u64,
    default: Plane,
    /// Ascending by prefix.
    families: Vec<Family>,
    /// Whether one of them begins with that byte. Most keys need no search then.
    initials: [bool; 256],
}

#[derive(PartialEq, Eq)]
struct Family {
    prefix: Prefix,
    /// The position of the longest family that this one is a part of.
    parent: Option<usize>,
    plane: Plane,
}

/// The position of the longest family of a name.
#[inline]
fn family_of(families: &[Family], name: &[u8]) -> Option<usize> {
    // A prefix of the name is also a prefix of all that sorts between the two.
    let mut at = (families.partition_point(|it| *it.prefix <= *name)).checked_sub(1)?;
    while !name.starts_with(&families[at].prefix) {
        at = families[at].parent?;
    }
    Some(at)
}

impl Default for SlotMap {
    /// Shard 0 owns all slots.
    fn default() -> SlotMap {
        static WHOLE: LazyLock<SlotMap> = LazyLock::new(|| SlotMap::even(1));
        WHOLE.clone()
    }
}

impl SlotMap {
    /// The map of a new cluster: each shard owns one range, and no two ranges differ by more than one slot.
    ///
    /// # Panics
    /// If there are no shards, or more than slots.
    pub fn even(shards: u32) -> SlotMap {
        assert!((1..=END.into()).contains(&shards), "{shards} shards");
        SlotMap::of_planes(0, Plane::even(shards), [])
    }

    /// The prefixes must ascend.
    fn of_planes(
        generation: u64,
        default: Plane,
        planes: impl IntoIterator<Item = (Prefix, Plane)>,
    ) -> SlotMap {
        let (mut shards, mut epoch, mut families) = (default.shards, default.epoch, Vec::new());
        let mut initials = [false; 256];
        for (prefix, plane) in planes {
            (prefix.iter().take(1)).for_each(|byte| initials[usize::from(*byte)] = true);
            (shards, epoch) = (shards.max(plane.shards), epoch + plane.epoch);
            let parent = family_of(&families, &prefix);
            families.push(Family {
                prefix,
                parent,
                plane,
            });
        }
        SlotMap(Arc::new(Planes {
            shards,
            generation,
            epoch: generation.saturating_add(epoch),
            default,
            families,
            initials,
        }))
    }

    /// A map with this one's families and `more`, whose planes `change` makes from the present ones.
    fn changed(
        &self,
        more: impl Iterator<Item = Prefix>,
        change: impl Fn(&Prefix, &Plane) -> Plane,
    ) -> SlotMap {
        let all: BTreeSet<Prefix> = self.families().chain(more).collect();
        let planes = all.into_iter().filter(|prefix| !prefix.is_empty());
        SlotMap::of_planes(
            self.generation(),
            change(&Prefix::EMPTY, &self.0.default),
            planes.map(|prefix| (prefix, change(&prefix, self.plane(&prefix)))),
        )
    }

    #[inline]
    fn plane(&self, name: &[u8]) -> &Plane {
        let Planes {
            default,
            families,
            initials,
            ..
        } = &*self.0;
        let searched = name.first().filter(|byte| initials[usize::from(**byte)]);
        (searched.and_then(|_| family_of(families, name))).map_or(default, |at| &families[at].plane)
    }

    fn planes(&self) -> impl Iterator<Item = &Plane> {
        std::iter::once(&self.0.default).chain(self.0.families.iter().map(|it| &it.plane))
    }

    /// The prefixes that have a plane, ascending.
    pub fn families(&self) -> impl Iterator<Item = Prefix> {
        self.0.families.iter().map(|it| it.prefix)
    }

    /// The shard that owns the slot in the default plane.
    #[inline]
    pub fn owner(&self, slot: Slot) -> ShardId {
        self.0.default.owner(slot)
    }

    /// The shard that owns the key.
    #[inline]
    pub fn owner_of_key(&self, key: &[u8]) -> ShardId {
        let name = hash_tag(key);
        let plane = self.plane(name);
        (plane.sole_owner()).unwrap_or_else(|| plane.owner(Slot::of_name(name)))
    }

    /// The owner of the slot in each plane.
    pub fn owners_at(&self, slot: Slot) -> impl Iterator<Item = ShardId> {
        self.planes().map(move |plane| plane.owner(slot))
    }

    /// The shards that own anything.
    pub fn owners(&self) -> BTreeSet<ShardId> {
        let ranges = self.planes().flat_map(Plane::ranges);
        ranges.map(|(_, owner)| owner).collect()
    }

    /// The highest owner's number plus one. Lower shards may own nothing, and a cluster may have further ones that own nothing.
    #[inline]
    pub fn shards(&self) -> u32 {
        self.0.shards
    }

    /// The sum of the generation and all epochs: 0 until a slot has moved, and higher after each move.
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.0.epoch
    }

    /// Higher after each call of [`SlotMap::pruned`]; 0 before the first.
    pub fn generation(&self) -> u64 {
        self.0.generation
    }

    /// Whether the keys of that family would have the same owners without its plane.
    pub fn is_redundant(&self, family: &Prefix) -> bool {
        let parent = self.plane(&family[..family.len().saturating_sub(1)]);
        self.plane(family).ranges().eq(parent.ranges())
    }

    /// The next generation, without those of these families that are redundant. The map must be exact, and no move in progress.
    #[must_use]
    pub fn pruned(&self, families: &[Prefix]) -> SlotMap {
        let all = self.0.families.iter();
        let kept =
            all.filter(|it| !families.contains(&it.prefix) || !self.is_redundant(&it.prefix));
        let planes = kept.map(|it| (it.prefix, it.plane.without_epochs()));
        SlotMap::of_planes(self.epoch() + 1, self.0.default.without_epochs(), planes)
    }

    /// All ranges of the default plane with their owners, ascending. Neighbours have different owners.
    pub fn ranges(&self) -> impl Iterator<Item = (SlotRange, ShardId)> {
        self.0.default.ranges()
    }

    /// The same for the keys that have this prefix and no longer family.
    pub fn ranges_in<'m>(
        &'m self,
        family: &Prefix,
    ) -> impl Iterator<Item = (SlotRange, ShardId)> + use<'m> {
        self.plane(family).ranges()
    }

    /// The ranges of one shard in the default plane, ascending.
    pub fn ranges_of(&self, shard: ShardId) -> impl Iterator<Item = SlotRange> {
        self.0.default.ranges_of(shard)
    }

    /// The longest range around the slot in which no plane changes its owner.
    pub fn range_at(&self, slot: Slot) -> SlotRange {
        let ranges = self.planes().map(|plane| plane.range_at(slot));
        ranges.fold(SlotRange::ALL, |all, it| SlotRange {
            first: all.first.max(it.first),
            last: all.last.min(it.last),
        })
    }

    /// The first slots of `range` in which the shard owns any of these keys, in one of their planes.
    pub fn first_owned(
        &self,
        shard: ShardId,
        range: SlotRange,
        keys: &KeyFilter,
    ) -> Option<SlotRange> {
        let inner = self.0.families.iter().filter(|it| keys.covers(&it.prefix));
        let planes = std::iter::once(self.plane(&keys.prefix())).chain(inner.map(|it| &it.plane));
        let owned = planes.flat_map(|plane| plane.ranges_of(shard));
        owned.filter_map(|it| it.intersection(range)).min()
    }

    /// Whether the shard owns all of these keys in `range`.
    pub fn owns_all(&self, shard: ShardId, range: SlotRange, keys: &KeyFilter) -> bool {
        let mut families = self.families().chain([keys.prefix()]);
        families.all(|family| {
            let mut owned = self.plane(&family).ranges_of(shard);
            !keys.covers(&family) || owned.any(|it| it.intersection(range) == Some(range))
        })
    }

    /// Appends what one shard owns: its ranges of the default plane; then, for each family in which they differ from those of its
    /// parent, the number of slots, the prefix, and the ranges. Maps that agree about the shard give the same bytes.
    pub fn encode_share(&self, shard: ShardId, out: &mut Vec<u8>) {
        self.ranges_of(shard).for_each(|range| range.encode(out));
        for family in &self.0.families {
            let parent = (family.parent).map_or(&self.0.default, |at| &self.0.families[at].plane);
            if !family.plane.ranges_of(shard).eq(parent.ranges_of(shard)) {
                varint::put(out, END.into());
                varint::put_bytes(out, &family.prefix);
                (family.plane.ranges_of(shard)).for_each(|range| range.encode(out));
            }
        }
    }

    /// The map after all keys of these slots have moved to `shard`.
    #[must_use]
    pub fn with_owner(&self, range: SlotRange, shard: ShardId) -> SlotMap {
        self.with_owner_of(range, &KeyFilter::ALL, shard)
    }

    /// The map after some keys of these slots have moved to `shard`, which raises the epoch of each by one. The prefixes that the
    /// filter names get planes.
    #[must_use]
    pub fn with_owner_of(&self, range: SlotRange, keys: &KeyFilter, shard: ShardId) -> SlotMap {
        self.changed(keys.prefixes(), |family, plane| match keys.covers(family) {
            true => plane.with_owner(range, shard),
            false => plane.clone(),
        })
    }

    /// As [`SlotMap::merged`], but only for these keys in the slots of `range`.
    #[must_use]
    pub fn merged_within(&self, range: SlotRange, keys: &KeyFilter, other: &SlotMap) -> SlotMap {
        let more = other.families().chain(keys.prefixes());
        self.changed(more, |family, plane| match keys.covers(family) {
            true => plane.merged_within(range, other.plane(family)),
            false => plane.clone(),
        })
    }

    /// For each family and slot the owner with the higher epoch; this map's if they are equal.
    #[must_use]
    pub fn merged(&self, other: &SlotMap) -> SlotMap {
        if self.generation() != other.generation() {
            return std::cmp::max_by_key(self, other, |map| map.generation()).clone();
        }
        self.changed(other.families(), |family, plane| {
            plane.merged(other.plane(family))
        })
    }

    /// Appends varints: twice the number of shards for an [even](SlotMap::even) map; otherwise 1, and for each run of slots
    /// with the same owner and epoch its length, owner and epoch. With families (format 3): 3, the runs of the default plane, the
    /// number of families, and for each its prefix behind its length, and its runs. With a generation (format 4): 5, that, and the same.
    pub fn encode(&self, out: &mut Vec<u8>) {
        // Only `even` makes maps in which nothing has moved.
        if self.epoch() == 0 {
            return varint::put(out, 2 * u64::from(self.shards()));
        }
        let families = &self.0.families;
        let form = if self.generation() > 0 {
            PRUNED
        } else if families.is_empty() {
            MOVED
        } else {
            WITH_FAMILIES
        };
        varint::put(out, form.into());
        if form == PRUNED {
            varint::put(out, self.generation());
        }
        self.0.default.encode(out);
        if form != MOVED {
            varint::put(out, families.len() as u64);
        }
        for family in families {
            varint::put_bytes(out, &family.prefix);
            family.plane.encode(out);
        }
    }

    /// Takes one from the front.
    pub fn decode(bytes: &mut &[u8]) -> Option<SlotMap> {
        let form: u16 = number(bytes)?;
        if ![MOVED, WITH_FAMILIES, PRUNED].contains(&form) {
            let is_valid = form.is_multiple_of(2) && (1..=END).contains(&(form / 2));
            return is_valid.then(|| SlotMap::even((form / 2).into()));
        }
        let generation = match form {
            PRUNED => number(bytes).filter(|it| *it > 0)?,
            _ => 0,
        };
        let default = Plane::decode(bytes)?;
        let count = match form {
            MOVED => 0,
            PRUNED => number(bytes).filter(|count| *count <= FAMILIES_MAX)?,
            _ => number(bytes).filter(|count| (1..=FAMILIES_MAX).contains(count))?,
        };
        let (mut planes, mut last) = (Vec::new(), Prefix::EMPTY);
        for _ in 0..count {
            last = Prefix::take(bytes).filter(|prefix| *prefix > last)?;
            planes.push((last, Plane::decode(bytes)?));
        }
        Some(SlotMap::of_planes(generation, default, planes)).filter(|map| map.epoch() > 0)
    }
}

impl fmt::Debug for SlotMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}:", self.epoch())?;
        for family in std::iter::once(Prefix::EMPTY).chain(self.families()) {
            if !family.is_empty() {
                write!(f, "; {family:?}")?;
            }
            (self.ranges_in(&family))
                .try_for_each(|(range, owner)| write!(f, " {range}={}", owner.0))?;
        }
        Ok(())
    }
}

fn number<N: TryFrom<u64>>(bytes: &mut &[u8]) -> Option<N> {
    varint::take(bytes).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    fn through_bytes(map: &SlotMap) -> SlotMap {
        let mut bytes = Vec::new();
        map.encode(&mut bytes);
        assert!((0..bytes.len()).all(|len| SlotMap::decode(&mut &bytes[..len]).is_none()));
        SlotMap::decode(&mut &bytes[..]).unwrap()
    }

    #[test]
    fn a_pruned_map_has_the_same_owners_and_replaces_earlier_ones() {
        let [back, away] = [&b"a"[..], b"ab"].map(Prefix::start_of);
        let moved = |map: &SlotMap, family, shard| {
            map.with_owner_of(
                SlotRange::ALL,
                &KeyFilter::new(family, [back, away]),
                ShardId(shard),
            )
        };
        let stale = moved(&moved(&SlotMap::even(1), back, 1), away, 2);
        let exact = moved(&stale, back, 0);
        let pruned = exact.pruned(&[back, away]);
        assert!(pruned.families().eq([away]) && pruned.epoch() > exact.epoch());
        assert_eq!([b"a1", b"ab"].map(|key| pruned.owner_of_key(key).0), [0, 2]);
        for map in [
            moved(&pruned, back, 3),
            moved(&pruned, away, 0).pruned(&[back, away]),
        ] {
            assert!(
                stale.merged(&map) == map
                    && map.merged(&stale) == map
                    && pruned.merged(&map) == map
            );
            let mut bytes = Vec::new();
            map.encode(&mut bytes);
            assert_eq!(SlotMap::decode(&mut &bytes[..]), Some(map));
        }
    }

    #[test]
    fn an_even_map_has_the_ranges_of_format_1() {
        for shards in [1, 2, 3, 7, 1000, 16384] {
            let map = SlotMap::even(shards);
            let mut slots = SlotRange::ALL.slots();
            assert!(slots.all(|slot| map.owner(slot) == slot.shard(shards)));
            assert_eq!((map.shards(), map.epoch()), (shards, 0));
            assert_eq!(through_bytes(&map), map);
        }
    }

    #[test]
    fn random_moves_agree_with_a_table_and_merge_in_any_order() {
        let mut rng = Rng::new(7);
        let mut draw = |below: u16| u16::try_from(rng.below(below.into())).unwrap();
        let mut maps = vec![SlotMap::even(3)];
        let mut table: Vec<ShardId> = SlotRange::ALL.slots().map(|slot| slot.shard(3)).collect();
        for _ in 0..40 {
            let (first, to) = (draw(END), ShardId(draw(6).into()));
            let longest = [1, 70, 9000][usize::from(draw(3))];
            let range = SlotRange::new(first, (first + draw(longest)).min(END - 1)).unwrap();
            let before = &maps[maps.len() - 1];
            let map = before.with_owner(range, to);
            table[range.first.index()..=range.last.index()].fill(to);
            let owners = map
                .ranges()
                .flat_map(|(range, owner)| range.slots().map(move |_| owner));
            assert!(owners.eq(table.iter().copied()));
            let mut slots = SlotRange::ALL.slots();
            assert!(slots.all(|slot| map.owner(slot) == table[slot.index()]));
            for (range, _) in map.ranges() {
                assert_eq!(
                    [range.first, range.last].map(|slot| map.range_at(slot)),
                    [range; 2]
                );
            }
            assert_eq!(map.epoch(), before.epoch() + range.count() as u64);
            assert_eq!(through_bytes(&map), map);
            let older = &maps[usize::from(draw(u16::try_from(maps.len()).unwrap()))];
            assert_eq!(
                [older.merged(&map), map.merged(older)],
                [map.clone(), map.clone()]
            );
            let partly = older.merged_within(range, &KeyFilter::ALL, &map);
            assert!(SlotRange::ALL.slots().all(|slot| {
                partly.owner(slot)
                    == if range.contains(slot) {
                        to
                    } else {
                        older.owner(slot)
                    }
            }));
            maps.push(map);
        }
    }

    #[test]
    fn families_move_apart_and_their_maps_merge_in_any_order() {
        let names = ["", "a", "ab", "abc", "ad", "b"];
        let keys: Vec<String> = (0..600)
            .map(|n| match n % 7 {
                6 => format!("b{{ab{n}}}"),
                at => format!("{}{n}", names[at]),
            })
            .collect();
        let (mut rng, mut maps) = (Rng::new(3), vec![SlotMap::even(2)]);
        let mut table: Vec<_> = keys
            .iter()
            .map(|key| maps[0].owner_of_key(key.as_bytes()))
            .collect();
        for _ in 0..60 {
            let before = &maps[maps.len() - 1];
            let [family, new] = [(); 2].map(|()| Prefix::new(rng.pick(&names).as_bytes()).unwrap());
            let filter = KeyFilter::new(family, before.families().chain([new]));
            let first = u16::try_from(rng.below(12_000)).unwrap();
            let range = SlotRange::new(first, first + 4000).unwrap();
            let to = ShardId(u32::try_from(rng.below(4)).unwrap());
            let map = before.with_owner_of(range, &filter, to);
            for (key, owner) in keys.iter().map(String::as_bytes).zip(&mut table) {
                if filter.contains(key) && range.contains(Slot::of_key(key)) {
                    *owner = to;
                }
                assert_eq!(map.owner_of_key(key), *owner);
            }
            assert!(map.epoch() > before.epoch() && map.owns_all(to, range, &filter));
            assert_eq!(through_bytes(&map), map);
            let older = rng.pick(&maps);
            assert_eq!(
                [older.merged(&map), map.merged(older)],
                [map.clone(), map.clone()]
            );
            assert!(
                older
                    .merged_within(range, &filter, &map)
                    .owns_all(to, range, &filter)
            );
            maps.push(map);
        }
    }

    #[test]
    fn a_share_does_not_depend_on_the_families_that_a_map_knows() {
        let share = |map: &SlotMap, shard| {
            let mut bytes = Vec::new();
            map.encode_share(ShardId(shard), &mut bytes);
            bytes
        };
        let (even, family) = (SlotMap::even(3), Prefix::new(b"a").unwrap());
        let range = even.range_at(Slot::new(0));
        let moved = even.with_owner_of(range, &KeyFilter::new(family, []), ShardId(1));
        let is_same = [0, 1, 2].map(|shard| share(&even, shard) == share(&moved, shard));
        assert_eq!(is_same, [false, false, true]);
    }

    #[test]
    fn a_shard_without_slots_at_the_end_does_not_count() {
        let split = SlotMap::even(2);
        let merged = split.with_owner(split.range_at(SlotRange::ALL.last), ShardId(0));
        assert_eq!(
            (merged.shards(), merged.ranges_of(ShardId(1)).count()),
            (1, 0)
        );
    }
}
