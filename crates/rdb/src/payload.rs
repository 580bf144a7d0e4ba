//! The footer of a payload.
//!
//! | bytes | what |
//! | --- | --- |
//! | | a byte that tells the form of the value, and the value |
//! | 2 | the version of RDB, little-endian |
//! | 8 | the checksum of all before it, little-endian |

use crate::crc64;
use crate::form::Form;

/// The newest version that every release of Piccolo restores: that of Redis 7.2. Any value that a [`File`](crate::File)
/// or [`adopt`](crate::adopt) returns may be sealed with it.
pub const VERSION_READ: u16 = 11;

/// The oldest version that is written: Redis 7.0 and later read it.
pub const VERSION_WRITTEN: u16 = 10;

/// The size of the footer.
pub const FOOTER_BYTES: usize = 10;

/// The version of Redis 8.8.
const VERSION_REDIS: u16 = 14;

/// The version of Valkey 9.
pub(crate) const VERSION_VALKEY: u16 = 80;

/// The footer is not there, or of a newer version, or the checksum does not match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("version or checksum are wrong")]
pub struct NotAPayload;

/// The bytes before the footer of a payload. For a value that another server wrote, use [`open_value`](crate::open_value).
///
/// # Errors
/// The checksum is wrong, or the version is newer than those of Redis 8.8 and Valkey 9.1.
pub fn open(payload: &[u8]) -> Result<&[u8], NotAPayload> {
    known_parts(payload).map(|(value, _)| value)
}

/// As [`open`] in Piccolo's format 1: the version is at most [`VERSION_READ`], and the checksum is required.
///
/// # Errors
/// The footer is anything else.
pub fn open_strict(payload: &[u8]) -> Result<&[u8], NotAPayload> {
    match footer(payload)? {
        (value, ..=VERSION_READ, told) if told == checksum(payload) => Ok(value),
        _ => Err(NotAPayload),
    }
}

/// As [`parts`], for the versions that are known.
pub(crate) fn known_parts(payload: &[u8]) -> Result<(&[u8], u16), NotAPayload> {
    let known =
        |(_, version): &(&[u8], u16)| matches!(*version, 0..=VERSION_REDIS | VERSION_VALKEY);
    parts(payload).ok().filter(known).ok_or(NotAPayload)
}

/// The value and the version of a payload whose checksum matches or is 0, which Redis writes when it migrates a slot.
pub(crate) fn parts(payload: &[u8]) -> Result<(&[u8], u16), NotAPayload> {
    match footer(payload)? {
        (value, version, told) if told == 0 || told == checksum(payload) => Ok((value, version)),
        _ => Err(NotAPayload),
    }
}

fn footer(payload: &[u8]) -> Result<(&[u8], u16, u64), NotAPayload> {
    let (checked, checksum) = payload.split_last_chunk::<8>().ok_or(NotAPayload)?;
    let (value, version) = checked.split_last_chunk::<2>().ok_or(NotAPayload)?;
    Ok((
        value,
        u16::from_le_bytes(*version),
        u64::from_le_bytes(*checksum),
    ))
}

fn checksum(payload: &[u8]) -> u64 {
    crc64::update(0, &payload[..payload.len() - 8])
}

/// Appends a footer with the oldest version that has the value's type.
pub fn seal_oldest(value: &mut Vec<u8>) {
    let form = match value.first() {
        // Both came with Redis 8.8.
        Some(&crate::foreign::ARRAY) => Some(Form::Stream5),
        kind => kind.and_then(|kind| Form::of_number(*kind).ok()),
    };
    seal(value, form.map_or(VERSION_WRITTEN, Form::version));
}

/// Appends the footer to a value: then it is a payload.
pub fn seal(value: &mut Vec<u8>, version: u16) {
    value.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64::update(0, value);
    value.extend_from_slice(&checksum.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_of_redis_is_opened_and_no_other_one() {
        // `SET k hello`, `DUMP k` on Redis 7.0.15.
        let payload = b"\x00\x05hello\x0a\x00cr\xdfve4 \x0a";
        assert_eq!(open(payload), Ok(&b"\x00\x05hello"[..]));
        for at in 0..payload.len() {
            assert_eq!(open(&payload[..at]), Err(NotAPayload));
            for bit in 0..8 {
                let mut other = payload.to_vec();
                other[at] ^= 1 << bit;
                assert_eq!(open(&other), Err(NotAPayload));
            }
        }
    }

    #[test]
    fn versions_up_to_those_of_redis_8_8_and_valkey_9_are_read() {
        for version in 0..100 {
            let mut value = b"\x00\x00".to_vec();
            seal(&mut value, version);
            assert_eq!(open(&value).is_ok(), version <= 14 || version == 80);
            assert_eq!(open_strict(&value).is_ok(), version <= 11);
        }
    }

    #[test]
    fn the_checksum_is_optional_unless_strict() {
        let payload = b"\x00\x01v\x0a\0\0\0\0\0\0\0\0\0";
        assert_eq!(open(payload), Ok(&b"\x00\x01v"[..]));
        assert_eq!(open_strict(payload), Err(NotAPayload));
    }
}
