//! The graphs of vector fields in snapshots. They are a cache: an index that lacks one links its vectors again.
//!
//! A slice holds the index's name behind its length, the field and the chunk's number, all as varints, and then a chunk of a
//! [`SavedGraph`]. Chunk 0 begins a graph, also one that was begun before.

use std::time::Duration;

use base::varint;
use search::index::SavedGraph;
use search::schema::FieldId;

use super::Indexes;

/// About the time of a [step](search::Work).
const STEP_NANOS: u64 = 10;

/// How far a snapshot has come.
#[derive(Default)]
pub(crate) struct GraphCursor {
    /// The index and the field. Earlier ones are written.
    graph: (String, FieldId),
    /// Whether the chunks are those of an earlier snapshot, which the index has not finished adopting.
    is_copy: bool,
    chunk: usize,
    position: usize,
}

impl Indexes {
    /// Appends the body of the next slice, which ends soon after `out` has `until` bytes. Returns whether there was one.
    pub(crate) fn save_graph(&self, at: &mut GraphCursor, until: usize, out: &mut Vec<u8>) -> bool {
        let loaded = self.loaded_graphs.iter();
        let loaded = loaded.map(|((name, field), saved)| ((name, *field), Some(saved), None));
        let live = self.all.iter().flat_map(|(name, it)| {
            let fields = it.index.vectors();
            fields.map(move |(field, all)| ((name, field), all.adopted(), Some(all)))
        });
        let mut graphs = loaded.chain(live);
        let Some(((name, field), saved, vectors)) =
            graphs.find(|(graph, ..)| *graph >= (&at.graph.0, at.graph.1))
        else {
            return false;
        };
        let graph = (name.clone(), field);
        if (&graph, saved.is_some()) != (&at.graph, at.is_copy) {
            *at = GraphCursor {
                graph,
                is_copy: saved.is_some(),
                ..GraphCursor::default()
            };
        }
        varint::put_bytes(out, name.as_bytes());
        varint::put(out, field.into());
        varint::put(out, at.chunk as u64);
        at.chunk += 1;
        let next = match saved.map(SavedGraph::chunks) {
            Some(chunks) => {
                out.extend_from_slice(chunks.get(at.position).map_or(&[], |it| it));
                Some(at.position + 1).filter(|next| *next < chunks.len())
            }
            None => vectors.and_then(|it| it.save(at.position, until, out)),
        };
        match next {
            Some(next) => at.position = next,
            None => (at.graph.1, at.chunk, at.position) = (field.saturating_add(1), 0, 0),
        }
        true
    }

    /// Takes the body of a slice, unless it is malformed.
    pub(crate) fn load_graph(&mut self, mut body: &[u8]) {
        let mut head = || {
            let name = str::from_utf8(varint::take_bytes(&mut body).ok()?).ok()?;
            let field = u16::try_from(varint::take(&mut body).ok()?).ok()?;
            let graph = (
                name.to_owned(),
                Some(field).filter(|it| *it < FieldId::MAX)?,
            );
            Some((graph, varint::take(&mut body).ok()?))
        };
        let Some((graph, chunk)) = head() else {
            return;
        };
        let saved = self.loaded_graphs.entry(graph).or_default();
        self.bytes -= saved.memory_bytes();
        if chunk == 0 {
            *saved = SavedGraph::default();
        }
        saved.push(body);
        self.bytes += saved.memory_bytes();
    }

    /// Whether `is_due` holds for about the time that linking has taken since the last snapshot began. If so, that counts anew.
    pub fn take_unsaved_if(&mut self, is_due: impl FnOnce(Duration) -> bool) -> bool {
        let is_due = is_due(Duration::from_nanos(self.unsaved_steps * STEP_NANOS));
        if is_due {
            self.unsaved_steps = 0;
        }
        is_due
    }
}
