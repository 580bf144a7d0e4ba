//! Servers with X.509 version 1 certificates, which rustls cannot parse. Before OpenSSL 3.2, `openssl x509 -req` made them by default.
//!
//! Such a certificate has no extensions. It must be signed directly by a CA of the CA file, and its common name stands for the host.
//! Only commands accept it; nodes do not.

use std::sync::Arc;

use der::asn1::{AnyRef, BitStringRef};
use der::{Decode, Encode, Reader, SliceReader};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use crate::pem::Certificate;
use crate::trust::{Role, Verifier};

/// The object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

/// Leaves all other certificates to the inner verifier.
#[derive(Debug)]
pub(crate) struct WithVersion1(pub(crate) Arc<Verifier>);

fn parse(leaf: &CertificateDer<'_>) -> Option<Certificate> {
    Certificate::parse(leaf.clone().into_owned()).filter(|it| it.is_version1)
}

/// The values in the content of a sequence or a set.
fn items(content: &[u8]) -> impl Iterator<Item = AnyRef<'_>> {
    let mut reader = SliceReader::new(content).ok();
    std::iter::from_fn(move || reader.as_mut()?.decode().ok())
}

fn bits(value: AnyRef<'_>) -> Option<&[u8]> {
    value.decode_as::<BitStringRef<'_>>().ok()?.as_bytes()
}

/// Checks a signature with the algorithm that fits `key`, the content of a `SubjectPublicKeyInfo`.
fn verify(
    mut algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Option<()> {
    let mut parts = items(key);
    let (kind, key) = (parts.next()?.value(), bits(parts.next()?)?);
    let algorithm = algorithms.find(|it| *it.public_key_alg_id() == *kind)?;
    algorithm.verify_signature(key, message, signature).ok()
}

fn common_name(certificate: &Certificate) -> Option<&[u8]> {
    let mut attributes = items(&certificate.subject).flat_map(|set| items(set.value()));
    attributes.find_map(|attribute| {
        let mut parts = items(attribute.value()).map(AnyRef::value);
        (parts.next()? == COMMON_NAME).then_some(parts.next()?)
    })
}

impl WithVersion1 {
    fn verify_issuer(&self, leaf: &Certificate) -> Option<()> {
        let authorities = &self.0.authorities;
        // The system's CAs issue no such certificates.
        authorities.listed.first()?;
        let [signed, kind, signature] = Vec::<AnyRef<'_>>::from_der(&leaf.der).ok()?[..] else {
            return None;
        };
        let (signed, signature) = (signed.to_der().ok()?, bits(signature)?);
        let algorithms = self.0.algorithms.all.iter().copied();
        let algorithms = algorithms.filter(|it| *it.signature_alg_id() == *kind.value());
        (authorities.roots.roots.iter())
            .filter(|ca| *ca.subject == *leaf.issuer && ca.name_constraints.is_none())
            .find_map(|ca| {
                verify(
                    algorithms.clone(),
                    &ca.subject_public_key_info,
                    &signed,
                    signature,
                )
            })
    }
}

impl ServerCertVerifier for WithVersion1 {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(leaf) = parse(leaf).filter(|_| !matches!(self.0.role, Role::Anyone)) else {
            return self.0.verify_server_cert(leaf, issuers, name, ocsp, now);
        };
        self.verify_issuer(&leaf)
            .ok_or(CertificateError::UnknownIssuer)?;
        leaf.check_dates(now)
            .map_err(|problem| Error::General(format!("the certificate {problem}")))?;
        let own = common_name(&leaf).unwrap_or_default();
        if matches!(self.0.role, Role::Server)
            && !own.eq_ignore_ascii_case(name.to_str().as_bytes())
        {
            let (expected, presented) = (name.to_owned(), vec![own.escape_ascii().to_string()]);
            return Err(CertificateError::NotValidForNameContext {
                expected,
                presented,
            }
            .into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(leaf) = parse(leaf) else {
            return self.0.verify_tls12_signature(message, leaf, signed);
        };
        let schemes = self
            .0
            .algorithms
            .mapping
            .iter()
            .filter(|it| it.0 == signed.scheme);
        let algorithms = schemes.flat_map(|it| it.1).copied();
        verify(algorithms, &leaf.public_key, message, signed.signature())
            .ok_or(CertificateError::BadSignature)?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match parse(leaf).and_then(|it| it.key_info()) {
            Some(key) => {
                verify_tls13_signature_with_raw_key(message, &key, signed, &self.0.algorithms)
            }
            None => self.0.verify_tls13_signature(message, leaf, signed),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
