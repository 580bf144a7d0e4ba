//! Libraries of functions: the payloads of `FUNCTION DUMP` and `FUNCTION RESTORE`.
//!
//! Each library is a byte of its own and its text, as a string; the footer is that of a value.

use std::borrow::Cow;

use crate::reader::Reader;
use crate::{Corrupt, Writer};

/// What stands before a library.
const LIBRARY: u8 = 245;

/// The payload of libraries with these texts.
pub fn write_libraries<'t>(texts: impl Iterator<Item = &'t [u8]>) -> Vec<u8> {
    let mut writer = Writer::of_nothing();
    for text in texts {
        writer.byte(LIBRARY);
        writer.string(text);
    }
    writer.seal()
}

/// The texts of the libraries in what [`open`](crate::open) returns.
///
/// # Errors
/// A part is no library.
pub fn read_libraries(value: &[u8]) -> Result<Vec<Cow<'_, [u8]>>, Corrupt> {
    let mut reader = Reader::new(value);
    let mut texts = Vec::new();
    while reader.len() > 0 {
        if reader.byte()? != LIBRARY {
            return Err(Corrupt("given type is not a function"));
        }
        texts.push(reader.string()?);
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_read_back() {
        let texts: [&[u8]; 2] = [b"#!lua name=a\n", b"#!lua name=b\n"];
        let payload = write_libraries(texts.into_iter());
        let value = crate::open(&payload).expect("it has a footer");
        assert_eq!(read_libraries(value).expect("it was just written"), texts);
        assert!(read_libraries(b"\x00\x04text").is_err());
    }
}
