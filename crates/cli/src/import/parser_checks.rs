//! What must hold for any input of the import's parsers. The fuzz targets include this file.

use super::writes::Decoder;
use super::{manifest, psync};

/// An AOF decodes alike however it is split, and decoding can restart at each reported position.
pub(crate) fn writes(input: &[u8], piece_bytes: usize) {
    let decode = |(offset, db): (u64, u64), piece_bytes: usize| {
        let (mut decoder, mut units) = (Decoder::new(offset, db), Vec::new());
        for piece in input[offset as usize..].chunks(piece_bytes.max(1)) {
            decoder.feed(piece);
            loop {
                match decoder.next_unit() {
                    Ok(Some(unit)) => units.push((unit, decoder.position())),
                    Ok(None) => break,
                    Err(_) => return (units, None),
                }
            }
        }
        assert_eq!(
            decoder.is_inside(),
            decoder.position().0 < input.len() as u64
        );
        (units, Some(decoder.is_inside()))
    };
    let (units, end) = decode((0, 0), usize::MAX);
    assert!(
        units
            .iter()
            .flat_map(|(unit, _)| unit)
            .all(|(_, words)| !words.is_empty())
    );
    let (split, split_end) = decode((0, 0), piece_bytes);
    assert_eq!((&split, split_end), (&units, end));
    if let Some((_, position)) = units.get(units.len() / 2) {
        assert_eq!(
            decode(*position, usize::MAX).0,
            units[units.len() / 2 + 1..]
        );
    }
}

/// A manifest names only files in its own directory.
pub(crate) fn manifest(input: &[u8]) {
    if let Ok(names) = manifest::parse(input) {
        assert!(!names.is_empty() && names.iter().all(|name| !name.contains('/')));
    }
}

/// A stored snapshot is a part of the input. Returns the stream behind it.
pub(crate) fn psync(input: &[u8]) -> Option<&[u8]> {
    let (mut rest, mut snapshot) = (input, Vec::new());
    if let psync::Reply::Full(..) = psync::reply(&mut rest).ok()? {
        psync::snapshot(&mut rest, &mut snapshot).ok()?;
        let read = &input[..input.len() - rest.len()];
        assert!(read.ends_with(&snapshot) || read[..read.len() - 40].ends_with(&snapshot));
    }
    Some(rest)
}
