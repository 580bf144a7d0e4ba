//! Finds the shards of the keys of a call.

use base::{ShardId, SlotMap};

use crate::spec::Spec;

/// The part of a multi-key call that goes to one shard.
#[derive(Debug, PartialEq)]
pub struct Part<'a> {
    /// The shard that owns the part's keys.
    pub shard: ShardId,
    /// The call, restricted to that shard's keys.
    pub args: Vec<&'a [u8]>,
    /// The positions of the part's keys among the keys of the whole call, for [`InOrder`](crate::split::Gather::InOrder).
    pub places: Vec<u32>,
}

/// The shard that owns all keys of a call, if there is one; shard 0 for a call without keys.
#[inline]
pub fn only_owner(spec: &Spec, args: &[&[u8]], slots: &SlotMap) -> Option<ShardId> {
    let mut owners = spec
        .key_positions(args)
        .map(|at| slots.owner_of_key(args[at]));
    let first = owners.next().unwrap_or(ShardId(0));
    owners.all(|owner| owner == first).then_some(first)
}

/// Whether every key that a SORT pattern expands to has the same hash tag, regardless of what replaces the `*`.
pub fn has_fixed_tag(pattern: &[u8]) -> bool {
    let before = pattern.iter().take_while(|byte| **byte != b'*');
    let mut tag = before.skip_while(|byte| **byte != b'{').skip(1);
    tag.position(|byte| *byte == b'}')
        .is_some_and(|len| len > 0)
}

/// Splits a call whose arguments come in groups of `step`, each starting with a key.
pub fn by_key<'a>(args: &[&'a [u8]], step: usize, slots: &SlotMap) -> Vec<Part<'a>> {
    // Sorting groups the keys by shard, which avoids a search per key when there are many shards.
    let mut keys: Vec<(ShardId, u32)> = args[1..]
        .iter()
        .step_by(step)
        .zip(0..)
        .map(|(key, position)| (slots.owner_of_key(key), position))
        .collect();
    keys.sort_unstable();
    keys.chunk_by(|(one, _), (other, _)| one == other)
        .map(|keys| {
            let key =
                |&(_, position): &(ShardId, u32)| &args[1 + position as usize * step..][..step];
            let mut own = Vec::with_capacity(1 + step * keys.len());
            own.push(args[0]);
            keys.iter().for_each(|it| own.extend_from_slice(key(it)));
            Part {
                shard: keys[0].0,
                args: own,
                places: keys.iter().map(|&(_, position)| position).collect(),
            }
        })
        .collect()
}
