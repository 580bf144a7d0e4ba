//! Which certificates are accepted. rustls verifies chains, names and signatures; this chooses among its checks.

use std::sync::Arc;

use der::DateTime;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};

use crate::pem::{Certificate, Error, Pem};

/// The trusted certificate authorities.
#[derive(Clone, Debug)]
pub(crate) struct Authorities {
    pub(crate) roots: Arc<RootCertStore>,
    /// Also accepted as they are. `openssl req -x509` marks a self-signed certificate as a CA, and rustls refuses a CA as
    /// an end entity.
    pub(crate) listed: Vec<Certificate>,
}

impl Authorities {
    /// Skips expired certificates, unless there are no others.
    pub(crate) fn of(file: &Pem) -> Result<Authorities, Error> {
        let now = UnixTime::now();
        let mut listed = file.certificates()?;
        let first = listed[0].check_dates(now);
        listed.retain(|ca| ca.not_after.unix_duration().as_secs() >= now.as_secs());
        if listed.is_empty() {
            first.map_err(|problem| file.error(format!("the certificate {problem}")))?;
        }
        let mut roots = RootCertStore::empty();
        for ca in &listed {
            let added = roots.add(ca.der.clone());
            added.map_err(|error| file.error(format!("unusable CA certificate ({error})")))?;
        }
        Ok(Authorities {
            roots: Arc::new(roots),
            listed,
        })
    }

    /// Those of the operating system, which may have none.
    pub(crate) fn of_system() -> Authorities {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Authorities {
            roots: Arc::new(roots),
            listed: Vec::new(),
        }
    }

    /// Whether these accept what one of `others` signs: it is one of them, or an intermediate CA of one.
    pub(crate) fn cover_any_of(&self, others: &Authorities) -> bool {
        others.listed.iter().any(|other| {
            self.listed.iter().any(|ca| {
                ca.public_key == other.public_key
                    || other.issuer == ca.subject && other.issuer != other.subject
            })
        })
    }

    /// When the first of a file's certificates expires.
    pub(crate) fn not_after(&self) -> Option<DateTime> {
        self.listed.iter().map(|ca| ca.not_after).min()
    }
}

/// What the other side of a connection must be.
#[derive(Debug)]
pub(crate) enum Role {
    /// A server under the name that was dialled.
    Server,
    /// A server under any name, whichever side dialled. A certificate limited to `clientAuth` is thus no ticket to the
    /// cluster.
    Peer,
    Client {
        chains: Arc<dyn ClientCertVerifier>,
        is_required: bool,
    },
    /// `--insecure`.
    Anyone,
}

#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) authorities: Authorities,
    pub(crate) role: Role,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(authorities: Authorities, role: Role) -> Arc<Verifier> {
        let algorithms = crate::provider().signature_verification_algorithms;
        Arc::new(Verifier {
            authorities,
            role,
            algorithms,
        })
    }

    pub(crate) fn of_servers(authorities: Authorities, is_insecure: bool) -> Arc<Verifier> {
        Verifier::new(
            authorities,
            if is_insecure {
                Role::Anyone
            } else {
                Role::Server
            },
        )
    }

    pub(crate) fn of_peers(authorities: Authorities) -> Arc<Verifier> {
        Verifier::new(authorities, Role::Peer)
    }

    pub(crate) fn of_clients(authorities: Authorities, is_required: bool) -> Arc<Verifier> {
        let roots = Arc::clone(&authorities.roots);
        let chains = WebPkiClientVerifier::builder_with_provider(roots, crate::provider()).build();
        let chains = chains.expect("a CA file has a certificate");
        Verifier::new(
            authorities,
            Role::Client {
                chains,
                is_required,
            },
        )
    }

    pub(crate) fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let Authorities { roots, listed } = &self.authorities;
        if listed
            .iter()
            .any(|ca| ca.der == *leaf && ca.check_dates(now).is_ok())
        {
            return Ok(());
        }
        match &self.role {
            Role::Server | Role::Peer => {
                let leaf = ParsedCertificate::try_from(leaf)?;
                verify_server_cert_signed_by_trust_anchor(
                    &leaf,
                    roots,
                    issuers,
                    now,
                    self.algorithms.all,
                )
            }
            Role::Client { chains, .. } => chains.verify_client_cert(leaf, issuers, now).map(drop),
            Role::Anyone => Ok(()),
        }
    }
}

/// The methods that both of rustls's traits have: the proof that the other side holds the certificate's key.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_tls12_signature(message, leaf, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_tls13_signature(message, leaf, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify_chain(leaf, issuers, now)?;
        if matches!(self.role, Role::Server) {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for Verifier {
    verify_signatures!();

    fn client_auth_mandatory(&self) -> bool {
        !matches!(
            self.role,
            Role::Client {
                is_required: false,
                ..
            }
        )
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        match &self.role {
            Role::Client { chains, .. } => chains.root_hint_subjects(),
            _ => &[],
        }
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify_chain(leaf, issuers, now)?;
        Ok(ClientCertVerified::assertion())
    }
}
