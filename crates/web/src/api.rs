//! The data API, in the shape of Upstash's REST API. Each request is a new client that ends with its response.

mod events;
mod json;
mod reply;
mod request;
pub(crate) mod save;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Frame;
use server::{CallError, CallLimits, LocalClient};
use tokio::sync::{OwnedSemaphorePermit, SemaphorePermit};
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use self::reply::Encoding;
use self::request::{Commands, Kind};
use crate::failure::Failure;
use crate::{App, login};

const DATABASE_HEADER: &str = "piccolo-database";
const BODY_BYTES: usize = 16 << 20;
pub(crate) const ALL_BODIES_BYTES: usize = 4 * BODY_BYTES;
/// This much of a refused body is still read, because most clients see no response until they have sent all.
const DISCARDED_BYTES: usize = 8 * BODY_BYTES;
/// Up to this size, a body that has come with its head is parsed before the credentials are checked.
const EARLY_BODY_BYTES: u64 = 16 << 10;
const LARGE_REPLY_BYTES: usize = 32 << 10;
/// A response to writes is never dropped, so it may exceed this. Further writes are refused until it is sent.
const ALL_REPLIES_BYTES: usize = 128 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(50);
/// Blocking commands end well before the call does, so that no popped element is lost. A timeout of 30 s still passes by itself.
const CALL_LIMITS: CallLimits = CallLimits {
    reply_bytes: 64 << 20,
    refuses_writes: false,
    no_touch: false,
    blocking: Duration::from_secs(31),
};

/// A part of a request's body, or the failure to read it.
type Received = Result<Frame<Bytes>, axum::Error>;

/// A valid request, with its shares of the limits.
struct Admitted<'a> {
    commands: Commands,
    encoding: Encoding,
    no_touch: bool,
    slot: OwnedSemaphorePermit,
    _body_bytes: SemaphorePermit<'a>,
}

pub(crate) async fn serve(
    State(app): State<Arc<App>>,
    request: Request,
) -> Result<Response, Failure> {
    let (head, mut body) = request.into_parts();
    login::check_certificate(&app, &head)?;
    let login = login::required(&app, &head)?;
    let is_small = matches!(body.size_hint().exact(), Some(1..=EARLY_BODY_BYTES));
    let first = is_small
        .then(|| body.frame().now_or_never())
        .flatten()
        .flatten();
    if !body.is_end_stream() {
        // Only a client that has logged in may keep the server waiting, or take much memory.
        let client = login.open().await.map_err(Failure::new)?;
        let request = admit(&app, &head, first, body).await?;
        return converse(&app, &head, client, request).await;
    }
    match admit(&app, &head, first, body).await {
        Ok(request) if request.is_one_call(&head) => {
            let (kind, limits) = (request.commands.kind, limits(&app, request.no_touch));
            let called =
                match timeout(CALL_TIMEOUT, login.call_once(request.commands.resp, limits)).await {
                    Ok(called) => Ok(called.map_err(Failure::new)?),
                    Err(elapsed) => Err(elapsed),
                };
            let has_written = matches!(called, Ok((_, true)));
            let replies = replies(called.map(|(output, _)| output))?;
            respond(&app, replies, (kind, request.encoding), has_written).await
        }
        request => {
            // Wrong credentials are reported before any other failure.
            let client = login.open().await.map_err(Failure::new)?;
            converse(&app, &head, client, request?).await
        }
    }
}

impl Admitted<'_> {
    fn is_one_call(&self, head: &Parts) -> bool {
        !matches!(self.commands.kind, Kind::Transaction | Kind::Subscription)
            && !head.headers.contains_key(DATABASE_HEADER)
    }
}

/// Reads and validates a request. `first` is a part of the body that was read before.
async fn admit<'a>(
    app: &'a App,
    head: &Parts,
    first: Option<Received>,
    body: Body,
) -> Result<Admitted<'a>, Failure> {
    if !matches!(head.method, Method::GET | Method::POST | Method::PUT) {
        return Err(
            Failure::new("ERR use GET, POST or PUT").with_status(StatusCode::METHOD_NOT_ALLOWED)
        );
    }
    let slot = Arc::clone(&app.requests)
        .try_acquire_owned()
        .map_err(|_| overloaded())?;
    let encoding = Encoding::of(&head.headers)?;
    let no_touch = match head.headers.get("piccolo-no-touch").map(|it| it.as_bytes()) {
        Some(value) if value.eq_ignore_ascii_case(b"on") => true,
        Some(value) if !value.eq_ignore_ascii_case(b"off") => {
            return Err(Failure::new("ERR Piccolo-No-Touch must be on or off"));
        }
        _ => false,
    };
    let (body, reserved) = timeout(BODY_TIMEOUT, read_body(app, first, body))
        .await
        .map_err(|_| {
            Failure::new(format!(
                "ERR the request body did not arrive within {BODY_TIMEOUT:?}"
            ))
            .with_status(StatusCode::REQUEST_TIMEOUT)
        })??;
    Ok(Admitted {
        commands: Commands::parse(&head.uri, &body)?,
        encoding,
        no_touch,
        slot,
        _body_bytes: reserved,
    })
}

/// Runs a request that may need several calls.
async fn converse(
    app: &App,
    head: &Parts,
    mut client: LocalClient,
    request: Admitted<'_>,
) -> Result<Response, Failure> {
    let (Commands { kind, resp, save }, encoding) = (request.commands, request.encoding);
    if let Some(db) = head.headers.get(DATABASE_HEADER) {
        call(&mut client, &[b"SELECT", db.as_bytes()]).await?;
    }
    if let Some(save) = save
        && !save::watch(&mut client, save).await?
    {
        return save::aborted(encoding);
    }
    if kind == Kind::Transaction {
        // On its own: if MULTI is refused, the commands must not run one by one.
        call(&mut client, &[b"MULTI"]).await?;
    }
    let replies = run(&mut client, resp, limits(app, request.no_touch)).await?;
    if kind == Kind::Subscription {
        return events::stream(client, &replies, request.slot);
    }
    respond(app, replies, (kind, encoding), client.has_written()).await
}

fn limits(app: &App, no_touch: bool) -> CallLimits {
    CallLimits {
        refuses_writes: app.reply_bytes.load(Ordering::Relaxed) > ALL_REPLIES_BYTES,
        no_touch,
        ..CALL_LIMITS
    }
}

async fn respond(
    app: &App,
    replies: Vec<u8>,
    (kind, encoding): (Kind, Encoding),
    has_written: bool,
) -> Result<Response, Failure> {
    let encode: fn(Bytes, Encoding) -> Result<Response, Failure> = match kind {
        Kind::Single => reply::single,
        Kind::Digest => save::digest_reply,
        Kind::Pipeline => reply::pipeline,
        Kind::Transaction => reply::transaction,
        Kind::Subscription => unreachable!("its replies are streamed"),
    };
    if replies.len() < LARGE_REPLY_BYTES {
        return encode(replies.into(), encoding);
    }
    let (length, is_short) = (replies.len(), replies.len() <= reply::SHORT_BYTES);
    let replies = Bytes::from_owner(Unsent {
        _share: reserve_reply(app, length + reply::kept_text_bytes(length), has_written)?,
        bytes: replies,
    });
    if is_short {
        return encode(replies, encoding);
    }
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

fn reserve_reply(app: &App, bytes: usize, has_written: bool) -> Result<Share, Failure> {
    let all = app.reply_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
    let share = Share(Arc::clone(&app.reply_bytes), bytes);
    if all > ALL_REPLIES_BYTES && !has_written {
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
    replies(timeout(CALL_TIMEOUT, client.call(resp, limits)).await)
}

fn replies(called: Result<Result<Vec<u8>, CallError>, Elapsed>) -> Result<Vec<u8>, Failure> {
    let cause = match called {
        Ok(Ok(replies)) => return Ok(replies),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no reply within {CALL_TIMEOUT:?}"),
    };
    Err(Failure::new(format!(
        "UNCERTAIN {cause}; writes of this request may have been applied"
    )))
}

/// Returns the body and its share of [`ALL_BODIES_BYTES`].
async fn read_body(
    app: &App,
    mut first: Option<Received>,
    mut body: Body,
) -> Result<(Vec<u8>, SemaphorePermit<'_>), Failure> {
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
        && let Some(frame) = match first.take() {
            None => body.frame().await,
            first => first,
        }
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
