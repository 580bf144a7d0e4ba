//! A value of each kind in every form in which Redis 2.6 to 8.8 and Valkey 9.1 wrote it.

#![allow(dead_code, reason = "each crate that includes this module uses a part")]

/// Values without the footer of a payload, and what they are.
pub(crate) struct Sample {
    /// The kind, as TYPE tells it. Those of one kind have the same content.
    pub(crate) kind: &'static str,
    /// The value.
    pub(crate) value: Vec<u8>,
}

/// Redis 7.0 does not know these forms yet.
pub(crate) fn is_of_redis_7_2(sample: &Sample) -> bool {
    matches!(sample.value[0], 20 | 21)
}

/// Format 1 does not know these forms.
pub(crate) fn is_after_redis_7_2(sample: &Sample) -> bool {
    sample.value[0] > 21
}

/// `a`, `5`, `1000`.
const LISTS: &[&[u8]] = &[
    b"\x01\x03\x01a\xc0\x05\x041000",
    b"\x0a\x14\x14\0\0\0\x0f\0\0\0\x03\0\x00\x01a\x03\xf6\x02\xc0\xe8\x03\xff",
    b"\x0e\x02\x0e\x0e\0\0\0\x0a\0\0\0\x01\0\x00\x01a\xff\
      \x11\x11\0\0\0\x0c\0\0\0\x02\0\x00\xf6\x02\xc0\xe8\x03\xff",
    b"\x12\x02\x02\x0c\x0c\0\0\0\x02\0\x81a\x02\x05\x01\xff\x01\x041000",
];

/// `5`, `1000`.
const SETS: &[&[u8]] = &[
    b"\x02\x02\xc0\x05\xc1\xe8\x03",
    b"\x0b\x0c\x02\0\0\0\x02\0\0\0\x05\0\xe8\x03",
    b"\x14\x0c\x0c\0\0\0\x02\0\x05\x01\xc3\xe8\x02\xff",
];

/// `f` is `v`, `g` is `5`.
const HASHES: &[&[u8]] = &[
    b"\x04\x02\x01f\x01v\x01g\xc0\x05",
    b"\x09\x0e\x02\x01f\x01\x00v\x01g\x01\x025..\xff",
    b"\x0d\x16\x16\0\0\0\x13\0\0\0\x04\0\x00\x01f\x03\x01v\x03\x01g\x03\xf6\xff",
    b"\x10\x12\x12\0\0\0\x04\0\x81f\x02\x81v\x02\x81g\x02\x05\x01\xff",
];

/// The same, and `f` expires at 2^40.
const EXPIRING_HASHES: &[&[u8]] = &[
    b"\x16\x02\x01f\x01v\0\0\0\0\0\x01\0\0\x01g\xc0\x05\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\x17\x1e\x1e\0\0\0\x06\0\x81f\x02\x81v\x02\xf4\0\0\0\0\0\x01\0\0\x09\x81g\x02\x05\x01\0\x01\xff",
    b"\x18\0\0\0\0\0\x01\0\0\x02\x01\x01f\x01v\x00\x01g\xc0\x05",
    b"\x19\0\0\0\0\0\x01\0\0\
      \x1e\x1e\0\0\0\x06\0\x81f\x02\x81v\x02\xf4\0\0\0\0\0\x01\0\0\x09\x81g\x02\x05\x01\0\x01\xff",
];

/// `a` has 1.5, `b` has 7.
const SORTED_SETS: &[&[u8]] = &[
    b"\x03\x02\x01a\x031.5\x01b\x017",
    b"\x05\x02\x01a\0\0\0\0\0\0\xf8\x3f\x01b\0\0\0\0\0\0\x1c\x40",
    b"\x0c\x18\x18\0\0\0\x15\0\0\0\x04\0\x00\x01a\x03\x031.5\x05\x01b\x03\xf8\xff",
    b"\x11\x14\x14\0\0\0\x04\0\x81a\x02\x831.5\x04\x81b\x02\x07\x01\xff",
];

/// 1-0 with `a` as `5`, a deleted 2-0, 3-0 with `b` as `x`.
const NODE: &[u8] = b"\x36\0\0\0\x16\0\x02\x01\x01\x01\x01\x01\x81a\x02\x00\x01\
      \x02\x01\x00\x01\x00\x01\x05\x01\x04\x01\
      \x03\x01\x01\x01\x00\x01\x06\x01\x04\x01\
      \x00\x01\x02\x01\x00\x01\x01\x01\x81b\x02\x81x\x02\x06\x01\xff";

/// The stream of that node, with a group `g` whose consumer `c` was given 1-0. Where the form has them, the producer
/// `p` added 3-0 as `i`, and 3-0 was released by XNACK.
fn stream(form: u8) -> Vec<u8> {
    const FIRST: &[u8] = b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0";
    const THIRD: &[u8] = b"\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0";
    const MOMENT: &[u8] = b"\0\0\0\0\x80\x01\0\0";
    let since = |since: u8, bytes: &'static [u8]| if form >= since { bytes } else { b"" };
    [
        &[form, 1, 16],
        FIRST,
        &[54],
        NODE,
        b"\x02\x03\x00",
        since(19, b"\x01\x00\x02\x00\x03"),
        b"\x01\x01g\x01\x00",
        since(19, b"\x01"),
        &[1 + u8::from(form >= 27)],
        FIRST,
        MOMENT,
        b"\x01",
        since(27, THIRD),
        since(27, b"\0\0\0\0\0\0\0\0\x02"),
        b"\x01\x01c",
        MOMENT,
        since(21, MOMENT),
        b"\x01",
        FIRST,
        since(27, b"\x01"),
        since(27, THIRD),
        since(26, b"\x3c\x07\x01\x01p\x01\x01i\x03\x00\x01\x02"),
    ]
    .concat()
}

/// Those of Redis 2.6 to 7.2.
pub(crate) fn samples() -> Vec<Sample> {
    let mut samples = all_samples();
    samples.retain(|sample| !is_after_redis_7_2(sample));
    samples
}

/// All of them.
pub(crate) fn all_samples() -> Vec<Sample> {
    let strings: &[&[u8]] = &[b"\x00\x06abcabc", b"\x00\xc3\x06\x06\x02abc\x20\x02"];
    let kinds = [
        ("string", strings),
        ("list", LISTS),
        ("set", SETS),
        ("hash", HASHES),
        ("expiring hash", EXPIRING_HASHES),
        ("zset", SORTED_SETS),
    ];
    let mut samples = Vec::new();
    for (kind, values) in kinds {
        let values = values.iter().map(|value| value.to_vec());
        samples.extend(values.map(|value| Sample { kind, value }));
    }
    let streams = [15, 19, 21, 26, 27].map(|form| Sample {
        kind: "stream",
        value: stream(form),
    });
    samples.extend(streams);
    samples
}
