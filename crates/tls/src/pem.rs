//! Reads and validates PEM files. Errors name the file and never quote it, because it may hold a key.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{DateTime, Decode, Encode, Tag, Tagged};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::sign::CertifiedKey;

/// Many times the size of a system's CA bundle.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting} {}: {problem}", path.display())]
pub struct Error {
    setting: &'static str,
    path: PathBuf,
    problem: String,
}

/// The content of a file, and the configuration key or flag that names it.
#[derive(PartialEq, Eq)]
pub(crate) struct Pem {
    setting: &'static str,
    path: PathBuf,
    bytes: Vec<u8>,
}

/// A certificate with its validity period.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) is_version1: bool,
    not_before: DateTime,
    pub(crate) not_after: DateTime,
    /// The encoded names of its issuer and of itself.
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    /// Its encoded `SubjectPublicKeyInfo`.
    pub(crate) public_key: Vec<u8>,
}

impl Certificate {
    /// rustls does not expose the dates. The layout is that of RFC 5280, section 4.1.
    pub(crate) fn parse(der: CertificateDer<'static>) -> Option<Certificate> {
        let parts = Vec::<AnyRef<'_>>::from_der(&der).ok()?;
        let fields: Vec<AnyRef<'_>> = parts.first()?.decode_as().ok()?;
        let has_version = fields.first()?.tag().is_context_specific();
        let validity = fields.get(3 + usize::from(has_version))?;
        let times: Vec<AnyRef<'_>> = validity.decode_as().ok()?;
        let date = |time: &AnyRef<'_>| match time.decode_as::<UtcTime>() {
            Ok(time) => Some(time.to_date_time()),
            Err(_) => Some(time.decode_as::<GeneralizedTime>().ok()?.to_date_time()),
        };
        let field = |index: usize| {
            Some(
                fields
                    .get(index + usize::from(has_version))?
                    .value()
                    .to_vec(),
            )
        };
        Some(Certificate {
            is_version1: !has_version && fields.len() == 6,
            issuer: field(2)?,
            subject: field(4)?,
            public_key: field(5)?,
            not_before: date(times.first()?)?,
            not_after: date(times.get(1)?)?,
            der,
        })
    }

    /// Its public key, as rustls takes it.
    pub(crate) fn key_info(&self) -> Option<SubjectPublicKeyInfoDer<'static>> {
        let sequence = AnyRef::new(Tag::Sequence, &self.public_key).ok()?;
        Some(sequence.to_der().ok()?.into())
    }

    /// The error is a phrase such as "expired at ...".
    pub(crate) fn check_dates(&self, now: UnixTime) -> Result<(), String> {
        if now.as_secs() > self.not_after.unix_duration().as_secs() {
            return Err(format!("expired at {}; renew it", self.not_after));
        }
        if now.as_secs() < self.not_before.unix_duration().as_secs() {
            return Err(format!(
                "is not valid before {}; check the clock",
                self.not_before
            ));
        }
        Ok(())
    }
}

impl Pem {
    pub(crate) fn read(setting: &'static str, path: &Path) -> Result<Pem, Error> {
        let mut pem = Pem {
            setting,
            path: path.to_owned(),
            bytes: Vec::new(),
        };
        let unreadable = |error| pem.error(format!("cannot read the file: {error}"));
        let metadata = fs::metadata(path).map_err(unreadable)?;
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            return Err(pem.error(format!(
                "not a regular file of at most {} MiB",
                FILE_BYTES_MAX >> 20
            )));
        }
        let bytes = fs::read(path).map_err(unreadable)?;
        // Windows editors write a byte order mark, and a chain that is joined from such files has one before each part.
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let lines = lines.flat_map(|line| line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line));
        pem.bytes = lines.copied().collect();
        Ok(pem)
    }

    pub(crate) fn error(&self, problem: impl Display) -> Error {
        Error {
            setting: self.setting,
            path: self.path.clone(),
            problem: problem.to_string(),
        }
    }

    /// At least one.
    pub(crate) fn certificates(&self) -> Result<Vec<Certificate>, Error> {
        let mut certificates = Vec::new();
        for (number, der) in (1..).zip(CertificateDer::pem_slice_iter(&self.bytes)) {
            let damaged = || self.error(format!("certificate {number} is damaged or truncated"));
            certificates.push(der.ok().and_then(Certificate::parse).ok_or_else(damaged)?);
        }
        if certificates.is_empty() {
            return Err(self.error("no PEM certificate found (-----BEGIN CERTIFICATE-----)"));
        }
        Ok(certificates)
    }

    /// Pairs the chain in this file with its key. Also returns when the first part of the chain expires.
    pub(crate) fn with_key(
        &self,
        key: &Pem,
        allows_version1: bool,
    ) -> Result<(CertifiedKey, DateTime), Error> {
        let (mut chain, mut not_after) = (Vec::new(), DateTime::INFINITY);
        let certificates = self.certificates()?;
        for certificate in &certificates {
            let which = if chain.is_empty() {
                "the"
            } else {
                "an issuer's"
            };
            let dates = certificate.check_dates(UnixTime::now());
            dates.map_err(|problem| self.error(format!("{which} certificate {problem}")))?;
            not_after = not_after.min(certificate.not_after);
            chain.push(certificate.der.clone());
        }
        let der = PrivateKeyDer::from_pem_slice(&key.bytes).map_err(|_| {
            key.error("no unencrypted PEM private key found; if it has a passphrase, remove that with `openssl pkey`")
        })?;
        let signer = crate::provider().key_provider.load_private_key(der).map_err(|_| {
            key.error("unsupported key; use RSA of 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519")
        })?;
        let pair = CertifiedKey::new(chain, signer);
        let matched = match allows_version1 && certificates[0].is_version1 {
            true if pair.key.public_key() == certificates[0].key_info() => Ok(()),
            true => Err(rustls::InconsistentKeys::KeyMismatch.into()),
            false => pair.keys_match(),
        };
        match matched {
            Ok(()) => Ok((pair, not_after)),
            Err(rustls::Error::InconsistentKeys(_)) => Err(key.error(format!(
                "the key does not match the first certificate in {}",
                self.path.display()
            ))),
            Err(error) => Err(self.error(format!(
                "unsupported certificate ({error}); it must be X.509 version 3, so issue it with a subjectAltName"
            ))),
        }
    }
}
