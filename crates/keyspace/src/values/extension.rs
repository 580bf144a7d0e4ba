//! Values of the types in [`extension_types::TYPES`]. Snapshots and slot moves encode a value as a series of *pieces*, the first of which
//! starts with the id of its type.

use extension_types::{Position, TYPES, Value};

/// An extension value; `None` until its first piece has been read.
#[derive(Clone, Default)]
pub(crate) struct Extension(pub(crate) Option<Box<dyn Value>>);

impl Extension {
    pub(crate) fn write_piece(
        &self,
        from: Position,
        until: usize,
        out: &mut Vec<u8>,
    ) -> Option<Position> {
        let value = self.0.as_ref()?;
        if from == (0, 0) {
            out.push(value.value_type().id);
        }
        value.write_piece(from, until, out)
    }

    pub(crate) fn read_piece(&mut self, mut piece: &[u8]) -> Result<(), &'static str> {
        if self.0.is_none() {
            let id = piece.split_off_first();
            let found = TYPES.iter().find(|it| Some(&it.id) == id);
            self.0 = found.map(|it| (it.empty)());
        }
        let value = self.0.as_mut().ok_or("unknown value type")?;
        value.read_piece(piece)
    }
}
