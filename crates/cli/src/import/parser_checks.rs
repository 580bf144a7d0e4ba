//! What must hold for any input of the import's parsers. The fuzz targets include this file.

use rdb::{File, Part, SearchIndexes};

use super::index_commands::Change;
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

/// A record of search indexes yields complete definitions or none, in every version. Any commands can be applied to them.
pub(crate) fn indexes(input: &[u8]) {
    let mut all = SearchIndexes::default();
    for version in 22..=28 {
        // The id of `ft_index0` ends with the version.
        let head = b"REDIS0011\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd0";
        let bytes = [head, &[version, 2, 1][..], input].concat();
        let part = File::open(&bytes[..]).and_then(|mut file| file.next_part());
        if let Ok(Some(Part::SearchIndexes(found))) = part {
            let (indexes, aliases) = (&found.definitions.indexes, &found.definitions.aliases);
            assert!(found.failure.is_none() || indexes.is_empty() && aliases.is_empty());
            assert!(indexes.values().all(|it| it.contains(&b"SCHEMA".into())));
            let is_listed = |name| indexes.contains_key(name) || found.omitted.contains_key(name);
            assert!(aliases.values().all(is_listed));
            all.join(found);
        }
    }
    let mut decoder = Decoder::new(0, 0);
    decoder.feed(input);
    while let Ok(Some(unit)) = decoder.next_unit() {
        for change in unit.iter().filter_map(|(_, words)| Change::of(words)) {
            change.apply(&mut all);
        }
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
