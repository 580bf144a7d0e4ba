//! How the map stands in bytes.

use std::collections::BTreeMap;

use base::field::{DecodeError, Fields, put_list, put_record};
use base::layout::{Appended, Decoded, Layout, List, OrZero, Plain, Record, Versioned, require};
use base::{Feature, ReplicaId, ShardId, SlotMap, layout, tagged};

use crate::settings::Settings;
use crate::{ClusterKey, ClusterMap, NodeEntry, NodeState, Placement, Resizing, SHARDS_MAX};

impl Versioned for ClusterMap {
    const VERSION: (u16, u16) = (1, 1);
    const WHAT: &str = "cluster map";
}

/// The fields of a map that do not depend on others. Version 1.0 ends before `founded_at`.
struct Head;

layout!(ClusterMap as Head {
    cluster, epoch, shards, replicas, hash_seed, next_replica, formats,
    nodes: Unique<Record>,
    removed: Unique,
    placements: ByShard,
    settings: Record,
    founded_at: Appended<OrZero>;
    slots = SlotMap::even(1), resizing = Box::default(), first_format = 0, key = None
},
    where "number of shards": |map| (1..=SHARDS_MAX).contains(&map.shards) && map.placements.len() == map.shards as usize,
    where "number of replicas": |map| map.replicas > 0,
    where "next replica id": |map| map.next_replica > 0,
    where "replica id": |map| map.placements.values().flat_map(BTreeMap::keys).all(|it| it.0 < map.next_replica)
);

// Format 1 nodes leave the zone out.
layout!(NodeEntry { incarnation, mark, name, address, redis, version, formats, state, zone: Appended<OrZero> });
tagged!(NodeState, "node state", { 1 => Member, 2 => Draining, 3 => Leaving });
layout!(Placement { node, role });
layout!(ClusterKey { bytes: [Plain; 16] });

/// The head, then a record that is empty before the first resize: a record of the slot map, and the state of resizes. Then the format
/// at the bootstrap, the recoveries and the key, if the cluster's format has them.
impl Layout<'_, ClusterMap> for Plain {
    fn put(map: &ClusterMap, out: &mut Vec<u8>) {
        Head::put(map, out);
        put_record(out, |out| {
            if map.resizing.version > 0 {
                put_record(out, |out| map.slots.encode(out));
                Plain::put(&*map.resizing, out);
            }
        });
        if map.format().has(Feature::FirstFormat) {
            Plain::put(&map.first_format, out);
        }
        if map.format().has(Feature::Reconciliation) {
            <Appended<Record>>::put(&map.resizing.recovery, out);
        }
        if map.format().has(Feature::AuthenticatedJoins) {
            <Appended<OrZero>>::put(&map.key, out);
        }
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<ClusterMap> {
        let mut map = Head::read(fields, name)?;
        map.slots = SlotMap::even(map.shards);
        let mut resizes = Fields(<Appended>::read(fields, "resizes")?);
        if !resizes.rest().is_empty() {
            map.slots = SlotMap::decode(&mut resizes.read("slot map")?)
                .filter(|slots| slots.shards() <= map.shards)
                .ok_or(DecodeError::Value("slot map"))?;
            let resizing: Resizing = resizes.read("resizes")?;
            *map.resizing = require(resizing, |it| it.version > 0, "version of the resize")?;
        }
        if map.format().has(Feature::FirstFormat) {
            map.first_format = <Appended>::read(fields, "format at the bootstrap")?;
        }
        if map.format().has(Feature::Reconciliation) {
            map.resizing.recovery = <Appended<Record>>::read(fields, "recoveries")?;
        }
        if map.format().has(Feature::AuthenticatedJoins) {
            map.key = <Appended<OrZero>>::read(fields, "key")?;
        }
        Ok(map)
    }
}

/// The version, then the bytes.
impl Layout<'_, Settings> for Plain {
    fn put(settings: &Settings, out: &mut Vec<u8>) {
        Plain::put(&settings.version, out);
        out.extend_from_slice(settings.bytes());
    }

    fn read(fields: &mut Fields<'_>, _: &'static str) -> Decoded<Settings> {
        let version = fields.read("version of the settings")?;
        Ok(Settings::encoded(version, fields.rest().to_vec()))
    }
}

/// A [`List`] in which no key is repeated.
struct Unique<L = Plain>(List<L>);

impl<'a, K, V, L> Layout<'a, BTreeMap<K, V>> for Unique<L>
where
    List<L>: Layout<'a, BTreeMap<K, V>>,
{
    fn put(map: &BTreeMap<K, V>, out: &mut Vec<u8>) {
        List::<L>::put(map, out);
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<BTreeMap<K, V>> {
        let count: u32 = Plain::decode(fields.rest(), name)?;
        let map = List::<L>::read(fields, name)?;
        require(map, |map| map.len() == count as usize, name)
    }
}

/// A list with the placements of each shard, from shard 0 on.
struct ByShard;

type Placements = BTreeMap<ShardId, BTreeMap<ReplicaId, Placement>>;

impl Layout<'_, Placements> for ByShard {
    fn put(all: &Placements, out: &mut Vec<u8>) {
        put_list(out, all.values(), |out, placed| <Unique>::put(placed, out));
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Placements> {
        let all: Vec<_> = <List<Unique>>::read(fields, name)?;
        Ok((0..).map(ShardId).zip(all).collect())
    }
}
