//! The source code of scripts and function libraries. It is replicated and included in snapshots.
//!
//! This module does not interpret the source. A script is identified by a 20-byte digest. Scripts cached by `EVAL` are evicted in LRU
//! order; scripts from `SCRIPT LOAD` stay until the cache is flushed.
//!
//! Function libraries are changed on shard 0, and then copied to the other shards. Each version of the set of libraries has a number,
//! its *generation*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use base::Timestamp;

use crate::codec::{decode_length, encode_length, take};

/// The SHA-1 digest that identifies a script.
pub type Digest = [u8; 20];

/// Finds libraries by the names of their functions, ignoring case.
#[derive(Clone, Default)]
pub struct FunctionIndex {
    by_function: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    by_library: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    broken: BTreeSet<Vec<u8>>,
}

impl FunctionIndex {
    /// Adds or replaces a library. `functions` are the names that it registers, or `None` if its code does not load.
    pub fn insert(&mut self, library: &[u8], functions: Option<Vec<Vec<u8>>>) {
        self.remove(library);
        let Some(mut functions) = functions else {
            self.broken.insert(library.to_vec());
            return;
        };
        for function in &mut functions {
            function.make_ascii_lowercase();
            let libraries = self.by_function.entry(function.clone()).or_default();
            libraries.insert(library.to_vec());
        }
        self.by_library.insert(library.to_vec(), functions);
    }

    pub(crate) fn remove(&mut self, library: &[u8]) {
        self.broken.remove(library);
        for function in self.by_library.remove(library).unwrap_or_default() {
            if let Some(libraries) = self.by_function.get_mut(&function)
                && libraries.remove(library)
                && libraries.is_empty()
            {
                self.by_function.remove(&function);
            }
        }
    }

    /// The libraries that register the function.
    pub fn libraries_with(&self, function: &[u8]) -> impl Iterator<Item = &Vec<u8>> + use<'_> {
        let libraries = self.by_function.get(&function.to_ascii_lowercase());
        libraries.into_iter().flatten()
    }

    /// The number of function names.
    pub fn count_functions(&self) -> usize {
        self.by_function.len()
    }

    /// The libraries that do not load.
    pub fn broken(&self) -> &BTreeSet<Vec<u8>> {
        &self.broken
    }
}

/// The maximum number of scripts cached by `EVAL`.
const CALLED: usize = 500;
/// The maximum size of all scripts and libraries.
const BYTES: usize = 64 << 20;
/// The memory overhead of a script or library.
const OVERHEAD: usize = 128;

/// The cached scripts and the function libraries of a shard.
#[derive(Clone, Default)]
pub struct Scripts {
    scripts: BTreeMap<Digest, Script>,
    /// The scripts cached by `EVAL`, in eviction order: by [`Script::used`].
    called: BTreeMap<u64, Digest>,
    pub(crate) libraries: BTreeMap<Vec<u8>, Arc<[u8]>>,
    /// See [`Scripts::generation`].
    pub(crate) generation: u64,
    /// Whether this shard assigned the current generation itself, instead of copying it from shard 0. Not replicated, and not stored in
    /// snapshots.
    is_own_generation: bool,
    /// The LRU clock, incremented whenever a script is cached or used.
    uses: u64,
    pub(crate) bytes: usize,
    /// The part of `bytes` that the libraries take.
    pub(crate) library_bytes: usize,
    /// Derived from the libraries when it is first needed; not replicated.
    pub(crate) functions: OnceLock<FunctionIndex>,
}

#[derive(Clone)]
struct Script {
    text: Arc<[u8]>,
    used: u64,
    is_loaded: bool,
}

/// A script or library record of a snapshot.
pub(crate) enum Text {
    Called(Digest, Arc<[u8]>),
    Loaded(Digest, Arc<[u8]>),
    Library(Vec<u8>, Arc<[u8]>),
    /// The generation of the libraries. Omitted while it is 0, as always in format 1.
    Generation(u64),
}

const TAG_CALLED: u8 = 0;
const TAG_LOADED: u8 = 1;
const TAG_LIBRARY: u8 = 2;
const TAG_GENERATION: u8 = 3;

impl Scripts {
    pub(crate) fn memory_used(&self) -> usize {
        self.bytes
    }

    /// Clears the function index, because a library can register different functions in another format.
    pub(crate) fn forget_functions(&mut self) {
        self.functions.take();
    }

    fn replace_libraries(&mut self, libraries: BTreeMap<Vec<u8>, Arc<[u8]>>) {
        (self.library_bytes, self.libraries) = (size(libraries.values()), libraries);
        self.forget_functions();
    }

    /// Adds a script, which must not be cached yet.
    fn add(&mut self, digest: Digest, text: Arc<[u8]>, is_loaded: bool) {
        self.uses += 1;
        self.bytes += text.len() + OVERHEAD;
        if !is_loaded {
            self.called.insert(self.uses, digest);
        }
        let script = Script {
            text,
            used: self.uses,
            is_loaded,
        };
        assert!(self.scripts.insert(digest, script).is_none());
    }

    /// Evicts the least recently used script cached by `EVAL`.
    fn drop_oldest(&mut self) -> bool {
        let Some((_, oldest)) = self.called.pop_first() else {
            return false;
        };
        if let Some(script) = self.scripts.remove(&oldest) {
            self.bytes -= script.text.len() + OVERHEAD;
        }
        true
    }

    /// Evicts scripts until `size` more bytes fit. Returns false if they cannot fit.
    pub(crate) fn evict_to_fit(&mut self, size: usize) -> bool {
        while self.bytes + size + OVERHEAD > BYTES {
            if !self.drop_oldest() {
                return false;
            }
        }
        true
    }

    /// All snapshot records, with scripts ordered from least to most recently used.
    pub(crate) fn texts(&self) -> Vec<Text> {
        let mut scripts: Vec<_> = self.scripts.iter().collect();
        scripts.sort_unstable_by_key(|(_, script)| script.used);
        let scripts = scripts.into_iter().map(|(digest, script)| {
            let text = Arc::clone(&script.text);
            match script.is_loaded {
                true => Text::Loaded(*digest, text),
                false => Text::Called(*digest, text),
            }
        });
        let libraries = self.libraries.iter();
        let libraries = libraries.map(|(name, text)| Text::Library(name.clone(), Arc::clone(text)));
        let generation = (self.generation > 0).then_some(Text::Generation(self.generation));
        scripts.chain(libraries).chain(generation).collect()
    }

    /// Loads the output of [`Text::encode`]. The error describes the malformation.
    pub(crate) fn load(&mut self, mut body: &[u8]) -> Result<(), &'static str> {
        let [tag] = take(&mut body, 1)? else {
            return Err("a script record has no type");
        };
        match *tag {
            TAG_CALLED | TAG_LOADED => {
                let digest = take(&mut body, size_of::<Digest>())?;
                let digest = digest.try_into().expect("it has that length");
                if self.scripts.contains_key(&digest) {
                    return Err("duplicate script");
                }
                self.add(digest, body.into(), *tag == TAG_LOADED);
            }
            TAG_GENERATION => {
                let bytes = body.try_into().map_err(|_| "invalid library generation")?;
                self.generation = u64::from_le_bytes(bytes);
            }
            TAG_LIBRARY => {
                let length = decode_length(&mut body)?;
                let name = take(&mut body, length)?.to_vec();
                self.bytes += body.len() + OVERHEAD;
                self.library_bytes += body.len() + OVERHEAD;
                if self.libraries.insert(name, body.into()).is_some() {
                    return Err("duplicate library");
                }
            }
            _ => return Err("unknown script record type"),
        }
        Ok(())
    }

    /// The text of a script.
    pub fn get(&self, digest: &Digest) -> Option<&Arc<[u8]>> {
        self.scripts.get(digest).map(|script| &script.text)
    }

    /// Each script with its digest, and whether it came from `SCRIPT LOAD` rather than `EVAL`.
    pub fn cached(&self) -> impl Iterator<Item = (&Digest, bool, &[u8])> {
        let scripts = self.scripts.iter();
        scripts.map(|(digest, script)| (digest, script.is_loaded, &*script.text))
    }

    /// The number of cached scripts.
    pub fn count(&self) -> usize {
        self.scripts.len()
    }

    /// Marks a script as the most recently used.
    pub fn note_use(&mut self, digest: &Digest) {
        if let Some(script) = self.scripts.get_mut(digest)
            && !script.is_loaded
        {
            self.uses += 1;
            self.called.remove(&script.used);
            self.called.insert(self.uses, *digest);
            script.used = self.uses;
        }
    }

    /// Caches a script from `EVAL`, if it fits.
    pub fn keep_called(&mut self, digest: Digest, text: &[u8]) {
        if self.scripts.contains_key(&digest) {
            return self.note_use(&digest);
        }
        if self.called.len() >= CALLED {
            self.drop_oldest();
        }
        if self.evict_to_fit(text.len()) {
            self.add(digest, text.into(), false);
        }
    }

    /// Caches a script until the cache is flushed. Returns false if it does not fit.
    pub fn keep_loaded(&mut self, digest: Digest, text: &[u8]) -> bool {
        if let Some(script) = self.scripts.get_mut(&digest) {
            self.called.remove(&script.used);
            script.is_loaded = true;
            return true;
        }
        let fits = self.evict_to_fit(text.len());
        if fits {
            self.add(digest, text.into(), true);
        }
        fits
    }

    /// Removes all scripts, but not the libraries.
    pub fn forget(&mut self) {
        self.called.clear();
        let scripts = std::mem::take(&mut self.scripts);
        let sizes = scripts.values().map(|script| script.text.len() + OVERHEAD);
        self.bytes -= sizes.sum::<usize>();
    }

    /// The libraries with their texts, by name.
    pub fn libraries(&self) -> &BTreeMap<Vec<u8>, Arc<[u8]>> {
        &self.libraries
    }

    /// The version of the set of libraries. A shard accepts a copy from shard 0 only if it has a higher generation. It is 0 until the
    /// libraries are first copied between shards, and every later change raises it.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether the libraries are an unchanged copy of shard 0's. They are not if a node in format 1, which sends `FUNCTION` commands to
    /// each shard directly, has changed them here.
    pub fn is_copy(&self) -> bool {
        !self.is_own_generation
    }

    /// Starts a new generation unless the current one is above `floor`.
    pub fn raise_generation(&mut self, floor: u64, now: Timestamp) {
        if self.generation <= floor {
            // Start at the current time or later. If a power failure loses this change after other shards have copied it, the next
            // change still gets a higher generation.
            self.generation = floor.max(now.millis()).saturating_add(1);
            self.is_own_generation = true;
        }
    }

    /// Replaces all libraries if `generation` is later. Shard 0 has accepted them, so the size limit cannot refuse them here.
    pub fn adopt_libraries(&mut self, generation: u64, libraries: BTreeMap<Vec<u8>, Arc<[u8]>>) {
        if generation > self.generation {
            self.bytes = self.bytes - self.library_bytes + size(libraries.values());
            (self.generation, self.is_own_generation) = (generation, false);
            self.replace_libraries(libraries);
            self.evict_to_fit(0);
        }
    }

    /// The memory of the cached scripts, and of the libraries.
    pub fn sizes(&self) -> (usize, usize) {
        (self.bytes - self.library_bytes, self.library_bytes)
    }

    /// Replaces all libraries. Returns false if they do not fit.
    pub fn set_libraries(
        &mut self,
        libraries: BTreeMap<Vec<u8>, Arc<[u8]>>,
        now: Timestamp,
    ) -> bool {
        let before = self.library_bytes;
        self.bytes -= before;
        let new = size(libraries.values());
        let fits = self.evict_to_fit(new);
        if fits {
            self.replace_libraries(libraries);
            self.bytes += new;
            if let generation @ 1.. = self.generation {
                self.raise_generation(generation, now);
            }
        } else {
            self.bytes += before;
        }
        fits
    }
}

impl Text {
    /// Appends the record as a snapshot stores it: a tag byte, the name and the source. A script's name is its digest; a library's name
    /// is length-prefixed.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let text = match self {
            Text::Called(digest, text) | Text::Loaded(digest, text) => {
                out.push(match self {
                    Text::Called(..) => TAG_CALLED,
                    _ => TAG_LOADED,
                });
                out.extend_from_slice(digest);
                text
            }
            Text::Generation(generation) => {
                out.push(TAG_GENERATION);
                return out.extend_from_slice(&generation.to_le_bytes());
            }
            Text::Library(name, text) => {
                out.push(TAG_LIBRARY);
                encode_length(name.len(), out);
                out.extend_from_slice(name);
                text
            }
        };
        out.extend_from_slice(text);
    }
}

pub(crate) fn size<'t>(texts: impl IntoIterator<Item = &'t Arc<[u8]>>) -> usize {
    texts.into_iter().map(|text| text.len() + OVERHEAD).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SnapshotLoader;
    use crate::state::ShardState;
    use crate::state::libraries::ListFunctions;

    fn restored(keyspace: &mut ShardState) -> ShardState {
        let mut bytes = Vec::new();
        keyspace.begin_snapshot();
        while !keyspace.snapshot_step(1, &mut bytes) {}
        let mut loader = SnapshotLoader::new();
        loader.feed(&bytes).expect("the snapshot is whole");
        loader.finish().expect("the snapshot is whole")
    }

    fn digest(number: usize) -> Digest {
        let mut digest = [0; 20];
        digest[..8].copy_from_slice(&number.to_le_bytes());
        digest
    }

    #[test]
    fn called_scripts_are_evicted_and_loaded_ones_stay() {
        let mut keyspace = ShardState::new(1);
        assert!(keyspace.scripts.keep_loaded(digest(0), b"loaded"));
        for number in 1..=CALLED {
            keyspace.scripts.keep_called(digest(number), b"called");
        }
        keyspace.scripts.note_use(&digest(1));
        // A snapshot preserves the eviction order.
        for mut keyspace in [restored(&mut keyspace), keyspace] {
            keyspace.scripts.keep_called(digest(1000), b"called");
            assert!(keyspace.scripts.get(&digest(0)).is_some());
            assert!(keyspace.scripts.get(&digest(1)).is_some());
            assert!(keyspace.scripts.get(&digest(2)).is_none());
            assert!(keyspace.scripts.get(&digest(3)).is_some());
            keyspace.scripts.forget();
            assert!(keyspace.scripts.get(&digest(0)).is_none());
            assert_eq!(keyspace.scripts.bytes, 0);
        }
    }

    #[test]
    fn a_called_script_that_is_loaded_later_stays_and_frees_its_place() {
        let mut keyspace = ShardState::new(1);
        for number in 0..CALLED {
            keyspace.scripts.keep_called(digest(number), b"called");
        }
        assert!(keyspace.scripts.keep_loaded(digest(0), b"called"));
        keyspace.scripts.keep_called(digest(CALLED), b"called");
        assert_eq!(keyspace.scripts.count(), CALLED + 1);
        keyspace.scripts.keep_called(digest(CALLED + 1), b"called");
        assert!(keyspace.scripts.get(&digest(0)).is_some());
        assert!(keyspace.scripts.get(&digest(1)).is_none());
        keyspace.scripts.forget();
        assert!(keyspace.scripts.called.is_empty());
    }

    #[test]
    fn scripts_stay_within_the_size_limit() {
        let mut keyspace = ShardState::new(1);
        let large = vec![b'x'; BYTES / 4];
        for number in 0..3 {
            assert!(keyspace.scripts.keep_loaded(digest(number), &large));
        }
        keyspace.scripts.keep_called(digest(3), &large[..BYTES / 8]);
        keyspace.scripts.keep_called(digest(4), &large[..BYTES / 8]);
        assert!(keyspace.scripts.get(&digest(3)).is_none());
        assert!(!keyspace.scripts.keep_loaded(digest(5), &large));
        let library = BTreeMap::from([(b"l".to_vec(), large.into())]);
        assert!(!keyspace.scripts.set_libraries(library, Timestamp::ZERO));
        assert!(keyspace.scripts.bytes <= BYTES);
    }

    #[test]
    fn libraries_are_in_snapshots() {
        let mut keyspace = ShardState::new(1);
        let libraries = BTreeMap::from([(b"lib".to_vec(), b"text"[..].into())]);
        assert!(
            keyspace
                .scripts
                .set_libraries(libraries.clone(), Timestamp::ZERO)
        );
        assert_eq!(restored(&mut keyspace).scripts.libraries(), &libraries);
    }

    #[test]
    fn malformed_records_are_refused() {
        let mut scripts = Scripts::default();
        for body in [&b""[..], b"\0short", b"\x02\x05name", b"\x09"] {
            assert!(scripts.load(body).is_err());
        }
    }

    #[test]
    fn a_change_of_one_library_lists_only_its_functions() {
        thread_local!(static LISTED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
        // In this mock, a library's source is the name of its only function, and an empty source fails to load.
        let list: ListFunctions = |_, text, _| {
            LISTED.set(LISTED.get() + 1);
            (!text.is_empty()).then(|| vec![text.to_vec()])
        };
        let text = |text: &str| Some(Arc::from(text.as_bytes()));
        let mut keyspace = ShardState::new(1);
        for (name, function) in [("a", "f"), ("b", "F"), ("c", ""), ("d", "")] {
            assert!(keyspace.set_library(name.as_bytes(), text(function), list));
        }
        assert_eq!(keyspace.function_index(list).broken().len(), 2);
        assert_eq!(LISTED.take(), 4);
        assert!(keyspace.set_library(b"a", text("g"), list));
        assert!(keyspace.set_library(b"c", None, list));
        keyspace.adopt_library(1, b"d", text("G"), list);
        let index = keyspace.function_index(list);
        assert_eq!(LISTED.take(), 2);
        assert!(index.libraries_with(b"f").eq([b"b"]));
        assert!(index.libraries_with(b"g").eq([b"a", b"d"]));
        assert!(index.broken().is_empty());
        for name in [b"a", b"b", b"d"] {
            keyspace.adopt_library(2, name, None, list);
        }
        assert!(keyspace.function_index(list).by_function.is_empty());
        assert_eq!(keyspace.scripts.sizes(), (0, 0));
    }
}
