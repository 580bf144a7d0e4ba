//! Settings that hold for the whole cluster, as the state of a shard has them.
//!
//! Each is a name of Redis's configuration and a text. They change by entries of the log alone, so all replicas of a
//! shard go by the same ones at the same entry. Shard 0 has all of them. The others have those that matter to
//! data ([`Settings::is_of_data`]), which they are told with the version in which shard 0 changed them last: a later
//! one replaces an earlier one, in whatever order they come.
//!
//! What is not set is not there: then a default holds, which may be another one in another version or on another node.
//! What the others mean is for those who read them.
//!
//! ACL users are settings too, and there may be thousands. So settings are kept in their encoding, which clones and the cluster map
//! share, and two versions are compared and copied in runs of bytes rather than one setting at a time.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use base::varint;

use crate::memory::eviction::Eviction;
use crate::snapshot::encoding::{decode_length, decode_number, encode_length, take};
use crate::types::limits::Limits;

/// The number of settings that are compared at once.
const RUN: usize = 32;
/// Space for what a change usually adds, so that the rest is copied only once.
const SPARE_BYTES: usize = 1024;

/// What was set, by name; see the module. A clone is cheap.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    version: u64,
    data_version: u64,
    encoded: Arc<Vec<u8>>,
    /// The offset of each setting in `encoded`.
    starts: Arc<Vec<u32>>,
}

impl Default for Settings {
    fn default() -> Settings {
        Builder::new(0, 0).finish()
    }
}

/// Takes settings in the order of their names.
struct Builder {
    versions: (u64, u64),
    encoded: Vec<u8>,
    starts: Vec<u32>,
}

impl Builder {
    fn new(version: u64, data_version: u64) -> Builder {
        let mut encoded = Vec::new();
        varint::put(&mut encoded, version);
        varint::put(&mut encoded, data_version);
        Builder {
            versions: (version, data_version),
            encoded,
            starts: Vec::new(),
        }
    }

    fn push(&mut self, name: &str, text: &[u8]) {
        self.starts.push(self.encoded.len() as u32);
        encode_length(name.len(), &mut self.encoded);
        encode_length(text.len(), &mut self.encoded);
        self.encoded.extend_from_slice(name.as_bytes());
        self.encoded.extend_from_slice(text);
    }

    fn copy(&mut self, from: &Settings, run: Range<usize>) {
        let shift = (self.encoded.len() as u32).wrapping_sub(from.start(run.start) as u32);
        self.encoded.extend_from_slice(from.bytes_of(run.clone()));
        let starts = from.starts[run].iter();
        self.starts.extend(starts.map(|at| at.wrapping_add(shift)));
    }

    fn finish(self) -> Settings {
        Settings {
            version: self.versions.0,
            data_version: self.versions.1,
            encoded: Arc::new(self.encoded),
            starts: Arc::new(self.starts),
        }
    }
}

/// Takes one setting from the front.
fn take_setting<'b>(bytes: &mut &'b [u8]) -> Result<(&'b str, &'b [u8]), &'static str> {
    let (name, text) = (decode_length(bytes)?, decode_length(bytes)?);
    let name = std::str::from_utf8(take(bytes, name)?).map_err(|_| "a setting has no name")?;
    Ok((name, take(bytes, text)?))
}

/// They would take more than [`Settings::BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SettingsFull;

impl Settings {
    /// All names and texts take so much at most: every node has them, and is sent them when they change.
    pub const BYTES_MAX: usize = 1 << 20;

    /// The beginning of the names of ACL users.
    pub const USER_PREFIX: &str = "user ";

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
        let found = self.search(name).ok()?;
        Some(self.at(self.starts[found]).1)
    }

    /// All that was set, in the order of the names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.starts.iter().map(|start| self.at(*start))
    }

    /// The same without the users, which are not visited.
    pub(crate) fn without_users(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let (Ok(first) | Err(first)) = self.search(Settings::USER_PREFIX);
        let (before, rest) = self.starts.split_at(first);
        let users = rest.partition_point(|at| self.at(*at).0.starts_with(Settings::USER_PREFIX));
        let starts = before.iter().chain(&rest[users..]);
        starts.map(|start| self.at(*start))
    }

    /// The names under which `other` has another text or none, or only `other` has one, in order.
    pub fn differences<'s>(&'s self, other: &'s Settings) -> Vec<&'s str> {
        let (mut here, mut there, mut names) = (0, 0, Vec::new());
        loop {
            while self
                .run(here)
                .is_some_and(|run| Some(run) == other.run(there))
            {
                (here, there) = (here + RUN, there + RUN);
            }
            let own = self.starts.get(here).map(|start| self.at(*start));
            let theirs = other.starts.get(there).map(|start| other.at(*start));
            let Some((name, _)) = own.into_iter().chain(theirs).min() else {
                return names;
            };
            names.extend((own != theirs).then_some(name));
            here += usize::from(own.is_some_and(|(it, _)| it == name));
            there += usize::from(theirs.is_some_and(|(it, _)| it == name));
        }
    }

    /// Whether it is certain that `later` takes no access away: it only has further users, or other settings of data.
    pub fn keeps_access_in(&self, later: &Settings) -> bool {
        self.differences(later).into_iter().all(|name| {
            let user = name.strip_prefix(Settings::USER_PREFIX);
            let is_new = user.is_some_and(|user| user != "default") && self.get(name).is_none();
            is_new || Settings::is_of_data(name)
        })
    }

    fn at(&self, start: u32) -> (&str, &[u8]) {
        take_setting(&mut &self.encoded[start as usize..]).expect("a builder has written it")
    }

    fn search(&self, name: &str) -> Result<usize, usize> {
        self.starts.binary_search_by(|at| self.at(*at).0.cmp(name))
    }

    fn start(&self, index: usize) -> usize {
        let start = self.starts.get(index);
        start.map_or(self.encoded.len(), |start| *start as usize)
    }

    fn bytes_of(&self, run: Range<usize>) -> &[u8] {
        &self.encoded[self.start(run.start)..self.start(run.end)]
    }

    /// The bytes of [`RUN`] settings, if there are so many from `first` on.
    fn run(&self, first: usize) -> Option<&[u8]> {
        (first + RUN <= self.starts.len()).then(|| self.bytes_of(first..first + RUN))
    }

    /// Whether shards go by the setting of that name.
    pub fn is_of_data(name: &str) -> bool {
        Limits::default().set(name, 0)
            || Eviction::default().set(name, b"")
            || crate::indexes::definitions::is_setting(name)
    }

    /// What the other shards are told: nothing but what matters to data.
    #[must_use]
    pub fn of_data(&self) -> Settings {
        let mut of_data = Builder::new(self.data_version, self.data_version);
        for (name, text) in self.without_users() {
            if Settings::is_of_data(name) {
                of_data.push(name, text);
            }
        }
        of_data.finish()
    }

    /// The settings after some are set and others taken away.
    ///
    /// # Errors
    /// [`SettingsFull`].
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
        let (mut changed, mut next) = (Builder::new(version, data_version), 0);
        changed.encoded.reserve(self.encoded.len() + SPARE_BYTES);
        changed.starts.reserve(self.starts.len() + last.len());
        for (name, text) in last {
            let found = self.search(name);
            let (Ok(index) | Err(index)) = found;
            changed.copy(self, next..index);
            next = index + usize::from(found.is_ok());
            if let Some(text) = text {
                changed.push(name, text);
            }
        }
        changed.copy(self, next..self.starts.len());
        let changed = changed.finish();
        // The lengths of each take at least two bytes, so the exact size matters only near the limit.
        let at_most = changed.encoded.len() - 2 * changed.starts.len();
        let sizes = || changed.iter().map(|(name, text)| name.len() + text.len());
        if at_most > Settings::BYTES_MAX && sizes().sum::<usize>() > Settings::BYTES_MAX {
            return Err(SettingsFull);
        }
        Ok(changed)
    }

    /// The same settings, with versions beyond those of any changes that shard 0 has lost and others still know.
    #[must_use]
    pub fn reissued(&self) -> Settings {
        let version = self.version + (1 << 32);
        let mut reissued = Builder::new(version, version);
        reissued.copy(self, 0..self.starts.len());
        reissued.finish()
    }

    /// Both versions, and for each setting the lengths of name and text, and both. Numbers are LEB128.
    pub fn encoded(&self) -> &Arc<Vec<u8>> {
        &self.encoded
    }

    /// Appends [`Settings::encoded`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encoded);
    }

    /// Reads what [`Settings::encode`] wrote.
    ///
    /// # Errors
    /// What is wrong with it if it is not that.
    pub fn decode(bytes: &[u8]) -> Result<Settings, &'static str> {
        Settings::default().decode_similar(&Arc::new(bytes.to_vec()))
    }

    /// As [`Settings::get`] on what [`Settings::encode`] wrote. It does not read the later names, such as those of users.
    pub fn get_encoded<'b>(mut bytes: &'b [u8], name: &str) -> Option<&'b [u8]> {
        for _header_field in 0..2 {
            decode_number(&mut bytes).ok()?;
        }
        let mut settings = std::iter::from_fn(|| take_setting(&mut bytes).ok());
        let (found, text) = settings.find(|(it, _)| *it >= name)?;
        (found == name).then_some(text)
    }

    /// As [`Settings::decode`], but shares the bytes, and does not parse again what is the same as here.
    ///
    /// # Errors
    /// The same.
    pub fn decode_similar(&self, encoded: &Arc<Vec<u8>>) -> Result<Settings, &'static str> {
        let size = u32::try_from(encoded.len()).map_err(|_| "the settings take 4 GiB or more")?;
        let mut bytes = &encoded[..];
        let (version, data_version) = (decode_number(&mut bytes)?, decode_number(&mut bytes)?);
        let (mut starts, mut last) = (Vec::with_capacity(self.starts.len() + 1), None);
        while !bytes.is_empty() {
            starts.push(size - bytes.len() as u32);
            let (name, _) = take_setting(&mut bytes)?;
            if last.replace(name) >= Some(name) {
                return Err("settings are out of order");
            }
            let first = self.search(name).map_or_else(|next| next, |same| same + 1);
            let shift = (size - bytes.len() as u32).wrapping_sub(self.start(first) as u32);
            let mut end = first;
            while let Some(rest) = self.run(end).and_then(|run| bytes.strip_prefix(run)) {
                (bytes, end) = (rest, end + RUN);
            }
            if end > first {
                starts.extend(
                    self.starts[first..end]
                        .iter()
                        .map(|at| at.wrapping_add(shift)),
                );
                last = Some(self.at(self.starts[end - 1]).0);
            }
        }
        Ok(Settings {
            version,
            data_version,
            encoded: Arc::clone(encoded),
            starts: Arc::new(starts),
        })
    }
}

/// Some of them are secret, so no text is shown.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("version", &self.version)
            .field("names", &Vec::from_iter(self.iter().map(|it| it.0)))
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardState;
    use crate::SnapshotLoader;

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
    fn thresholds_follow_and_stand_in_snapshots() {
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
    fn versions_tell_what_changed() {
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
    fn other_shards_have_what_matters_to_data_and_never_go_back() {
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
    fn what_is_too_much_changes_nothing() {
        let mut keyspace = ShardState::new(1);
        let text = vec![b'x'; Settings::BYTES_MAX];
        let changes = [("timeout", Some(&b"1"[..])), ("x", Some(&text))];
        assert_eq!(keyspace.change_settings(&changes), Err(SettingsFull));
        assert_eq!(keyspace.settings(), &Settings::default());
    }

    #[test]
    fn they_read_back_and_nothing_else_does() {
        let mut keyspace = ShardState::new(1);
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

    #[test]
    fn random_changes_agree_with_a_map() {
        let mut rng = base::Rng::new(1);
        let mut draw = |below: u64| rng.draw() % below;
        let (mut settings, mut model) = (Settings::default(), BTreeMap::new());
        for _ in 0..1000 {
            let before = model.clone();
            let mut changes = Vec::new();
            for _ in 0..draw(4) {
                let prefix = ["a", "user ", "user!", "z"][draw(4) as usize];
                let name = format!("{prefix}{}", draw(100));
                let text = (draw(4) > 0).then(|| vec![b'x'; 70 * draw(3) as usize]);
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
            let others = all().filter(|(name, _)| !name.starts_with("user "));
            assert!(changed.without_users().eq(others));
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
        assert!(model.len() > 4 * RUN);
    }

    #[test]
    fn the_limit_counts_names_and_texts_exactly() {
        let text = vec![b'x'; Settings::BYTES_MAX - 1];
        let full = Settings::default().changed(&[("x", Some(&text))]).unwrap();
        assert_eq!(full.changed(&[("y", Some(b""))]), Err(SettingsFull));
    }
}
