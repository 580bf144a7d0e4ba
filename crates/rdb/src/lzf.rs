//! The compression of long strings: LZF.
//!
//! | bytes | what |
//! | --- | --- |
//! | `000nnnnn`, then n + 1 | these bytes as they are |
//! | `nnnooooo oooooooo` | n + 2 bytes that were given already, from o + 1 before the end on; n is 1 to 6 |
//! | `111ooooo nnnnnnnn oooooooo` | the same with n + 9 of them |

use crate::Corrupt;

const CORRUPT: Corrupt = Corrupt("a compressed string is malformed");

/// Three bytes give at most this many.
const BYTES_OF_THREE_MAX: usize = 264;

/// Copies of up to this size move exactly this much where there is space, which needs no call. Later output overwrites the excess.
const STRIDE: usize = 32;

/// The string of that length that these bytes are.
pub(crate) fn decompress(mut packed: &[u8], len: usize) -> Result<Vec<u8>, Corrupt> {
    if len > packed.len().saturating_mul(BYTES_OF_THREE_MAX / 3) {
        return Err(CORRUPT);
    }
    let (mut out, mut end) = (vec![0; len], 0);
    while let Some(&control) = packed.split_off_first() {
        let (high, low) = (usize::from(control >> 5), usize::from(control & 0x1f));
        if high == 0 {
            let stride = packed.first_chunk::<STRIDE>();
            let literal = packed.split_off(..low + 1).ok_or(CORRUPT)?;
            let free = &mut out[end..];
            match (stride, free.first_chunk_mut()) {
                (Some(stride), Some(free)) => *free = *stride,
                _ => (free.get_mut(..literal.len()).ok_or(CORRUPT)?).copy_from_slice(literal),
            }
            end += literal.len();
            continue;
        }
        let mut next = || packed.split_off_first().map(|it| usize::from(*it));
        let count = high + 2 + if high == 7 { next().ok_or(CORRUPT)? } else { 0 };
        let distance = (low << 8 | next().ok_or(CORRUPT)?) + 1;
        let start = end.checked_sub(distance).ok_or(CORRUPT)?;
        if count <= distance.min(STRIDE) && end + STRIDE <= len {
            out.copy_within(start..start + STRIDE, end);
            end += count;
            continue;
        }
        let last = end + count;
        if last > len {
            return Err(CORRUPT);
        }
        // What is copied may be part of the copy. It then repeats, so each step can take twice as much.
        while end < last {
            let step = (end - start).min(last - end);
            out.copy_within(start..start + step, end);
            end += step;
        }
    }
    if end == len { Ok(out) } else { Err(CORRUPT) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_and_references_are_followed() {
        assert_eq!(decompress(b"\x02abc\x20\x02", 6).unwrap(), b"abcabc");
        // A reference into what it writes itself repeats it.
        let mut repeated = b"\x00a\xe0\xff\x00".to_vec();
        assert_eq!(decompress(&repeated, 265).unwrap(), vec![b'a'; 265]);
        repeated.extend_from_slice(b"\x00b");
        assert_eq!(decompress(&repeated, 266).unwrap().last(), Some(&b'b'));
        assert_eq!(decompress(b"", 0).unwrap(), b"");
    }

    proptest::proptest! {
        #[test]
        fn strings_are_those_of_copying_byte_by_byte(steps: Vec<(bool, u8, u8)>) {
            let (mut packed, mut string) = (vec![0, 7], vec![7]);
            for (is_literal, count, other) in steps {
                if is_literal {
                    let literal = (0..=count % 32).map(|it| it ^ other);
                    packed.extend([count % 32].into_iter().chain(literal.clone()));
                    string.extend(literal);
                    continue;
                }
                let offset = usize::from(other) % string.len();
                let count = count >> (other % 8);
                match count {
                    ..6 => packed.extend([(count + 1) << 5, offset as u8]),
                    _ => packed.extend([7 << 5, count - 6, offset as u8]),
                }
                for _ in 0..usize::from(count) + 3 {
                    string.push(string[string.len() - 1 - offset]);
                }
            }
            for len in [string.len() - 1, string.len() + 1, string.len() + STRIDE] {
                assert_eq!(decompress(&packed, len), Err(CORRUPT));
            }
            assert_eq!(decompress(&packed, string.len()), Ok(string));
        }
    }

    #[test]
    fn what_is_malformed_is_refused() {
        for (packed, len) in [
            (&b"\x02abc\x20\x02"[..], 5),
            (b"\x02abc\x20\x02", 7),
            (b"\x02abc\x20\x03", 6),
            (b"\x02abc\x20", 6),
            (b"\x02ab", 3),
            (b"\xe0", 9),
            (b"\xe0\x00", 9),
            (b"\x00a", usize::MAX),
        ] {
            assert_eq!(decompress(packed, len), Err(CORRUPT), "{packed:?}");
        }
    }
}
