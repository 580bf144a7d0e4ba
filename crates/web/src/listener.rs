//! Accepts HTTP/1.1 connections, and limits their number, their headers and their idle time.

use std::convert::Infallible;
use std::error::Error;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use futures_util::FutureExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_io_timeout::TimeoutWriter;
use tracing::debug;

use crate::App;

/// The request line and the headers together.
const HEAD_BYTES: usize = 64 << 10;
/// How long a client may take to send the next request's head, or to accept more of a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The last quarter of the connections get this long for a single request, so that idle ones cannot lock probes out.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a failed accept, such as for too many open files.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The two ends of a request's connection.
#[derive(Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) remote: SocketAddr,
    pub(crate) local: SocketAddr,
}

/// Marks the requests of a client that has presented a valid certificate.
#[derive(Clone, Copy)]
pub(crate) struct Certified;

/// A connection with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(crate) async fn run(mut listeners: Vec<TcpListener>, routes: Router, app: Arc<App>) {
    // Setting a timer that is earlier than all others costs two system calls to wake the runtime. This one keeps the timeouts of requests
    // from being the earliest.
    tokio::spawn(async {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT / 2).await;
        }
    });
    let slots = Arc::new(Semaphore::new(app.config.max_connections));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        // A busy address must not starve the others.
        listeners.rotate_left(1);
        let accept = poll_fn(|context| {
            let mut polls = listeners.iter().map(|it| it.poll_accept(context));
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let (stream, address) = match accept.await {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let is_crowded = slots.available_permits() < app.config.max_connections / 4;
        let (routes, app) = (routes.clone(), Arc::clone(&app));
        tokio::spawn(async move {
            if let Err(error) = serve(stream, routes, &app, is_crowded).await {
                debug!(%address, %error, "HTTP connection failed");
            }
            drop(slot);
        });
    }
}

async fn serve(
    stream: TcpStream,
    routes: Router,
    app: &Arc<App>,
    is_crowded: bool,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    stream.set_nodelay(true)?;
    let addresses = Addresses {
        remote: stream.peer_addr()?,
        local: stream.local_addr()?,
    };
    let mut stream = TimeoutWriter::new(stream);
    stream.set_timeout(Some(IDLE_TIMEOUT));
    let stream = Box::pin(stream);
    let mut is_certified = false;
    let stream: Box<dyn Stream> = match &app.config.certificates {
        Some(certificates) if app.config.tls => {
            let handshake = certificates.http_acceptor().accept(stream);
            let stream = tokio::time::timeout(tls::HANDSHAKE_TIMEOUT, handshake).await??;
            is_certified = stream.get_ref().1.peer_certificates().is_some();
            Box::new(stream)
        }
        _ => Box::new(stream),
    };
    let shared = Arc::clone(app);
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(addresses);
        if is_certified {
            request.extensions_mut().insert(Certified);
        }
        crate::respond(Arc::clone(&shared), routes.clone(), request.map(Body::new))
            .map(Ok::<_, Infallible>)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(!is_crowded)
        .header_read_timeout(if is_crowded {
            CROWDED_TIMEOUT
        } else {
            IDLE_TIMEOUT
        })
        // Bodies are then queued rather than copied, so they count as unsent until they are written.
        .writev(true)
        .max_buf_size(HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let (mut connection, mut stop) = (std::pin::pin!(connection), app.stop.0.subscribe());
    tokio::select! {
        served = &mut connection => return Ok(served?),
        _ = stop.wait_for(|is_stopping| *is_stopping) => connection.as_mut().graceful_shutdown(),
    }
    Ok(connection.await?)
}
