//! What the store holds for an object's content. This is a released format.
//!
//! | bytes | field |
//! | --- | --- |
//! | 4 | `PARC` |
//! | 1 | 1, or 2 if it is encrypted |
//! | 32 | if encrypted: a random salt |
//! | any | a zstd frame of the content; if encrypted, under AES-256-GCM with the object's name as associated data |
//! | 8 | the XXH3 of all that, seeded with the XXH3 of the name; little-endian |
//!
//! Each object has a key of its own, which HKDF-SHA256 derives from the key file and the salt, so the nonce is always 0.

use std::io::Read;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const MAGIC: &[u8] = b"PARC";
const PLAIN: u8 = 1;
const ENCRYPTED: u8 = 2;
const SALT_BYTES: usize = 32;
/// Higher levels save little on log entries, and take the CPU from requests.
const LEVEL: i32 = 1;
/// More than the largest log entry.
const CONTENT_BYTES_MAX: u64 = 4 << 30;

/// The bytes to store under that name.
///
/// # Errors
/// The system has no memory or no random numbers.
pub fn seal(name: &str, content: &[u8], secret: Option<&[u8]>) -> Result<Vec<u8>, String> {
    let mut body = zstd::bulk::compress(content, LEVEL).map_err(|error| error.to_string())?;
    let mut out = [MAGIC, &[secret.map_or(PLAIN, |_| ENCRYPTED)]].concat();
    if let Some(secret) = secret {
        let mut salt = [0; SALT_BYTES];
        (SystemRandom::new().fill(&mut salt)).or(Err("no random numbers"))?;
        let (key, nonce) = key(secret, &salt);
        (key.seal_in_place_append_tag(nonce, Aad::from(name), &mut body))
            .or(Err("it is too large to encrypt"))?;
        out.extend(salt);
    }
    out.extend(body);
    out.extend(checksum(name, &out));
    Ok(out)
}

/// The content of what was stored under that name.
///
/// # Errors
/// Why it cannot be read, for a user.
pub fn open(name: &str, mut stored: Vec<u8>, secret: Option<&[u8]>) -> Result<Vec<u8>, String> {
    const DAMAGED: &str = "it is damaged, or was stored under another name";
    let (checked, sum) = stored.split_last_chunk_mut().ok_or(DAMAGED)?;
    if checksum(name, checked) != *sum || !checked.starts_with(MAGIC) {
        return Err(DAMAGED.into());
    }
    let body: &[u8] = match (&mut checked[MAGIC.len()..], secret) {
        ([PLAIN, body @ ..], None) => body,
        ([ENCRYPTED, body @ ..], Some(secret)) => {
            let (salt, body) = body.split_first_chunk_mut().ok_or(DAMAGED)?;
            let (key, nonce) = key(secret, salt);
            (key.open_in_place(nonce, Aad::from(name), body))
                .or(Err("it is encrypted with another key; after a rotation, give that as the other key file"))?
        }
        ([PLAIN, ..], _) => return Err("it is not encrypted, but a key file is given".into()),
        ([ENCRYPTED, ..], _) => return Err("it is encrypted, and no key file is given".into()),
        _ => return Err("a newer version wrote it".into()),
    };
    let mut content = Vec::new();
    let decoder = zstd::Decoder::with_buffer(body).map_err(|error| error.to_string())?;
    match decoder.take(CONTENT_BYTES_MAX).read_to_end(&mut content) {
        Ok(length) if (length as u64) < CONTENT_BYTES_MAX => Ok(content),
        _ => Err(DAMAGED.into()),
    }
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(bytes, xxh3_64(name.as_bytes())).to_le_bytes()
}

fn key(secret: &[u8], salt: &[u8; SALT_BYTES]) -> (LessSafeKey, Nonce) {
    let extracted = Salt::new(HKDF_SHA256, salt).extract(secret);
    let key = extracted.expand(&[b"piccolo archive"], &AES_256_GCM);
    let key = UnboundKey::from(key.expect("one block is not too long"));
    (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
}

/// Opens arbitrary bytes behind a valid checksum, with and without a key. For tests and the fuzz target.
///
/// # Panics
/// If they pass for encrypted with that key.
pub fn check_parser(bytes: &[u8]) {
    let mut stored = [MAGIC, bytes].concat();
    stored.extend(checksum("name", &stored));
    open("name", stored.clone(), None).ok();
    assert!(open("name", stored, Some(b"secret")).is_err());
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENT: &[u8] = b"a value that is in the archive";

    #[test]
    fn only_the_same_name_and_key_open_an_object() {
        let (key, other) = (Some(&b"key"[..]), Some(&b"other"[..]));
        for (sealed_with, name, opened_with, expected) in [
            (None, "a", None, Ok(CONTENT)),
            (key, "a", key, Ok(CONTENT)),
            (None, "b", None, Err("another name")),
            (key, "a", other, Err("another key")),
            (key, "a", None, Err("no key file")),
            (None, "a", key, Err("not encrypted")),
        ] {
            let stored = seal("a", CONTENT, sealed_with).unwrap();
            let is_readable = stored.windows(7).any(|it| it == b"a value");
            assert_eq!(is_readable, sealed_with.is_none());
            match (open(name, stored, opened_with), expected) {
                (Ok(content), Ok(expected)) => assert_eq!(content, expected),
                (Err(error), Err(part)) => assert!(error.contains(part), "{error}"),
                (found, expected) => panic!("{found:?}, expected {expected:?}"),
            }
        }
    }

    #[test]
    fn every_damage_is_noticed() {
        for key in [None, Some(&b"key"[..])] {
            let stored = seal("a", CONTENT, key).unwrap();
            for at in 0..stored.len() {
                let mut flipped = stored.clone();
                flipped[at] ^= 1;
                check_parser(&flipped[MAGIC.len()..flipped.len() - 8]);
                for spoilt in [flipped, stored[..at].to_vec()] {
                    assert!(open("a", spoilt, key).unwrap_err().contains("damaged"));
                }
            }
        }
    }
}
