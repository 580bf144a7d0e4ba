//! Channels and patterns, and their subscribers on this node.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::Kind;
use crate::clients::Client;

/// The subscribers of one channel or pattern by client id, each with the sequence number of its subscription.
type Listeners = BTreeMap<u64, (u64, Arc<Client>)>;

/// A channel or a pattern.
pub(super) type Name = Arc<[u8]>;

/// The estimated steps to match a pattern against a short channel.
pub(super) fn weight(pattern: &[u8]) -> usize {
    pattern.len() + 4
}

/// The subscribers of each channel, pattern and shard channel.
#[derive(Default)]
pub(super) struct Topics {
    of_kind: [BTreeMap<Name, Listeners>; 3],
    /// The sum of [`weight`] over all patterns.
    pub(super) pattern_weight: usize,
    /// The number of the last subscription.
    pub(super) newest: u64,
}

impl Topics {
    /// The number of subscribers of `name`.
    pub(super) fn count(&self, kind: Kind, name: &[u8]) -> usize {
        self.of_kind[kind as usize]
            .get(name)
            .map_or(0, BTreeMap::len)
    }

    pub(super) fn listeners(&self, kind: Kind, name: &[u8]) -> impl Iterator<Item = &Arc<Client>> {
        self.listeners_after(kind, name, 0, self.newest)
    }

    /// The subscribers with a higher id than `after`, in id order, whose subscription is not later than `newest`.
    pub(super) fn listeners_after(
        &self,
        kind: Kind,
        name: &[u8],
        after: u64,
        newest: u64,
    ) -> impl Iterator<Item = &Arc<Client>> {
        let listeners = self.of_kind[kind as usize].get(name);
        let listeners = listeners.map(|all| all.range(after + 1..));
        listeners
            .into_iter()
            .flatten()
            .filter_map(move |(_, (number, client))| (*number <= newest).then_some(client))
    }

    /// The names of this kind that have subscribers.
    pub(super) fn names(&self, kind: Kind) -> impl Iterator<Item = &[u8]> {
        self.of_kind[kind as usize].keys().map(|name| &**name)
    }

    /// The name with its number of subscribers, if it has any.
    pub(super) fn find(&self, kind: Kind, name: &[u8]) -> Option<(&Name, usize)> {
        let (name, listeners) = self.of_kind[kind as usize].get_key_value(name)?;
        Some((name, listeners.len()))
    }

    /// The patterns from `first` on, each with its number of subscribers.
    pub(super) fn patterns_from(
        &self,
        first: &[u8],
    ) -> impl Iterator<Item = (&Name, usize)> + use<'_> {
        let patterns = self.of_kind[Kind::Pattern as usize]
            .range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
        patterns.map(|(name, listeners)| (name, listeners.len()))
    }

    /// Subscribes the client to `name`.
    pub(super) fn add(&mut self, kind: Kind, name: &[u8], client: &Arc<Client>) {
        if kind == Kind::Pattern && self.count(kind, name) == 0 {
            self.pattern_weight += weight(name);
        }
        let listeners = self.of_kind[kind as usize].entry(name.into());
        self.newest += 1;
        listeners
            .or_default()
            .insert(client.id, (self.newest, Arc::clone(client)));
    }

    /// Unsubscribes the client from `name`.
    pub(super) fn remove(&mut self, kind: Kind, name: &[u8], client: &Arc<Client>) {
        let names = &mut self.of_kind[kind as usize];
        if let Some(listeners) = names.get_mut(name) {
            listeners.remove(&client.id);
            if listeners.is_empty() {
                names.remove(name);
                if kind == Kind::Pattern {
                    self.pattern_weight -= weight(name);
                }
            }
        }
    }
}
