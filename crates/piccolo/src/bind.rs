//! Listeners: if a port is in use, the next free one is taken, unless `node.strict_ports` is set.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs};

use socket2::{Domain, Protocol, Socket, Type};
use tracing::{debug, info, warn};

use crate::config::{BindHosts, Host};

/// How many connections may wait to be accepted.
pub(crate) const BACKLOG: i32 = 1024;

/// What a listener is for; it names the keys that an error speaks of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    /// Node to node: `discovery.bind_host`, `discovery.bind_port`.
    Peer,
    /// Clients: `redis.bind_host`, `redis.bind_port`.
    Redis,
    /// `redis.tls_port`.
    RedisTls,
    /// `redis.sentinel_port`.
    Sentinel,
    /// `redis.cluster_port`.
    Cluster,
    /// `http.bind_host`, `http.bind_port`.
    Http,
}

impl Listener {
    fn table(self) -> &'static str {
        self.port_key().split_once('.').unwrap_or_default().0
    }

    fn port_key(self) -> &'static str {
        match self {
            Listener::Peer => "discovery.bind_port",
            Listener::Redis => "redis.bind_port",
            Listener::RedisTls => "redis.tls_port",
            Listener::Sentinel => "redis.sentinel_port",
            Listener::Cluster => "redis.cluster_port",
            Listener::Http => "http.bind_port",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Listener::Peer => "peer",
            Listener::Redis => "redis",
            Listener::RedisTls => "tls",
            Listener::Sentinel => "sentinel",
            Listener::Cluster => "cluster",
            Listener::Http => "http",
        }
    }
}

/// Why there is no listener, and what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BindError {
    #[error(
        "cannot resolve {table}.bind_host = {host}: {source}; set it to an address of this machine"
    )]
    Resolve {
        table: &'static str,
        host: String,
        source: io::Error,
    },
    #[error(
        "cannot bind {address}: not an address of this machine; set {table}.bind_host to a local address, such as \
         127.0.0.1 or 0.0.0.0"
    )]
    NotOfThisMachine {
        table: &'static str,
        address: SocketAddr,
    },
    #[error(
        "cannot bind {address}: permission denied; set {key} to 1024 or above, or grant this program \
         CAP_NET_BIND_SERVICE"
    )]
    NoPermission {
        key: &'static str,
        address: SocketAddr,
    },
    #[error(
        "cannot bind {key}: every port from {first} to 65535 of {ip} is taken; set it to \
         a lower one"
    )]
    NoPortLeft {
        key: &'static str,
        ip: IpAddr,
        first: u16,
    },
    #[error("cannot bind {address}: the port is in use; stop the other program or change {key}")]
    InUse {
        key: &'static str,
        address: SocketAddr,
    },
    #[error("cannot bind {address} ({table}.bind_host, {key}): {source}")]
    Other {
        key: &'static str,
        table: &'static str,
        address: SocketAddr,
        source: io::Error,
    },
}

/// Listens on `host` and the first free port from `port` on; 0 takes any free one. The listener does
/// not block, and `port` is the one that it has. With `strict`, only `port` itself is tried.
///
/// A name is resolved, and its addresses are tried in the resolver's order until one is of this
/// machine.
///
/// # Errors
/// [`BindError`]; `port` is unchanged then.
pub(crate) fn bind(
    listener: Listener,
    host: &Host,
    port: &mut u16,
    strict: bool,
) -> Result<(TcpListener, SocketAddr), BindError> {
    info!(listener = listener.name(), host = %host, port = *port, "binding");
    let (socket, address) = bind_host(listener, host, *port, strict, false)?;
    *port = address.port();
    info!(listener = listener.name(), address = %address, "bound");
    Ok((socket, address))
}

/// As [`bind`], with one socket for each of `hosts`. The first one that is bound chooses the port, and its address is
/// returned. With `exclusive`, as in Redis, the port must not be in use even at an optional address.
///
/// # Errors
/// A host that is not optional cannot be bound, or none can.
pub(crate) fn bind_all(
    listener: Listener,
    hosts: &BindHosts,
    port: &mut u16,
    strict: bool,
    exclusive: bool,
) -> Result<(Vec<TcpListener>, SocketAddr), BindError> {
    let name = listener.name();
    info!(listener = name, host = %hosts.first(), port = *port, "binding");
    // Otherwise `::` would collide with the IPv4 addresses beside it.
    let only_v6 = hosts.all().len() > 1;
    let (mut sockets, mut first, mut unavailable) = (Vec::new(), None, None);
    for it in hosts.all() {
        match bind_host(
            listener,
            &it.host,
            *port,
            strict || first.is_some(),
            only_v6,
        ) {
            Ok((socket, address)) => {
                let also = if first.is_some() { "also " } else { "" };
                info!(listener = name, address = %address, "{also}bound");
                *port = first.get_or_insert(address).port();
                sockets.push(socket);
            }
            Err(error @ BindError::NotOfThisMachine { .. }) if it.is_optional => {
                debug!(listener = name, host = %it.host, "skipping an optional address");
                unavailable = Some(error);
            }
            Err(error) if it.is_optional && first.is_some() && !exclusive => {
                warn!(
                    listener = name,
                    "continuing without an optional address: {error}"
                );
            }
            Err(error) => return Err(error),
        }
    }
    let first = first.ok_or_else(|| unavailable.expect("there is at least one host"))?;
    Ok((sockets, first))
}

fn bind_host(
    listener: Listener,
    host: &Host,
    port: u16,
    strict: bool,
    only_v6: bool,
) -> Result<(TcpListener, SocketAddr), BindError> {
    let mut last_error = None;
    for ip in addresses(listener, host)? {
        match bind_ip(listener, ip, port, strict, only_v6) {
            Err(error @ BindError::NotOfThisMachine { .. }) => last_error = Some(error),
            result => return result,
        }
    }
    Err(last_error.expect("a host resolves to at least one address"))
}

/// At least one.
fn addresses(listener: Listener, host: &Host) -> Result<Vec<IpAddr>, BindError> {
    let name = match host {
        Host::Ip(ip) => return Ok(vec![*ip]),
        Host::Name(name) => name,
    };
    let failed = |source| BindError::Resolve {
        table: listener.table(),
        host: name.clone(),
        source,
    };
    let found: Vec<IpAddr> = (name.as_str(), 0)
        .to_socket_addrs()
        .map_err(failed)?
        .map(|address| address.ip())
        .collect();
    match found.is_empty() {
        true => Err(failed(io::Error::new(
            io::ErrorKind::NotFound,
            "the host name resolves to no address",
        ))),
        false => Ok(found),
    }
}

fn bind_ip(
    listener: Listener,
    ip: IpAddr,
    first: u16,
    strict: bool,
    only_v6: bool,
) -> Result<(TcpListener, SocketAddr), BindError> {
    let (table, key) = (listener.table(), listener.port_key());
    let mut port = first;
    loop {
        let address = SocketAddr::new(ip, port);
        let source = match listen(address, only_v6) {
            Ok(bound) => {
                // Several nodes on one machine start this way, so it is no error.
                if port != first {
                    warn!(
                        listener = listener.name(),
                        "port {first} is taken by another program; using port {port}"
                    );
                }
                return Ok(bound);
            }
            Err(error) => error,
        };
        match source.kind() {
            io::ErrorKind::AddrInUse if strict => return Err(BindError::InUse { key, address }),
            io::ErrorKind::AddrInUse if port == u16::MAX || port == 0 => {
                return Err(BindError::NoPortLeft { key, ip, first });
            }
            io::ErrorKind::AddrInUse => port += 1,
            // An address of a family that this machine has none of is not its own either.
            io::ErrorKind::AddrNotAvailable => {
                return Err(BindError::NotOfThisMachine { table, address });
            }
            _ if source.raw_os_error() == Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error()) => {
                return Err(BindError::NotOfThisMachine { table, address });
            }
            io::ErrorKind::PermissionDenied => {
                return Err(BindError::NoPermission { key, address });
            }
            _ => {
                return Err(BindError::Other {
                    key,
                    table,
                    address,
                    source,
                });
            }
        }
    }
}

/// With `SO_REUSEADDR` a port is free as soon as its last listener is gone, although connections of
/// that one linger. Two that listen still exclude each other: at `bind`, or at `listen` when both
/// bound before either listened.
fn listen(address: SocketAddr, only_v6: bool) -> io::Result<(TcpListener, SocketAddr)> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?;
    if only_v6 && address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    let listener = TcpListener::from(socket);
    let address = listener.local_addr()?;
    Ok((listener, address))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpStream};

    use super::*;

    const LOCALHOST: Host = Host::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST));

    fn bind_port(mut port: u16) -> (TcpListener, u16) {
        let (listener, address) = bind(Listener::Redis, &LOCALHOST, &mut port, false).unwrap();
        assert_eq!(address.port(), port);
        (listener, port)
    }

    #[test]
    fn port_zero_takes_any_and_says_which() {
        let (_listener, port) = bind_port(0);
        assert_ne!(port, 0);
        assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok());
    }

    #[test]
    fn a_taken_port_is_passed_over() {
        let (_first, taken) = bind_port(0);
        let (_second, next) = bind_port(taken);
        assert!(next > taken, "{next} after {taken}");
        let (_third, after) = bind_port(taken);
        assert!(after > next, "{after} after {next}");
    }

    #[test]
    fn a_port_is_free_again_once_its_listener_is_gone() {
        let (listener, port) = bind_port(0);
        let client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        // Not blocking, yet the connection is there: connect returned.
        let (served, _) = listener.accept().unwrap();
        drop((served, listener, client));
        assert_eq!(bind_port(port).1, port);
    }

    #[test]
    fn the_last_port_has_no_next() {
        let mut port = u16::MAX;
        let first = bind(Listener::Peer, &LOCALHOST, &mut port, false);
        let error = bind(Listener::Peer, &LOCALHOST, &mut port, false).unwrap_err();
        assert!(matches!(
            error,
            BindError::NoPortLeft {
                key: "discovery.bind_port",
                first: u16::MAX,
                ..
            }
        ));
        drop(first);
    }

    #[test]
    fn an_address_of_another_machine_is_refused_with_the_key_to_set() {
        // 192.0.2.0/24 is kept for documentation (RFC 5737).
        let host = Host::Ip(Ipv4Addr::new(192, 0, 2, 1).into());
        let error = bind(Listener::Redis, &host, &mut 0, false).unwrap_err();
        assert!(
            matches!(error, BindError::NotOfThisMachine { .. }),
            "{error}"
        );
        assert!(error.to_string().contains("redis.bind_host"), "{error}");
    }

    #[test]
    fn a_name_is_resolved() {
        let (_listener, address) = bind(
            Listener::Redis,
            &Host::Name("localhost".to_owned()),
            &mut 0,
            false,
        )
        .unwrap();
        assert!(address.ip().is_loopback());
    }

    #[test]
    fn a_name_that_does_not_resolve_is_refused_with_the_key_to_set() {
        let host = Host::Name("no-such-host.invalid".to_owned());
        let error = bind(Listener::Peer, &host, &mut 0, false).unwrap_err();
        assert!(matches!(error, BindError::Resolve { .. }), "{error}");
        assert!(error.to_string().contains("discovery.bind_host"), "{error}");
    }
}
