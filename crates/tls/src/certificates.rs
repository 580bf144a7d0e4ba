//! A node's certificate, key and CAs. The files are replaced as a set, and only by a set that passes every check.
//! Open connections are not affected by a reload.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use std::{fmt, io, thread};

use der::DateTime;
use rustls::client::Resumption;
use rustls::pki_types::UnixTime;
use rustls::server::NoClientAuth;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig, ServerConnection};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tracing::{info, warn};

use crate::pem::{Error, Pem};
use crate::session::{Session, describe};
use crate::trust::{Authorities, Verifier};
use crate::{VERSIONS, provider};

const POLL_EVERY: Duration = Duration::from_secs(1);
const WARN_BEFORE_EXPIRY: Duration = Duration::from_secs(7 * 24 * 3600);
const WARN_EVERY: Duration = Duration::from_secs(3600);

/// Whether clients of the Redis TLS port present certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// They are not asked.
    Off,
    /// A certificate that is presented must be valid.
    Optional,
    /// Every client needs one.
    Required,
}

/// The files and their uses.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's certificate, followed by any intermediates.
    pub cert_file: PathBuf,
    /// Its private key.
    pub key_file: PathBuf,
    /// The CAs of clients, and of peers without `peer_ca_file`.
    pub ca_file: Option<PathBuf>,
    /// The CAs of peers.
    pub peer_ca_file: Option<PathBuf>,
    /// Needs `ca_file` unless it is off.
    pub client_auth: ClientAuth,
    /// Whether peers use TLS. Then their CAs must accept the node's own certificate.
    pub for_peers: bool,
}

/// When the files in use expire, in Unix seconds: for each, the earliest date in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// Of `cert_file`.
    pub certificate: u64,
    /// Of `ca_file`.
    pub ca: Option<u64>,
    /// Of `peer_ca_file`.
    pub peer_ca: Option<u64>,
}

/// A handle that is cheap to clone. Ask it anew for each connection, so that reloads take effect.
#[derive(Clone)]
pub struct Certificates(Arc<Shared>);

struct Shared {
    config: Config,
    loaded: Mutex<Arc<Loaded>>,
    has_failed: AtomicBool,
}

#[derive(PartialEq, Eq)]
struct Files {
    cert: Pem,
    key: Pem,
    ca: Option<Pem>,
    peer_ca: Option<Pem>,
}

struct Loaded {
    files: Files,
    not_after: DateTime,
    ca_not_after: Option<DateTime>,
    peer_ca_not_after: Option<DateTime>,
    peers_trust_client_ca: bool,
    redis: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    peers: Option<(TlsAcceptor, TlsConnector)>,
}

impl Files {
    fn read(config: &Config) -> Result<Files, Error> {
        let read = |key, path: Option<&PathBuf>| path.map(|path| Pem::read(key, path)).transpose();
        Ok(Files {
            cert: Pem::read("tls.cert_file", &config.cert_file)?,
            key: Pem::read("tls.key_file", &config.key_file)?,
            ca: read("tls.ca_file", config.ca_file.as_ref())?,
            peer_ca: read("tls.peer_ca_file", config.peer_ca_file.as_ref())?,
        })
    }

    fn load(self, config: &Config) -> Result<Loaded, Error> {
        let (pair, not_after) = self.cert.with_key(&self.key, false)?;
        let chain = pair.cert.clone();
        let own = Arc::new(SingleCertAndKey::from(pair));
        let authorities = self.ca.as_ref().map(Authorities::of).transpose()?;
        let peer_authorities = self.peer_ca.as_ref().map(Authorities::of).transpose()?;
        let needed_by = |key: &str| {
            let missing = || self.cert.error(format!("{key} needs tls.ca_file as well"));
            authorities.clone().ok_or_else(missing)
        };
        let server = |verifier: Arc<dyn ClientCertVerifier>| {
            let builder = ServerConfig::builder_with_provider(provider());
            let builder = builder
                .with_safe_default_protocol_versions()
                .expect(VERSIONS);
            Arc::new(
                builder
                    .with_client_cert_verifier(verifier)
                    .with_cert_resolver(own.clone()),
            )
        };
        let redis = server(match config.client_auth {
            ClientAuth::Off => Arc::new(NoClientAuth),
            mode => {
                Verifier::of_clients(needed_by("tls.client_auth")?, mode == ClientAuth::Required)
            }
        });
        let http = server(match config.client_auth {
            ClientAuth::Required => Verifier::of_clients(needed_by("tls.client_auth")?, false),
            _ => Arc::new(NoClientAuth),
        });
        let (mut peers, mut peers_trust_client_ca) = (None, false);
        if config.for_peers {
            let (key, of_peers) = match &peer_authorities {
                Some(of_peers) => ("tls.peer_ca_file", of_peers.clone()),
                None => ("tls.ca_file", needed_by("discovery.tls")?),
            };
            peers_trust_client_ca = config.client_auth != ClientAuth::Off
                && of_peers.cover_any_of(&needed_by("tls.client_auth")?);
            let verifier = Verifier::of_peers(of_peers);
            let verified = verifier.verify_chain(&chain[0], &chain[1..], UnixTime::now());
            verified.map_err(|error| {
                self.cert.error(format!(
                    "nodes with this {key} would refuse it: {}",
                    describe(&error)
                ))
            })?;
            let mut client = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&[&rustls::version::TLS13])
                .expect(VERSIONS)
                .dangerous()
                .with_custom_certificate_verifier(verifier.clone())
                .with_client_cert_resolver(own.clone());
            // Every connection verifies the certificates anew.
            client.resumption = Resumption::disabled();
            peers = Some((server(verifier).into(), Arc::new(client).into()));
        }
        Ok(Loaded {
            not_after,
            ca_not_after: authorities.and_then(|all| all.not_after()),
            peer_ca_not_after: peer_authorities.and_then(|all| all.not_after()),
            peers_trust_client_ca,
            redis,
            http,
            peers,
            files: self,
        })
    }
}

impl Certificates {
    /// Reads and validates the files.
    ///
    /// # Errors
    /// A file is unreadable, malformed or expired, or does not match the others.
    pub fn load(config: Config) -> Result<Certificates, Error> {
        let loaded = Files::read(&config)?.load(&config)?;
        Ok(Certificates(Arc::new(Shared {
            config,
            loaded: Mutex::new(Arc::new(loaded)),
            has_failed: AtomicBool::new(false),
        })))
    }

    fn loaded(&self) -> Arc<Loaded> {
        Arc::clone(&self.0.loaded.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// For a new connection to the Redis TLS port.
    ///
    /// # Errors
    /// rustls rejects the configuration.
    pub fn redis_session(&self) -> io::Result<Session> {
        let connection = ServerConnection::new(Arc::clone(&self.loaded().redis));
        Ok(Session::new(connection.map_err(io::Error::other)?.into()))
    }

    /// Whether every client needs a certificate.
    pub fn requires_client_auth(&self) -> bool {
        self.0.config.client_auth == ClientAuth::Required
    }

    /// For a new HTTPS connection. It admits clients without a certificate, because probes have none.
    pub fn http_acceptor(&self) -> TlsAcceptor {
        Arc::clone(&self.loaded().http).into()
    }

    /// For a new connection from or to a peer.
    ///
    /// # Panics
    /// Without [`Config::for_peers`].
    pub fn for_peer(&self) -> (TlsAcceptor, TlsConnector) {
        self.loaded()
            .peers
            .clone()
            .expect("the files were loaded for peers")
    }

    /// When the certificates in use expire.
    pub fn expiry(&self) -> Expiry {
        let (loaded, seconds) = (self.loaded(), |date: DateTime| {
            date.unix_duration().as_secs()
        });
        Expiry {
            certificate: seconds(loaded.not_after),
            ca: loaded.ca_not_after.map(seconds),
            peer_ca: loaded.peer_ca_not_after.map(seconds),
        }
    }

    /// Whether a CA of clients is also trusted for peers, so that a client's certificate can be admitted as a node.
    pub fn peers_trust_client_ca(&self) -> bool {
        self.loaded().peers_trust_client_ca
    }

    /// Whether the files on disk were rejected, so that earlier ones are in use.
    pub fn has_reload_failed(&self) -> bool {
        self.0.has_failed.load(Ordering::Relaxed)
    }

    /// Starts a thread that reloads changed files and warns of expiry, until the process ends. It compares contents, which
    /// also catches the symlink swap of a Kubernetes secret.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn watch(&self) -> io::Result<()> {
        let certificates = self.clone();
        let thread = thread::Builder::new().name("certificates".into());
        thread.spawn(move || certificates.poll()).map(drop)
    }

    fn poll(&self) {
        let (mut previous, mut logged) = (None, None);
        let mut warned: Option<Instant> = None;
        loop {
            if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                warned = Some(Instant::now());
                self.warn_of_expiry();
            }
            thread::sleep(POLL_EVERY);
            let failure = self.reload().err();
            // A failure counts when it repeats: the key and the certificate are seldom replaced at the same instant.
            if failure.is_none() || (failure == previous && failure != logged) {
                self.0
                    .has_failed
                    .store(failure.is_some(), Ordering::Relaxed);
                if let Some(error) = &failure {
                    warn!(%error, "cannot reload the TLS certificates; keeping the previous ones");
                }
                logged.clone_from(&failure);
            }
            previous = failure;
        }
    }

    fn reload(&self) -> Result<(), Error> {
        let files = Files::read(&self.0.config)?;
        if files != self.loaded().files {
            let loaded = files.load(&self.0.config)?;
            let expires = loaded.not_after;
            *self.0.loaded.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(loaded);
            info!(%expires, "reloaded the TLS certificates");
        }
        Ok(())
    }

    fn warn_of_expiry(&self) {
        let loaded = self.loaded();
        for (key, date) in [
            ("tls.cert_file", Some(loaded.not_after)),
            ("tls.ca_file", loaded.ca_not_after),
            ("tls.peer_ca_file", loaded.peer_ca_not_after),
        ] {
            if let Some(date) = date
                && SystemTime::UNIX_EPOCH + date.unix_duration()
                    < SystemTime::now() + WARN_BEFORE_EXPIRY
            {
                warn!("a certificate in {key} is valid only until {date}; replace the file");
            }
        }
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.config.fmt(f)
    }
}
