//! What holds for any input of the readers. The fuzz targets share it.

use json::codec::pieces::{self, Loader};
use json::codec::{bson, cbor, text};
use json::{Node, Path, Precision, Size, Work};

/// The smallest pieces.
pub(crate) fn pieces_of(node: &Node) -> Vec<Vec<u8>> {
    let (mut all, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        next = pieces::write(node, from, 0, all.push_mut(Vec::new()));
    }
    all
}

pub(crate) fn assert_same(one: &Node, other: &Node) {
    let size = |node: &Node| Size {
        memory_bytes: 0,
        ..node.size()
    };
    assert_eq!(one.view().to_text(), other.view().to_text());
    assert_eq!((size(one), pieces_of(one)), (size(other), pieces_of(other)));
}

/// Each encoding gives the same content back.
pub(crate) fn check_encodings(node: &Node) {
    let (mut loader, mut binary) = (Loader::default(), Vec::new());
    let loaded = pieces_of(node)
        .iter()
        .find_map(|it| loader.read(it).unwrap());
    assert_same(node, &loaded.unwrap());
    cbor::write(node.view(), &mut binary);
    assert_same(node, &cbor::read(&binary, usize::MAX).unwrap().node);
    if node.size().typed_arrays == 0 {
        let text = node.view().to_text();
        assert_eq!(text.len(), node.size().text_bytes);
        assert_same(node, &text::read_canonical(&text, usize::MAX).unwrap().node);
    }
}

/// Returns how many readers accept the input.
pub(crate) fn check_document(input: &[u8]) -> usize {
    let (text, limit) = (String::from_utf8_lossy(input), 1 << 20);
    let parsed = [
        text::read(&text, None, limit).ok(),
        text::read(
            &text,
            Some([Precision::F16, Precision::BF16, Precision::F32][input.len() % 3]),
            limit,
        )
        .ok(),
        text::read_canonical(&text, limit),
        cbor::read(input, limit).ok(),
        bson::read(input, limit).ok(),
    ];
    let nodes = parsed.into_iter().flatten().map(|it| it.node);
    nodes
        .chain(Loader::default().read(input).ok().flatten())
        .inspect(check_encodings)
        .count()
}

/// Each match of a path is at its location. Returns their number.
pub(crate) fn check_path(input: &[u8]) -> usize {
    let document = format!(
        r#"{{"a":[1,"é",{{"a":null,"b":[0.5,true]}}],"b":["{}",[]],"\"":"a+"}}"#,
        "x".repeat(1600)
    );
    let root = text::read(&document, None, usize::MAX).unwrap().node;
    let found = Path::parse(&String::from_utf8_lossy(input))
        .and_then(|it| it.locate(root.view(), &mut Work::within(2_000_000)));
    for (location, view) in found.iter().flatten() {
        assert_eq!(root.view().at(location).unwrap().to_text(), view.to_text());
    }
    found.map_or(0, |it| it.len())
}
