//! Wires the HTTP listener to the node.

use std::net::{SocketAddr, TcpListener};

use peer::HostAddr;
use tokio::sync::watch;

use crate::bind::{self, BindError, Listener};
use crate::config::Config;

const CONNECTIONS_MAX: u32 = 4_096;
/// This many fit into the open files that Redis clients must leave free.
const CONNECTIONS_MIN: u32 = 32;

/// Binds the port, unless HTTP is disabled.
pub(crate) fn bind(
    config: &mut Config,
) -> Result<Option<(Vec<TcpListener>, SocketAddr)>, BindError> {
    let takes_any = config
        .standalone()
        .is_some_and(|it| it.has_default_http_port);
    let (http, strict) = (&mut config.http, config.node.strict_ports || takes_any);
    if !http.enabled {
        return Ok(None);
    }
    let bind = |port: &mut u16| {
        bind::bind_all(Listener::Http, &http.bind_host, port, strict, takes_any).map(Some)
    };
    match bind(&mut http.bind_port) {
        // The next port may be meant for another fixture.
        Err(BindError::InUse { .. }) if takes_any => bind(&mut 0),
        result => result,
    }
}

/// HTTP gets the open files that Redis clients do not need, and accepts the names that the configuration gives this node.
pub(crate) fn settings(
    config: &Config,
    advertised: &HostAddr,
    certificates: Option<&tls::Certificates>,
    accepts_clients: &watch::Receiver<bool>,
    cores: usize,
) -> web::Config {
    let (http, clients) = (&config.http, config.redis.max_clients);
    let spare = server::allow_clients(clients.saturating_add(CONNECTIONS_MAX), cores)
        .saturating_sub(clients);
    let mut allowed_hosts = http.allowed_hosts.clone();
    allowed_hosts.extend(http.bind_host.all().iter().map(|it| it.host.to_string()));
    allowed_hosts.push(advertised.host());
    allowed_hosts.extend(
        config
            .redis
            .advertise
            .iter()
            .map(|endpoint| endpoint.host.to_string()),
    );
    web::Config {
        max_connections: spare.max(CONNECTIONS_MIN) as usize,
        allowed_hosts,
        allowed_origins: http.allowed_origins.clone(),
        metrics_auth: http.metrics_auth,
        certificates: certificates.cloned(),
        tls: http.tls,
        accepts_clients: accepts_clients.clone(),
    }
}
