//! Reports the node's state to a `Type=notify` service, as sd_notify(3) describes.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use server::Server;
use tracing::warn;

/// A service manager that does not read must not stall the node for longer than this.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SOCKET: &str = "NOTIFY_SOCKET";

#[derive(Clone, Copy)]
pub(crate) enum State {
    Loading,
    Joining,
    Ready,
    Stopping,
}

/// Does nothing unless `NOTIFY_SOCKET` is set.
pub(crate) fn notify(state: State) {
    let Some(socket) = std::env::var_os(SOCKET) else {
        return;
    };
    let message = match state {
        State::Loading => "STATUS=Loading data\n",
        State::Joining => "STATUS=Waiting for other nodes or catching up\n",
        State::Ready => "READY=1\nSTATUS=Started\n",
        State::Stopping => "STOPPING=1\nSTATUS=Shutting down\n",
    };
    if let Err(error) = send(&socket, message) {
        warn!(%error, ?socket, "cannot notify the service manager");
    }
}

/// Reports readiness when `/readyz` does: a restarted node votes before it has caught up.
pub(crate) async fn notify_when_ready(server: Server) {
    while std::env::var_os(SOCKET).is_some() && server.readiness().is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    notify(State::Ready);
}

fn send(name: &OsStr, message: &str) -> io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(message.as_bytes(), &platform::unix_address(name)?)
}
