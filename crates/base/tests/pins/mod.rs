//! Pins the bytes of messages and stored records, which released versions must go on reading. The tests of several crates include it.

use std::fmt::Write;

/// Compares encoded samples with `tests/pins/NAME.txt` of the crate under test. If that file is missing, writes it and fails.
///
/// Each line has a digest and the bytes of one sample. `again` decodes bytes and encodes the result, or refuses them. The digest covers
/// its results for every truncation of the sample, every change of one byte and a trailing byte, so it pins what the decoder accepts.
#[allow(clippy::disallowed_methods, reason = "only tests read these files")]
pub(crate) fn check(
    name: &str,
    samples: impl IntoIterator<Item = Vec<u8>>,
    again: impl Fn(&[u8]) -> Option<Vec<u8>>,
) {
    let mut lines = String::new();
    for sample in samples {
        assert_eq!(again(&sample).as_ref(), Some(&sample));
        let mut digest = 0_u32;
        let mut note = |bytes: &[u8]| {
            let result = again(bytes);
            for byte in [u8::from(result.is_some())]
                .iter()
                .chain(result.iter().flatten())
            {
                digest = (digest ^ u32::from(*byte))
                    .wrapping_mul(0x0100_0193)
                    .rotate_left(5);
            }
        };
        note(&[&sample[..], &[1]].concat());
        for at in 0..sample.len() {
            note(&sample[..at]);
            let mut changed = sample.clone();
            for byte in 0..=u8::MAX {
                changed[at] = byte;
                note(&changed);
            }
        }
        let hex: String = sample.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(lines, "{digest:08x} {hex}").expect("a string grows");
    }
    let path = format!("{}/tests/pins/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let Ok(pinned) = std::fs::read_to_string(&path) else {
        std::fs::write(&path, lines).expect("the directory exists");
        panic!("wrote {path}: review and commit it");
    };
    for (number, (line, pinned)) in (1..).zip(lines.lines().zip(pinned.lines())) {
        assert_eq!(line, pinned, "{path}:{number}");
    }
    assert_eq!(lines, pinned, "{path}");
}

/// The bytes that `encode` appends.
#[allow(dead_code, reason = "not every crate needs it")]
pub(crate) fn written(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}
