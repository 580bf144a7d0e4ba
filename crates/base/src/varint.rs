//! Numbers as LEB128 in its shortest form: seven bits a byte, the lowest first.

/// Why bytes do not start with a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VarintError {
    /// They end within it.
    Truncated,
    /// It is longer than it need be, or does not fit 64 bits.
    Malformed,
}

/// Appends a number.
#[inline]
pub fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Takes a number from the front of `bytes`.
#[inline]
pub fn take(bytes: &mut &[u8]) -> Result<u64, VarintError> {
    // Most are short.
    if let [byte @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Ok(u64::from(*byte));
    }
    let (number, length) = long(bytes)?;
    *bytes = &bytes[length..];
    Ok(number)
}

/// Appends the length of `bytes`, then `bytes`.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Takes what [`put_bytes`] wrote from the front of `bytes`.
#[inline]
pub fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], VarintError> {
    let length = usize::try_from(take(bytes)?).map_err(|_| VarintError::Truncated)?;
    bytes.split_off(..length).ok_or(VarintError::Truncated)
}

/// A number and its length. It takes the slice by value, so that callers can keep theirs in registers.
#[inline(never)]
fn long(bytes: &[u8]) -> Result<(u64, usize), VarintError> {
    let mut number = 0;
    for (index, &byte) in bytes.iter().enumerate().take(10) {
        // The tenth byte has room for one bit; a last byte of zero adds nothing.
        if (index == 9 && byte > 1) || (index > 0 && byte == 0) {
            return Err(VarintError::Malformed);
        }
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Ok((number, index + 1));
        }
    }
    Err(if bytes.len() < 10 {
        VarintError::Truncated
    } else {
        VarintError::Malformed
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_those_of_format_1() {
        let numbers = [0, 127, 128, 300, 1 << 32, u64::MAX];
        let mut out = Vec::new();
        numbers.iter().for_each(|&number| put(&mut out, number));
        assert_eq!(
            out,
            [
                0, 127, 128, 1, 172, 2, 128, 128, 128, 128, 16, 255, 255, 255, 255, 255, 255, 255,
                255, 255, 1
            ]
        );
        let mut rest = &out[..];
        assert_eq!(numbers.map(|_| take(&mut rest).unwrap()), numbers);
    }

    #[test]
    fn only_the_whole_shortest_form_is_read() {
        assert_eq!(take(&mut &[0x80][..]), Err(VarintError::Truncated));
        assert_eq!(take(&mut &[0x80, 0][..]), Err(VarintError::Malformed));
        assert_eq!(take(&mut &[0xff; 10][..]), Err(VarintError::Malformed));
        assert_eq!(take_bytes(&mut &[2, 0][..]), Err(VarintError::Truncated));
    }
}
