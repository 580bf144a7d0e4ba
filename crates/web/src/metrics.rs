//! `/metrics`: `redis` has the metrics under redis_exporter's names, `cluster` those of replication and storage.

mod cluster;
mod exposition;
mod redis;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use base::lock;

use self::exposition::Exposition;
use crate::failure::Failure;
use crate::{App, login};

/// The number of HTTP responses by status.
#[derive(Default)]
pub(crate) struct Responses(Mutex<BTreeMap<StatusCode, u64>>);

impl Responses {
    pub(crate) fn count(&self, status: StatusCode) {
        *lock(&self.0).entry(status).or_default() += 1;
    }

    fn write(&self, out: &mut Exposition) {
        out.family(
            "piccolo_http_responses_total",
            "HTTP responses by status code.",
        );
        for (status, count) in &*lock(&self.0) {
            out.sample(&[("code", status.as_str())], count);
        }
    }
}

pub(crate) async fn scrape(
    State(app): State<Arc<App>>,
    request: Parts,
) -> Result<impl IntoResponse, Failure> {
    if app.config.metrics_auth {
        login::check_monitoring(login::optional(&app, &request)?).await?;
    }
    let status = app.server.cluster_status().await;
    let mut out = app
        .inspect(move |server| {
            let mut out = Exposition::default();
            redis::write(&mut out, server);
            cluster::write(&mut out, server, status.as_deref());
            out
        })
        .await;
    app.responses.write(&mut out);
    if let Some(certificates) = &app.config.certificates {
        write_certificates(&mut out, certificates);
    }
    Ok((
        [(header::CONTENT_TYPE, exposition::CONTENT_TYPE)],
        out.finish(),
    ))
}

fn write_certificates(out: &mut Exposition, certificates: &tls::Certificates) {
    let expiry = certificates.expiry();
    out.family(
        "piccolo_tls_certificate_expiry_timestamp_seconds",
        "When the certificates in use expire.",
    );
    out.sample(&[("file", "cert_file")], expiry.certificate);
    if let Some(ca) = expiry.ca {
        out.sample(&[("file", "ca_file")], ca);
    }
    if let Some(ca) = expiry.peer_ca {
        out.sample(&[("file", "peer_ca_file")], ca);
    }
    out.family(
        "piccolo_tls_reload_failed",
        "1 if the files on disk were rejected and earlier ones are in use.",
    );
    out.sample(&[], u8::from(certificates.has_reload_failed()));
}
