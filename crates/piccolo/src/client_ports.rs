//! Binds everything that Redis clients connect to: the plaintext port, the TLS port, the Sentinel port, the cluster port and the Unix socket.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use base::shell_word;
use peer::HostAddr;
use server::{Endpoints, Port, SentinelFacts};
use socket2::{Domain, SockAddr, Socket, Type};
use tls::Certificates;
use tracing::{info, warn};

use crate::bind::{BACKLOG, Listener, bind_all};
use crate::config::Config;
use crate::security;

/// Where clients connect. Dropping it removes the file of the Unix socket.
pub(crate) struct ClientPorts {
    /// The plaintext port, or the TLS port if there is none. With only a Unix socket, the port is 0.
    pub(crate) address: SocketAddr,
    pub(crate) tls_address: Option<SocketAddr>,
    /// Whether other machines can connect.
    pub(crate) is_exposed: bool,
    sentinel_port: Option<u16>,
    /// Without TLS and with it; at most one is set.
    cluster_port: [Option<u16>; 2],
    pub(crate) unix_socket: Option<PathBuf>,
}

impl ClientPorts {
    /// Writes the ports that were taken back to `config`.
    pub(crate) fn bind(
        config: &mut Config,
        certificates: Option<&Certificates>,
    ) -> anyhow::Result<(ClientPorts, Vec<Port>)> {
        // Whoever starts a `redis-server` connects to the port that they gave.
        let exclusive = config.redis_start.is_some();
        let strict = config.node.strict_ports || exclusive;
        let redis = &mut config.redis;
        let (mut ports, mut is_exposed) = (Vec::new(), false);
        let mut listen = |kind, port: Option<&mut u16>, is_tls: bool| {
            let Some(port) = port else {
                return anyhow::Ok(None);
            };
            let (listeners, address) = bind_all(kind, &redis.bind_host, port, strict, exclusive)?;
            let certificates = is_tls.then(|| security::needed(certificates));
            for listener in listeners {
                is_exposed |= Config::protected_mode(listener.local_addr()?);
                ports.push(Port::tcp(listener, certificates.clone()));
            }
            Ok(Some(address))
        };
        let (only_tls, cluster_tls) = (!redis.plaintext, redis.cluster_tls || !redis.plaintext);
        let plain_port = redis.plaintext.then_some(&mut redis.bind_port);
        let plain_address = listen(Listener::Redis, plain_port, false)?;
        let tls_address = listen(Listener::RedisTls, redis.tls_port.as_mut(), true)?;
        let sentinel = listen(Listener::Sentinel, redis.sentinel_port.as_mut(), only_tls)?;
        let cluster = listen(Listener::Cluster, redis.cluster_port.as_mut(), cluster_tls)?;
        let mut cluster_port = [None; 2];
        cluster_port[usize::from(cluster_tls)] = cluster.map(|address| address.port());
        if let Some(path) = &redis.unix_socket {
            let listener = bind_unix(path, redis.unix_socket_mode)
                .with_context(|| format!("cannot bind redis.unix_socket {}", path.display()))?;
            info!(listener = "unix", address = %path.display(), "bound");
            ports.push(Port::unix(listener));
        }
        let bound = ClientPorts {
            address: plain_address
                .or(tls_address)
                .unwrap_or((Ipv4Addr::LOCALHOST, 0).into()),
            tls_address,
            is_exposed,
            sentinel_port: sentinel.map(|address| address.port()),
            cluster_port,
            unix_socket: redis.unix_socket.clone(),
        };
        Ok((bound, ports))
    }

    /// The addresses for Sentinel and cluster clients. A port in `redis.advertise` replaces that of `self.address` only.
    pub(crate) fn sentinel_facts(&self, config: &Config, peer: &HostAddr) -> SentinelFacts {
        let advertised = config.advertise_redis(self.address, peer);
        let (host, port) = advertised.rsplit_once(':').expect("an address has a port");
        let (host, port) = (host.trim_matches(['[', ']']).to_owned(), port.parse().ok());
        let (client, sentinel) = match config.redis.plaintext {
            true => (
                [port, self.tls_address.map(|tls| tls.port())],
                [self.sentinel_port, None],
            ),
            false => ([None, port], [None, self.sentinel_port]),
        };
        SentinelFacts {
            name: config.redis.sentinel_name.clone(),
            endpoints: Endpoints {
                host,
                client,
                sentinel,
                cluster: self.cluster_port,
            },
            is_behind_nat: config.redis.advertise.is_some(),
        }
    }

    fn only_socket(&self) -> Option<&Path> {
        self.unix_socket
            .as_deref()
            .filter(|_| self.address.port() == 0)
    }

    /// The `--address` with which subcommands on this machine reach the node.
    pub(crate) fn cli_address(&self) -> String {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        match self.only_socket() {
            Some(path) => format!(
                "unix://{}",
                std::path::absolute(path)
                    .as_deref()
                    .unwrap_or(path)
                    .display()
            ),
            None if self.tls_address == Some(self.address) => format!("rediss://{address}"),
            None => address.to_string(),
        }
    }

    /// The command that connects to this node.
    pub(crate) fn redis_cli(&self) -> String {
        if let Some(path) = self.only_socket() {
            return format!("redis-cli -s {}", shell_word(&path.to_string_lossy()));
        }
        let ip = self.address.ip();
        let host = match ip == Ipv4Addr::LOCALHOST || ip.is_unspecified() {
            true => String::new(),
            false => format!(" -h {ip}"),
        };
        let tls = if self.tls_address == Some(self.address) {
            " --tls"
        } else {
            ""
        };
        format!("redis-cli{tls}{host} -p {}", self.address.port())
    }
}

impl Drop for ClientPorts {
    fn drop(&mut self) {
        if let Some(path) = &self.unix_socket
            && let Err(error) = fs::remove_file(path)
        {
            warn!(%error, path = %path.display(), "cannot remove the Unix socket");
        }
    }
}

/// Replaces the socket that a crashed node left behind, and nothing else.
fn bind_unix(path: &Path, mode: u32) -> anyhow::Result<UnixListener> {
    let address = SockAddr::unix(path).context("the path is too long; keep it under 100 bytes")?;
    if let Ok(existing) = fs::symlink_metadata(path) {
        ensure!(
            existing.file_type().is_socket(),
            "the path exists and is not a socket"
        );
        match UnixStream::connect(path) {
            Ok(_) => bail!("another process is listening there; give each node its own path"),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path)?,
            Err(error) => return Err(error.into()),
        }
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&address)?;
    // Nobody can connect before `listen`.
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}
