//! The dashboard's files, embedded as they are in `dashboard/`. They hold no data: the page uses the API.

use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};

/// No inline code, nothing from other hosts, no framing, and no string is ever parsed as HTML.
pub(crate) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! embed {
    ($($path:literal,)*) => { &[$(($path, include_str!(concat!("../dashboard/", $path)))),*] };
}

const FILES: &[(&str, &str)] = embed![
    "api.js",
    "chart.js",
    "cluster.js",
    "command-docs.js",
    "dialog.js",
    "dom.js",
    "format.js",
    "history.js",
    "icons.js",
    "key-scan.js",
    "keys.css",
    "logo.svg",
    "main.js",
    "prefixes.js",
    "save.js",
    "source.js",
    "style.css",
    "text.js",
    "views/alerts.js",
    "views/backups.js",
    "views/clients.js",
    "views/completion.js",
    "views/console.js",
    "views/consumer-groups.js",
    "views/document.js",
    "views/editor.js",
    "views/events.js",
    "views/families.js",
    "views/faults.js",
    "views/imports.js",
    "views/indexes.js",
    "views/key.js",
    "views/key-list.js",
    "views/key-tree.js",
    "views/key-types.js",
    "views/keys.js",
    "views/login.js",
    "views/metrics.js",
    "views/nodes.js",
    "views/overview.js",
    "views/pager.js",
    "views/resize.js",
    "views/scripts.js",
    "views/search.js",
    "views/shards.js",
    "views/slowlog.js",
    "views/value.js",
];

pub(crate) async fn index() -> Html<&'static str> {
    Html(include_str!("../dashboard/index.html"))
}

pub(crate) async fn file(Path(wanted): Path<String>) -> Response {
    let Some((path, content)) = FILES.iter().find(|(path, _)| *path == wanted) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let kind = match path.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    ([(header::CONTENT_TYPE, kind)], *content).into_response()
}
