//! Outgoing connections: one task for each [`Dialling`].
//!
//! A task connects, runs the connection until it ends, and asks its plan for the next step. It owns the connection, so it notices a
//! failure at once.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::{Moment, Timestamp};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep_until, timeout};
use tracing::{Level, debug};

use crate::connection::{self, Ended, Remote};
use crate::dialling::{Dialling, Next};
use crate::directory::ConnectionId;
use crate::greeting::{Greeting, Side};
use crate::listener;
use crate::own_address::is_own;
use crate::session::{GREETING_TIMEOUT, Session};
use crate::shared::{Shared, stopped};
use crate::transport::{Tls, Transport};
use crate::{Config, HangUp, HostAddr, LocalNode};

/// The timeout for connecting to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for resolving a name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why no connection was made.
#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error("cannot resolve the host name: {0}")]
    NotResolved(io::Error),
    #[error("cannot resolve the host name within {RESOLVE_TIMEOUT:?}")]
    ResolvedLate,
    #[error("the host name resolves to no address")]
    NoAddress,
    #[error("{0}: connection refused")]
    Refused(SocketAddr),
    #[error("{0}: unreachable")]
    Unreachable(SocketAddr),
    #[error("{0}: timed out")]
    TimedOut(SocketAddr),
    #[error("{0}: connection reset")]
    Reset(SocketAddr),
    #[error("{0}: {1}")]
    Other(SocketAddr, io::Error),
    #[error("{0}: TLS: {1}")]
    Tls(SocketAddr, String),
    #[error("{0}: closed during the TLS handshake; is discovery.tls off on that node?")]
    NoTls(SocketAddr),
}

impl DialError {
    fn new(address: SocketAddr, error: io::Error) -> DialError {
        use io::ErrorKind as K;
        if let Some(reason) = tls::explain(&error) {
            return DialError::Tls(address, reason);
        }
        match error.kind() {
            K::ConnectionRefused => DialError::Refused(address),
            K::HostUnreachable | K::NetworkUnreachable | K::NetworkDown => {
                DialError::Unreachable(address)
            }
            K::TimedOut => DialError::TimedOut(address),
            K::ConnectionReset | K::ConnectionAborted => DialError::Reset(address),
            _ => DialError::Other(address, error),
        }
    }
}

enum Connected {
    To(Transport, SocketAddr),
    /// The host has no address but this node's own.
    Myself,
}

/// Resolves the host again and tries all its addresses. On failure, returns the last address's error.
async fn connect(
    host: &HostAddr,
    bound: SocketAddr,
    tls: Option<&Tls>,
    is_quiet: bool,
) -> Result<Connected, DialError> {
    let level = if is_quiet { Level::DEBUG } else { Level::INFO };
    log_at!(level, %host, "connecting");
    let addresses = match timeout(RESOLVE_TIMEOUT, lookup_host((host.host(), host.port()))).await {
        Err(_) => return Err(DialError::ResolvedLate),
        Ok(Err(error)) => return Err(DialError::NotResolved(error)),
        Ok(Ok(addresses)) => addresses.collect::<Vec<_>>(),
    };
    if !addresses.is_empty() && addresses.iter().all(|&address| is_own(bound, address)) {
        return Ok(Connected::Myself);
    }
    let mut last = DialError::NoAddress;
    for address in addresses {
        match open(address, tls).await {
            Ok(stream) => {
                let tls = stream.has_certificate;
                log_at!(level, %host, remote = %address, tls, "connected");
                return Ok(Connected::To(stream, address));
            }
            Err(error) => {
                debug!(%host, error = error.to_string(), "could not connect");
                last = error;
            }
        }
    }
    Err(last)
}

async fn open(address: SocketAddr, tls: Option<&Tls>) -> Result<Transport, DialError> {
    if let Some(tls) = tls {
        match Transport::connect(tls, connect_to(address).await?).await {
            Ok(transport) => return Ok(transport),
            Err(error) if !tls::is_not_tls(&error) => return Err(DialError::new(address, error)),
            Err(_) if tls.is_required => return Err(DialError::NoTls(address)),
            Err(_) => debug!(%address, "the peer has no TLS; dialling again in plaintext"),
        }
    }
    Ok(Transport::plaintext(connect_to(address).await?))
}

async fn connect_to(address: SocketAddr) -> Result<TcpStream, DialError> {
    let failed = |error| DialError::new(address, error);
    let stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Err(_) => return Err(DialError::TimedOut(address)),
        Ok(stream) => stream.map_err(failed)?,
    };
    listener::tune(&stream).map_err(failed)?;
    // Dialling a free port of one's own machine may pick the same port as the source port: TCP then connects the socket to itself (RFC
    // 9293, section 3.5, "simultaneous open").
    if stream.local_addr().map_err(failed)? == address {
        return Err(DialError::Refused(address));
    }
    Ok(stream)
}

/// Whether another process with this node's id answers at `host`. Neither side admits the other. `bound` is this node's listener.
pub async fn runs_at(
    config: &Config,
    local: &LocalNode,
    bound: SocketAddr,
    host: &HostAddr,
) -> bool {
    let connected = connect(host, bound, config.tls.as_ref(), true).await;
    let Ok(Connected::To(
        Transport {
            mut reader,
            mut writer,
            ..
        },
        _,
    )) = connected
    else {
        return false;
    };
    let secret = config.secret.clone();
    let own = Greeting {
        to: Some(local.node_id),
        nonce: (secret.as_ref()).map(|it| it.nonce(local.run_nonce, ConnectionId(u64::MAX))),
        ..Greeting::of(local, local.cluster_id, 0, Side::Dialled)
    };
    let now = Moment {
        wall: Timestamp::ZERO,
        monotonic: Duration::ZERO,
    };
    let mut session = Session::with_secret(own, secret, config.heartbeat, now);
    let refusal = async {
        loop {
            writer.write_all(&session.take_output()).await.ok()?;
            writer.flush().await.ok()?;
            (reader.read_buf(session.read_buffer()).await.ok()).filter(|count| *count > 0)?;
            if let Some(answer) = session.poll(now).transpose() {
                return answer.err();
            }
        }
    };
    matches!(
        timeout(GREETING_TIMEOUT, refusal).await,
        Ok(Some(HangUp::IdInUse(_)))
    )
}

/// Follows a plan until it ends or the node stops.
pub(crate) async fn dial(shared: Arc<Shared>, mut plan: Dialling) {
    let mut stop = shared.stop.subscribe();
    let mut changed = shared.changed.subscribe();
    loop {
        changed.mark_unchanged();
        let now = shared.moment();
        match shared.with_hub(|hub, _| plan.next(hub, now)) {
            Next::End => return,
            Next::Wait(until) => {
                let alarm = async {
                    match until {
                        Some(until) => sleep_until(shared.instant(until)).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    _ = changed.changed() => {}
                    () = alarm => {}
                    () = stopped(&mut stop) => return,
                }
            }
            Next::Connect(host) => {
                tokio::select! {
                    connected = connect(&host, shared.bound, shared.tls.as_ref(), plan.is_failing()) => {
                        follow(&shared, &mut plan, host, connected).await;
                    }
                    () = stopped(&mut stop) => return,
                }
            }
        }
    }
}

/// Runs the connection, if one was made, until it ends, and reports the result to the plan.
async fn follow(
    shared: &Arc<Shared>,
    plan: &mut Dialling,
    host: HostAddr,
    connected: Result<Connected, DialError>,
) {
    let (transport, remote) = match connected {
        Ok(Connected::To(stream, remote)) => (stream, remote),
        Ok(Connected::Myself) => {
            let now = shared.moment();
            return shared.with_hub(|hub, _| plan.is_myself(hub, host, now));
        }
        Err(error) => {
            let alarming = matches!(
                error,
                DialError::NotResolved(_)
                    | DialError::ResolvedLate
                    | DialError::Tls(..)
                    | DialError::NoTls(_)
            );
            let (why, now) = (error.to_string(), shared.moment());
            return shared.with_hub(|hub, _| plan.failed(hub, host, &why, alarming, now));
        }
    };
    let remote = Remote {
        address: Some(remote),
        has_certificate: transport.has_certificate,
        expected: plan.expected(),
        is_member: shared.with_hub(|hub, _| hub.is_member_address(&host)),
    };
    let mut on_greeted = |node_id| {
        let now = shared.moment();
        shared.with_hub(|hub, _| plan.greeted(hub, &host, node_id, now));
    };
    let Ended { why, greeted } = connection::run(
        shared,
        transport.reader,
        transport.writer,
        Side::Dialled,
        remote,
        &mut on_greeted,
    )
    .await;
    let now = shared.moment();
    shared.with_hub(|hub, _| plan.ended(hub, host, &why, greeted, now));
}

#[cfg(test)]
mod tests;
