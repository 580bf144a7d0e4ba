//! Wires the HTTP listener to the node.

use std::net::{SocketAddr, TcpListener};

use anyhow::Context;
use server::Server;

use crate::bind::{self, BindError, Listener};
use crate::config::Config;

const CONNECTIONS_MAX: u32 = 4_096;
/// This many fit into the open files that Redis clients must leave free.
const CONNECTIONS_MIN: u32 = 32;

/// Binds the port, unless HTTP is disabled.
pub(crate) fn bind(config: &mut Config) -> Result<Option<(TcpListener, SocketAddr)>, BindError> {
    let (http, strict) = (&mut config.http, config.node.strict_ports);
    if !http.enabled {
        return Ok(None);
    }
    bind::bind(Listener::Http, &http.bind_host, &mut http.bind_port, strict).map(Some)
}

/// Serves HTTP with the open files that Redis clients do not need.
pub(crate) fn start(
    listener: TcpListener,
    config: &Config,
    server: &Server,
    cores: usize,
) -> anyhow::Result<()> {
    let clients = config.redis.max_clients;
    let spare = server::allow_clients(clients.saturating_add(CONNECTIONS_MAX), cores)
        .saturating_sub(clients);
    let settings = web::Config {
        max_connections: spare.max(CONNECTIONS_MIN) as usize,
    };
    web::start(listener, settings, server.clone()).context("cannot start the HTTP server")
}
