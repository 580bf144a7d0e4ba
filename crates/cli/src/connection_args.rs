//! The options with which every subcommand reaches a server. The names are redis-cli's.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use tls::ClientOptions;

use crate::control::{Endpoint, Target};
use crate::url::{Scheme, TlsParameters, Url};

const CONNECTION: &str = "Connection";
const SOURCE: &str = "TLS for a rediss:// source";

#[derive(Args, Clone, Debug)]
pub(crate) struct ConnectionArgs {
    /// Client address of any node, or a redis:// or rediss:// URL. Give several, repeated or comma-separated, to use the
    /// first that answers
    #[arg(long, short = 'u', value_name = "HOST:PORT|URL", default_value = "127.0.0.1:6379", value_delimiter = ',', help_heading = CONNECTION)]
    pub(crate) address: Vec<String>,
    /// ACL user to log in as
    #[arg(long, help_heading = CONNECTION)]
    user: Option<String>,
    /// The password (AUTH) [default: the environment variable PICCOLO_PASSWORD]
    #[arg(long, short = 'a', alias = "pass", help_heading = CONNECTION)]
    password: Option<String>,
    /// Connect with TLS; implied by rediss:// and by the options below
    #[arg(long, help_heading = CONNECTION)]
    tls: bool,
    /// CA certificates to verify the server with [default: the system's]
    #[arg(long, value_name = "FILE", help_heading = CONNECTION)]
    cacert: Option<PathBuf>,
    /// Client certificate
    #[arg(long, value_name = "FILE", requires = "key", help_heading = CONNECTION)]
    cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = CONNECTION)]
    key: Option<PathBuf>,
    /// Name to send and to expect in the server's certificate [default: the host]
    #[arg(long, value_name = "NAME", help_heading = CONNECTION)]
    sni: Option<String>,
    /// Do not verify the server's certificate
    #[arg(long, help_heading = CONNECTION)]
    insecure: bool,
}

impl ConnectionArgs {
    /// The servers of `--address`. Credentials come from the flags, else from each URL, else from `default_password`.
    pub(crate) fn target(&self, default_password: Option<&str>) -> Result<Target> {
        let endpoints = self.address.iter().map(|text| {
            let mut endpoint = self.endpoint(text)?;
            ensure!(
                endpoint.tls.is_some() || !is_set(self.tls_options()),
                "TLS options were given, but redis:// means plaintext: write rediss://"
            );
            let password = &mut endpoint.url.password;
            *password = password.take().or(default_password.map(str::to_owned));
            Ok(endpoint)
        });
        Ok(Target::new(endpoints.collect::<Result<_>>()?))
    }

    /// One server with these options.
    pub(crate) fn endpoint(&self, text: &str) -> Result<Endpoint> {
        let mut url = Url::parse(text.trim())
            .map_err(anyhow::Error::msg)
            .context("invalid server address")?;
        ensure!(
            url.db.unwrap_or(0) == 0,
            "this command does not select a database: remove it from the URL"
        );
        if url.is_user_ambiguous && self.user.is_some() {
            url.password = url.user.take();
        }
        url.is_user_ambiguous &= self.user.is_none() && self.password.is_none();
        url.user = self.user.clone().or(url.user);
        url.password = self.password.clone().or(url.password);
        let options = self.tls_options();
        // A fallback address must not get the password in plaintext.
        let has_rediss = self.address.iter().any(|text| {
            Url::parse(text.trim()).is_ok_and(|url| url.scheme == Some(Scheme::Rediss))
        });
        let is_implied = url.scheme.map_or(has_rediss || is_set(options), |scheme| {
            scheme == Scheme::Rediss
        });
        let tls = (self.tls || is_implied).then(|| tls_client(options, &url.tls));
        Ok(Endpoint {
            tls: tls.transpose()?,
            url,
            is_source: false,
            is_login_optional: false,
        })
    }

    fn tls_options(&self) -> ClientOptions<'_> {
        ClientOptions {
            ca_file: self.cacert.as_deref(),
            identity: self.cert.as_deref().zip(self.key.as_deref()),
            name: self.sni.as_deref(),
            is_insecure: self.insecure,
            ignores_name: false,
        }
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct SourceTlsArgs {
    /// CA certificates to verify the source with [default: the system's]
    #[arg(long, value_name = "FILE", help_heading = SOURCE)]
    source_cacert: Option<PathBuf>,
    /// Client certificate for the source
    #[arg(long, value_name = "FILE", requires = "source_key", help_heading = SOURCE)]
    source_cert: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(long, value_name = "FILE", requires = "source_cert", help_heading = SOURCE)]
    source_key: Option<PathBuf>,
    /// Name to send and to expect in the source's certificate [default: the host]
    #[arg(long, value_name = "NAME", help_heading = SOURCE)]
    source_sni: Option<String>,
    /// Do not verify the source's certificate
    #[arg(long, help_heading = SOURCE)]
    source_insecure: bool,
}

impl SourceTlsArgs {
    pub(crate) fn endpoint(&self, mut url: Url) -> Result<Endpoint> {
        let is_login_optional = url.password.is_none();
        url.password = url
            .password
            .or_else(|| password_in("REDISCLI_AUTH"))
            .or_else(|| password_in("VALKEYCLI_AUTH"));
        let options = ClientOptions {
            ca_file: self.source_cacert.as_deref(),
            identity: self.source_cert.as_deref().zip(self.source_key.as_deref()),
            name: self.source_sni.as_deref(),
            is_insecure: self.source_insecure,
            ignores_name: false,
        };
        let is_tls = url
            .scheme
            .map_or(is_set(options), |scheme| scheme == Scheme::Rediss);
        ensure!(
            is_tls || !is_set(options),
            "the --source-* options need a rediss:// source"
        );
        let tls = is_tls.then(|| tls_client(options, &url.tls)).transpose()?;
        Ok(Endpoint {
            url,
            tls,
            is_source: true,
            is_login_optional,
        })
    }
}

pub(crate) fn environment_password() -> Option<String> {
    password_in("PICCOLO_PASSWORD")
}

fn password_in(variable: &str) -> Option<String> {
    let password = std::env::var(variable).ok().filter(|it| !it.is_empty())?;
    if password.ends_with(['\n', '\r']) {
        eprintln!("warning: {variable} ends in a newline, which is sent as part of the password");
    }
    Some(password)
}

/// The flags override the URL's parameters.
fn tls_client(flags: ClientOptions<'_>, url: &TlsParameters) -> Result<tls::Client> {
    let mut bundle = None;
    if url.ca_directory.is_some() || url.ca_data.is_some() {
        let file = bundle.insert(tempfile::NamedTempFile::new()?);
        let mut paths: Vec<PathBuf> = url.ca_file.iter().map(PathBuf::from).collect();
        if let Some(directory) = &url.ca_directory {
            let entries =
                fs::read_dir(directory).with_context(|| format!("cannot read {directory}"))?;
            paths.extend(
                entries
                    .flatten()
                    .map(|entry| entry.path())
                    .filter(|path| path.is_file()),
            );
        }
        for path in paths {
            let pem = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            writeln!(file, "{}", String::from_utf8_lossy(&pem))?;
        }
        writeln!(file, "{}", url.ca_data.as_deref().unwrap_or_default())?;
    }
    let ca_file = bundle
        .as_ref()
        .map(|file| file.path())
        .or(url.ca_file.as_ref().map(Path::new));
    // Without `ssl_keyfile`, the key is in the certificate's file.
    let identity = url
        .cert
        .as_ref()
        .map(|cert| (Path::new(cert), Path::new(url.key.as_ref().unwrap_or(cert))));
    Ok(tls::Client::new(ClientOptions {
        ca_file: flags.ca_file.or(ca_file),
        identity: flags.identity.or(identity),
        name: flags.name,
        is_insecure: flags.is_insecure || url.is_insecure,
        ignores_name: url.ignores_name,
    })?)
}

fn is_set(options: ClientOptions<'_>) -> bool {
    options != ClientOptions::default()
}
