//! One listening socket for clients, and the connections that it accepts.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, Socket, TcpKeepalive};
use tls::Certificates;
use tokio::net::TcpStream;
use tracing::debug;

use crate::ports::stream::Detached;

/// The longest keepalive time that Linux accepts.
const KEEPALIVE_SECONDS_MAX: u64 = 32_767;

/// The address reported for both ends of a Unix socket, whose clients are local.
const UNIX_ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

/// A bound socket that does not block.
#[derive(Debug)]
pub struct Port {
    socket: Socket,
    certificates: Option<Certificates>,
}

/// A [`Port`] that is registered with a runtime.
pub(crate) enum OpenPort {
    Tcp(tokio::net::TcpListener, Option<Certificates>),
    Unix(tokio::net::UnixListener),
}

/// A connection that no core serves yet.
pub(crate) struct Accepted {
    pub(crate) stream: Detached,
    pub(crate) address: SocketAddr,
    pub(crate) local_address: SocketAddr,
    pub(crate) descriptor: RawFd,
}

impl Port {
    /// With `certificates`, every connection uses TLS.
    pub fn tcp(listener: TcpListener, certificates: Option<Certificates>) -> Port {
        Port {
            socket: listener.into(),
            certificates,
        }
    }

    /// A Unix socket.
    pub fn unix(listener: UnixListener) -> Port {
        Port {
            socket: listener.into(),
            certificates: None,
        }
    }

    pub(crate) fn open(self) -> io::Result<OpenPort> {
        Ok(match self.socket.local_addr()?.is_unix() {
            true => OpenPort::Unix(UnixListener::from(self.socket).try_into()?),
            false => OpenPort::Tcp(
                TcpListener::from(self.socket).try_into()?,
                self.certificates,
            ),
        })
    }
}

impl OpenPort {
    /// Yields `None` for a client that was gone before it was set up. `keepalive_seconds` is `tcp-keepalive`.
    pub(crate) fn poll_accept(
        &self,
        context: &mut Context<'_>,
        keepalive_seconds: u64,
    ) -> Poll<io::Result<Option<Accepted>>> {
        let accepted = match self {
            OpenPort::Tcp(listener, certificates) => {
                let (socket, address) = ready!(listener.poll_accept(context))?;
                Accepted::tcp(socket, address, certificates.as_ref(), keepalive_seconds)
            }
            OpenPort::Unix(listener) => ready!(listener.poll_accept(context))?
                .0
                .into_std()
                .map(Accepted::unix),
        };
        match &accepted {
            Ok(Accepted { address, .. }) => debug!(%address, "accepted a client"),
            Err(error) => debug!(%error, "a client disconnected before it was served"),
        }
        Poll::Ready(Ok(accepted.ok()))
    }
}

impl Accepted {
    fn tcp(
        socket: TcpStream,
        address: SocketAddr,
        certificates: Option<&Certificates>,
        keepalive_seconds: u64,
    ) -> io::Result<Accepted> {
        socket.set_nodelay(true)?;
        // A silent client is probed as in Redis, because a subscriber or a blocked client may send nothing forever.
        if let seconds @ 1.. = keepalive_seconds.min(KEEPALIVE_SECONDS_MAX) {
            let keepalive = TcpKeepalive::new()
                .with_time(Duration::from_secs(seconds))
                .with_interval(Duration::from_secs((seconds / 3).max(1)))
                .with_retries(3);
            SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
        }
        let session = certificates.map(Certificates::redis_session).transpose()?;
        Ok(Accepted {
            address,
            local_address: socket.local_addr()?,
            descriptor: socket.as_raw_fd(),
            stream: Detached::new(socket.into_std()?, session),
        })
    }

    /// A connection on a Unix socket, which must be non-blocking.
    pub(crate) fn unix(socket: UnixStream) -> Accepted {
        Accepted {
            address: UNIX_ADDRESS.into(),
            local_address: UNIX_ADDRESS.into(),
            descriptor: socket.as_raw_fd(),
            stream: Detached::new(Socket::from(socket).into(), None),
        }
    }
}
