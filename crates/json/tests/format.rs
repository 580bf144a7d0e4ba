//! Logs and snapshots of format 4 replay differently if one of these results changes, as by an update of a library.

use json::codec::{cbor, text};
use json::{Numbers, Path, Precision, Work};
use xxhash_rust::xxh3::xxh3_64;

use crate::parse;
use crate::readers::pieces_of;

#[test]
fn pieces_and_sizes_are_fixed() {
    let typed = text::read(
        r#"{"v":[0.1],"m":[[0.1],0.5,{"a":1}]}"#,
        Some(Precision::F16),
        usize::MAX,
    )
    .unwrap()
    .node;
    assert_eq!(
        pieces_of(&typed).concat(),
        b"\x14\x01v\x08\x06f.\x01m\x1b\x08\x06f.\x1e\0\0\0\0\0\0\xe0?={\"a\":1}"
    );
    let array = |element: &str, len| parse(&format!("[{}]", vec![element; len].join(",")));
    let sizes = [
        typed,
        array("1", 1),
        array("1", 767),
        array("1", 768),
        array("0.1", 768),
    ]
    .map(|it| it.size().data_bytes);
    assert_eq!(sizes, [628, 24, 1575, 18_560, 6272]);
}

/// The digests are those of the replies of Redis 8.8.
#[test]
fn format_4_reads_and_prints_floats_as_redis_does() {
    let digits = (1..5000_u64).map(|it| {
        format!(
            "{}e{}",
            it.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (it % 50),
            (it % 80) as i64 - 50
        )
    });
    let digits = format!("[{}]", Vec::from_iter(digits).join(","));
    let doubles = text::read_with(Numbers::Rounded, &digits, None, usize::MAX)
        .unwrap()
        .node;
    let all = |tag: &[u8], end: u16| {
        let bits = Vec::from_iter((0..end).flat_map(u16::to_le_bytes));
        cbor::read(
            &[tag, b"\x59", &(2 * end).to_be_bytes(), &bits].concat(),
            usize::MAX,
        )
        .unwrap()
        .node
    };
    assert!(!text::keeps_floats(doubles.view()));
    let nodes = [
        doubles,
        all(b"\xd8\x54", 0x7c00),
        all(b"\xda\0\x01\0\0", 0x7f80),
    ];
    assert_eq!(
        nodes.map(|it| xxh3_64(it.view().to_text().as_bytes())),
        [
            7691292684925693816,
            17006428488490999630,
            14408933550386180821
        ]
    );
}

#[test]
fn patterns_follow_unicode_16() {
    let root = parse(r#"["a"]"#);
    let matches = |version| {
        let path = Path::parse(&format!(r#"$[?(@=~"\\p{{Age={version}.0}}")]"#)).unwrap();
        path.select(root.view(), &mut Work::within(32_000_000))
            .unwrap()
            .len()
    };
    assert_eq!([16, 17].map(matches), [1, 0]);
}
