//! The RDB reader and the piece reader of every extension type, on any bytes.
//!
//! Shared by the tests and by the fuzz target `value_codecs`.

use base::varint;
use extension_types::{TYPES, Value};

/// Decodes a 0 and an RDB value, or the id of a type and pieces that each follow their length. Returns whether that gave a value.
///
/// # Panics
/// If a value changes by being encoded and decoded in either way.
pub(crate) fn check(input: &[u8]) -> bool {
    let Some(value) = decode(input, 16 << 20) else {
        return false;
    };
    let facts = |it: &dyn Value| (as_pieces(it, 0), as_rdb(it), it.data_bytes(), it.count());
    let expected = facts(&*value);
    for until in [0, 100, usize::MAX] {
        let copy = decode(&as_pieces(&*value, until), 0).expect("its own pieces are valid");
        assert!(
            facts(&*copy) == expected,
            "pieces change the value of {input:x?}"
        );
    }
    let copy = decode(&as_rdb(&*value), usize::MAX).expect("its own RDB encoding is valid");
    assert!(
        facts(&*copy) == expected,
        "RDB changes the value of {input:x?}"
    );
    for position in [
        (0, 1),
        (1, input.len()),
        (input.len(), 0),
        (0, usize::MAX),
        (usize::MAX, usize::MAX),
    ] {
        value.write_piece(position, 0, &mut Vec::new());
    }
    true
}

fn decode(input: &[u8], limit_bytes: usize) -> Option<Box<dyn Value>> {
    let (&id, mut rest) = input.split_first()?;
    if id == 0 {
        return extension_types::from_rdb(rdb::Tagged::read(rdb::Reader::new(rest))?, limit_bytes)
            .ok();
    }
    let mut value = (TYPES.iter().find(|it| it.id == id)?.empty)();
    while !rest.is_empty() {
        value.read_piece(varint::take_bytes(&mut rest).ok()?).ok()?;
    }
    (!value.is_vacant()).then_some(value)
}

/// An input for [`check`].
pub(crate) fn as_rdb(value: &dyn Value) -> Vec<u8> {
    [&[0], &value.write_rdb().take()[..]].concat()
}

/// An input for [`check`], in pieces of about that size.
pub(crate) fn as_pieces(value: &dyn Value, until: usize) -> Vec<u8> {
    let (mut input, mut next) = (vec![value.value_type().id], Some((0, 0)));
    while let Some(from) = next {
        let mut piece = Vec::new();
        next = value.write_piece(from, until, &mut piece);
        varint::put_bytes(&mut input, &piece);
    }
    input
}
