//! TLS for commands that connect to a server.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection};

use crate::pem::{Error, Pem};
use crate::session::Session;
use crate::trust::{Authorities, Verifier};
use crate::version1::WithVersion1;

/// What the command line asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientOptions<'a> {
    /// Replaces the system's CAs.
    pub ca_file: Option<&'a Path>,
    /// The files of the client's certificate and of its key.
    pub identity: Option<(&'a Path, &'a Path)>,
    /// The name to send and verify, instead of the host.
    pub name: Option<&'a str>,
    /// Accepts any certificate.
    pub is_insecure: bool,
    /// Accepts a certificate of a trusted CA for any name.
    pub ignores_name: bool,
}

/// For an HTTPS client that trusts the system's CAs, and those in `ca_file`. Errors call that file `setting`.
///
/// # Errors
/// The file cannot be read, or has no usable certificate.
pub fn https_config(setting: &'static str, ca_file: Option<&Path>) -> Result<ClientConfig, Error> {
    let mut authorities = Authorities::of_system();
    if let Some(path) = ca_file {
        let added = Authorities::of(&Pem::read(setting, path)?)?;
        Arc::make_mut(&mut authorities.roots).extend(added.roots.roots.iter().cloned());
        authorities.listed = added.listed;
    }
    Ok(ClientConfig::builder_with_provider(crate::provider())
        .with_safe_default_protocol_versions()
        .expect(crate::VERSIONS)
        .dangerous()
        .with_custom_certificate_verifier(Verifier::of_servers(authorities, false))
        .with_no_client_auth())
}

/// Makes the sessions of a client.
#[derive(Clone, Debug)]
pub struct Client {
    config: Arc<ClientConfig>,
    name: Option<String>,
}

impl Client {
    /// Reads and validates the files.
    ///
    /// # Errors
    /// As of [`Certificates::load`](crate::Certificates::load).
    pub fn new(options: ClientOptions<'_>) -> Result<Client, Error> {
        let authorities = match options.ca_file {
            Some(path) => Authorities::of(&Pem::read("CA file", path)?)?,
            None => Authorities::of_system(),
        };
        let verifier = match options.ignores_name && !options.is_insecure {
            true => Verifier::of_peers(authorities),
            false => Verifier::of_servers(authorities, options.is_insecure),
        };
        let builder = ClientConfig::builder_with_provider(crate::provider())
            .with_safe_default_protocol_versions()
            .expect(crate::VERSIONS)
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(WithVersion1(verifier)));
        let config = match options.identity {
            Some((cert, key)) => {
                let (pair, _) = Pem::read("certificate file", cert)?
                    .with_key(&Pem::read("key file", key)?, true)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
            }
            None => builder.with_no_client_auth(),
        };
        Ok(Client {
            config: Arc::new(config),
            name: options.name.map(str::to_owned),
        })
    }

    /// For a new connection to `host`.
    ///
    /// # Errors
    /// The name is neither a DNS name nor an IP address.
    pub fn session(&self, host: &str) -> io::Result<Session> {
        let name = self.name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(name.to_owned())
            .map_err(|_| io::Error::other(format!("`{name}` is not a valid TLS server name")))?;
        let connection = ClientConnection::new(Arc::clone(&self.config), name);
        Ok(Session::new(connection.map_err(io::Error::other)?.into()))
    }
}
