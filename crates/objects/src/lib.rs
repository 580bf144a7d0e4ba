//! The store of an archive: S3 or a directory, with compression, encryption and checksums.
//!
//! Requests run on a thread of their own, and their futures work on any executor.

pub mod envelope;

use std::error::Error;
use std::fs::{DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use coordinator::archive::{ArchiveError, Objects, Result};
use futures_util::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The bounds of a key file's content.
const KEY_BYTES_MIN: usize = 32;
const KEY_BYTES_MAX: u64 = 16 << 10;
/// The limits of one request: 4 MiB at 35 KiB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const RETRIES: usize = 4;
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Where an archive is.
#[derive(Clone, Copy, Debug)]
pub struct Location<'l> {
    /// `s3://BUCKET/PREFIX` or `file:///PATH`.
    pub url: &'l str,
    /// For S3; otherwise `AWS_ENDPOINT_URL`, or Amazon's.
    pub endpoint: Option<&'l str>,
    /// For S3; otherwise `AWS_REGION`.
    pub region: Option<&'l str>,
    /// Holds the secret that objects are encrypted with.
    pub key_file: Option<&'l Path>,
}

/// Why a [`Location`] cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LocationError {
    /// It does not quote the URL, which may hold a secret.
    #[error(
        "invalid URL, expected s3://BUCKET/PREFIX or file:///ABSOLUTE/PATH, without credentials or a query"
    )]
    Url,
    /// Nor this one.
    #[error("invalid endpoint, expected http://HOST:PORT or https://HOST, without credentials")]
    Endpoint,
    /// With the reason.
    #[error("the key file {} {}", .0.display(), .1)]
    KeyFile(PathBuf, String),
    /// The environment has an invalid setting, or the system refuses.
    #[error("cannot set up the client for the archive: {0}")]
    Client(String),
}

/// See the module. Dropping it ends its thread.
pub struct Store {
    shared: Arc<Shared>,
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

struct Shared {
    store: Box<dyn ObjectStore>,
    /// The root, if it is in the file system.
    directory: Option<PathBuf>,
    secret: Option<Vec<u8>>,
}

impl Store {
    /// Reads the key file, and makes no request.
    ///
    /// # Errors
    /// [`LocationError`].
    pub fn open(location: Location<'_>) -> Result<Store, LocationError> {
        let client = |error: io::Error| LocationError::Client(error.to_string());
        let (store, directory) = match location.url.split_once("://") {
            Some(("s3", rest)) => (bucket(rest, location)?, None),
            Some(("file", path)) if path.starts_with('/') => {
                let prefix = ObjectPath::parse(path).or(Err(LocationError::Url))?;
                let files = LocalFileSystem::new().with_fsync(true);
                let store = PrefixStore::new(files.with_automatic_cleanup(true), prefix);
                (Box::new(store) as Box<dyn ObjectStore>, Some(path.into()))
            }
            _ => return Err(LocationError::Url),
        };
        let secret = location.key_file.map(read_secret).transpose()?;
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = (builder.enable_all().thread_name("archive").build()).map_err(client)?;
        let (handle, (_stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        let thread = std::thread::Builder::new().name("archive".into());
        let spawned = thread.spawn(move || {
            runtime.block_on(stopped).ok();
            runtime.shutdown_background();
        });
        spawned.map_err(client)?;
        let shared = Shared {
            store,
            directory,
            secret,
        };
        Ok(Store {
            shared: Arc::new(shared),
            runtime: handle,
            _stop,
        })
    }

    /// Runs a future that uses this store, on the calling thread.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }

    /// Begins a request at once.
    fn spawn<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        request: impl FnOnce(Arc<Shared>) -> F,
    ) -> impl Future<Output = Result<T>> {
        let task = self.runtime.spawn(request(Arc::clone(&self.shared)));
        async { task.await.map_err(|error| failed(&error))? }
    }
}

impl Objects for Store {
    fn get(&self, name: String) -> impl Future<Output = Result<Vec<u8>>> {
        self.spawn(|shared| async move {
            let stored = async { shared.store.get(&name.as_str().into()).await?.bytes().await };
            let stored = match stored.await {
                Err(object_store::Error::NotFound { .. }) => {
                    return Err(ArchiveError::Missing(name));
                }
                stored => stored.map_err(|error| failed(&error))?,
            };
            blocking(move || {
                envelope::open(&name, stored.into(), shared.secret.as_deref())
                    .map_err(|reason| ArchiveError::Unreadable(name, reason))
            })
            .await
        })
    }

    fn put(&self, name: String, content: Vec<u8>) -> impl Future<Output = Result<()>> {
        self.spawn(|shared| async move {
            let (path, sealer) = (ObjectPath::from(name.as_str()), Arc::clone(&shared));
            let sealed = blocking(move || {
                // The objects hold all data, and the hashes of passwords.
                if let Some(path) = &sealer.directory
                    && let Err(error) = DirBuilder::new().recursive(true).mode(0o700).create(path)
                {
                    let reason = format!("cannot create {}: {error}", path.display());
                    return Err(ArchiveError::Unavailable(reason));
                }
                envelope::seal(&name, &content, sealer.secret.as_deref())
                    .map_err(ArchiveError::Unavailable)
            });
            let stored = shared.store.put(&path, sealed.await?.into()).await;
            stored.map(drop).map_err(|error| failed(&error))
        })
    }

    fn list(&self, directory: String) -> impl Future<Output = Result<Vec<String>>> {
        self.spawn(|shared| async move {
            let directory = directory.into();
            let listed = shared.store.list_with_delimiter(Some(&directory)).await;
            let listed = listed.map_err(|error| failed(&error))?;
            let objects = listed.objects.iter().map(|it| &it.location);
            let paths = objects.chain(&listed.common_prefixes);
            let mut names = Vec::from_iter(paths.filter_map(|it| it.filename().map(String::from)));
            names.sort_unstable();
            Ok(names)
        })
    }

    fn delete_all(&self, directory: String) -> impl Future<Output = Result<()>> {
        self.spawn(|shared| async move {
            let deleted = async {
                let listed = shared.store.list(Some(&directory.into()));
                let paths: Vec<_> = listed.map_ok(|it| it.location).try_collect().await?;
                let paths = futures_util::stream::iter(paths).map(Ok).boxed();
                let mut outcomes = shared.store.delete_stream(paths);
                while let Some(outcome) = outcomes.next().await {
                    match outcome {
                        // A deposed archiver may delete them too.
                        Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
                Ok(())
            };
            deleted.await.map_err(|error| failed(&error))
        })
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let task = tokio::task::spawn_blocking(work);
    task.await.map_err(|error| failed(&error))?
}

/// The error on one line, with the last of its causes.
fn failed(error: &dyn Error) -> ArchiveError {
    let mut text = error.to_string();
    let causes = std::iter::successors(error.source(), |it| (*it).source());
    if let Some(cause) = (causes.last().map(ToString::to_string)).filter(|it| !text.contains(it)) {
        text = format!("{text}: {cause}");
    }
    let text = Vec::from_iter(without_body(&text).split_whitespace()).join(" ");
    ArchiveError::Unavailable(cause_first(&text).unwrap_or(text))
}

/// Of a failed HTTP request, keeps the cause and the request, without the figures of its retries.
fn cause_first(text: &str) -> Option<String> {
    let (head, cause) = text.split_once(" - ")?;
    let (request, _) = head
        .rsplit_once("Error performing ")?
        .1
        .rsplit_once(" in ")?;
    Some(format!("{cause} ({request})"))
}

/// Keeps only the code and the message of an S3 error. Its other elements can repeat a session token.
fn without_body(text: &str) -> String {
    let (head, body) = text.split_once('<').unwrap_or((text, ""));
    let element = |name| Some(body.split_once(name)?.1.split_once('<')?.0);
    let kept = ["<Code>", "<Message>"].into_iter().filter_map(element);
    format!("{head} {}", Vec::from_iter(kept).join(": "))
}

/// `rest` follows `s3://`.
fn bucket(rest: &str, location: Location<'_>) -> Result<Box<dyn ObjectStore>, LocationError> {
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_in_name = |it: char| it.is_ascii_alphanumeric() || ".-_".contains(it);
    if bucket.is_empty() || !bucket.chars().all(is_in_name) || prefix.contains(['?', '#']) {
        return Err(LocationError::Url);
    }
    let prefix = ObjectPath::parse(prefix).or(Err(LocationError::Url))?;
    // The HTTP client takes the provider of the process. An error means that there is one.
    #[allow(deprecated, reason = "ring builds with only a C compiler")]
    let provider = rustls::crypto::ring::default_provider();
    provider.install_default().ok();
    let options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT);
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
        backoff: BackoffConfig::default(),
        max_retries: RETRIES,
        retry_timeout: RETRY_TIMEOUT,
    };
    // Only an endpoint that says `http://` is reached without TLS.
    let builder = builder.with_client_options(options.with_allow_http(true));
    let store = builder.with_retry(retry).build();
    let store = store.map_err(|error| LocationError::Client(error.to_string()))?;
    Ok(Box::new(PrefixStore::new(store, prefix)))
}

/// The content without the white space around it, which editors change.
fn read_secret(path: &Path) -> Result<Vec<u8>, LocationError> {
    let (mut bytes, problem) = (Vec::new(), |it| LocationError::KeyFile(path.into(), it));
    let read = File::open(path).and_then(|it| it.take(KEY_BYTES_MAX + 1).read_to_end(&mut bytes));
    let length = read.map_err(|error| problem(format!("cannot be read: {error}")))?;
    let secret = (bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes)).trim_ascii();
    if secret.len() < KEY_BYTES_MIN || length as u64 > KEY_BYTES_MAX {
        return Err(problem(format!(
            "must have {KEY_BYTES_MIN} to {KEY_BYTES_MAX} bytes; generate one with `openssl rand -hex 32`"
        )));
    }
    Ok(secret.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(url: &str) -> Location<'_> {
        Location {
            url,
            endpoint: None,
            region: None,
            key_file: None,
        }
    }

    #[test]
    fn a_directory_holds_objects() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("file://{}/new archive/", directory.path().display());
        let store = Store::open(at(&url)).unwrap();
        store.block_on(async {
            assert_eq!(store.list("a".into()).await, Ok(vec![]));
            for name in ["a/2/x", "a/1", "a/2/y/z"] {
                store.put(name.into(), name.into()).await.unwrap();
            }
            assert!(directory.path().join("new archive/a/1").is_file());
            assert_eq!(store.list("a".into()).await.unwrap(), ["1", "2"]);
            assert_eq!(store.get("a/2/x".into()).await.unwrap(), b"a/2/x");
            store.delete_all("a/2".into()).await.unwrap();
            assert_eq!(store.list("a".into()).await.unwrap(), ["1"]);
            let missing = ArchiveError::Missing("a/2/x".into());
            assert_eq!(store.get("a/2/x".into()).await, Err(missing));
        });
    }

    #[test]
    fn the_cause_of_a_failed_request_comes_first() {
        let text = "Generic S3 error: Error performing list request: Error performing GET http://host/b in 479.2ms, after 4 retries, \
                    max_retries: 4, retry_timeout: 30s  - HTTP error: Connection refused";
        let expected = "HTTP error: Connection refused (GET http://host/b)";
        let error = failed(&io::Error::other(text));
        assert_eq!(error, ArchiveError::Unavailable(expected.into()));
    }

    #[test]
    fn invalid_urls_are_refused_and_not_quoted() {
        for url in [
            "",
            "/secret",
            "file://secret",
            "file:///a/../secret",
            "s3://",
            "s3://key:secret@bucket/a",
            "s3://bucket/a?secret",
            "https://secret",
        ] {
            let error = Store::open(at(url)).err().unwrap().to_string();
            assert!(error.contains("s3://BUCKET") && !error.contains("secret"));
        }
    }

    #[test]
    fn an_error_of_s3_loses_its_token() {
        let text = "400 Bad Request: <?xml?>\n<Error><Code>ExpiredToken</Code><Message>It is old.</Message>\
                    <Token-0>secret</Token-0></Error>";
        let shown = failed(&io::Error::other(text)).to_string();
        assert_eq!(shown, "400 Bad Request: ExpiredToken: It is old.");
    }

    #[test]
    fn a_key_is_the_same_after_an_editor_has_saved_it() {
        let (file, key) = (tempfile::NamedTempFile::new().unwrap(), "k".repeat(32));
        for text in [&key, &format!("{key}\n"), &format!("\u{feff}{key}\r\n")] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(read_secret(file.path()).unwrap(), key.as_bytes());
        }
        std::fs::write(&file, &key[1..]).unwrap();
        assert!(read_secret(file.path()).is_err());
    }
}
