//! The data API, in the shape of Upstash's REST API. Each request is a new client that ends with its response.

mod events;
mod json;
mod reply;
mod request;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use http_body_util::BodyExt;
use server::{CallLimits, LocalClient};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use self::reply::Encoding;
use self::request::{Commands, Kind};
use crate::failure::Failure;
use crate::{App, login};

const BODY_BYTES: usize = 16 << 20;
pub(crate) const ALL_BODIES_BYTES: usize = 4 * BODY_BYTES;
/// This much of a refused body is still read, because most clients see no response until they have sent all.
const DISCARDED_BYTES: usize = 8 * BODY_BYTES;
const LARGE_REPLY_BYTES: usize = 32 << 10;
/// A response to writes is never dropped, so it may exceed this. Further writes are refused until it is sent.
const ALL_REPLIES_BYTES: usize = 128 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(50);
/// Blocking commands end well before the call does, so that no popped element is lost. A timeout of 30 s still passes by itself.
const CALL_LIMITS: CallLimits = CallLimits {
    reply_bytes: 64 << 20,
    refuses_writes: false,
    blocking: Duration::from_secs(31),
};

pub(crate) async fn serve(
    State(app): State<Arc<App>>,
    request: Request,
) -> Result<Response, Failure> {
    let (head, body) = request.into_parts();
    login::check_certificate(&app, &head)?;
    let mut client = login::required(&app, &head).await?;
    if !matches!(head.method, Method::GET | Method::POST | Method::PUT) {
        return Err(
            Failure::new("ERR use GET, POST or PUT").with_status(StatusCode::METHOD_NOT_ALLOWED)
        );
    }
    let slot = Arc::clone(&app.requests)
        .try_acquire_owned()
        .map_err(|_| overloaded())?;
    let encoding = Encoding::of(&head.headers)?;
    let (body, _reserved) = timeout(BODY_TIMEOUT, read_body(&app, body))
        .await
        .map_err(|_| {
            Failure::new(format!(
                "ERR the request body did not arrive within {BODY_TIMEOUT:?}"
            ))
            .with_status(StatusCode::REQUEST_TIMEOUT)
        })??;
    let Commands { kind, resp } = Commands::parse(&head.uri, &body)?;
    drop(body);
    if let Some(db) = head.headers.get("piccolo-database") {
        call(&mut client, &[b"SELECT", db.as_bytes()]).await?;
    }
    if kind == Kind::Transaction {
        // On its own: if MULTI is refused, the commands must not run one by one.
        call(&mut client, &[b"MULTI"]).await?;
    }
    let limits = CallLimits {
        refuses_writes: app.reply_bytes.load(Ordering::Relaxed) > ALL_REPLIES_BYTES,
        ..CALL_LIMITS
    };
    let replies = run(&mut client, resp, limits).await?;
    let encode: fn(Bytes, Encoding) -> Result<Response, Failure> = match kind {
        Kind::Single => reply::single,
        Kind::Pipeline => reply::pipeline,
        Kind::Transaction => reply::transaction,
        Kind::Subscription => return events::stream(client, &replies, slot),
    };
    if replies.len() < LARGE_REPLY_BYTES {
        return encode(replies.into(), encoding);
    }
    let replies = Bytes::from_owner(Unsent {
        _share: reserve_reply(&app, replies.len(), &client)?,
        bytes: replies,
    });
    // On another thread, so that probes do not wait.
    let encoded = tokio::task::spawn_blocking(move || encode(replies, encoding));
    encoded.await.expect("a panic ends the process")
}

/// Replies that keep their share of [`ALL_REPLIES_BYTES`] until their response is written.
struct Unsent {
    bytes: Vec<u8>,
    _share: Share,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Bytes that count towards [`ALL_REPLIES_BYTES`] until it is dropped.
struct Share(Arc<AtomicUsize>, usize);

impl Drop for Share {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

fn reserve_reply(app: &App, bytes: usize, client: &LocalClient) -> Result<Share, Failure> {
    let all = app.reply_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
    let share = Share(Arc::clone(&app.reply_bytes), bytes);
    if all > ALL_REPLIES_BYTES && !client.has_written() {
        return Err(Failure::new(format!(
            "UNCERTAIN the request ran, but unsent responses would exceed {} MiB",
            ALL_REPLIES_BYTES >> 20
        )));
    }
    Ok(share)
}

/// Runs a command whose reply matters only if it is an error.
pub(crate) async fn call(client: &mut LocalClient, args: &[&[u8]]) -> Result<(), Failure> {
    let mut resp = Vec::new();
    resp::client::request(&mut resp, args);
    reply::check(&run(client, resp, CALL_LIMITS).await?)
}

async fn run(
    client: &mut LocalClient,
    resp: Vec<u8>,
    limits: CallLimits,
) -> Result<Vec<u8>, Failure> {
    let cause = match timeout(CALL_TIMEOUT, client.call(resp, limits)).await {
        Ok(Ok(replies)) => return Ok(replies),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no reply within {CALL_TIMEOUT:?}"),
    };
    Err(Failure::new(format!(
        "UNCERTAIN {cause}; writes of this request may have been applied"
    )))
}

/// Returns the body and its share of [`ALL_BODIES_BYTES`].
async fn read_body(app: &App, mut body: Body) -> Result<(Vec<u8>, SemaphorePermit<'_>), Failure> {
    let too_large = || {
        Failure::new(format!(
            "ERR the request body exceeds {} MiB",
            BODY_BYTES >> 20
        ))
        .with_status(StatusCode::PAYLOAD_TOO_LARGE)
    };
    if body.size_hint().lower() > DISCARDED_BYTES as u64 {
        return Err(too_large());
    }
    let reserve = |bytes: usize| {
        app.body_bytes
            .try_acquire_many(bytes as u32)
            .map_err(|_| overloaded())
    };
    let (mut kept, mut received) = (Ok((Vec::new(), reserve(0)?)), 0);
    while received <= DISCARDED_BYTES
        && let Some(frame) = body.frame().await
    {
        let frame = frame
            .map_err(|error| Failure::new(format!("ERR cannot read the request body: {error}")))?;
        let data = frame.into_data().unwrap_or_default();
        received += data.len();
        if received > BODY_BYTES {
            kept = Err(too_large());
        }
        kept = kept.and_then(|(mut bytes, mut reserved)| {
            reserved.merge(reserve(data.len())?);
            bytes.extend_from_slice(&data);
            Ok((bytes, reserved))
        });
    }
    kept
}

fn overloaded() -> Failure {
    Failure::new("TRYAGAIN too many HTTP requests are in flight; nothing was executed")
}
