//! The calls of the archiver (the task at the leader of shard 0 that runs the continuous backup), and how a node answers them. A replica
//! uploads straight to the store, so that no data passes through the archiver.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::layout::{Layout, List, Optional, OrZero, Plain, Record};
use base::{ShardId, Timestamp, layout, lock, tagged};
use keyspace::{LogPosition, history_of_snapshot};
use node::LogError;
use shard::{Replay, SnapshotMeta, SnapshotMetaError};

use super::format::{self, Base, EntryId, LogName, OWNERS, Owner, Position};
use super::{Archive, ArchiveError, ArchiveHost, Objects, Result};
use crate::durability::capture::{FileId, Files};
use crate::futures::{InFlight, within};
use crate::message::Capture;

/// The polling interval while a replica waits for its log to reach an entry.
const LAG_PAUSE: Duration = Duration::from_millis(20);
const LAGS: &str = "its replica lags behind";
/// The most objects in flight for one upload. The uploads of a node share `PUTS_PER_NODE`, but each may always have one in flight.
const PUTS_PER_UPLOAD: usize = 4;
const PUTS_PER_NODE: usize = 8;
/// Once the first part of a snapshot is stored, each further part is retried for this long before the upload fails.
const PART_RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const PART_PAUSE: Duration = Duration::from_millis(500);

/// The status that the archiver sends to every node each second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    /// The time of the newest restore point.
    pub(super) newest: Option<Timestamp>,
    /// The reason why there is no newer point, or another error.
    pub(super) error: Option<String>,
    /// The archive has each shard's log up to this index.
    pub(super) archived: BTreeMap<ShardId, u64>,
    /// A node of this cluster has verified that no clone of the cluster, such as one started from copied disks, writes to the archive.
    pub(super) is_sole_writer: bool,
}

layout!(Report {
    newest: OrZero,
    error: OrZero,
    archived: List,
    is_sole_writer
});

/// A request from the archiver. On the wire it follows the archive's [`Owner::id`], which is 0 while the archiver does not know that id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Report(Report),
    /// Upload the entries between these positions, with this name prefix. The last field is the history hash at the first position. An
    /// older archiver omits it, and then gets `Done` instead of [`Answer::Reached`].
    Log(ShardId, String, LogPosition, LogPosition, Option<u64>),
    /// Upload a snapshot at or after this index, with this [`Base::name`] and [`Base::time`].
    Base(ShardId, String, Timestamp, u64),
}

tagged!(Call, "archive call", {
    1 => Report(report: Record),
    2 => Log(shard, stem, after: Position, last: Position, history: Optional),
    3 => Base(shard, name, time, index),
});

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Success. For a `Log` call, the number is the size of the entries. For a report, it is 1 if the node has [`Archive::is_sole_writer`]
    /// set.
    Done(u64),
    Base(Base),
    /// The replica's log does not have these entries, and never will.
    Gone,
    Failed(String),
    /// The entries up to this one are stored, and have this size. After a failure, they are fewer than were asked for.
    Reached(EntryId, u64),
}

tagged!(Answer, "archive answer", { 1 => Done(bytes), 2 => Base(base: Record), 3 => Gone, 4 => Failed(reason), 5 => Reached(last, bytes) });

/// Answers [`Message::Archive`](crate::message::Message::Archive). `file` is the id under which to open a snapshot, if the call needs one.
pub(crate) async fn serve(host: &impl ArchiveHost, file: FileId, id: u64, call: &[u8]) -> Vec<u8> {
    let answer = match (host.archive(), Plain::decode(call, "call")) {
        (None, _) => Err(unavailable("it has no backup.url")),
        (_, Err(error)) => Err(unavailable(error)),
        (Some(archive), Ok(call)) => answer(host, archive, file, id, call).await,
    };
    Plain::encode(&answer.unwrap_or_else(|error| Answer::Failed(error.to_string())))
}

async fn answer<H: ArchiveHost>(
    host: &H,
    archive: &Archive<H::Objects>,
    file: FileId,
    id: u64,
    call: Call,
) -> Result<Answer> {
    if let Call::Report(report) = &call {
        *lock(&archive.last_report) = Some((host.monotonic(), report.clone()));
    }
    check_store(host, archive, id).await?;
    match call {
        Call::Report(Report { is_sole_writer, .. }) => {
            let knew = archive
                .is_sole_writer
                .fetch_or(is_sole_writer, Ordering::Relaxed);
            Ok(Answer::Done(knew.into()))
        }
        Call::Log(shard, ..) | Call::Base(shard, ..) if shard.0 >= host.shard_count() => {
            Err(unavailable("it does not know the shard yet"))
        }
        Call::Log(shard, stem, after, last, history) => {
            let after = EntryId::new(after, history.unwrap_or(0));
            match upload_log(host, archive, (id, shard, &stem), after, last).await? {
                Answer::Reached(entry, bytes) if history.is_none() => {
                    let done = (entry.position() == last).then_some(Answer::Done(bytes));
                    done.ok_or_else(|| unavailable("its upload was interrupted"))
                }
                answer => Ok(answer),
            }
        }
        Call::Base(shard, name, time, index) => {
            host.create(file);
            let base = async {
                open_snapshot(host, file, shard, index).await?;
                upload_base(host, archive, file, name, time).await
            };
            let base = base.await;
            host.close(file);
            base.map(Answer::Base)
        }
    }
}

/// Checks that this node sees the same store as the archiver. Objects in another directory, or under another key, would be missing from the
/// archive.
async fn check_store<H: ArchiveHost>(
    host: &H,
    archive: &Archive<H::Objects>,
    id: u64,
) -> Result<()> {
    if id == 0 || archive.seen_id.load(Ordering::Relaxed) == id {
        return Ok(());
    }
    let (cluster, _) = (host.cluster()).ok_or_else(|| unavailable("it is starting"))?;
    match format::fetch(&archive.objects, format!("{OWNERS}/{cluster}")).await {
        Ok(Owner { id: found }) if found == id => {
            archive.seen_id.store(id, Ordering::Relaxed);
            Ok(())
        }
        Ok(_) | Err(ArchiveError::Missing(_)) => Err(unavailable(format_args!(
            "its {} is not the archive that the leader of shard 0 sees; backup.url must name one place that all nodes share",
            archive.url
        ))),
        Err(error) => Err(error),
    }
}

/// The store requests of one upload. The first is sent alone, so that a failing store gets no more than one per attempt.
struct Puts<F> {
    in_flight: InFlight<F>,
    /// A clone of [`Archive::uploads`], whose reference count gives the number of uploads that run on this node.
    uploads: Arc<()>,
    /// The number of requests begun, and the number of those that have ended.
    begun: usize,
    ended: usize,
    /// The number and the error of the first failed request.
    failure: Option<(usize, ArchiveError)>,
}

impl<F: Future<Output = Result<(), (usize, ArchiveError)>>> Puts<F> {
    fn new<O>(archive: &Archive<O>) -> Puts<F> {
        Puts {
            in_flight: InFlight::from_iter([]),
            uploads: Arc::clone(&archive.uploads),
            begun: 0,
            ended: 0,
            failure: None,
        }
    }

    /// Adds a request, whose error carries its number, and waits until another one may begin.
    async fn add(&mut self, put: F) {
        self.in_flight.push(put);
        self.begun += 1;
        let share = PUTS_PER_NODE / (Arc::strong_count(&self.uploads) - 1);
        let window = share.clamp(1, PUTS_PER_UPLOAD);
        self.drain_to(if self.begun == 1 { 0 } else { window - 1 })
            .await;
    }

    async fn drain_to(&mut self, left: usize) {
        while self.begun - self.ended > left {
            let outcomes = self.in_flight.next().await;
            self.ended += outcomes.len();
            let failures = outcomes.into_iter().filter_map(Result::err);
            self.failure = failures.chain(self.failure.take()).min_by_key(|it| it.0);
        }
    }
}

/// The log objects that a failed upload has stored, which a retry can skip.
pub(super) struct PartialUpload {
    /// The [`Owner::id`] of their archive.
    id: u64,
    /// The latest name prefix among the objects.
    stem: String,
    names: Vec<LogName>,
}

impl PartialUpload {
    /// Whether these objects can serve a point whose name prefix is `stem`. A reader finds them only if they are in the same directory, and
    /// not newer.
    fn suits(&self, id: u64, stem: &str) -> bool {
        let [own, other] = [self.stem.as_str(), stem].map(|it| it.rsplit_once('/').map(|it| it.0));
        self.id == id && own == other && self.stem.as_str() <= stem
    }
}

/// Uploads the entries from `after` to `last`. Fails only if no object that continues `after` was stored.
async fn upload_log<H: ArchiveHost>(
    host: &H,
    archive: &Archive<H::Objects>,
    (id, shard, stem): (u64, ShardId, &str),
    mut after: EntryId,
    last: LogPosition,
) -> Result<Answer> {
    let (mut bytes, deadline) = (0, host.monotonic() + host.timeout());
    let partial = lock(&archive.partial_uploads).remove(&shard);
    let partial = partial.filter(|it| it.suits(id, stem));
    let stored = &RefCell::new(partial.map_or(Vec::new(), |it| it.names));
    let (mut puts, mut reached) = (Puts::new(archive), Vec::new());
    while after.position() != last && puts.failure.is_none() {
        let read = host.read_log(shard, after.position(), last, archive.schedule.object_bytes);
        let entries = match read.await {
            Ok(entries) => entries,
            Err(_) if !reached.is_empty() => break,
            Err(LogError::Gone) => return Ok(Answer::Gone),
            Err(LogError::Lags) if host.monotonic() >= deadline => return Err(unavailable(LAGS)),
            Err(LogError::Lags) => {
                host.sleep(LAG_PAUSE).await;
                continue;
            }
        };
        let last = entries.iter().fold(after, |before, it| EntryId {
            index: it.index,
            term: it.term,
            history: Replay::history_after(before.history, &it.payload),
        });
        let (content, number) = (format::encode_entries(&entries), puts.begun);
        drop(entries);
        // One entry can have hundreds of megabytes. Wait for such an object to be stored before reading more, to bound the memory.
        let is_large = content.len() > 2 * archive.schedule.object_bytes;
        bytes += content.len() as u64;
        let name = LogName { after, last };
        let is_new = !stored.borrow().contains(&name);
        let put = is_new.then(|| archive.objects.put(format!("{stem}-{name}"), content));
        puts.add(async move {
            if let Some(put) = put {
                put.await.map_err(|error| (number, error))?;
                stored.borrow_mut().push(name);
            }
            Ok(())
        })
        .await;
        if is_large {
            puts.drain_to(0).await;
        }
        reached.push(Answer::Reached(last, bytes));
        after = last;
    }
    puts.drain_to(0).await;
    if puts.failure.is_some() {
        let (stem, names) = (stem.to_owned(), stored.take());
        lock(&archive.partial_uploads).insert(shard, PartialUpload { id, stem, names });
    }
    match puts.failure {
        Some((0, error)) => Err(error),
        Some((number, _)) => Ok(reached.swap_remove(number - 1)),
        None => Ok(Answer::Reached(after, bytes)),
    }
}

async fn open_snapshot(host: &impl Files, file: FileId, shard: ShardId, index: u64) -> Result<()> {
    let caught_up = within(host, host.timeout(), host.applied(shard, index));
    caught_up.await.ok_or_else(|| unavailable(LAGS))?;
    loop {
        host.unpinned(shard).await;
        match host.begin(file, shard, index).await.map_err(unavailable)? {
            Some(at) if at < index => return Err(unavailable(LAGS)),
            Some(_) => return checked(host.open(file, shard).await).map(drop),
            None => {}
        }
    }
}

async fn upload_base<H: ArchiveHost>(
    host: &H,
    archive: &Archive<H::Objects>,
    file: FileId,
    name: String,
    time: Timestamp,
) -> Result<Base> {
    let (mut part, mut chunks) = (Vec::new(), 0..);
    let mut next_chunk = async || {
        let number = chunks.next().unwrap_or_default();
        checked(host.read_chunk(file, number).await)
    };
    let (position, history) = loop {
        let chunk = next_chunk().await?;
        part.extend(&chunk);
        match SnapshotMeta::decode(&part) {
            Ok((SnapshotMeta { term, index, .. }, length)) => {
                match history_of_snapshot(&part[length..]) {
                    Some(history) => break (LogPosition { term, index }, history),
                    None if chunk.is_empty() => {
                        return Err(unavailable("its snapshot is truncated"));
                    }
                    None => {}
                }
            }
            Err(SnapshotMetaError::Truncated) if !chunk.is_empty() => {}
            Err(error) => return Err(unavailable(error)),
        }
    };
    let mut base = Base {
        name,
        time,
        position,
        parts: 0,
        bytes: 0,
        history,
    };
    let put = async |number: usize, name: String, content: Vec<u8>| {
        let mut failed_at = None;
        while let Err(error) = archive.objects.put(name.clone(), content.clone()).await {
            let now = host.monotonic();
            if number == 0 || now >= *failed_at.get_or_insert(now) + PART_RETRY_TIMEOUT {
                return Err((number, error));
            }
            host.sleep(PART_PAUSE).await;
        }
        Ok(())
    };
    let mut puts = Puts::new(archive);
    while !part.is_empty() && puts.failure.is_none() {
        let chunk = next_chunk().await?;
        if chunk.is_empty() || part.len() >= archive.schedule.object_bytes {
            let (name, content) = (base.part(base.parts), std::mem::take(&mut part));
            (base.parts, base.bytes) = (base.parts + 1, base.bytes + content.len() as u64);
            puts.add(put(puts.begun, name, content)).await;
        }
        part.extend(chunk);
    }
    puts.drain_to(0).await;
    puts.failure.map_or(Ok(base), |(_, error)| Err(error))
}

/// Converts an answer of [`Files`] to its bytes, if any, or to its error.
fn checked(answer: Capture) -> Result<Vec<u8>> {
    match answer {
        Capture::Unavailable(reason) | Capture::Disk(reason) => Err(unavailable(reason)),
        Capture::Chunk(bytes) => Ok(bytes),
        _ => Ok(Vec::new()),
    }
}

pub(super) fn unavailable(reason: impl std::fmt::Display) -> ArchiveError {
    ArchiveError::Unavailable(reason.to_string())
}
