//! Settings that hold for the whole cluster, as the state of a shard has them.
//!
//! Each is a name of Redis's configuration and a text. They change by entries of the log alone, so all replicas of a
//! shard go by the same ones at the same entry. Shard 0 has all of them. The others have those that matter to
//! data ([`Settings::is_of_data`]), which they are told with the version in which shard 0 changed them last: a later
//! one replaces an earlier one, in whatever order they come.
//!
//! What is not set is not there: then a default holds, which may be another one in another version or on another node.
//! What the others mean is for those who read them.

use std::collections::BTreeMap;
use std::fmt;

use base::varint;

use crate::keyspace::Keyspace;
use crate::memory::eviction::Eviction;
use crate::snapshot::encoding::{decode_length, decode_number, encode_length, take};
use crate::types::limits::Limits;

/// What was set, by name; see the module.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings {
    version: u64,
    data_version: u64,
    values: BTreeMap<String, Vec<u8>>,
}

/// They would take more than [`Settings::BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SettingsFull;

impl Settings {
    /// All names and texts take so much at most: every node has them, and is sent them when they change.
    pub const BYTES_MAX: usize = 1 << 20;

    /// One more for each change that made a difference.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The version in which what matters to data changed last.
    pub fn data_version(&self) -> u64 {
        self.data_version
    }

    /// What was set under that name.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.values.get(name).map(Vec::as_slice)
    }

    /// All that was set, in the order of the names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let pairs = self.values.iter();
        pairs.map(|(name, text)| (name.as_str(), text.as_slice()))
    }

    /// Whether shards go by the setting of that name.
    pub fn is_of_data(name: &str) -> bool {
        Limits::default().set(name, 0) || Eviction::default().set(name, b"")
    }

    /// What the other shards are told: nothing but what matters to data.
    #[must_use]
    pub fn of_data(&self) -> Settings {
        let values = self.values.iter();
        let of_data = values.filter(|(name, _)| Settings::is_of_data(name));
        Settings {
            version: self.data_version,
            data_version: self.data_version,
            values: of_data
                .map(|(name, text)| (name.clone(), text.clone()))
                .collect(),
        }
    }

    /// Sets some and takes others away, all or none.
    fn change(&mut self, changes: &[(&str, Option<&[u8]>)]) -> Result<(), SettingsFull> {
        let mut changed = self.clone();
        for &(name, text) in changes {
            if changed.get(name) == text {
                continue;
            }
            match text {
                Some(text) => changed.values.insert(name.to_owned(), text.to_vec()),
                None => changed.values.remove(name),
            };
            changed.version = self.version + 1;
            if Settings::is_of_data(name) {
                changed.data_version = changed.version;
            }
        }
        let bytes = changed.iter().map(|(name, text)| name.len() + text.len());
        if bytes.sum::<usize>() > Settings::BYTES_MAX {
            return Err(SettingsFull);
        }
        *self = changed;
        Ok(())
    }

    /// Appends both versions, and for each setting the lengths of name and text, and both. Numbers are LEB128.
    pub fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.version);
        varint::put(out, self.data_version);
        for (name, text) in self.iter() {
            encode_length(name.len(), out);
            encode_length(text.len(), out);
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(text);
        }
    }

    /// Reads what [`Settings::encode`] wrote.
    ///
    /// # Errors
    /// What is wrong with it if it is not that.
    pub fn decode(mut bytes: &[u8]) -> Result<Settings, &'static str> {
        let mut settings = Settings {
            version: decode_number(&mut bytes)?,
            data_version: decode_number(&mut bytes)?,
            values: BTreeMap::new(),
        };
        while !bytes.is_empty() {
            let (name, text) = (decode_length(&mut bytes)?, decode_length(&mut bytes)?);
            let name = take(&mut bytes, name)?;
            let name = std::str::from_utf8(name).map_err(|_| "a setting has no name")?;
            let last = settings.values.last_key_value();
            if last.is_some_and(|(last, _)| name <= last.as_str()) {
                return Err("settings are out of order");
            }
            let text = take(&mut bytes, text)?.to_vec();
            settings.values.insert(name.to_owned(), text);
        }
        Ok(settings)
    }
}

/// Some of them are secret, so no text is shown.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("version", &self.version)
            .field("names", &self.values.keys())
            .finish_non_exhaustive()
    }
}

impl Keyspace {
    /// The settings as of the last entry.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Sets some settings and takes others away, for the cluster; on shard 0.
    ///
    /// # Errors
    /// [`SettingsFull`]: nothing is different.
    pub fn change_settings(
        &mut self,
        changes: &[(&str, Option<&[u8]>)],
    ) -> Result<(), SettingsFull> {
        self.settings.change(changes)?;
        self.follow_settings();
        Ok(())
    }

    /// Goes by what shard 0 says, unless something newer is known.
    pub fn adopt_settings(&mut self, of_data: Settings) {
        if of_data.data_version > self.settings.data_version {
            self.settings = of_data;
            self.follow_settings();
        }
    }

    pub(crate) fn follow_settings(&mut self) {
        self.limits = Limits::of(&self.settings);
        self.eviction = Eviction::of(&self.settings);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SnapshotLoader;

    fn set(keyspace: &mut Keyspace, name: &str, text: &str) {
        let changed = keyspace.change_settings(&[(name, Some(text.as_bytes()))]);
        assert_eq!(changed, Ok(()));
    }

    fn through_a_snapshot(keyspace: &mut Keyspace) -> Keyspace {
        let mut bytes = Vec::new();
        keyspace.begin_snapshot();
        assert!(keyspace.snapshot_step(usize::MAX, &mut bytes));
        let mut loader = SnapshotLoader::new();
        loader.feed(&bytes).expect("the snapshot is whole");
        loader.finish().expect("the snapshot is whole")
    }

    #[test]
    fn thresholds_follow_and_stand_in_snapshots() {
        let mut keyspace = Keyspace::new(1);
        set(&mut keyspace, "hash-max-listpack-entries", "7");
        set(&mut keyspace, "list-max-listpack-size", "-4");
        set(&mut keyspace, "slowlog-max-len", "3");
        assert_eq!(keyspace.limits().hash_max_listpack_entries, 7);
        assert_eq!(keyspace.limits().list_max_listpack_size, -4);
        let restored = through_a_snapshot(&mut keyspace);
        assert_eq!(restored.settings(), keyspace.settings());
        assert_eq!(restored.limits(), keyspace.limits());
        let unset = keyspace.change_settings(&[("hash-max-listpack-entries", None)]);
        assert_eq!(unset, Ok(()));
        assert_eq!(keyspace.limits().hash_max_listpack_entries, 512);
    }

    #[test]
    fn versions_tell_what_changed() {
        let mut keyspace = Keyspace::new(1);
        let versions = |keyspace: &Keyspace| {
            let settings = keyspace.settings();
            (settings.version(), settings.data_version())
        };
        set(&mut keyspace, "timeout", "7");
        assert_eq!(versions(&keyspace), (1, 0));
        set(&mut keyspace, "timeout", "7");
        assert_eq!(versions(&keyspace), (1, 0), "nothing is different");
        set(&mut keyspace, "set-max-intset-entries", "9");
        set(&mut keyspace, "timeout", "8");
        assert_eq!(versions(&keyspace), (3, 2));
    }

    #[test]
    fn other_shards_have_what_matters_to_data_and_never_go_back() {
        let mut first = Keyspace::new(1);
        let mut other = Keyspace::new(1);
        set(&mut first, "requirepass", "secret");
        set(&mut first, "set-max-intset-entries", "9");
        let older = first.settings().of_data();
        set(&mut first, "set-max-intset-entries", "10");
        let newer = first.settings().of_data();
        other.adopt_settings(newer.clone());
        other.adopt_settings(older);
        assert_eq!(other.settings(), &newer);
        assert_eq!(other.limits().set_max_intset_entries, 10);
        assert_eq!(other.settings().iter().count(), 1);
    }

    #[test]
    fn what_is_too_much_changes_nothing() {
        let mut keyspace = Keyspace::new(1);
        let text = vec![b'x'; Settings::BYTES_MAX];
        let changes = [("timeout", Some(&b"1"[..])), ("x", Some(&text))];
        assert_eq!(keyspace.change_settings(&changes), Err(SettingsFull));
        assert_eq!(keyspace.settings(), &Settings::default());
    }

    #[test]
    fn they_read_back_and_nothing_else_does() {
        let mut keyspace = Keyspace::new(1);
        set(&mut keyspace, "requirepass", "secret");
        set(&mut keyspace, "timeout", "");
        let settings = keyspace.settings();
        assert!(!format!("{settings:?}").contains("secret"));
        let mut bytes = Vec::new();
        settings.encode(&mut bytes);
        assert_eq!(Settings::decode(&bytes).as_ref(), Ok(settings));
        let whole = [2, bytes.len() - 2 - "timeout".len()];
        for cut in (0..bytes.len()).filter(|cut| !whole.contains(cut)) {
            assert!(Settings::decode(&bytes[..cut]).is_err(), "{cut}");
        }
        bytes.extend_from_slice(b"\x01\x00a");
        assert!(Settings::decode(&bytes).is_err(), "a comes before timeout");
    }
}
