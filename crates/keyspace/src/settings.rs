//! The cluster-wide settings, as stored in a shard's state.
//!
//! A setting is a Redis configuration name with a text value. Settings change only through log entries, so all replicas of a shard use the
//! same settings at the same entry. Shard 0 has all settings. The other shards receive those that affect data ([`Settings::is_of_data`]),
//! with the version at which shard 0 last changed them. A later version replaces an earlier one, regardless of arrival order.
//!
//! An unset setting is not stored, and its default may differ between releases or nodes. The code that reads a setting interprets its
//! value.
//!
//! ACL users, search indexes and aliases are settings too, and there may be many thousands. So each of these kinds has its own
//! [`Table`]. A changed copy of a table shares its unchanged chunks with the original.

mod table;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use base::varint;

use self::table::{Table, put_setting, take_setting};
use crate::codec::decode_number;
use crate::memory::eviction::Eviction;
use crate::values::limits::Limits;

/// The name prefixes that have their own table, in ascending order.
const PREFIXES: [&str; 3] = [ALIAS, INDEX, Settings::USER_PREFIX];
const OUT_OF_ORDER: &str = "settings are out of order";

/// The explicitly set settings, by name. A clone is cheap.
#[derive(Clone, Default)]
pub struct Settings {
    version: u64,
    data_version: u64,
    /// One table for each of [`PREFIXES`].
    prefixed: [Table; 3],
    plain: Table,
    encoded: Arc<OnceLock<Arc<Vec<u8>>>>,
}

impl PartialEq for Settings {
    fn eq(&self, other: &Settings) -> bool {
        (self.version, self.data_version) == (other.version, other.data_version)
            && self.differences(other).is_empty()
    }
}

impl Eq for Settings {}

/// The index in [`PREFIXES`] of the prefix of `name`.
fn kind(name: &str) -> Option<usize> {
    PREFIXES.iter().position(|prefix| name.starts_with(prefix))
}

/// The settings would exceed [`Settings::BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SettingsFull;

impl Settings {
    /// The maximum size of all names and values, excluding index [definitions](crate::indexes::definitions::BYTES_MAX). Every node keeps a
    /// copy.
    pub const BYTES_MAX: usize = 1 << 20;

    /// The limit on the size of all index definitions and aliases, with their names.
    pub(crate) const DEFINITION_BYTES_MAX: usize = 8 << 20;

    /// The name prefix of ACL users.
    pub const USER_PREFIX: &str = "user ";

    /// The version, which each effective change increments.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The version at which a setting that affects data last changed.
    pub fn data_version(&self) -> u64 {
        self.data_version
    }

    fn table(&self, name: &str) -> &Table {
        kind(name).map_or(&self.plain, |at| &self.prefixed[at])
    }

    fn tables(&self) -> impl Iterator<Item = &Table> {
        self.prefixed.iter().chain([&self.plain])
    }

    /// The value of the setting `name`, if it is set.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.table(name).get(name)
    }

    /// All explicitly set settings, in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let mut all = Vec::from_iter(self.tables().flat_map(Table::iter));
        all.sort_by_key(|it| it.0);
        all.into_iter()
    }

    /// The settings whose names begin with `prefix`, which must be one of [`PREFIXES`]. The prefix is stripped from the returned names.
    pub(crate) fn under(&self, prefix: &'static str) -> impl Iterator<Item = (&str, &[u8])> {
        (self.table(prefix).iter()).map(|(name, text)| (&name[prefix.len()..], text))
    }

    /// The number of settings with `prefix`, and the size of their names and values.
    pub(crate) fn size_under(&self, prefix: &str) -> (usize, usize) {
        (self.table(prefix).len(), self.table(prefix).text_bytes())
    }

    /// The size of all index definitions and aliases, with their names.
    pub(crate) fn definition_bytes(&self) -> usize {
        self.size_under(INDEX).1 + self.size_under(ALIAS).1
    }

    /// All settings except aliases, indexes and users.
    pub(crate) fn plain(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.plain.iter()
    }

    /// The size of all names and values.
    pub fn text_bytes(&self) -> usize {
        self.tables().map(Table::text_bytes).sum()
    }

    /// The sorted names of the settings that differ from `other`, including those set on one side only.
    pub fn differences<'s>(&'s self, other: &'s Settings) -> Vec<&'s str> {
        let pairs = self.tables().zip(other.tables());
        let mut names = Vec::from_iter(pairs.flat_map(|(own, theirs)| own.differences(theirs)));
        names.sort_unstable();
        names
    }

    /// Whether a change from `self` to `later` is certain not to revoke any client's access, because it only adds ACL users other than
    /// `default`, or changes settings that affect data.
    pub fn keeps_access_in(&self, later: &Settings) -> bool {
        self.differences(later).into_iter().all(|name| {
            let user = name.strip_prefix(Settings::USER_PREFIX);
            let is_new = user.is_some_and(|user| user != "default") && self.get(name).is_none();
            is_new || Settings::is_of_data(name)
        })
    }

    /// Whether the setting `name` affects data, so that all shards need it.
    pub fn is_of_data(name: &str) -> bool {
        Limits::default().set(name, 0)
            || Eviction::default().set(name, b"")
            || name.starts_with(INDEX)
            || name.starts_with(ALIAS)
    }

    /// The subset that shard 0 sends to other shards: the settings that affect data.
    #[must_use]
    pub fn of_data(&self) -> Settings {
        let [aliases, indexes, _users] = self.prefixed.clone();
        let plain = Vec::from_iter(self.plain().filter(|it| Settings::is_of_data(it.0)));
        Settings {
            prefixed: [aliases, indexes, Table::default()],
            plain: Table::of(&plain),
            ..self.merged((self.data_version, self.data_version), [])
        }
    }

    /// Returns the settings with `changes` applied. `None` unsets a setting.
    ///
    /// # Errors
    /// If the result would be too large.
    pub fn changed(&self, changes: &[(&str, Option<&[u8]>)]) -> Result<Settings, SettingsFull> {
        let (mut version, mut data_version) = (self.version, self.data_version);
        let mut last = BTreeMap::new();
        for &(name, text) in changes {
            if last.insert(name, text).unwrap_or_else(|| self.get(name)) != text {
                version = self.version + 1;
                if Settings::is_of_data(name) {
                    data_version = version;
                }
            }
        }
        let changed = self.merged((version, data_version), last);
        let defined_bytes = changed.definition_bytes();
        let is_full = defined_bytes > Settings::DEFINITION_BYTES_MAX
            || changed.text_bytes() - defined_bytes > Settings::BYTES_MAX;
        (!is_full).then_some(changed).ok_or(SettingsFull)
    }

    /// Returns the [data settings](Settings::of_data) at `version`, given the changes that lead to it.
    #[must_use]
    pub fn of_data_at(&self, version: u64, changes: &[(&str, Option<&[u8]>)]) -> Settings {
        self.merged((version, version), changes.iter().copied())
    }

    fn merged<'c>(
        &self,
        (version, data_version): (u64, u64),
        changes: impl IntoIterator<Item = (&'c str, Option<&'c [u8]>)>,
    ) -> Settings {
        let (mut prefixed, mut plain) = (self.prefixed.clone(), self.plain.clone());
        for (name, text) in changes {
            (kind(name).map_or(&mut plain, |at| &mut prefixed[at])).change(name, text);
        }
        Settings {
            version,
            data_version,
            prefixed,
            plain,
            encoded: Arc::default(),
        }
    }

    /// Returns the same settings with a much higher version. Used when shard 0 is recovered from a lost quorum: it may have lost
    /// changes that other nodes still know, and its version must exceed theirs.
    #[must_use]
    pub fn reissued(&self) -> Settings {
        let version = self.version + (1 << 32);
        self.merged((version, version), [])
    }

    /// The cached output of [`Settings::encode`].
    pub fn encoded(&self) -> &Arc<Vec<u8>> {
        self.encoded.get_or_init(|| {
            // The lengths of a setting seldom take more than 4 bytes.
            let count: usize = self.tables().map(Table::len).sum();
            let mut encoded = Vec::with_capacity(self.text_bytes() + 4 * count + 20);
            self.encode(&mut encoded);
            Arc::new(encoded)
        })
    }

    /// Appends both versions, then for each setting the name length, value length, name and value. Numbers are LEB128.
    pub fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.version);
        varint::put(out, self.data_version);
        let mut plain = self.plain().peekable();
        for (prefix, table) in PREFIXES.into_iter().zip(&self.prefixed) {
            while let Some(setting) = plain.next_if(|it| it.0 < prefix) {
                put_setting(setting, out);
            }
            table.encode(out);
        }
        plain.for_each(|setting| put_setting(setting, out));
    }

    /// Decodes the output of [`Settings::encode`].
    ///
    /// # Errors
    /// Describes the malformation if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Result<Settings, &'static str> {
        Settings::default().decode_similar(&Arc::new(bytes.to_vec()))
    }

    /// Like [`Settings::decode`], but faster for settings that resemble `self`: chunks that are equal to those of `self` are reused
    /// instead of parsed. The result also keeps `encoded` as its cached encoding.
    ///
    /// # Errors
    /// Describes the malformation if the bytes are invalid.
    pub fn decode_similar(&self, encoded: &Arc<Vec<u8>>) -> Result<Settings, &'static str> {
        u32::try_from(encoded.len()).map_err(|_| "the settings take 4 GiB or more")?;
        let mut bytes = &encoded[..];
        let (version, data_version) = (decode_number(&mut bytes)?, decode_number(&mut bytes)?);
        let (mut prefixed, mut plain, mut last) = (<[Table; 3]>::default(), Vec::new(), None);
        while !bytes.is_empty() {
            let mut rest = bytes;
            let (name, text) = take_setting(&mut rest)?;
            // Check that names ascend. All settings with one of the `PREFIXES` are consumed in one iteration, so they are compared by
            // their prefix.
            let place = kind(name).map_or(name, |at| PREFIXES[at]);
            if last.replace(place) >= Some(place) {
                return Err(OUT_OF_ORDER);
            }
            if let Some(at) = kind(name) {
                prefixed[at] = self.prefixed[at].decode_similar(place, &mut bytes)?;
            } else {
                plain.push((name, text));
                bytes = rest;
            }
        }
        Ok(Settings {
            version,
            data_version,
            prefixed,
            plain: Table::of(&plain),
            encoded: Arc::new(Arc::clone(encoded).into()),
        })
    }
}

/// Omits the values, because some are secret.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("version", &self.version)
            .field("names", &Vec::from_iter(self.iter().map(|it| it.0)))
            .finish_non_exhaustive()
    }
}

impl Limits {
    /// The configured limits, with defaults for unset settings.
    pub fn of(settings: &Settings) -> Limits {
        let mut limits = Limits::default();
        for (name, text) in settings.plain() {
            let number = std::str::from_utf8(text).ok();
            if let Some(number) = number.and_then(|text| text.parse().ok()) {
                limits.set(name, number);
            }
        }
        limits
    }
}

impl Eviction {
    /// The configured memory limit and eviction policy.
    pub fn of(settings: &Settings) -> Eviction {
        let mut eviction = Eviction::default();
        for (name, text) in settings.plain() {
            eviction.set(name, text);
        }
        eviction
    }
}

pub(crate) const INDEX: &str = "index ";

pub(crate) const ALIAS: &str = "alias ";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ShardState, SnapshotLoader};

    fn set(keyspace: &mut ShardState, name: &str, text: &str) {
        let changed = keyspace.change_settings(&[(name, Some(text.as_bytes()))]);
        assert_eq!(changed, Ok(()));
    }

    fn through_a_snapshot(keyspace: &mut ShardState) -> ShardState {
        let mut bytes = Vec::new();
        keyspace.begin_snapshot();
        assert!(keyspace.snapshot_step(usize::MAX, &mut bytes));
        let mut loader = SnapshotLoader::new();
        loader.feed(&bytes).expect("the snapshot is whole");
        loader.finish().expect("the snapshot is whole")
    }

    #[test]
    fn thresholds_follow_the_settings_and_survive_snapshots() {
        let mut keyspace = ShardState::new(1);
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
    fn versions_track_changes() {
        let mut keyspace = ShardState::new(1);
        let versions = |keyspace: &ShardState| {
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
    fn other_shards_get_the_data_settings_and_never_an_older_version() {
        let mut first = ShardState::new(1);
        let mut other = ShardState::new(1);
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
    fn an_oversized_change_is_not_applied() {
        let mut keyspace = ShardState::new(1);
        let text = vec![b'x'; Settings::BYTES_MAX];
        let changes = [("timeout", Some(&b"1"[..])), ("x", Some(&text))];
        assert_eq!(keyspace.change_settings(&changes), Err(SettingsFull));
        assert_eq!(keyspace.settings(), &Settings::default());
    }

    #[test]
    fn settings_round_trip_and_malformed_bytes_are_refused() {
        let mut keyspace = ShardState::new(1);
        set(&mut keyspace, "requirepass", "secret");
        set(&mut keyspace, "timeout", "");
        let settings = keyspace.settings();
        assert!(!format!("{settings:?}").contains("secret"));
        let mut bytes = Vec::new();
        settings.encode(&mut bytes);
        assert_eq!(Settings::decode(&bytes).as_ref(), Ok(settings));
        let whole = [2, bytes.len() - 2 - "timeout".len()];
        for end in (0..bytes.len()).filter(|end| !whole.contains(end)) {
            assert!(Settings::decode(&bytes[..end]).is_err(), "{end}");
        }
        bytes.extend_from_slice(b"\x01\x00a");
        assert!(Settings::decode(&bytes).is_err(), "a comes before timeout");
    }

    #[test]
    fn random_changes_agree_with_a_map() {
        let mut rng = base::Rng::new(1);
        let mut draw = |below: u64| rng.draw() % below;
        let (mut settings, mut model) = (Settings::default(), BTreeMap::new());
        for _ in 0..1000 {
            let before = model.clone();
            let mut changes = Vec::new();
            for _ in 0..draw(4) {
                let prefix =
                    ["a", "alias ", "index ", "index!", "user ", "user!"][draw(6) as usize];
                let name = format!("{prefix}{}", draw(300));
                let text = (draw(4) > 0).then(|| vec![b'x'; [0, 70, 140, 1000][draw(4) as usize]]);
                match &text {
                    Some(text) => model.insert(name.clone(), text.clone()),
                    None => model.remove(&name),
                };
                changes.push((name, text));
            }
            let changes = changes
                .iter()
                .map(|(name, text)| (&**name, text.as_deref()));
            let changed = settings.changed(&Vec::from_iter(changes)).unwrap();
            let all = || model.iter().map(|(name, text)| (&**name, &**text));
            assert!(changed.iter().eq(all()));
            assert!(
                changed
                    .plain()
                    .eq(all().filter(|(name, _)| !name.contains(' ')))
            );
            assert!(
                changed
                    .of_data()
                    .iter()
                    .eq(all().filter(|it| Settings::is_of_data(it.0)))
            );
            let names = std::collections::BTreeSet::from_iter(before.keys().chain(model.keys()));
            let differs = |name: &&String| before.get(*name) != model.get(*name);
            let different = Vec::from_iter(names.into_iter().filter(differs));
            assert_eq!(changed.differences(&settings), different);
            for known in [&Settings::default(), &settings] {
                let decoded = known.decode_similar(changed.encoded());
                assert_eq!(decoded.as_ref(), Ok(&changed));
                assert!(Arc::ptr_eq(decoded.unwrap().encoded(), changed.encoded()));
            }
            settings = changed;
        }
        assert!(model.len() > 400);
    }

    #[test]
    fn names_are_in_order_also_between_shared_chunks() {
        let mut known = Settings::default();
        for number in 100..400 {
            known = known
                .changed(&[(&format!("index {number}"), Some(b""))])
                .unwrap();
        }
        for (name, is_valid) in [
            ("index 4", true),
            ("index 398", false),
            ("alias ", false),
            ("index", false),
            ("index!", true),
        ] {
            let mut bytes = known.encoded().to_vec();
            put_setting((name, b""), &mut bytes);
            assert_eq!(
                known.decode_similar(&Arc::new(bytes)).is_ok(),
                is_valid,
                "{name}"
            );
        }
    }

    #[test]
    fn the_limit_counts_names_and_texts_exactly() {
        let text = vec![b'x'; Settings::BYTES_MAX - 1];
        let full = Settings::default().changed(&[("x", Some(&text))]).unwrap();
        assert_eq!(full.changed(&[("y", Some(b""))]), Err(SettingsFull));
    }
}
