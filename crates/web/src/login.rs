//! Turns a request's `Authorization` header into a client of the server. There are no cookies and no sessions.

use std::sync::Arc;

use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use base64::prelude::{BASE64_STANDARD, Engine};
use server::{Credentials, LocalLogin};

use crate::failure::Failure;
use crate::listener::{Addresses, Certified};
use crate::{App, api};

const NOAUTH: &str = "NOAUTH send \"Authorization: Bearer PASSWORD\" or Basic credentials; \
                      if no password is set, any token is accepted";

/// Where the Redis TLS port requires client certificates, the data API requires them from other machines.
pub(crate) fn check_certificate(app: &App, request: &Parts) -> Result<(), Failure> {
    let addresses: &Addresses = request.extensions.get().expect("the listener adds them");
    let remote = addresses.remote.ip();
    let is_local = remote.to_canonical().is_loopback() || remote == addresses.local.ip();
    let is_required =
        (app.config.certificates.as_ref()).is_some_and(|it| it.requires_client_auth());
    if is_required && !is_local && request.extensions.get::<Certified>().is_none() {
        return Err(Failure::new(
            "DENIED tls.client_auth requires a client certificate: present one over HTTPS (http.tls)",
        ));
    }
    Ok(())
}

/// Needs the header even where no password is set. The credentials are checked only once the login is used.
pub(crate) fn required<'a>(app: &'a App, request: &Parts) -> Result<LocalLogin<'a>, Failure> {
    if !request.headers.contains_key(header::AUTHORIZATION) {
        return Err(Failure::new(NOAUTH));
    }
    optional(app, request)
}

/// Without the header, the client is like a connection that has not sent `AUTH`.
pub(crate) fn optional<'a>(app: &'a App, request: &Parts) -> Result<LocalLogin<'a>, Failure> {
    let credentials = match request.headers.get(header::AUTHORIZATION) {
        Some(header) => Some(credentials(header).ok_or_else(|| Failure::new(NOAUTH))?),
        None => None,
    };
    if !*app.config.accepts_clients.borrow() {
        return Err(Failure::new("LOADING the node is starting; try again soon"));
    }
    let addresses: &Addresses = request.extensions.get().expect("the listener adds them");
    let client = app
        .server
        .connect(addresses.remote, addresses.local, credentials);
    client.map_err(Failure::new)
}

/// Returns `none` or `required`. The dashboard asks, because trying an empty password would be logged as a failed login.
pub(crate) async fn need(State(app): State<Arc<App>>) -> &'static str {
    match *app.config.accepts_clients.borrow() && !app.server.needs_password() {
        true => "none",
        false => "required",
    }
}

/// Metrics reveal about as much as `INFO`, so they need the same permission.
pub(crate) async fn check_monitoring(login: LocalLogin<'_>) -> Result<(), Failure> {
    let mut client = login.open().await.map_err(Failure::new)?;
    // The one empty section.
    api::call(&mut client, &[b"INFO", b"modules"]).await
}

fn credentials(header: &HeaderValue) -> Option<Credentials> {
    let (scheme, token) = split(header.as_bytes(), b' ')?;
    let token = token.trim_ascii_start();
    match &scheme.to_ascii_lowercase()[..] {
        b"bearer" => Some(Credentials::Token(token.to_vec())),
        b"basic" => {
            let decoded = BASE64_STANDARD.decode(token).ok()?;
            let (user, password) = split(&decoded, b':')?;
            Some(Credentials::User {
                name: user.to_vec(),
                password: password.to_vec(),
            })
        }
        _ => None,
    }
}

fn split(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let mut parts = bytes.splitn(2, |byte| *byte == separator);
    parts.next().zip(parts.next())
}
