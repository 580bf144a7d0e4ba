//! `/dashboard/save`: a transaction that runs only if some reads of its key still have the replies that the page has shown.
//!
//! `WATCH` cannot span requests, so this is how a user without `EVAL` compares and writes atomically. The reply is that of `EXEC`.
//! A check may expect the digest of a reply instead, which the page gets from `/dashboard/digest`.

use axum::body::Bytes;
use axum::response::Response;
use resp::Value;
use server::LocalClient;
use sha1::{Digest, Sha1};

use super::reply::{self, Encoding};
use super::request::Save;
use super::{CALL_LIMITS, call, run};
use crate::failure::Failure;

pub(crate) const PATH: &str = "/dashboard/save";
pub(crate) const DIGEST_PATH: &str = "/dashboard/digest";

/// Watches the key, and returns whether every check has its expected reply.
pub(super) async fn watch(client: &mut LocalClient, save: Save) -> Result<bool, Failure> {
    call(client, &[b"WATCH", &save.key]).await?;
    let replies = reply::decode(&run(client, save.checks, CALL_LIMITS).await?)?;
    let is_expected = |(reply, expected): (&Value, &Vec<u8>)| match reply {
        Value::Bulk(bytes) if bytes == expected => true,
        Value::Simple(text) => text.as_bytes() == expected,
        Value::Integer(number) => number.to_string().as_bytes() == expected,
        _ => digest(reply).is_some_and(|it| it.as_bytes() == expected),
    };
    Ok(replies.len() == save.expected.len() && replies.iter().zip(&save.expected).all(is_expected))
}

/// The digest of a string or an array of strings. The script in `dashboard/save.js` computes the same, and Lua has only SHA-1.
fn digest(reply: &Value) -> Option<String> {
    let hex = |bytes: &[u8]| -> String {
        let digest = Sha1::digest(bytes).into_iter();
        digest.map(|byte| format!("{byte:02x}")).collect()
    };
    let items = match reply {
        Value::Array(items) => items,
        _ => std::slice::from_ref(reply),
    };
    let each = items.iter().map(|item| match item {
        Value::Bulk(bytes) => Some(hex(bytes)),
        _ => None,
    });
    let all: String = each.collect::<Option<_>>()?;
    Some(format!("sha1:{}", hex(all.as_bytes())))
}

/// The response at [`DIGEST_PATH`]. A reply that has no digest, such as an error or null, is returned as it is.
pub(super) fn digest_reply(reply: Bytes, encoding: Encoding) -> Result<Response, Failure> {
    let digest = reply::decode(&reply)?.first().and_then(digest);
    let reply = digest.map_or(reply, |it| format!("+{it}\r\n").into());
    reply::single(reply, encoding)
}

/// The response if the key has changed, whether before or after the checks.
pub(super) fn aborted(encoding: Encoding) -> Result<Response, Failure> {
    reply::single(Bytes::from_static(b"*-1\r\n"), encoding)
}
