//! Which tagged values an import can store: those of [`extension_types::TYPES`].

use rdb::{Foreign, TypeTag};

/// Whether this version has the type.
pub(super) fn is_known(tag: TypeTag) -> bool {
    extension_types::by_tag(tag).is_some()
}

/// Why a value with this tag cannot be stored, if it cannot.
pub(super) fn refusal(tag: TypeTag) -> Option<Foreign> {
    (!is_known(tag)).then(|| tag.into())
}

/// The payload, unless this version lacks its type.
pub(super) fn storable(payload: Vec<u8>) -> Result<Vec<u8>, Foreign> {
    TypeTag::of(&payload)
        .and_then(refusal)
        .map_or(Ok(payload), Err)
}
