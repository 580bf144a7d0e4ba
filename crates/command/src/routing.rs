//! Finds the shards of the keys of a call.

use base::{ShardId, SlotMap};

use crate::spec::Spec;

/// What one of several shards gets.
#[derive(Debug, PartialEq)]
pub struct Part<'a> {
    /// Which shard.
    pub shard: ShardId,
    /// The call.
    pub args: Vec<&'a [u8]>,
    /// The places of its keys among those of the whole call, for [`InOrder`](crate::split::Gather::InOrder).
    pub places: Vec<u32>,
}

/// The shard of all keys that a call names; shard 0 if it names none.
#[inline]
pub fn only_owner(spec: &Spec, args: &[&[u8]], slots: &SlotMap) -> Option<ShardId> {
    let mut owners = spec
        .key_positions(args)
        .map(|at| slots.owner_of_key(args[at]));
    let first = owners.next().unwrap_or(ShardId(0));
    owners.all(|owner| owner == first).then_some(first)
}

/// Whether all keys that a pattern leads to have its hash tag, whatever takes the place of the `*`.
pub fn has_fixed_tag(pattern: &[u8]) -> bool {
    let before = pattern.iter().take_while(|byte| **byte != b'*');
    let mut tag = before.skip_while(|byte| **byte != b'{').skip(1);
    tag.position(|byte| *byte == b'}')
        .is_some_and(|len| len > 0)
}

/// Splits a call whose arguments come in groups of `step`, each starting with a key.
pub fn by_key<'a>(args: &[&'a [u8]], step: usize, slots: &SlotMap) -> Vec<Part<'a>> {
    // Sorted, so that no search for a shard's part is needed, however many there are.
    let mut keys: Vec<(ShardId, u32)> = args[1..]
        .iter()
        .step_by(step)
        .zip(0..)
        .map(|(key, place)| (slots.owner_of_key(key), place))
        .collect();
    keys.sort_unstable();
    keys.chunk_by(|(one, _), (other, _)| one == other)
        .map(|keys| {
            let key = |&(_, place): &(ShardId, u32)| &args[1 + place as usize * step..][..step];
            let mut own = Vec::with_capacity(1 + step * keys.len());
            own.push(args[0]);
            keys.iter().for_each(|it| own.extend_from_slice(key(it)));
            Part {
                shard: keys[0].0,
                args: own,
                places: keys.iter().map(|&(_, place)| place).collect(),
            }
        })
        .collect()
}
