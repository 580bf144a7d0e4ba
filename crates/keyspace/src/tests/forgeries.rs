//! Snapshots with cold slices and parts, changed under valid checksums. The fuzz target `snapshot` includes this module.

use std::sync::{Arc, LazyLock};

use base::Db;

use super::api::tier::{take_damage, testing::MemoryStore};
use super::api::{
    Absent, End, Expiry, ShardState, SnapshotLoader, StateDigest, StreamId, Trim, TrimWork, View,
};

const DB: Db = Db::new(0);

/// The headers and bodies of a snapshot without their checksums, and the store of its values.
static ORIGINAL: LazyLock<(Vec<Vec<u8>>, Arc<MemoryStore>)> = LazyLock::new(|| {
    let mut state = ShardState::new(1);
    let store = MemoryStore::attach(&mut state);
    let limits = [
        "list-max-listpack-size",
        "stream-node-max-entries",
        "hash-max-listpack-entries",
    ];
    state
        .change_settings(&limits.map(|name| (name, Some(&b"2"[..]))))
        .expect("they are valid");
    for number in 1..6 {
        state.relieve().expect("memory does not fail");
        let (text, id) = (
            &[number][..],
            StreamId {
                ms: number.into(),
                seq: 0,
            },
        );
        state.set(DB, &[number / 5], text, Expiry::Clear);
        state
            .change_hash(DB, &[b'h', number / 4], Absent::Create, |it| {
                it.set(text, text)
            })
            .ok();
        state
            .change_list(DB, b"l", Absent::Create, |it| it.push(End::Tail, &[text]))
            .ok();
        let append = |it: &mut super::api::StreamMut<'_>| {
            it.append(id, &[text, text]);
            it.delete(StreamId { ms: 2, seq: 0 })
        };
        state.change_stream(DB, b"x", Absent::Create, append).ok();
    }
    let bytes = snapshot(&mut state);
    let (mut blocks, mut rest) = (vec![bytes[..28].to_vec()], &bytes[32..]);
    while rest.len() > 16 {
        let len = u32::from_le_bytes(rest.as_chunks().0[2]) as usize;
        blocks.extend([rest[..12].to_vec(), rest[16..][..len].to_vec()]);
        rest = &rest[20 + len..];
    }
    blocks.push(rest[..12].to_vec());
    (blocks, store)
});

fn snapshot(state: &mut ShardState) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.begin_snapshot();
    while !state.snapshot_step(usize::MAX, &mut bytes) {}
    bytes
}

fn load(bytes: &[u8], store: Arc<MemoryStore>) -> Option<ShardState> {
    let mut loader = SnapshotLoader::with_store(Some(store));
    loader.feed(bytes).ok()?;
    loader.finish().ok()
}

/// Each edit is a block, an offset in it, and the bits to flip. Returns whether a value is damaged; `None` if the snapshot is refused.
pub(super) fn check(edits: &[u8]) -> Option<bool> {
    let (mut blocks, mut bytes, mut crc) = (ORIGINAL.0.clone(), Vec::new(), 0);
    for &[block, high, low, bits] in edits.as_chunks().0 {
        let block = &mut blocks[usize::from(block) % ORIGINAL.0.len()];
        let at = usize::from(u16::from_be_bytes([high, low])).checked_rem(block.len())?;
        block[at] ^= bits;
    }
    for block in blocks {
        crc = base::crc32c_append(crc, &block);
        bytes.extend(block.into_iter().chain(crc.to_le_bytes()));
    }
    let store = ORIGINAL.1.fork();
    let mut state = load(&bytes, Arc::clone(&store))?;
    let again = load(&snapshot(&mut state), store).expect("it reads what it writes");
    assert_eq!(again.data_bytes(), state.data_bytes());
    StateDigest::of_hashes(&state).step(&mut state, usize::MAX);
    state.for_each(DB, state.stamp(), &mut |entry| {
        entry.for_each_piece(&mut |_| ());
        match state.view(entry) {
            View::List(list) => list.range(0..list.len(), &mut |_| ()),
            View::Stream(stream) => stream
                .range(StreamId::MIN, StreamId::MAX)
                .flat_map(|it| it.fields)
                .for_each(drop),
            _ => {}
        }
    });
    state
        .change_list(DB, b"l", Absent::Skip, |it| it.remove(1..it.len()))
        .ok();
    state
        .change_stream(DB, b"x", Absent::Skip, |it| {
            it.trim(Trim::MaxLen(2), TrimWork::Exact)
        })
        .ok();
    Some(take_damage().is_some())
}
