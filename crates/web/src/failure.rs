//! Error responses: a status and `{"error": "CODE message"}`.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl Failure {
    /// A Redis error, with the status of its code.
    pub(crate) fn new(message: impl Into<String>) -> Failure {
        let message = message.into();
        let status = match message.split(' ').next().unwrap_or_default() {
            "NOAUTH" | "WRONGPASS" => StatusCode::UNAUTHORIZED,
            "NOPERM" | "DENIED" => StatusCode::FORBIDDEN,
            "CLUSTERDOWN" | "LOADING" | "TRYAGAIN" | "NOTREADY" => StatusCode::SERVICE_UNAVAILABLE,
            // Proxies retry 503 and 504, and this write may have been applied.
            "UNCERTAIN" => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };
        Failure { status, message }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Failure {
        Failure { status, ..self }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let mut response = json_response(json!({ "error": self.message }).to_string());
        *response.status_mut() = self.status;
        let (name, value) = match self.status {
            // Never Basic: a browser would store the password and add it to requests that other pages cause.
            StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Bearer realm=\"piccolo\""),
            StatusCode::METHOD_NOT_ALLOWED => (header::ALLOW, "GET, POST, PUT"),
            _ => return response,
        };
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
        response
    }
}

pub(crate) fn json_response(json: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], json).into_response()
}
