//! A sorted map from names to values. A changed copy of the map shares most of its memory with the original.
//!
//! The map is a list of immutable, encoded chunks. A change copies one chunk, and a comparison skips the shared chunks.

use std::sync::Arc;

use crate::codec::{decode_length, encode_length, take};

/// A chunk with more settings or bytes is divided, unless it has only one setting.
const CHUNK_MAX: (usize, usize) = (64, 16 << 10);

/// A setting's name and value.
pub(super) type Setting<'s> = (&'s str, &'s [u8]);

/// Appends the name length, value length, name and value.
pub(super) fn put_setting((name, text): Setting<'_>, out: &mut Vec<u8>) {
    encode_length(name.len(), out);
    encode_length(text.len(), out);
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(text);
}

/// Decodes one setting from the front of `bytes`.
pub(super) fn take_setting<'b>(bytes: &mut &'b [u8]) -> Result<Setting<'b>, &'static str> {
    let (name, text) = (decode_length(bytes)?, decode_length(bytes)?);
    let name = std::str::from_utf8(take(bytes, name)?).map_err(|_| "a setting has no name")?;
    Ok((name, take(bytes, text)?))
}

/// A non-empty sequence of encoded settings.
#[derive(Default)]
struct Chunk {
    encoded: Vec<u8>,
    /// The offset of each setting in `encoded`.
    starts: Vec<u32>,
    text_bytes: usize,
}

impl Chunk {
    fn of(settings: &[Setting<'_>]) -> Arc<Chunk> {
        let mut chunk = Chunk::default();
        for setting in settings {
            chunk.starts.push(chunk.encoded.len() as u32);
            chunk.text_bytes += setting.0.len() + setting.1.len();
            put_setting(*setting, &mut chunk.encoded);
        }
        Arc::new(chunk)
    }

    /// Divides settings into chunks of about the same size.
    fn all_of(settings: &[Setting<'_>], chunks: &mut Vec<Arc<Chunk>>) {
        let bytes = || {
            settings
                .iter()
                .map(|it| it.0.len() + it.1.len())
                .sum::<usize>()
        };
        if settings.len() > CHUNK_MAX.0 || settings.len() > 1 && bytes() > CHUNK_MAX.1 {
            let (first, second) = settings.split_at(settings.len() / 2);
            Chunk::all_of(first, chunks);
            Chunk::all_of(second, chunks);
        } else if !settings.is_empty() {
            chunks.push(Chunk::of(settings));
        }
    }

    fn at(&self, start: u32) -> Setting<'_> {
        take_setting(&mut &self.encoded[start as usize..]).expect("it was encoded here")
    }

    fn first(&self) -> &str {
        self.at(0).0
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = Setting<'_>> {
        self.starts.iter().map(|start| self.at(*start))
    }

    fn is_small(&self) -> bool {
        self.starts.len() < CHUNK_MAX.0 / 4 && self.text_bytes < CHUNK_MAX.1 / 4
    }
}

/// The settings of one kind, sorted by name. A clone is cheap.
#[derive(Clone, Default)]
pub(super) struct Table {
    chunks: Arc<Vec<Arc<Chunk>>>,
}

impl Table {
    pub(super) fn of(settings: &[Setting<'_>]) -> Table {
        let mut chunks = Vec::new();
        Chunk::all_of(settings, &mut chunks);
        Table {
            chunks: Arc::new(chunks),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.chunks.iter().map(|it| it.starts.len()).sum()
    }

    /// The size of all names and values.
    pub(super) fn text_bytes(&self) -> usize {
        self.chunks.iter().map(|it| it.text_bytes).sum()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Setting<'_>> {
        self.chunks.iter().flat_map(|it| it.iter())
    }

    /// The position of the chunk that has the name, or would get it.
    fn position(&self, name: &str) -> usize {
        (self.chunks.partition_point(|it| it.first() <= name)).saturating_sub(1)
    }

    pub(super) fn get(&self, name: &str) -> Option<&[u8]> {
        let chunk = self.chunks.get(self.position(name))?;
        let found = chunk
            .starts
            .binary_search_by(|at| chunk.at(*at).0.cmp(name));
        Some(chunk.at(chunk.starts[found.ok()?]).1)
    }

    /// Sets or removes a setting.
    pub(super) fn change(&mut self, name: &str, text: Option<&[u8]>) {
        let (at, mut new) = (self.position(name), Vec::new());
        let old = self.chunks.get(at).into_iter().flat_map(|it| it.iter());
        let mut settings = Vec::from_iter(old.filter(|it| it.0 != name));
        if let Some(text) = text {
            settings.insert(settings.partition_point(|it| it.0 < name), (name, text));
        }
        Chunk::all_of(&settings, &mut new);
        let chunks = Arc::make_mut(&mut self.chunks);
        chunks.splice(at..chunks.len().min(at + 1), new);
    }

    /// The sorted names of the settings that differ from `other`, including those set on one side only.
    pub(super) fn differences<'t>(&'t self, other: &'t Table) -> Vec<&'t str> {
        let (mut here, mut there) = (
            self.chunks.iter().peekable(),
            other.chunks.iter().peekable(),
        );
        let mut unshared = Vec::new();
        while let Some((own, theirs)) = here.peek().zip(there.peek()) {
            if Arc::ptr_eq(own, theirs) || own.encoded == theirs.encoded {
                here.next().zip(there.next());
            } else if own.first() <= theirs.first() {
                unshared.extend(here.next());
            } else {
                unshared.extend(there.next());
            }
        }
        let unshared = unshared.into_iter().chain(here).chain(there);
        let mut settings = Vec::from_iter(unshared.flat_map(|it| it.iter()));
        settings.sort_by_key(|it| it.0);
        let by_name = settings.chunk_by(|one, other| one.0 == other.0);
        let different = by_name.filter(|it| !matches!(it, [one, other] if one == other));
        different.map(|it| it[0].0).collect()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        (self.chunks.iter()).for_each(|it| out.extend_from_slice(&it.encoded));
    }

    /// Decodes the leading settings whose names begin with `prefix`. Chunks that are equal to those of this table are reused, not parsed.
    pub(super) fn decode_similar(
        &self,
        prefix: &str,
        bytes: &mut &[u8],
    ) -> Result<Table, &'static str> {
        let (mut chunks, mut parsed, mut last) = (Vec::new(), Vec::new(), None);
        let mut known = self.chunks.iter().filter(|it| !it.is_small()).peekable();
        while !bytes.is_empty() {
            let mut rest = *bytes;
            let (name, text) = take_setting(&mut rest)?;
            if !name.starts_with(prefix) {
                break;
            } else if last.replace(name) >= Some(name) {
                return Err(crate::settings::OUT_OF_ORDER);
            }
            while known.next_if(|it| it.first() < name).is_some() {}
            if let Some(chunk) = known.next_if(|it| bytes.starts_with(&it.encoded)) {
                Chunk::all_of(&std::mem::take(&mut parsed), &mut chunks);
                chunks.push(Arc::clone(chunk));
                (last, rest) = (
                    chunk.iter().next_back().map(|it| it.0),
                    &bytes[chunk.encoded.len()..],
                );
            } else {
                parsed.push((name, text));
            }
            *bytes = rest;
        }
        Chunk::all_of(&parsed, &mut chunks);
        Ok(Table {
            chunks: Arc::new(chunks),
        })
    }
}
