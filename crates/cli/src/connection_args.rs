//! The options with which every subcommand reaches a server. The names are redis-cli's.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use tls::ClientOptions;

use crate::control::{Endpoint, Target};
use crate::url::{Scheme, Url};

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
    /// The password (AUTH) [default, except for bench: the environment variable PICCOLO_PASSWORD]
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
        url.user = self.user.clone().or(url.user);
        url.password = self.password.clone().or(url.password);
        let options = self.tls_options();
        // A fallback address must not get the password in plaintext.
        let has_rediss = self
            .address
            .iter()
            .any(|text| text.trim().starts_with("rediss://"));
        let is_implied = url.scheme.map_or(has_rediss || is_set(options), |scheme| {
            scheme == Scheme::Rediss
        });
        let tls = (self.tls || is_implied).then(|| tls::Client::new(options));
        Ok(Endpoint {
            url,
            tls: tls.transpose()?,
        })
    }

    fn tls_options(&self) -> ClientOptions<'_> {
        ClientOptions {
            ca_file: self.cacert.as_deref(),
            identity: self.cert.as_deref().zip(self.key.as_deref()),
            name: self.sni.as_deref(),
            is_insecure: self.insecure,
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
        // As released: a source without a password gets no AUTH.
        url.user.take_if(|_| url.password.is_none());
        let options = ClientOptions {
            ca_file: self.source_cacert.as_deref(),
            identity: self.source_cert.as_deref().zip(self.source_key.as_deref()),
            name: self.source_sni.as_deref(),
            is_insecure: self.source_insecure,
        };
        let is_tls = url.scheme == Some(Scheme::Rediss);
        ensure!(
            is_tls || !is_set(options),
            "the --source-* options need a rediss:// source"
        );
        let tls = is_tls.then(|| tls::Client::new(options)).transpose()?;
        Ok(Endpoint { url, tls })
    }
}

fn is_set(options: ClientOptions<'_>) -> bool {
    options != ClientOptions::default()
}
