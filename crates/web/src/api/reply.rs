//! Translates RESP2 replies to responses.

use std::fmt::Display;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use resp::Value;
use resp::client::{Frame, Kind};

use super::json::{Pieces, Unfit};
use crate::failure::Failure;

/// Replies of up to this size take at most about a millisecond to convert.
pub(super) const SHORT_BYTES: usize = 512 << 10;

/// The most JSON that is kept at once for replies of that size, beyond a piece.
pub(super) fn kept_text_bytes(reply_bytes: usize) -> usize {
    match reply_bytes <= SHORT_BYTES {
        true => 2 * reply_bytes,
        false => 0,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    /// JSON, with `{"base64": ...}` for a string that is not UTF-8, as in requests.
    Text,
    /// JSON, with strings in base64.
    Base64,
    /// The replies as they are.
    Resp,
}

impl Encoding {
    pub(super) fn of(headers: &HeaderMap) -> Result<Encoding, Failure> {
        let [format, encoding] = ["upstash-response-format", "upstash-encoding"].map(|name| {
            headers
                .get(name)
                .map(|value| value.as_bytes().to_ascii_lowercase())
        });
        match (format.as_deref(), encoding.as_deref()) {
            (None | Some(b"json"), None) => Ok(Encoding::Text),
            (None | Some(b"json"), Some(b"base64")) => Ok(Encoding::Base64),
            (Some(b"resp2"), None) => Ok(Encoding::Resp),
            _ => Err(Failure::new(
                "ERR expected either \"Upstash-Encoding: base64\" or \"Upstash-Response-Format: resp2\"",
            )),
        }
    }
}

pub(super) fn single(reply: Bytes, encoding: Encoding) -> Result<Response, Failure> {
    if encoding != Encoding::Resp {
        check(&reply)?;
    }
    respond(reply, false, encoding)
}

pub(super) fn pipeline(replies: Bytes, encoding: Encoding) -> Result<Response, Failure> {
    respond(replies, true, encoding)
}

/// `replies` are those of the queued commands and of `EXEC`. The first error among them is why nothing ran.
pub(super) fn transaction(mut replies: Bytes, encoding: Encoding) -> Result<Response, Failure> {
    loop {
        check(&replies)?;
        let frame = Frame::read(&replies).map_err(unconverted)?;
        let frame = frame.ok_or_else(|| unconverted(INCOMPLETE))?;
        let rest = replies.slice(frame.length..);
        match frame.kind {
            Kind::Aggregate { .. } if encoding == Encoding::Resp => {
                return pipeline(replies, encoding);
            }
            Kind::Aggregate { .. } => return pipeline(rest, encoding),
            Kind::Null => return super::save::aborted(encoding),
            _ => replies = rest,
        }
    }
}

/// Fails if the first reply is an error.
pub(super) fn check(mut replies: &[u8]) -> Result<(), Failure> {
    if replies.starts_with(b"-")
        && let Value::Error(text) = take(&mut replies)?
    {
        return Err(Failure::new(text));
    }
    Ok(())
}

pub(super) fn decode(mut replies: &[u8]) -> Result<Vec<Value>, Failure> {
    std::iter::from_fn(|| (!replies.is_empty()).then(|| take(&mut replies))).collect()
}

fn take(replies: &mut &[u8]) -> Result<Value, Failure> {
    let decoded = Value::decode(replies).map_err(unconverted)?;
    let (value, length) = decoded.ok_or_else(|| unconverted(INCOMPLETE))?;
    *replies = &replies[length..];
    Ok(value)
}

const INCOMPLETE: &str = "it is incomplete";

fn unconverted(problem: impl Display) -> Failure {
    Failure::new(format!(
        "UNCERTAIN the request ran, but its reply cannot be converted to JSON: {problem}"
    ))
}

/// JSON that is too long to [keep](kept_text_bytes) is made twice: for its length, and again as the client reads it.
fn respond(replies: Bytes, is_list: bool, encoding: Encoding) -> Result<Response, Failure> {
    if encoding == Encoding::Resp {
        let head = [(header::CONTENT_TYPE, "application/octet-stream")];
        return Ok((head, replies).into_response());
    }
    let pieces = Pieces::new(replies.clone(), is_list, encoding == Encoding::Base64);
    let (mut first_pass, kept_bytes) = (pieces.clone(), kept_text_bytes(replies.len()));
    let (mut dropped, mut text) = (0, Vec::with_capacity(kept_bytes / 2 + 32));
    while !first_pass.is_done() {
        if text.len() > kept_bytes || dropped > 0 {
            dropped += text.len();
            text.clear();
        }
        first_pass.append(&mut text).map_err(|unfit| match unfit {
            Unfit::Incomplete => unconverted(INCOMPLETE),
            Unfit::Invalid(error) => unconverted(error),
        })?;
    }
    let head = [(header::CONTENT_TYPE, "application/json")];
    let unsent = move |text| {
        Bytes::from_owner(Piece {
            text,
            _replies: replies.clone(),
        })
    };
    if dropped == 0 {
        return Ok((head, unsent(text)).into_response());
    }
    let length = dropped + text.len();
    let pieces = pieces
        .flatten()
        .map(unsent)
        .map(Ok::<_, std::convert::Infallible>);
    let body = Body::from_stream(futures_util::stream::iter(pieces));
    Ok((head, [(header::CONTENT_LENGTH, length)], body).into_response())
}

/// A piece of a response. Its replies count as unsent until it is written.
struct Piece {
    text: Vec<u8>,
    _replies: Bytes,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

/// Stands for a string that is not UTF-8.
pub(super) fn binary(bytes: &[u8]) -> serde_json::Value {
    serde_json::json!({ "base64": BASE64_STANDARD.encode(bytes) })
}
