use proptest::prelude::*;

use super::*;

fn encoded(reply: &Reply<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    encode(reply, &mut out);
    out
}

fn decoded(mut bytes: &[u8]) -> Result<Reply<'static>, WireError> {
    decode(&mut bytes)
}

/// Nested arrays, `levels` deep.
fn nested(levels: usize) -> Reply<'static> {
    (1..levels).fold(Reply::Array(Vec::new()), |inner, _| {
        Reply::Array(vec![inner])
    })
}

#[test]
fn a_reply_takes_little() {
    assert_eq!(encoded(&Reply::Ok), [1]);
    assert_eq!(encoded(&Reply::Integer(-1)), [7, 1]);
    assert_eq!(encoded(&Reply::bulk(b"value")), b"\x0c\x05value");
}

/// Nodes of released formats send and expect these bytes, and their entries count these sizes.
#[test]
fn each_halt_has_its_released_form() {
    let id = TransactionId {
        nonce: 1,
        home: base::ShardId(2),
        epoch: 3,
    };
    for (halt, bytes, sizes) in [
        (Halt::Locked(id), &[16, 1, 12, 3, 1, 2, 3][..], (35, 131)),
        (Halt::Foreign, &[16, 0], (16, 64)),
        (Halt::Slow, &[16, 1, 7, 0], (32, 128)),
        (Halt::Again, &[16, 1, 3], (32, 128)),
        (Halt::Divide(2), &[16, 2, 3, 7, 4], (48, 192)),
    ] {
        let reply = halt.reply();
        assert_eq!((reply.logged_bytes(), reply.memory_bytes()), sizes);
        assert_eq!(encoded(&halt.reply()), bytes);
        assert_eq!(decoded(bytes), Ok(halt.reply()));
    }
}

#[test]
fn a_status_stays_one() {
    for status in ["none", "string", "zset"]
        .into_iter()
        .chain(handlers::keys::object::HELP)
    {
        let status = Reply::Simple(status);
        assert_eq!(decoded(&encoded(&status)), Ok(status));
    }
    let made = Reply::status("made by a script");
    assert_eq!(decoded(&encoded(&made)), Ok(made));
}

#[test]
fn a_refusal_cannot_forge_a_reply() {
    let error = encoded(&Reply::Error("ERR a\r\n+OK".into()));
    assert_eq!(decoded(&error), Ok(Reply::Error("ERR a  +OK".into())));
}

#[test]
fn depth_is_bounded_on_both_sides() {
    let deepest = nested(MAX_DEPTH - 1);
    assert_eq!(decoded(&encoded(&deepest)), Ok(deepest));
    let mut refused = decoded(&encoded(&nested(MAX_DEPTH + 9))).unwrap();
    while let Reply::Array(mut inner) = refused {
        refused = inner.remove(0);
    }
    assert!(refused.is_error());
    for levels in [MAX_DEPTH, 1 << 20] {
        let mut bytes = [14, 1].repeat(levels);
        bytes.push(1);
        assert_eq!(decoded(&bytes), Err(WireError::Depth));
    }
}

#[test]
fn what_encoding_does_not_write_is_refused() {
    let whole = encoded(&Reply::Array(vec![
        Reply::bulk(b"value"),
        Reply::Double(1.5),
        Reply::Integer(i64::MIN),
        Reply::Map(vec![(Reply::Null, Reply::Error("ERR no".into()))]),
    ]));
    assert!(decoded(&whole).is_ok());
    for length in 0..whole.len() {
        assert_eq!(decoded(&whole[..length]), Err(WireError::Truncated));
    }
    for kind in [0, 23, 255] {
        assert_eq!(decoded(&[kind, 0, 0]), Err(WireError::Kind(kind)));
    }
    // Counts and lengths that no memory could hold.
    for kind in [5, 6, 11, 12, 14, 15, 16, 17, 18] {
        let bytes = [&[kind][..], &[0xff; 9], &[1, 1]].concat();
        assert_eq!(decoded(&bytes), Err(WireError::Truncated), "{kind}");
    }
    for malformed in [
        &b"\x05\x01\xff"[..],
        b"\x06\x01\xff",
        b"\x07\x80\0",
        b"\x0b\0",
        b"\x0b\x01-",
        b"\x0b\x021x",
        b"\x0d\xff\xff\xff\0",
    ] {
        assert_eq!(
            decoded(malformed),
            Err(WireError::Malformed),
            "{malformed:?}"
        );
    }
}

fn some_reply() -> impl Strategy<Value = Reply<'static>> {
    let plain = prop_oneof![
        Just(Reply::Ok),
        Just(Reply::Queued),
        Just(Reply::Null),
        Just(Reply::NullArray),
        Just(Reply::Simple("string")),
        "[A-Z]{1,9} [^\r\n]{0,40}".prop_map(|text| Reply::Error(text.into())),
        any::<i64>().prop_map(Reply::Integer),
        any::<f64>()
            .prop_filter("equal to itself", |number| !number.is_nan())
            .prop_map(Reply::Double),
        (-1e9..1e9).prop_map(Reply::Decimal),
        any::<bool>().prop_map(Reply::Boolean),
        "-?[0-9]{1,40}\\.[0-9]{1,17}".prop_map(Reply::LongDouble),
        "-?[0-9]{1,40}".prop_map(Reply::BigNumber),
        proptest::collection::vec(any::<u8>(), 0..200).prop_map(|bytes| Reply::Bulk(bytes.into())),
        "\\PC{0,40}".prop_map(|text| Reply::Verbatim {
            format: *b"txt",
            text
        }),
    ];
    plain.prop_recursive(5, 64, 8, |inner| {
        let some = proptest::collection::vec(inner.clone(), 0..8);
        let pairs = proptest::collection::vec((inner.clone(), inner), 0..4);
        prop_oneof![
            some.clone().prop_map(Reply::Array),
            some.prop_map(Reply::Set),
            pairs.clone().prop_map(Reply::Map),
            pairs.clone().prop_map(Reply::Pairs),
            pairs.prop_map(Reply::ByKey),
        ]
    })
}

proptest! {
    #[test]
    fn replies_read_back_as_they_were_written(
        replies in proptest::collection::vec(some_reply(), 1..4),
    ) {
        let mut bytes = Vec::new();
        for reply in &replies {
            encode(reply, &mut bytes);
        }
        let mut rest = bytes.as_slice();
        for reply in replies {
            prop_assert_eq!(decode(&mut rest), Ok(reply));
        }
        prop_assert!(rest.is_empty());
    }

    #[test]
    fn random_bytes_are_refused_or_are_a_reply(
        bytes in proptest::collection::vec(prop_oneof![0..21_u8, any::<u8>()], 0..60),
    ) {
        drop(decode_pieces(bytes.chunks(7).map(<[u8]>::to_vec).collect()));
        let mut rest = bytes.as_slice();
        if let Ok(reply) = decode(&mut rest) {
            // Line breaks in an error and an unknown status do not round-trip exactly.
            let read = &bytes[..bytes.len() - rest.len()];
            if !read.contains(&5) && !read.contains(&6) && !has_nan(&reply) {
                prop_assert_eq!(encoded(&reply), read);
            }
        }
    }
}

/// NaN payloads need not survive a round trip.
fn has_nan(reply: &Reply<'_>) -> bool {
    match reply {
        Reply::Double(number) => number.is_nan(),
        Reply::Array(all) | Reply::Set(all) | Reply::Push(all) => all.iter().any(has_nan),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => pairs
            .iter()
            .any(|(key, value)| has_nan(key) || has_nan(value)),
        _ => false,
    }
}

/// Splits pieces as they are split for sending.
fn cut(pieces: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let cut = pieces.iter().flat_map(|piece| piece.chunks(CUT_BYTES));
    cut.map(<[u8]>::to_vec).collect()
}

#[test]
fn large_replies_read_back_from_pieces_wherever_an_element_begins() {
    let string = |bytes| Reply::Bulk(vec![7; bytes].into());
    for before in PIECE_BYTES - 24..=PIECE_BYTES {
        let replies = vec![
            string(before),
            Reply::Pairs(vec![(
                Reply::Integer(i64::MIN),
                Reply::status("x".repeat(2 * CUT_BYTES)),
            )]),
            Reply::Set(vec![
                string(CUT_BYTES + 1),
                Reply::Double(0.5),
                nested(MAX_DEPTH - 2),
            ]),
        ];
        let mut pieces = cut(&encode_pieces(replies.clone()));
        assert!(decode_pieces(pieces.clone()) == Ok(replies), "{before}");
        pieces.push(vec![kind::OK]);
        assert_eq!(
            decode_pieces(pieces.clone()).err(),
            Some(WireError::Malformed)
        );
        pieces.truncate(pieces.len() - 2);
        assert_eq!(decode_pieces(pieces).err(), Some(WireError::Truncated));
    }
}

#[test]
fn both_forms_of_a_reply_are_split_between_their_elements() {
    let doubles = Reply::Array(vec![Reply::Double(0.5); CUT_BYTES / 8]);
    let replies = vec![Reply::ByProtocol(Box::new([doubles.clone(), doubles]))];
    let pieces = encode_pieces(replies.clone());
    assert!(pieces.iter().all(|piece| piece.len() < CUT_BYTES));
    assert!(decode_pieces(pieces) == Ok(replies));
}

#[test]
fn a_long_string_becomes_a_piece_without_a_copy() {
    let string = vec![7; PIECE_BYTES];
    let address = string.as_ptr();
    let pieces = encode_pieces(vec![Reply::Array(vec![Reply::Bulk(string.into())])]);
    assert_eq!(pieces[1].as_ptr(), address);
}
