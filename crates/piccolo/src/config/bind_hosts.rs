//! The addresses of one listener, written as for Redis's `bind`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::Deserialize;

use super::Host;

/// As in Redis.
const HOSTS_MAX: usize = 16;

/// One address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BindHost {
    pub(crate) host: Host,
    /// Written with a leading `-`: the node starts without it if it is not available.
    pub(crate) is_optional: bool,
}

/// At least one. Loopback addresses come last, because the first address that can be bound is advertised.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct BindHosts(Vec<BindHost>);

impl BindHosts {
    pub(crate) fn all(&self) -> &[BindHost] {
        &self.0
    }

    pub(crate) fn first(&self) -> &Host {
        &self.0[0].host
    }
}

impl Default for BindHosts {
    /// Some clients resolve `localhost` to `::1` only.
    fn default() -> BindHosts {
        let host = |ip: IpAddr| BindHost {
            host: Host::Ip(ip),
            is_optional: ip.is_ipv6(),
        };
        BindHosts(vec![
            host(Ipv4Addr::LOCALHOST.into()),
            host(Ipv6Addr::LOCALHOST.into()),
        ])
    }
}

impl TryFrom<String> for BindHosts {
    type Error = String;

    fn try_from(text: String) -> Result<BindHosts, String> {
        let mut hosts = Vec::new();
        for word in text.replace(',', " ").split_whitespace() {
            let host = match word.strip_prefix('-').unwrap_or(word) {
                "*" => "0.0.0.0",
                "::*" => "::",
                host => host,
            };
            hosts.push(BindHost {
                host: host.parse().map_err(|why| {
                    format!("invalid value: {word:?} ({why}), expected an IPv4 address, an IPv6 address or a host name")
                })?,
                is_optional: word.starts_with('-'),
            });
        }
        hosts.sort_by_key(|it| it.host.is_loopback());
        match hosts.len() {
            0 => Ok(BindHosts::default()),
            1..=HOSTS_MAX => Ok(BindHosts(hosts)),
            count => Err(format!("{count} addresses, expected at most {HOSTS_MAX}")),
        }
    }
}
