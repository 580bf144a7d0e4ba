//! Keeps web pages away from a node that the user's browser can reach.
//!
//! A page of another origin cannot send `Authorization` without a CORS preflight, which only `http.allowed_origins` pass.
//! It can become same-origin by pointing its own DNS name at the node, but then that name is in `Host`.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::App;
use crate::failure::Failure;

pub(crate) async fn check(
    State(app): State<Arc<App>>,
    request: Request,
    next: Next,
) -> Result<Response, Failure> {
    guard(&app, request, |request| next.run(request)).await
}

/// Passes a request to `serve` unless it is refused or is a preflight.
pub(crate) async fn guard<F: Future<Output: IntoResponse>>(
    app: &App,
    request: Request,
    serve: impl FnOnce(Request) -> F,
) -> Result<Response, Failure> {
    let headers = request.headers();
    let host = check_host(headers, &app.config.allowed_hosts)?;
    let origin = check_origin(headers, &host, &app.config.allowed_origins)?;
    let mut response = if origin.is_some() && request.method() == Method::OPTIONS {
        preflight(headers)
    } else {
        serve(request).await.into_response()
    };
    if let Some(origin) = origin {
        (response.headers_mut()).insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
    Ok(response)
}

fn check_host(headers: &HeaderMap, allowed: &[String]) -> Result<Authority, Failure> {
    let authority = headers
        .get(header::HOST)
        .filter(|host| !host.as_bytes().contains(&b'@'))
        .and_then(|host| Authority::try_from(host.as_bytes()).ok())
        .ok_or_else(|| Failure::new("ERR the Host header is missing or invalid"))?;
    let name = authority.host().trim_end_matches('.');
    let matches = |allowed: &String| {
        allowed == "*" || allowed.eq_ignore_ascii_case(name) || authority == *allowed
    };
    let is_ip = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if is_ip || name.eq_ignore_ascii_case("localhost") || allowed.iter().any(matches) {
        return Ok(authority);
    }
    Err(Failure::new(format!(
        "DENIED unknown host {name:?}; add it to http.allowed_hosts"
    )))
}

/// Returns the origin if it is one of `allowed`, which need CORS headers.
fn check_origin(
    headers: &HeaderMap,
    host: &Authority,
    allowed: &[String],
) -> Result<Option<HeaderValue>, Failure> {
    let Some(value) = headers.get(header::ORIGIN) else {
        // Images and links send no Origin.
        return match headers.get("sec-fetch-site").map(HeaderValue::as_bytes) {
            Some(b"cross-site" | b"same-site") => Err(Failure::new(
                "DENIED the request comes from another web page",
            )),
            _ => Ok(None),
        };
    };
    let origin = value.to_str().unwrap_or_default();
    if allowed
        .iter()
        .any(|allowed| allowed.trim_end_matches('/').eq_ignore_ascii_case(origin))
    {
        return Ok(Some(value.clone()));
    }
    // Either scheme, because a proxy may terminate TLS.
    match origin.split_once("://") {
        Some(("http" | "https", authority)) if host == authority => Ok(None),
        _ => Err(Failure::new(format!(
            "DENIED unknown origin {origin:?}; add it to http.allowed_origins"
        ))),
    }
}

fn preflight(headers: &HeaderMap) -> Response {
    let fixed = [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ];
    let wanted = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();
    let allowed = wanted.map(|wanted| [(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted)]);
    (StatusCode::NO_CONTENT, fixed, allowed, ()).into_response()
}
