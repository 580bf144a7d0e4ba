//! An archive in S3: the client's settings, and the checksums of uploads.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::Path as ObjectPath;
use object_store::prefix::PrefixStore;
use object_store::{
    BackoffConfig, ClientOptions, ObjectStoreExt, PutPayload, RetryConfig, RetryError,
};

use crate::transport::Connector;
use crate::{Location, LocationError, Role};

const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
const NODE_RETRIES: usize = 4;
/// Retries keep their signature, which S3 accepts for 15 minutes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const BACKOFF_MAX: Duration = Duration::from_secs(4);

pub(crate) struct Bucket {
    /// Its uploads have a checksum header. Object Lock requires one, and some other servers refuse it.
    pub(crate) store: PrefixStore<AmazonS3>,
    without_checksums: PrefixStore<AmazonS3>,
    /// Which of the two the server has last accepted.
    omits_checksums: AtomicBool,
}

impl Bucket {
    /// `rest` follows `s3://`.
    pub(crate) fn open(
        rest: &str,
        location: Location<'_>,
        role: Role,
    ) -> Result<Bucket, LocationError> {
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_in_name = |it: char| it.is_ascii_alphanumeric() || ".-_".contains(it);
        if bucket.is_empty() || !bucket.chars().all(is_in_name) || prefix.contains(['?', '#']) {
            return Err(LocationError::Url);
        }
        let prefix = ObjectPath::parse(prefix).or(Err(LocationError::Url))?;
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
        if let Some(endpoint) = location.endpoint {
            let url = reqwest::Url::parse(endpoint).or(Err(LocationError::Endpoint))?;
            if !["http", "https"].contains(&url.scheme()) || url.authority().contains('@') {
                return Err(LocationError::Endpoint);
            }
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
        }
        if let Some(region) = location.region {
            builder = builder.with_region(region);
        }
        let retry = RetryConfig {
            backoff: BackoffConfig {
                max_backoff: BACKOFF_MAX,
                ..BackoffConfig::default()
            },
            max_retries: match role {
                Role::Node => NODE_RETRIES,
                Role::Command => usize::MAX,
            },
            retry_timeout: RETRY_TIMEOUT,
        };
        let bundle = std::env::var_os(CA_BUNDLE).filter(|it| !it.is_empty());
        let tls = tls::https_config(CA_BUNDLE, bundle.as_ref().map(Path::new));
        // It may be inherited, and not needed for this store.
        let tls = tls.or_else(|error| {
            match role {
                Role::Node => tracing::warn!(%error, "the backup trusts only the system's CAs"),
                Role::Command => eprintln!("warning: {error}; trusting only the system's CAs"),
            }
            tls::https_config(CA_BUNDLE, None)
        });
        let tls = tls.map_err(LocationError::client)?;
        // Only an endpoint that says `http://` is reached without TLS.
        let builder = builder
            .with_client_options(ClientOptions::new().with_allow_http(true))
            .with_http_connector(Connector { tls, role })
            .with_retry(retry);
        let plain = builder.clone().build().map_err(LocationError::client)?;
        let checked = builder
            .with_credentials(Arc::clone(plain.credentials()))
            .with_checksum_algorithm(Checksum::SHA256)
            .build();
        Ok(Bucket {
            store: PrefixStore::new(checked.map_err(LocationError::client)?, prefix.clone()),
            without_checksums: PrefixStore::new(plain, prefix),
            omits_checksums: AtomicBool::new(false),
        })
    }

    pub(crate) async fn put(
        &self,
        path: &ObjectPath,
        payload: PutPayload,
    ) -> object_store::Result<()> {
        let omits = self.omits_checksums.load(Relaxed);
        let (usual, other) = match omits {
            true => (&self.without_checksums, &self.store),
            false => (&self.store, &self.without_checksums),
        };
        match usual.put(path, payload.clone()).await {
            Err(error) if is_bad_request(&error) => {
                other.put(path, payload).await.or(Err(error))?;
                self.omits_checksums.store(!omits, Relaxed);
                Ok(())
            }
            outcome => outcome.map(drop),
        }
    }
}

/// Whether the server may object to a header, or to its absence.
fn is_bad_request(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |it| (*it).source());
    let status = causes.find_map(|it| it.downcast_ref::<RetryError>()?.status());
    status.is_some_and(|it| matches!(it.as_u16(), 400 | 501))
}
