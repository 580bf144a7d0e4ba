//! The TLS settings of a node, and the warnings about its security.

use std::net::SocketAddr;
use std::sync::Arc;

use peer::gate::{Keyring, Keys};
use peer::secret::{Secret, Usage};
use runtime::Store;
use server::{Password, Server};
use tls::{Certificates, ClientAuth};
use tracing::warn;

use crate::config::{Config, TlsMode};
use crate::node::draw;

const SHARED_CA: &str = "a client certificate can join the cluster as a node unless it is limited to clientAuth, because peers \
    trust the CA of clients: set tls.peer_ca_file to a separate CA, or set discovery.secret";

/// Reads and validates the certificates, if any are configured.
///
/// # Errors
/// The error names the file and its problem.
pub(crate) fn certificates(config: &Config) -> Result<Option<Certificates>, tls::Error> {
    let files = config.tls.clone();
    let Some((cert_file, key_file)) = files.cert_file.zip(files.key_file) else {
        return Ok(None);
    };
    let certificates = Certificates::load(tls::Config {
        cert_file,
        key_file,
        ca_file: files.ca_file,
        peer_ca_file: files.peer_ca_file,
        client_auth: match files.client_auth {
            TlsMode::Off => ClientAuth::Off,
            TlsMode::Optional => ClientAuth::Optional,
            TlsMode::Required => ClientAuth::Required,
        },
        for_peers: config.discovery.tls != TlsMode::Off,
    })?;
    Ok(Some(certificates))
}

/// The certificates for a listener that is configured to use TLS. It never falls back to plaintext.
pub(crate) fn needed(certificates: Option<&Certificates>) -> Certificates {
    certificates
        .expect("the configuration is rejected if TLS lacks its files")
        .clone()
}

pub(crate) fn peer_tls(config: &Config, certificates: Option<&Certificates>) -> Option<peer::Tls> {
    (config.discovery.tls != TlsMode::Off).then(|| peer::Tls {
        certificates: needed(certificates),
        is_required: config.discovery.tls == TlsMode::Required,
    })
}

pub(crate) fn peer_secret(config: &Config) -> Option<Secret> {
    let discovery = &config.discovery;
    let second = discovery.second_secret().map(|it| it.reveal());
    let Some(secret) = &discovery.secret else {
        return second.map(|it| Secret::new(it).used(Usage::Accepted));
    };
    let secret = Secret::new(secret.reveal()).or(second);
    Some(match discovery.accepts_no_secret() {
        true => secret.used(Usage::Preferred),
        false => secret,
    })
}

/// What authenticates nodes that use neither a secret nor TLS.
pub(crate) fn peer_keyring(config: &Config, server: Server, store: Arc<Store>) -> Keyring {
    let secret = |password: &Password| Secret::of_bytes(password.digest());
    let configured = config.redis.password.as_ref();
    let configured = configured.and_then(|it| Password::of(it.reveal().as_bytes()));
    let keys = move || {
        let (key, members) = store.members();
        Keys {
            passwords: (server.node_passwords()).map(|all| all.iter().map(secret).collect()),
            configured: configured.as_ref().map(secret),
            cluster: key.map(|it| Secret::of_bytes(&it.bytes)),
            members,
        }
    };
    Keyring {
        seed: Secret::of_bytes(&random_key()),
        keys: Arc::new(keys),
    }
}

pub(crate) fn random_key() -> [u8; 16] {
    (u128::from(draw()) << 64 | u128::from(draw())).to_le_bytes()
}

/// The `warnings` of `PICCOLO STATUS`. Except for missing passwords, they are about the node that answers.
#[derive(Clone)]
pub(crate) struct Warnings {
    of_config: Vec<String>,
    certificates: Option<Certificates>,
    has_secret: bool,
    store: Arc<Store>,
}

impl Warnings {
    /// Also logs those that follow from the configuration.
    pub(crate) fn new(
        config: &Config,
        peer: SocketAddr,
        certificates: Option<Certificates>,
        store: Arc<Store>,
    ) -> Warnings {
        let has_secret = config.discovery.secret.is_some() && !config.discovery.accepts_no_secret();
        let is_guarded = has_secret
            || config.discovery.tls == TlsMode::Required
            || config.redis.password.is_some();
        let open_peer_port = (!peer.ip().is_loopback() && !is_guarded).then(|| {
            let advice = match config.discovery.secret {
                Some(_) => "remove discovery.other_secret once all nodes have the secret",
                None => "set discovery.secret, or discovery.tls = \"required\"",
            };
            format!(
                "anyone who can reach the peer port {peer} can join the cluster and read its data, unless it has a password: {advice}"
            )
        });
        let mut of_config = Vec::from_iter(open_peer_port);
        of_config.extend(gaps(config).map(str::to_owned));
        for warning in &of_config {
            warn!("{warning}");
        }
        let warnings = Warnings {
            of_config,
            certificates,
            has_secret,
            store,
        };
        if warnings.admits_clients_as_nodes() {
            warn!("{SHARED_CA}");
        }
        warnings
    }

    /// It can change when the files are reloaded.
    fn admits_clients_as_nodes(&self) -> bool {
        let certificates = self.certificates.as_ref();
        !self.has_secret && certificates.is_some_and(Certificates::peers_trust_client_ca)
    }

    /// Adds them to a status in JSON. `voters` are those of the shard that has the fewest.
    pub(crate) fn add_to(&self, status: &str, voters: usize) -> String {
        let mut warnings = Vec::from_iter(self.of_config.iter().map(String::as_str));
        if self
            .certificates
            .as_ref()
            .is_some_and(Certificates::has_reload_failed)
        {
            warnings.push("this node rejected its new TLS files and still uses the previous ones; see its log");
        }
        warnings.extend(self.admits_clients_as_nodes().then_some(SHARED_CA));
        let of_passwords = server::password_warning(&self.store);
        warnings.extend(of_passwords.as_deref());
        let of_settings = server::protection_warnings(&self.store, voters);
        warnings.extend(of_settings.iter().map(String::as_str));
        let mut status: status::Status = serde_json::from_str(status).expect("a status is JSON");
        let own = warnings.into_iter().map(str::to_owned);
        status.warnings.splice(..0, own);
        status.to_json()
    }
}

/// The ways around a requirement of TLS, of client certificates or of local clients.
fn gaps(config: &Config) -> impl Iterator<Item = &'static str> {
    let is_http_open = config.http.enabled && !config.http.bind_host.first().is_loopback();
    let needs_certificates = config.tls.client_auth == TlsMode::Required;
    let gaps = [
        (
            config.redis_start.is_some()
                && config.redis.bind_host.first().is_loopback()
                && is_http_open,
            "the HTTP port serves data to other machines, although `bind` allows only this one: set http.bind_host = \"127.0.0.1\"",
        ),
        (
            needs_certificates && config.redis.plaintext,
            "redis.bind_port serves clients without a certificate, despite tls.client_auth: use redis.tls_port and set redis.plaintext = false",
        ),
        (
            needs_certificates
                && config.redis.plaintext
                && config.redis.cluster_port.is_some()
                && !config.redis.cluster_tls,
            "redis.cluster_port serves clients without a certificate, despite tls.client_auth: set redis.cluster_tls = true",
        ),
        (
            !config.redis.plaintext && is_http_open && !config.http.tls,
            "the HTTP port serves data unencrypted, despite redis.plaintext = false: set http.tls = true",
        ),
    ];
    gaps.into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
}
