//! The HTTP client under `object_store`, which signs and retries the requests. It ends an attempt that has [stalled](crate::stall).
//!
//! `reqwest` handles proxies and redirects, but hides its sockets, in which the kernel queues megabytes. The progress of an upload
//! would be invisible, so uploads without a proxy use sockets with a short queue.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue, LOCATION, USER_AGENT};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::{Client, connect};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::Body;
use tokio::net::TcpStream;
use tower::BoxError;
use tower::util::MapResponse;

use crate::Role;
use crate::stall::{Class, Link, Progress, Watchdog};

const AGENT: &str = concat!("piccolo/", env!("CARGO_PKG_VERSION"));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Probes find a dead connection while a buffered upload waits for its response.
const KEEPALIVE: Duration = Duration::from_secs(15);
const REDIRECTS_MAX: usize = 10;
/// A server is down once all attempts have failed for this long without a response.
const DOWN_AFTER: Duration = Duration::from_secs(3);
/// The unit of an upload's progress.
const CHUNK_BYTES: usize = 16 << 10;
/// Estimates of the bytes in the buffers of both ends: for a download, and for an upload with a short or a default queue.
const BUFFERED_DOWNLOAD: usize = 64 << 10;
const BUFFERED_SHORT: usize = 384 << 10;
const BUFFERED_DEFAULT: usize = 4 << 20;

type Socket = TokioIo<TcpStream>;
type Dialer = MapResponse<connect::HttpConnector, fn(Socket) -> Socket>;

/// Makes the clients for the store and for the source of its credentials.
#[derive(Debug)]
pub(crate) struct Connector {
    pub(crate) tls: rustls::ClientConfig,
    pub(crate) role: Role,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let general = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .https_only(allows_http.as_deref() != Some("true"))
            .connect_timeout(CONNECT_TIMEOUT)
            .http1_only();
        // Its default of 30 s would end an upload to a proxy that empties a large buffer.
        #[cfg(target_os = "linux")]
        let general = general.tcp_user_timeout(crate::stall::TIMEOUT_MAX);
        let general = general
            .build()
            .map_err(|error| object_store::Error::Generic {
                store: "S3",
                source: error.into(),
            })?;
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_keepalive(Some(KEEPALIVE));
        tcp.set_keepalive_interval(Some(KEEPALIVE));
        // Otherwise an abandoned connection could wait for ever to flush.
        #[cfg(target_os = "linux")]
        tcp.set_tcp_user_timeout(Some(crate::stall::TIMEOUT_MAX));
        let dialer = Dialer::new(tcp, shorten_queue);
        let uploads = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .http1_max_buf_size(2 * CHUNK_BYTES)
            .build(HttpsConnector::from((dialer, Arc::new(self.tls.clone()))));
        Ok(HttpClient::new(Transport {
            general,
            uploads,
            proxies: Matcher::from_system(),
            role: self.role,
            link: Link::default(),
            health: Mutex::default(),
        }))
    }
}

fn shorten_queue(socket: Socket) -> Socket {
    let options = socket2::SockRef::from(socket.inner());
    #[cfg(target_os = "linux")]
    let outcome = options.set_tcp_notsent_lowat(2 * CHUNK_BYTES as u32);
    #[cfg(not(target_os = "linux"))]
    let outcome = options.set_send_buffer_size(BUFFERED_SHORT / 2);
    if let Err(error) = outcome {
        tracing::debug!(%error, "cannot limit the send queue of a connection to the archive");
    }
    socket
}

#[derive(Debug)]
struct Transport {
    general: reqwest::Client,
    uploads: Client<HttpsConnector<Dialer>, Body>,
    proxies: Matcher,
    role: Role,
    link: Link,
    health: Mutex<Health>,
}

#[derive(Debug, Default)]
struct Health {
    has_answered: bool,
    failing_since: Option<Instant>,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let class = Class {
            method: request.method().clone(),
            has_query: request.uri().query().is_some(),
            magnitude: request.body().content_length().checked_ilog10(),
        };
        let is_direct = is_upload(&request) && self.proxies.intercept(request.uri()).is_none();
        let buffered_max = match is_upload(&request) {
            true if is_direct => BUFFERED_SHORT,
            true => BUFFERED_DEFAULT,
            false => BUFFERED_DOWNLOAD,
        };
        let watch = || Watchdog::new(&self.link, class.clone(), buffered_max);
        let attempt = |watchdog| self.attempt(request.clone(), is_direct, watchdog);
        // Only the original decides about a failure: the copy's signature may have expired.
        let copy = || async {
            attempt(watch())
                .await
                .ok()
                .filter(|it| it.status().is_success())
        };
        let watchdog = watch();
        let copy = self.link.race(watchdog.is_suspect.subscribe(), copy);
        let outcome = tokio::select! {
            outcome = attempt(watchdog) => outcome,
            response = copy => Ok(response),
        };

        let mut health = self.health.lock().expect("no holder panics");
        if outcome.is_ok() {
            (health.has_answered, health.failing_since) = (true, None);
        }
        outcome.map_err(|error| {
            let since = *health.failing_since.get_or_insert_with(Instant::now);
            // A server that has never answered is more likely a wrong address than an outage.
            let waits = self.role == Role::Command && health.has_answered;
            // All requests are idempotent. `object_store` always retries the first kind, and never the second.
            let kind = match waits || since.elapsed() < DOWN_AFTER {
                true => HttpErrorKind::Request,
                false => HttpErrorKind::Unknown,
            };
            match error.downcast::<reqwest::Error>() {
                // The URL of a request for credentials holds a token.
                Ok(error) => HttpError::new(kind, error.without_url()),
                Err(error) => HttpError::new_boxed(kind, error),
            }
        })
    }
}

impl Transport {
    async fn attempt(
        &self,
        request: HttpRequest,
        is_direct: bool,
        watchdog: Watchdog<'_>,
    ) -> Result<HttpResponse, BoxError> {
        let exchange = self.exchange(request, is_direct, watchdog.progress.clone());
        let stalled = |it: Duration| Err(format!("no answer for {} s", it.as_secs()).into());
        watchdog.run(exchange).await.unwrap_or_else(stalled)
    }

    /// Reads the whole response, because `object_store` does not retry a listing whose body breaks off.
    async fn exchange(
        &self,
        request: HttpRequest,
        is_direct: bool,
        progress: Progress,
    ) -> Result<HttpResponse, BoxError> {
        let is_upload = is_upload(&request);
        let (mut head, body) = request.into_parts();
        (head.headers).insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let content = body.collect().await?.to_bytes();
        let mut redirects = 0..REDIRECTS_MAX;
        let response = loop {
            let body = match is_upload {
                true => counted(content.clone(), progress.clone()),
                false => content.clone().into(),
            };
            let request = Request::from_parts(head.clone(), body);
            let response: Response<Body> = match is_direct {
                true => self.uploads.request(request).await?.map(Body::wrap),
                false => self.general.execute(request.try_into()?).await?.into(),
            };
            // Neither client can send a counted body again.
            let is_moved = is_upload && matches!(response.status().as_u16(), 301 | 302 | 307 | 308);
            match response.headers().get(LOCATION) {
                Some(to) if is_moved && redirects.next().is_some() => {
                    redirect(&mut head, to.to_str()?)?;
                }
                _ => break response,
            }
        };
        let ((head, mut body), mut content) = (response.into_parts(), Vec::new());
        // The head is progress too, and the body may be queued behind other downloads.
        progress.add(BUFFERED_DOWNLOAD);
        while let Some(frame) = body.frame().await {
            if let Some(data) = frame?.data_ref() {
                progress.add(data.len());
                content.extend_from_slice(data);
            }
        }
        Ok(Response::from_parts(head, content.into()))
    }
}

/// Points a request at that location. Another origin gets no credentials.
fn redirect(head: &mut Parts, location: &str) -> Result<(), BoxError> {
    let from = reqwest::Url::parse(&head.uri.to_string())?;
    let to = from.join(location)?;
    if to.origin() != from.origin() {
        for name in [
            AUTHORIZATION.as_str(),
            HOST.as_str(),
            "x-amz-security-token",
        ] {
            head.headers.remove(name);
        }
    }
    head.uri = to.as_str().parse()?;
    Ok(())
}

fn is_upload(request: &HttpRequest) -> bool {
    request.method() == Method::PUT && request.body().content_length() > 0
}

/// A body that counts each chunk when the connection takes it.
fn counted(mut content: Bytes, progress: Progress) -> Body {
    let chunks = std::iter::from_fn(move || {
        let chunk = content.split_to(content.len().min(CHUNK_BYTES));
        progress.add(chunk.len());
        (!chunk.is_empty()).then_some(Ok::<_, !>(chunk))
    });
    Body::wrap_stream(futures_util::stream::iter(chunks))
}
