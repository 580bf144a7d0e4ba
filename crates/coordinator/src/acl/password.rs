//! Passwords, of which only digests are kept.

use std::fmt::{self, Write};

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The SHA-256 digest of a password. As in Redis's access lists it is written as `#` and 64 digits.
#[derive(Clone, PartialEq, Eq)]
pub struct Password([u8; 32]);

impl Password {
    /// Hashes a password. Returns `None` for the empty string, which means no password.
    pub fn of(password: &[u8]) -> Option<Password> {
        (!password.is_empty()).then(|| Password::digest_of(password))
    }

    /// Hashes any password, including the empty one.
    pub fn digest_of(password: &[u8]) -> Password {
        Password(Sha256::digest(password).into())
    }

    /// Compares with a plain-text password in constant time.
    pub fn is(&self, password: &[u8]) -> bool {
        let digest: [u8; 32] = Sha256::digest(password).into();
        self.0.ct_eq(&digest).into()
    }

    /// The raw SHA-256 bytes.
    pub fn digest(&self) -> &[u8; 32] {
        &self.0
    }

    /// The text form stored in the settings.
    pub fn text(&self) -> String {
        let mut text = String::from("#");
        for byte in self.0 {
            write!(text, "{byte:02x}").expect("memory takes all");
        }
        text
    }

    /// Parses the output of [`Password::text`]. Returns `None` for empty text. Malformed text yields a digest that no password matches.
    pub fn of_text(text: &[u8]) -> Option<Password> {
        if text.is_empty() {
            return None;
        }
        let digits = text.strip_prefix(b"#").unwrap_or_default();
        let (pairs, _) = digits.as_chunks::<2>();
        let mut digest = [0; 32];
        for (byte, pair) in digest.iter_mut().zip(pairs) {
            let pair = std::str::from_utf8(pair).unwrap_or_default();
            *byte = u8::from_str_radix(pair, 16).unwrap_or_default();
        }
        Some(Password(digest))
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_known_by_its_digest() {
        let password = Password::of(b"abc").unwrap();
        let text = password.text();
        assert_eq!(
            text,
            "#ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
        assert_eq!(Password::of_text(text.as_bytes()), Some(password.clone()));
        assert!(password.is(b"abc") && !password.is(b"abd") && !password.is(b""));
        assert!(Password::of(b"").is_none() && Password::of_text(b"").is_none());
        assert!(!Password::of_text(b"garbled").unwrap().is(b"garbled"));
        assert_eq!(format!("{password:?}"), "(hidden)");
    }
}
