//! `/livez`, `/readyz` and `/servez`. They need no credentials, so they reveal no names or addresses.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;

use crate::App;

/// A restart helps neither a long load nor a lost quorum, and a node that cannot go on exits by itself.
pub(crate) async fn live() -> &'static str {
    "ok\n"
}

pub(crate) async fn ready(State(app): State<Arc<App>>) -> (StatusCode, String) {
    answer(app.server.readiness())
}

pub(crate) async fn serving(State(app): State<Arc<App>>) -> (StatusCode, String) {
    answer(app.server.availability())
}

fn answer(readiness: Result<(), &str>) -> (StatusCode, String) {
    match readiness {
        Ok(()) => (StatusCode::OK, "ready\n".into()),
        Err(reason) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("not ready: {reason}\n"),
        ),
    }
}
