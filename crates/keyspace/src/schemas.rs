//! The parts of search indexing that the keyspace itself holds: the schemas, and the changed keys that they cover.

pub mod definitions;
pub(crate) mod prefixes;

use std::collections::BTreeMap;
use std::sync::Arc;

use search::schema::Schema;
use search::source::Touched;

use self::prefixes::Prefixes;
use crate::settings::Settings;

/// The schemas that a shard's settings define.
#[derive(Default)]
pub(crate) struct Schemas {
    pub(crate) by_name: BTreeMap<Arc<str>, Arc<Schema>>,
    pub(crate) prefixes: Prefixes,
    /// While set, no write is refused for making a key too large to index. `admission::suspended` sets it for the writes of imports and
    /// of committed transactions.
    pub(crate) admits_all: bool,
}

impl Schemas {
    /// Updates the schemas after a change of the settings.
    pub(crate) fn update(&mut self, old: &Settings, new: &Settings) {
        for (name, definition) in definitions::changes(old, new) {
            if let Some(schema) = self.by_name.remove(name) {
                self.prefixes.remove(name, &schema);
            }
            if let Some(Ok(schema)) = definition.map(definitions::schema) {
                let name = Arc::from(name);
                self.prefixes.insert(&name, &schema);
                self.by_name.insert(name, Arc::new(schema));
            }
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<(&Arc<str>, &Arc<Schema>)> {
        self.by_name.get_key_value(name)
    }
}

/// The keys of a database that have changed since they were last indexed.
#[derive(Default)]
pub(crate) struct ChangedKeys {
    /// The prefixes of the existing indexes, which may lag behind the settings.
    pub(crate) prefixes: Prefixes,
    pub(crate) keys: BTreeMap<Arc<[u8]>, Changes>,
}

/// The changes of one key.
#[derive(Default)]
pub(crate) struct Changes {
    /// The number of changes for which no parts were [given](ChangedKeys::narrow).
    unknown: usize,
    touched: Option<Box<Touched>>,
}

impl Changes {
    /// The parts that they have changed, if those are known for all of them.
    pub(crate) fn touched(&self) -> Option<&Touched> {
        self.touched.as_deref().filter(|_| self.unknown == 0)
    }

    /// Changes of the whole key.
    pub(crate) fn whole() -> Changes {
        Changes {
            unknown: 1,
            touched: None,
        }
    }
}

impl ChangedKeys {
    /// Whether the changes of a key are recorded.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.covering(key).next().is_some()
    }

    /// Records an insertion, an update or a removal.
    #[cold]
    pub(crate) fn note(&mut self, key: &[u8]) {
        if self.covers(key) {
            self.keys.entry(key.into()).or_default().unknown += 1;
        }
    }

    /// Limits the update that was just noted to some parts of the value. It has no effect after any other change of the key whose
    /// parts are unknown, such as its creation by the same write.
    #[cold]
    pub(crate) fn narrow(&mut self, key: &[u8], touched: impl FnOnce() -> Touched) {
        if let Some(changes) = self.keys.get_mut(key).filter(|it| it.unknown == 1) {
            changes.unknown = 0;
            match &mut changes.touched {
                Some(earlier) => earlier.add(touched()),
                none => *none = Some(Box::new(touched())),
            }
        }
    }
}
