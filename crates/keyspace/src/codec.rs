//! The encoding of lengths, numbers and byte ranges in snapshots and stored values.

use base::varint;

/// A snapshot is a sequence of checksummed blocks, called slices. A slice ends after the entry that brings its body to this size.
pub(crate) const SLICE_BYTES: usize = 32 << 10;

/// Appends a length: LEB128, the shortest form.
pub(crate) fn encode_length(len: usize, out: &mut Vec<u8>) {
    varint::put(out, len as u64);
}

/// Consumes `len` bytes from the front of `body`.
pub(crate) fn take<'b>(body: &mut &'b [u8], len: usize) -> Result<&'b [u8], &'static str> {
    body.split_off(..len)
        .ok_or("an entry extends past its slice")
}

/// Decodes a length from the front of `body`.
pub(crate) fn decode_length(body: &mut &[u8]) -> Result<usize, &'static str> {
    u32::try_from(decode_number(body)?)
        .map(|len| len as usize)
        .map_err(|_| "a length is 4 GiB or more")
}

/// Decodes a varint from the front of `body`.
pub(crate) fn decode_number(body: &mut &[u8]) -> Result<u64, &'static str> {
    varint::take(body).map_err(|_| "a number is truncated or malformed")
}
