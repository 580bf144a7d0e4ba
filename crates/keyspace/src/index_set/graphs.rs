//! Saves and loads the HNSW graphs of vector fields in snapshots. They are only a cache: an index without a saved graph rebuilds it, by
//! *linking* each vector into a new graph.
//!
//! Each graph takes one or more slices (blocks) of the snapshot. A slice holds the length-prefixed index name, the field and the chunk
//! number as varints, and then a chunk of a [`SavedGraph`]. Chunk 0 starts a graph, or restarts it.

use std::time::Duration;

use base::varint;
use search::index::SavedGraph;
use search::schema::FieldId;

use super::Indexes;
use crate::snapshot_writer::GraphCursor;

/// The approximate duration of a step, the unit in which indexing work is counted.
const STEP_NANOS: u64 = 10;

impl Indexes {
    /// Appends the body of the next graph slice, and advances `at`. The body ends soon after `out` has `until` bytes. Returns false if
    /// all graphs are already written.
    pub(crate) fn save_graph(&self, at: &mut GraphCursor, until: usize, out: &mut Vec<u8>) -> bool {
        let loaded = self.loaded_graphs.iter();
        let loaded = loaded.map(|((name, field), saved)| ((&**name, *field), Some(saved), None));
        let from = at.graph.0.clone();
        let live = self.all.starting_at(&from).flat_map(|(name, it)| {
            let fields = it.index.vectors();
            fields.map(move |(field, all)| ((name, field), all.adopted(), Some(all)))
        });
        let mut graphs = loaded.chain(live);
        let Some(((name, field), saved, vectors)) =
            graphs.find(|(graph, ..)| *graph >= (&from, at.graph.1))
        else {
            return false;
        };
        let graph = (name.to_owned(), field);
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

    /// Loads the body of a slice. A malformed slice is ignored.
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

    /// Decides whether to take a snapshot in order to save the graphs. Calls `is_due` with the estimated time spent linking vectors since
    /// the last snapshot began, and returns its result. If that is true, resets the time.
    pub fn take_unsaved_if(&mut self, is_due: impl FnOnce(Duration) -> bool) -> bool {
        let is_due = is_due(Duration::from_nanos(self.unsaved_steps * STEP_NANOS));
        if is_due {
            self.unsaved_steps = 0;
        }
        is_due
    }
}
