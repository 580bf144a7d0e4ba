//! The texts of scripts and libraries, beside the keys: every replica has them, and snapshots do.
//!
//! What a text means is not known here. Scripts are named by a digest of 20 bytes. Those that came with a call give way to
//! newer ones; those that were loaded stay until all are forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use base::Timestamp;

use crate::ShardState;
use crate::snapshot::encoding::{decode_length, encode_length, take};

/// The name of a script.
pub type Digest = [u8; 20];

/// The names of the functions that a library registers, given its name and text; `None` if it does not load in the current format.
pub type ListFunctions = fn(&[u8], &Arc<[u8]>, &ShardState) -> Option<Vec<Vec<u8>>>;

/// Finds libraries by the names of their functions, in any case.
#[derive(Clone, Default)]
pub struct FunctionIndex {
    by_function: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    by_library: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    broken: BTreeSet<Vec<u8>>,
}

impl FunctionIndex {
    /// Adds or replaces a library, with the result of a [`ListFunctions`].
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

    fn remove(&mut self, library: &[u8]) {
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

/// So many scripts are kept that came with a call.
const CALLED: usize = 500;
/// All texts take no more than this.
const BYTES: usize = 64 << 20;
/// What a text takes beside its bytes.
const OVERHEAD: usize = 128;

/// The cached scripts and the function libraries of a shard.
#[derive(Clone, Default)]
pub struct Scripts {
    scripts: BTreeMap<Digest, Script>,
    /// The scripts that are not loaded, by [`Script::used`]: the order of eviction.
    called: BTreeMap<u64, Digest>,
    libraries: BTreeMap<Vec<u8>, Arc<[u8]>>,
    /// See [`Scripts::generation`].
    generation: u64,
    /// The generation began on this shard. Not part of the state: a snapshot forgets it.
    is_own_generation: bool,
    /// How often a script was kept or used: who was last has the greatest number.
    uses: u64,
    bytes: usize,
    /// The part of `bytes` that the libraries take.
    library_bytes: usize,
    /// Derived from the libraries when it is first needed; not part of the state.
    functions: OnceLock<FunctionIndex>,
}

#[derive(Clone)]
struct Script {
    text: Arc<[u8]>,
    used: u64,
    is_loaded: bool,
}

/// A text on its way into a snapshot.
pub(crate) enum Text {
    Called(Digest, Arc<[u8]>),
    Loaded(Digest, Arc<[u8]>),
    Library(Vec<u8>, Arc<[u8]>),
    /// Of the libraries; absent while it is 0, as always in format 1.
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

    /// A library can register other functions in another format.
    pub(crate) fn forget_functions(&mut self) {
        self.functions.take();
    }

    fn replace_libraries(&mut self, libraries: BTreeMap<Vec<u8>, Arc<[u8]>>) {
        (self.library_bytes, self.libraries) = (size(libraries.values()), libraries);
        self.forget_functions();
    }

    /// The script must be new.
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

    /// Takes out the called script that was not used for the longest time.
    fn drop_oldest(&mut self) -> bool {
        let Some((_, oldest)) = self.called.pop_first() else {
            return false;
        };
        if let Some(script) = self.scripts.remove(&oldest) {
            self.bytes -= script.text.len() + OVERHEAD;
        }
        true
    }

    /// Makes room for a text, if that can be had.
    fn make_room(&mut self, size: usize) -> bool {
        while self.bytes + size + OVERHEAD > BYTES {
            if !self.drop_oldest() {
                return false;
            }
        }
        true
    }

    /// All texts; scripts in the order in which they were used, the last one at the end.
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

    /// Takes what [`Text::encode`] wrote; what is wrong with it if it is not that.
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

    /// Each script with its digest, and whether it was loaded rather than called.
    pub fn cached(&self) -> impl Iterator<Item = (&Digest, bool, &[u8])> {
        let scripts = self.scripts.iter();
        scripts.map(|(digest, script)| (digest, script.is_loaded, &*script.text))
    }

    /// How many scripts are known.
    pub fn count(&self) -> usize {
        self.scripts.len()
    }

    /// Notes that a script is used, so that others give way before it.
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

    /// Keeps a script that came with a call, as long as there is room.
    pub fn keep_called(&mut self, digest: Digest, text: &[u8]) {
        if self.scripts.contains_key(&digest) {
            return self.note_use(&digest);
        }
        if self.called.len() >= CALLED {
            self.drop_oldest();
        }
        if self.make_room(text.len()) {
            self.add(digest, text.into(), false);
        }
    }

    /// Keeps a script until all are forgotten; false if there is no room for it.
    pub fn keep_loaded(&mut self, digest: Digest, text: &[u8]) -> bool {
        if let Some(script) = self.scripts.get_mut(&digest) {
            self.called.remove(&script.used);
            script.is_loaded = true;
            return true;
        }
        let has_room = self.make_room(text.len());
        if has_room {
            self.add(digest, text.into(), true);
        }
        has_room
    }

    /// Forgets all scripts, but not the libraries.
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

    /// Orders the copies of shard 0's libraries; 0 until one was made, and raised by every change from then on.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether the libraries are a copy of shard 0's. A node that uses format 1 changes them on each shard instead.
    pub fn is_copy(&self) -> bool {
        !self.is_own_generation
    }

    /// Starts a new generation unless the current one is above `floor`.
    pub fn raise_generation(&mut self, floor: u64, now: Timestamp) {
        if self.generation <= floor {
            // With the time in it, a generation that was lost in a power failure is not used again.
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
            self.make_room(0);
        }
    }

    /// The memory that the cached scripts take, and that the libraries take.
    pub fn sizes(&self) -> (usize, usize) {
        (self.bytes - self.library_bytes, self.library_bytes)
    }

    /// Puts others in the place of all libraries; false if there is no room for them.
    pub fn set_libraries(
        &mut self,
        libraries: BTreeMap<Vec<u8>, Arc<[u8]>>,
        now: Timestamp,
    ) -> bool {
        let before = self.library_bytes;
        self.bytes -= before;
        let new = size(libraries.values());
        let has_room = self.make_room(new);
        if has_room {
            self.replace_libraries(libraries);
            self.bytes += new;
            if let generation @ 1.. = self.generation {
                self.raise_generation(generation, now);
            }
        } else {
            self.bytes += before;
        }
        has_room
    }
}

impl Text {
    /// Appends the text as it stands in a slice's body: a byte for its kind, its name, and itself. The name of a script is its
    /// digest, that of a library has its length before it.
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

fn size<'t>(texts: impl IntoIterator<Item = &'t Arc<[u8]>>) -> usize {
    texts.into_iter().map(|text| text.len() + OVERHEAD).sum()
}

// Listing the functions of a library runs it, which takes the whole state.
impl ShardState {
    /// As [`Scripts::adopt_libraries`], for the one library in which `generation` differs from the current one.
    pub fn adopt_library(
        &mut self,
        generation: u64,
        name: &[u8],
        text: Option<Arc<[u8]>>,
        list: ListFunctions,
    ) {
        self.store_library(name, text, list);
        self.scripts.generation = generation;
        self.scripts.make_room(0);
    }

    fn store_library(&mut self, name: &[u8], text: Option<Arc<[u8]>>, list: ListFunctions) {
        if let Some(mut index) = self.scripts.functions.take() {
            match &text {
                Some(text) => index.insert(name, list(name, text, self)),
                None => index.remove(name),
            }
            self.scripts.functions = index.into();
        }
        let (scripts, added) = (&mut self.scripts, size(&text));
        let removed = size(&match text {
            Some(text) => scripts.libraries.insert(name.to_vec(), text),
            None => scripts.libraries.remove(name),
        });
        scripts.bytes = scripts.bytes + added - removed;
        scripts.library_bytes = scripts.library_bytes + added - removed;
    }

    /// The index of the libraries' functions. It is built on the first call after all libraries were replaced.
    pub fn function_index(&self, list: ListFunctions) -> &FunctionIndex {
        self.scripts.functions.get_or_init(|| {
            let mut index = FunctionIndex::default();
            for (name, text) in &self.scripts.libraries {
                index.insert(name, list(name, text, self));
            }
            index
        })
    }

    /// Adds, replaces or removes one library without visiting the others; false if there is no room.
    pub fn set_library(
        &mut self,
        name: &[u8],
        text: Option<Arc<[u8]>>,
        list: ListFunctions,
    ) -> bool {
        let scripts = &mut self.scripts;
        let replaced = size(scripts.libraries.get(name));
        scripts.bytes -= replaced;
        let has_room = scripts.make_room(size(&text));
        scripts.bytes += replaced;
        if has_room {
            self.store_library(name, text, list);
            if let generation @ 1.. = self.scripts.generation {
                self.scripts
                    .raise_generation(generation, self.keyspace.stamp);
            }
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SnapshotLoader;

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
    fn called_scripts_give_way_to_newer_ones_and_loaded_ones_stay() {
        let mut keyspace = ShardState::new(1);
        assert!(keyspace.scripts.keep_loaded(digest(0), b"loaded"));
        for number in 1..=CALLED {
            keyspace.scripts.keep_called(digest(number), b"called");
        }
        keyspace.scripts.note_use(&digest(1));
        // A snapshot changes nothing about who is next.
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
    fn texts_take_no_more_than_they_may() {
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
    fn what_is_no_text_is_refused() {
        let mut scripts = Scripts::default();
        for body in [&b""[..], b"\0short", b"\x02\x05name", b"\x09"] {
            assert!(scripts.load(body).is_err());
        }
    }

    #[test]
    fn a_change_of_one_library_lists_only_its_functions() {
        thread_local!(static LISTED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
        // A text is the name of its one function, and the empty one does not load.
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
