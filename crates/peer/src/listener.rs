//! Accepting connections.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base::layout::Unversioned;
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tracing::{Level, debug, info, warn};

use crate::connection::{self, Ended, Remote};
use crate::frame::{self, Kind};
use crate::greeting::Side;
use crate::hang_up::{HangUp, Refusal};
use crate::outage::{Outage, Strangers};
use crate::shared::{Shared, stopped};
use crate::transport::Transport;

/// How many accepted connections may be open; at most a tenth of the limit of open files, so that the log keeps its share.
pub const CONNECTIONS_LIMIT: usize = 1024;

/// The pause after a failed accept, for example when the process has no file descriptor left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections until the node stops. An error of one connection does not affect the others.
pub(crate) async fn listen(shared: Arc<Shared>, listener: TcpListener) {
    let mut stop = shared.stop.subscribe();
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let limit = (files / 10).min(CONNECTIONS_LIMIT as u64) as usize;
    let room = Arc::new(Semaphore::new(limit));
    let mut outage = Outage::default();
    let strangers = Arc::new(Mutex::new(Strangers::default()));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stopped(&mut stop) => return,
        };
        let now = shared.moment().monotonic;
        match accepted {
            Ok((stream, remote)) => {
                if let Some((failures, _)) = outage.ended() {
                    info!(failures, "accepting connections again");
                }
                match Arc::clone(&room).try_acquire_owned() {
                    Ok(permit) => {
                        let (shared_too, strangers) = (Arc::clone(&shared), Arc::clone(&strangers));
                        let connection = serve(shared_too, stream, remote, strangers, permit);
                        shared.spawn(connection);
                    }
                    Err(_) => {
                        let why = Refusal::TooManyConnections { limit };
                        let text = why.to_string();
                        let tell = locked(&strangers).failed(now, remote.ip(), &text);
                        let level = if tell { Level::WARN } else { Level::DEBUG };
                        log_at!(level, %remote, why = text, "refused a connection");
                        turn_away(stream, remote, &why);
                    }
                }
            }
            Err(error) if is_of_connection(&error) => {
                debug!(
                    error = error.to_string(),
                    "connection closed before it was accepted"
                );
            }
            Err(error) => {
                if outage.failed(now, &error.to_string()) {
                    let error = error.to_string();
                    warn!(
                        error,
                        "cannot accept connections, trying again every {ACCEPT_PAUSE:?}"
                    );
                }
                tokio::select! {
                    () = sleep(ACCEPT_PAUSE) => {}
                    () = stopped(&mut stop) => return,
                }
            }
        }
    }
}

/// Whether the error concerns only the pending connection. Linux reports such errors from accept (accept(2), "Error handling").
fn is_of_connection(error: &io::Error) -> bool {
    use io::ErrorKind as K;
    matches!(
        error.kind(),
        K::ConnectionAborted
            | K::ConnectionReset
            | K::ConnectionRefused
            | K::Interrupted
            | K::NetworkDown
            | K::NetworkUnreachable
            | K::HostUnreachable
            | K::TimedOut
    )
}

/// The limit on unsent bytes in the kernel's socket buffer, where urgent payloads can no longer overtake them.
#[cfg(target_os = "linux")]
const UNSENT_MOST: u32 = 64 * 1024;

/// Sets the socket options of all peer connections: no Nagle delay, and a small buffer of unsent bytes.
pub(crate) fn tune(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_MOST) {
        // Not every kernel has this option. Without it, urgent payloads only wait longer.
        debug!(error = error.to_string(), "cannot set TCP_NOTSENT_LOWAT");
    }
    Ok(())
}

async fn serve(
    shared: Arc<Shared>,
    stream: TcpStream,
    remote: SocketAddr,
    strangers: Arc<Mutex<Strangers>>,
    _permit: OwnedSemaphorePermit,
) {
    let ip = remote.ip();
    let tell = locked(&strangers).accepted(shared.moment().monotonic, ip);
    let level = if tell { Level::INFO } else { Level::DEBUG };
    log_at!(level, %remote, "accepted a connection");
    if let Err(error) = tune(&stream) {
        debug!(%remote, error = error.to_string(), "connection closed before it was served");
        return;
    }
    let mut on_greeted = |_| locked(&strangers).greeted(ip);
    let side = Side::Accepted;
    let ended = match Transport::accept(&shared, stream).await {
        Ok(Transport {
            reader,
            writer,
            has_certificate,
        }) => {
            let remote = Remote {
                address: Some(remote),
                has_certificate,
                ..Remote::default()
            };
            connection::run(&shared, reader, writer, side, remote, &mut on_greeted).await
        }
        Err(why) => Ended { why, greeted: None },
    };
    let why = ended.why.to_string();
    match (ended.why, ended.greeted) {
        (HangUp::Myself | HangUp::Stopping, _) => debug!(%remote, why, "disconnected"),
        (_, Some(node_id)) => info!(%remote, node = %node_id, why, "disconnected"),
        (reason, None) => {
            let now = shared.moment().monotonic;
            let level = match (locked(&strangers).failed(now, ip, &why), reason) {
                (true, HangUp::Closed | HangUp::Goodbye(_) | HangUp::Broken(_)) => Level::INFO,
                (true, _) => Level::WARN,
                (false, _) => Level::DEBUG,
            };
            log_at!(level, %remote, why, "disconnected");
        }
    }
}

fn locked(strangers: &Mutex<Strangers>) -> MutexGuard<'_, Strangers> {
    strangers
        .lock()
        .expect("nothing panics while it holds the lock")
}

/// Refuses a connection beyond the limit, in one write that may fail.
fn turn_away(stream: TcpStream, remote: SocketAddr, why: &Refusal) {
    let mut bytes = Vec::new();
    frame::encode(&mut bytes, Kind::REFUSED, &why.message().encode());
    let told = stream
        .into_std()
        .and_then(|mut stream| stream.write_all(&bytes));
    if let Err(error) = told {
        debug!(%remote, error = error.to_string(), "cannot send the refusal");
    }
}
