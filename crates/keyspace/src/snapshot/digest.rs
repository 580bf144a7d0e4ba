//! A digest of the replicated state, computed in steps of bounded size while writes continue.
//!
//! Each step hashes the next keys as they are at that moment. Replicas that take the same steps between the same entries therefore get the
//! same digest, and no copy of the data is needed. Keys are hashed as snapshots encode them, which is a function of the state alone. The
//! hashed bytes and the step boundaries are part of the format.
//!
//! A digest [of hashes](StateDigest::of_hashes) uses the hash of each spillable value or part instead of its bytes. A value that has
//! spilled to disk leaves a *stub* in memory, which stores that hash, so the digest never reads the disk. The bytes still count against a
//! step's budget, whether they are in memory (*hot*) or on disk (*cold*).

use base::Db;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_64_with_seed};

use crate::codec::SLICE_BYTES;
use crate::disk::RunWriter;
use crate::entry::{Entry, Item};
use crate::keyspace::Keyspace;
use crate::snapshot_format::encode_head;
use crate::state::ShardState;
use crate::values::object::Progress;

/// The cost of visiting a key, in addition to its bytes.
const KEY_BYTES: usize = 64;

/// A digest in progress.
pub struct StateDigest {
    sum: Sum,
    /// The next key is at or after this database, slot and hash.
    position: (usize, usize, u64),
    /// The *open* value: a copy of the collection in which the last step ended, with the position at which to continue. The copy shares
    /// its parts with the original.
    open: Option<(Item, Progress)>,
}

#[derive(Default)]
struct Sum {
    value: u64,
    /// The remaining budget of the current step.
    budget_bytes: usize,
    buffer: Vec<u8>,
    of_hashes: bool,
    /// In a digest of hashes: the partial hash of the open value, if that value would spill to disk as a whole and not part by part.
    whole: Option<Box<Whole>>,
}

/// The running hash of a collection or document, computed over the bytes that it would have on disk. It thus equals the hash in the
/// stub of a replica on which the value has spilled.
struct Whole {
    hasher: Xxh3Default,
    next: Option<Progress>,
    /// The bytes of the value that are not yet charged to the budget of any step.
    uncounted_bytes: usize,
}

impl Whole {
    fn new(uncounted_bytes: usize) -> Whole {
        Whole {
            hasher: Xxh3Default::new(),
            next: Some(Progress::default()),
            uncounted_bytes,
        }
    }

    /// Hashes about `bytes` more of a hot value.
    fn advance(&mut self, entry: Entry<'_>, mut bytes: usize) {
        let mut piece = Vec::new();
        while let (Some(object), Some(from), 1..) = (entry.object(), self.next, bytes) {
            piece.clear();
            self.next =
                object.write_piece_as(&mut RunWriter::hashes(), from, SLICE_BYTES, &mut piece);
            self.hasher.update(&(piece.len() as u32).to_le_bytes());
            self.hasher.update(&piece);
            bytes = bytes.saturating_sub(piece.len());
        }
    }

    fn finish(&mut self, entry: Entry<'_>) -> u64 {
        self.advance(entry, usize::MAX);
        entry
            .extent()
            .map_or_else(|| self.hasher.digest(), |it| it.hash())
    }
}

impl Entry<'_> {
    /// A hash of the value, equal whether it is hot or cold. Never reads the disk.
    pub fn content_hash(&self) -> u64 {
        match self.extent() {
            Some(extent) => extent.hash(),
            None => self
                .run()
                .map_or_else(|| Whole::new(0).finish(*self), xxh3_64),
        }
    }
}

impl Sum {
    fn add(&mut self, bytes: &[u8]) {
        self.value = xxh3_64_with_seed(bytes, self.value);
        self.budget_bytes = self.budget_bytes.saturating_sub(bytes.len());
    }

    fn add_encoded<R>(&mut self, encode: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        let result = encode(&mut buffer);
        self.add(&buffer);
        self.buffer = buffer;
        result
    }

    /// Hashes a value starting at `from`. Returns the position to resume at if the step ends first.
    fn add_value(&mut self, entry: Entry<'_>, mut from: Progress) -> Option<Progress> {
        if self.of_hashes
            && let Some(bytes) = entry.spillable_bytes()
        {
            return (!self.add_whole(entry, bytes)).then_some(from);
        }
        let entry = entry.loaded()?;
        if let Some(run) = entry.run() {
            self.add(run);
            return None;
        }
        let object = entry.object().expect("a value is a run or has parts");
        let mut runs = if self.of_hashes {
            RunWriter::hashes()
        } else {
            RunWriter::plain()
        };
        while self.budget_bytes > 0 {
            let next =
                self.add_encoded(|out| object.write_piece_as(&mut runs, from, SLICE_BYTES, out));
            self.budget_bytes = self.budget_bytes.saturating_sub(runs.omitted_bytes);
            from = next?;
        }
        Some(from)
    }

    /// Adds the hash of a value that spills to disk as a whole, and whose size is `bytes`. Returns false if the step's budget runs out
    /// first.
    fn add_whole(&mut self, entry: Entry<'_>, bytes: usize) -> bool {
        let bytes = self.whole.as_ref().map_or(bytes, |it| it.uncounted_bytes);
        if bytes > self.budget_bytes && entry.has_parts() {
            let whole = self
                .whole
                .get_or_insert_with(|| Box::new(Whole::new(bytes)));
            whole.uncounted_bytes -= self.budget_bytes;
            whole.advance(entry, std::mem::take(&mut self.budget_bytes));
            return false;
        }
        let hash =
            (self.whole.take()).map_or_else(|| entry.content_hash(), |mut it| it.finish(entry));
        self.budget_bytes = self.budget_bytes.saturating_sub(bytes);
        self.add(&hash.to_le_bytes());
        true
    }
}

impl StateDigest {
    /// Starts with everything but the keys: time, key versions, settings, scripts and functions.
    pub fn begin(state: &ShardState) -> StateDigest {
        let mut sum = Sum::default();
        sum.add(&state.stamp.millis().to_le_bytes());
        sum.add(&[u8::from(state.full)]);
        sum.add_encoded(|out| state.versions.encode(out));
        sum.add_encoded(|out| state.settings.encode(out));
        for part in [
            state.imports.encode(&state.versions.guards),
            state.messages.encode(),
            state.encode_set_back(),
        ] {
            if !part.is_empty() {
                sum.add(&part);
            }
        }
        for text in state.scripts.texts() {
            sum.add_encoded(|out| text.encode(out));
        }
        for record in state.locks.records() {
            sum.add(&record);
        }
        if !state.slots.is_initial() {
            sum.add(&state.slots.encode());
        }
        // The pages staged by a slot move may be large, so hash only their lengths. Their keys are hashed once the move has added them
        // to the keyspace.
        for record in &state.staging.records {
            sum.add(&(record.len() as u64).to_le_bytes());
        }
        StateDigest {
            sum,
            position: (0, 0, 0),
            open: None,
        }
    }

    /// Like [`StateDigest::begin`], but values that can spill to disk contribute their hashes instead of their bytes. Log formats with
    /// [`Feature::Tiering`](base::Feature::Tiering) use this digest.
    pub fn of_hashes(state: &ShardState) -> StateDigest {
        let mut digest = StateDigest::begin(state);
        digest.sum.of_hashes = true;
        digest
    }

    /// Hashes about `budget_bytes` more; a string is always hashed whole. A large value that is no longer needed
    /// is left for [`Keyspace::take_discarded`].
    pub fn step(&mut self, keyspace: &mut Keyspace, budget_bytes: usize) {
        let sum = &mut self.sum;
        sum.budget_bytes = budget_bytes;
        if let Some((item, from)) = self.open.take() {
            if let Some(next) = sum.add_value(item.occupied(), from) {
                self.open = Some((item, next));
                return;
            }
            keyspace.discarded.push(item);
        }
        let hasher = keyspace.hasher;
        for (db, database) in keyspace.databases.iter() {
            let db = usize::from(db.number());
            if db < self.position.0 {
                continue;
            }
            let (_, first_slot, first_hash) = self.position.max((db, 0, 0));
            for (slot, table) in database.slots_from(first_slot) {
                let slot = slot.index();
                let low = if slot == first_slot { first_hash } else { 0 };
                for (_, item) in table.table.range(hasher, low, u64::MAX) {
                    let entry = item.occupied();
                    sum.budget_bytes = sum.budget_bytes.saturating_sub(KEY_BYTES);
                    sum.add_encoded(|out| {
                        out.push(db as u8);
                        encode_head(entry, out);
                    });
                    let rest = sum.add_value(entry, Progress::default());
                    if sum.budget_bytes == 0 {
                        self.open = rest.map(|next| (Item::copy_of(entry, &entry.head()), next));
                        let (hash, wrapped) = hasher.hash(entry.key()).overflowing_add(1);
                        self.position = (db, slot + usize::from(wrapped), hash);
                        return;
                    }
                }
            }
        }
        self.position = (Db::COUNT_MAX, 0, 0);
    }

    /// Whether every key has been visited.
    pub fn is_complete(&self) -> bool {
        self.position.0 == Db::COUNT_MAX
    }

    /// The digest so far. An incomplete digest differs from a complete one of the same keys.
    pub fn value(&self) -> u64 {
        xxh3_64_with_seed(&[u8::from(self.is_complete())], self.sum.value)
    }
}
