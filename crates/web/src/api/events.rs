//! Pub/sub and `MONITOR` as server-sent events, such as `data: message,CHANNEL,PAYLOAD`.

use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use resp::Value;
use server::LocalClient;
use tokio::sync::OwnedSemaphorePermit;

use super::reply;
use crate::failure::Failure;

/// A comment is sent after this long a silence, which keeps proxies from closing the stream and reveals dead clients.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// Streams the replies to the subscription and then the client's messages, until either side closes.
pub(super) fn stream(
    client: LocalClient,
    replies: &[u8],
    slot: OwnedSemaphorePermit,
) -> Result<Response, Failure> {
    reply::check(replies)?;
    let messages = stream::unfold((client, slot), |(mut client, slot)| async move {
        let text = match tokio::time::timeout(KEEP_ALIVE, client.messages()).await {
            Ok(messages) => events(&messages.ok()?).ok()?,
            Err(_) => ":\n\n".to_owned(),
        };
        Some((text, (client, slot)))
    });
    let all = stream::iter([events(replies)?]).chain(messages);
    let body = Body::from_stream(all.map(Ok::<_, !>));
    Ok(([(header::CONTENT_TYPE, "text/event-stream")], body).into_response())
}

fn events(messages: &[u8]) -> Result<String, Failure> {
    let mut out = String::new();
    for message in reply::decode(messages)? {
        for (index, line) in text(&message).split('\n').enumerate() {
            // Upstash's client takes each "data: " line for a message, so a payload's further lines omit the optional space.
            let has_space = index == 0 || line.starts_with(' ');
            out.extend([if has_space { "data: " } else { "data:" }, line, "\n"]);
        }
        out.push('\n');
    }
    Ok(out)
}

fn text(value: &Value) -> String {
    match value {
        Value::Array(parts) => parts.iter().map(text).collect::<Vec<_>>().join(","),
        // An event cannot hold a carriage return.
        Value::Bulk(bytes) => (std::str::from_utf8(bytes)
            .ok()
            .filter(|it| !it.contains('\r')))
        .map_or_else(|| reply::binary(bytes).to_string(), str::to_owned),
        Value::Simple(text) => text.clone(),
        Value::Integer(number) => number.to_string(),
        _ => String::new(),
    }
}
