//! The store of an archive: S3 or a directory, with compression, encryption and checksums.
//!
//! Requests run on a thread of their own. Their futures work on any executor, and dropping one cancels its request.
//! A request that makes no progress ends in bounded time.

mod bucket;
mod directory;
pub mod envelope;
mod keys;
mod stall;
mod transport;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use coordinator::archive::{ArchiveError, Objects, Result};
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, oneshot};
use tokio::task::JoinSet;

use crate::bucket::Bucket;
use crate::directory::Directory;
use crate::keys::Keys;

/// The directories of [`coordinator::archive::format`].
const OWNERS: &str = "owners";
const POINTS: &str = "points";
const DATA: &str = "data";
/// So many large objects are uploaded at once. More would starve each other on a slow link, until the server closes them as idle.
const LARGE_UPLOADS_MAX: usize = 8;
const LARGE_BYTES: usize = 64 << 10;
/// A file system shows no progress, so a call gets the time that its bytes take at this rate.
const FILE_BYTES_PER_SECOND_MIN: u64 = 16 << 10;

/// Who uses a store, which determines how long a failed request is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// For seconds: the archiver shows the error in the status, and tries again.
    Node,
    /// For minutes: an error would lose the work done so far.
    Command,
}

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
    /// Hold further secrets, which only decrypt.
    pub other_key_files: &'l [PathBuf],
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

impl LocationError {
    fn client(error: impl Error) -> LocationError {
        LocationError::Client(error.to_string())
    }
}

/// The objects of one archive. Dropping it ends its thread.
pub struct Store {
    shared: Arc<Shared>,
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

struct Shared {
    backend: Backend,
    keys: Keys,
    large_uploads: Semaphore,
    /// The name of the owner's object, after it was found under another key than the current one.
    stale_owner: Mutex<Option<String>>,
}

enum Backend {
    Bucket(Bucket),
    Directory(Directory),
}

impl Store {
    /// Reads the key files, and makes no request.
    ///
    /// # Errors
    /// [`LocationError`].
    pub fn open(location: Location<'_>, role: Role) -> Result<Store, LocationError> {
        let backend = match location.url.split_once("://") {
            Some(("s3", rest)) => Backend::Bucket(Bucket::open(rest, location, role)?),
            Some(("file", path)) if path.starts_with('/') => {
                Backend::Directory(Directory::open(path)?)
            }
            _ => return Err(LocationError::Url),
        };
        let keys = Keys::read(location)?;
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime =
            (builder.enable_all().thread_name("archive").build()).map_err(LocationError::client)?;
        let (handle, (_stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        let thread = std::thread::Builder::new().name("archive".into());
        let spawned = thread.spawn(move || {
            runtime.block_on(stopped).ok();
            runtime.shutdown_background();
        });
        spawned.map_err(LocationError::client)?;
        let shared = Shared {
            backend,
            keys,
            large_uploads: Semaphore::new(LARGE_UPLOADS_MAX),
            stale_owner: Mutex::default(),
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
        // A set aborts its tasks when it is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(request(Arc::clone(&self.shared)), &self.runtime);
        async move {
            let outcome = task.join_next().await.expect("the set has a task");
            outcome.map_err(|error| failed(&error))?
        }
    }
}

impl Objects for Store {
    fn get(&self, name: String) -> impl Future<Output = Result<Vec<u8>>> {
        self.spawn(|shared| async move {
            let (content, has_other_key) = shared.get(name.clone()).await?;
            if has_other_key && name.starts_with(OWNERS) {
                *shared.stale_owner.lock().await = Some(name);
            }
            Ok(content)
        })
    }

    fn put(&self, name: String, content: Vec<u8>) -> impl Future<Output = Result<()>> {
        self.spawn(|shared| async move {
            if name.starts_with(POINTS) && let Err(error) = shared.reseal_owner().await {
                tracing::warn!(%error, "cannot encrypt the archive's object in owners/ with backup.key_file; keep backup.other_key_file until the store allows that");
            }
            shared.put(name, content).await
        })
    }

    fn list(&self, directory: String) -> impl Future<Output = Result<Vec<String>>> {
        self.spawn(|shared| async move {
            let (has_directories, directory) = (directory != OWNERS, ObjectPath::from(directory));
            let listed = shared.store().list_with_delimiter(Some(&directory));
            let listed = shared
                .bounded(0, listed)
                .await?
                .map_err(|error| failed(&error))?;
            let objects = listed.objects.iter().map(|it| &it.location);
            let paths = objects.chain(listed.common_prefixes.iter().filter(|_| has_directories));
            // Consoles and tools mark a folder with an object such as `a/`, `a/.keep` or `a_$folder$`.
            let names = paths
                .filter(|it| **it != directory)
                .filter_map(ObjectPath::filename);
            let names = names.filter(|it| !it.starts_with('.') && !it.ends_with("_$folder$"));
            let mut names = Vec::from_iter(names.map(String::from));
            names.sort_unstable();
            names.dedup();
            Ok(names)
        })
    }

    fn delete_all(&self, directory: String) -> impl Future<Output = Result<()>> {
        self.spawn(|shared| async move {
            let listed = shared.store().list(Some(&directory.into()));
            let paths = listed.map_ok(|it| it.location).try_collect::<Vec<_>>();
            let paths = shared
                .bounded(0, paths)
                .await?
                .map_err(|error| failed(&error))?;
            let paths = futures_util::stream::iter(paths).map(Ok).boxed();
            let mut outcomes = shared.store().delete_stream(paths);
            while let Some(outcome) = shared.bounded(0, outcomes.next()).await? {
                match outcome {
                    // A deposed archiver may delete them too.
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(failed(&error)),
                }
            }
            Ok(())
        })
    }
}

impl Shared {
    fn store(&self) -> &dyn ObjectStore {
        match &self.backend {
            Backend::Bucket(bucket) => &bucket.store,
            Backend::Directory(directory) => &directory.store,
        }
    }

    /// Gives up on a file system that hangs. Requests to a bucket end by themselves.
    async fn bounded<T>(&self, bytes: u64, call: impl Future<Output = T>) -> Result<T> {
        if matches!(self.backend, Backend::Bucket(_)) {
            return Ok(call.await);
        }
        let seconds = stall::TIMEOUT_MAX.as_secs() + bytes / FILE_BYTES_PER_SECOND_MIN;
        let outcome = tokio::time::timeout(Duration::from_secs(seconds), call).await;
        outcome.map_err(|_| {
            ArchiveError::Unavailable(format!(
                "the archive's file system has not answered for {seconds} s; check its mount"
            ))
        })
    }

    /// Returns the result of [`Keys::open`].
    async fn get(self: &Arc<Self>, name: String) -> Result<(Vec<u8>, bool)> {
        let path = ObjectPath::from(name.as_str());
        let object = match self.bounded(0, self.store().get(&path)).await? {
            Err(object_store::Error::NotFound { .. }) => return Err(ArchiveError::Missing(name)),
            object => object.map_err(|error| failed(&error))?,
        };
        let stored = self.bounded(object.meta.size, object.bytes()).await?;
        let (stored, shared) = (stored.map_err(|error| failed(&error))?, Arc::clone(self));
        blocking(move || {
            let opened = shared.keys.open(&name, stored.into());
            opened.map_err(|reason| ArchiveError::Unreadable(name, reason))
        })
        .await
    }

    async fn put(self: &Arc<Self>, name: String, content: Vec<u8>) -> Result<()> {
        let _permit = match content.len() > LARGE_BYTES {
            true => self.large_uploads.acquire().await.ok(),
            false => None,
        };
        let (path, shared) = (ObjectPath::from(name.as_str()), Arc::clone(self));
        let seal = move || (shared.keys.seal(&name, &content)).map_err(ArchiveError::Unavailable);
        let sealed = blocking(seal).await?;
        let (bytes, payload) = (sealed.len() as u64, sealed.into());
        match &self.backend {
            Backend::Bucket(it) => it.put(&path, payload).await.map_err(|error| failed(&error)),
            Backend::Directory(it) => self.bounded(bytes, it.put(&path, payload)).await?,
        }
    }

    /// Retention never deletes the owner's object, so it follows the key of the points. Only the archiver stores those, so the
    /// other nodes do not undo this during a rotation.
    async fn reseal_owner(self: &Arc<Self>) -> Result<()> {
        let Some(name) = self.stale_owner.lock().await.take() else {
            return Ok(());
        };
        // It is read again, since it must not return to a store that has been emptied meanwhile.
        match self.get(name.clone()).await? {
            (content, true) => self.put(name, content).await,
            (_, false) => Ok(()),
        }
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

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    fn at(url: &str) -> Location<'_> {
        Location {
            url,
            endpoint: None,
            region: None,
            key_file: None,
            other_key_files: &[],
        }
    }

    #[test]
    fn a_directory_holds_objects() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("file://{}/new archive/", directory.path().display());
        let store = Store::open(at(&url), Role::Node).unwrap();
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
            let error = Store::open(at(url), Role::Node).err().unwrap().to_string();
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
    fn dropping_a_request_cancels_it() {
        let store = Store::open(at("file:///unused"), Role::Node).unwrap();
        let (held, released) = std::sync::mpsc::channel::<()>();
        drop(store.spawn(|_| async move {
            let _held = held;
            std::future::pending::<Result<()>>().await
        }));
        let outcome = released.recv_timeout(Duration::from_secs(30));
        assert_eq!(
            outcome,
            Err(std::sync::mpsc::RecvTimeoutError::Disconnected)
        );
    }
}
