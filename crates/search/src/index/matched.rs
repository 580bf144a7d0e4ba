//! The values that the index has of a document that matches.

use super::document::Document;
use super::store::Store;
use super::unordered;
use crate::schema::{FieldId, FieldKind};
use crate::{Error, Value, Work};

/// A document that matches a query.
#[derive(Clone, Copy)]
pub struct Match<'a> {
    pub(super) store: &'a Store,
    pub(super) document: &'a Document,
}

impl<'a> Match<'a> {
    /// Its key.
    pub fn key(self) -> &'a [u8] {
        &self.document.key
    }

    /// Replaces `value` by that of a `SORTABLE` field. A text reuses the memory of the one before it. The caller pays for reaching the field.
    #[inline]
    pub(crate) fn read(
        self,
        field: FieldId,
        value: &mut Option<Value>,
        work: &mut Work,
    ) -> Result<(), Error> {
        let Match { store, document } = self;
        match store.field(field).map(|it| &it.kind) {
            _ if document.lacks(field) => *value = None,
            Some(FieldKind::Numeric) => {
                *value = (document.numbers(field).next()).map(|it| match document.numeral(field) {
                    [] => Value::Number(unordered(it)),
                    // The index has only one zero.
                    text @ [b'-', ..] => Value::Numeral(-unordered(it).abs(), text.into()),
                    text => Value::Numeral(unordered(it), text.into()),
                });
            }
            _ => match (document.sort_text(field, &store.lexicon), &mut *value) {
                (Some(text), Some(Value::Text(old))) => text.clone_into(old),
                (text, value) => *value = text.map(|it| Value::Text(it.to_vec())),
            },
        }
        work.spend(value.as_ref().map_or(0, Value::memory_bytes) as u64 / 16)
    }
}
