//! Translates RESP2 replies to responses.

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use resp::Value;
use serde::ser::{Serialize, Serializer};

use crate::failure::{Failure, json_response};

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

pub(super) fn single(reply: Vec<u8>, encoding: Encoding) -> Result<Response, Failure> {
    if encoding == Encoding::Resp {
        return Ok(raw(reply));
    }
    check(&reply)?;
    Ok(json(&Outcome(&take(&mut &reply[..])?, encoding)))
}

pub(super) fn pipeline(replies: Vec<u8>, encoding: Encoding) -> Result<Response, Failure> {
    match encoding {
        Encoding::Resp => Ok(raw(replies)),
        _ => Ok(list(&decode(&replies)?, encoding)),
    }
}

/// `replies` are those of the queued commands and of `EXEC`. The first error among them is why nothing ran.
pub(super) fn transaction(mut replies: &[u8], encoding: Encoding) -> Result<Response, Failure> {
    loop {
        let rest = replies;
        match take(&mut replies)? {
            Value::Error(text) => return Err(Failure::new(text)),
            Value::Array(_) if encoding == Encoding::Resp => return Ok(raw(rest.to_vec())),
            Value::Array(results) => return Ok(list(&results, encoding)),
            _ => {}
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
    let problem = match Value::decode(replies) {
        Ok(Some((value, length))) => {
            *replies = &replies[length..];
            return Ok(value);
        }
        Ok(None) => "it is incomplete".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::new(format!(
        "UNCERTAIN the request ran, but its reply cannot be converted to JSON: {problem}"
    )))
}

fn raw(replies: Vec<u8>) -> Response {
    (
        [(header::CONTENT_TYPE, "application/octet-stream")],
        replies,
    )
        .into_response()
}

fn list(values: &[Value], encoding: Encoding) -> Response {
    json(
        &values
            .iter()
            .map(|value| Outcome(value, encoding))
            .collect::<Vec<_>>(),
    )
}

fn json(value: &impl Serialize) -> Response {
    json_response(serde_json::to_string(value).expect("all keys are strings"))
}

/// `{"result": ...}` or `{"error": ...}`.
struct Outcome<'v>(&'v Value, Encoding);

impl Serialize for Outcome<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Error(text) => out.collect_map([("error", text)]),
            // Upstash's clients expect this one string unencoded.
            Value::Simple(text) if text == "OK" => out.collect_map([("result", text)]),
            value => out.collect_map([("result", Element(value, self.1))]),
        }
    }
}

/// Stands for a string that is not UTF-8.
pub(super) fn binary(bytes: &[u8]) -> serde_json::Value {
    serde_json::json!({ "base64": BASE64_STANDARD.encode(bytes) })
}

struct Element<'v>(&'v Value, Encoding);

impl Serialize for Element<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let bytes = match self.0 {
            Value::Integer(number) => return out.serialize_i64(*number),
            Value::Array(values) => {
                return out.collect_seq(values.iter().map(|value| Element(value, self.1)));
            }
            Value::Bulk(bytes) => bytes,
            Value::Simple(text) | Value::Error(text) => text.as_bytes(),
            // RESP2 has only the two nulls besides.
            _ => return out.serialize_none(),
        };
        if self.1 == Encoding::Base64 {
            return out.serialize_str(&BASE64_STANDARD.encode(bytes));
        }
        match std::str::from_utf8(bytes) {
            Ok(text) => out.serialize_str(text),
            Err(_) => binary(bytes).serialize(out),
        }
    }
}
