//! The calls of the archiver, and how a node answers them. A replica uploads straight to the store, so that no data passes through
//! the archiver.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::layout::{Layout, List, OrZero, Plain, Record};
use base::{ShardId, Timestamp, layout, lock, tagged};
use keyspace::LogPosition;
use node::LogError;
use shard::{SnapshotMeta, SnapshotMetaError};

use super::format::{self, Base, LogName, OWNERS, Owner, Position};
use super::{Archive, ArchiveError, ArchiveHost, Objects, Result};
use crate::capture::{FileId, Files};
use crate::host::within;
use crate::message::Capture;

/// The pause before a replica looks again whether its log has reached an entry.
const LAG_PAUSE: Duration = Duration::from_millis(20);
const LAGS: &str = "its replica lags behind";

/// What every node hears from the archiver each second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    /// The time of the newest point.
    pub(super) newest: Option<Timestamp>,
    /// Why there is no newer one, or another fault.
    pub(super) error: Option<String>,
    /// The archive has each shard's log up to this index.
    pub(super) archived: BTreeMap<ShardId, u64>,
    /// See [`Archive::is_sole_writer`].
    pub(super) is_sole_writer: bool,
}

layout!(Report {
    newest: OrZero,
    error: OrZero,
    archived: List,
    is_sole_writer
});

/// It follows the [`Owner::id`] of the archive, which is 0 while the archiver does not know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Report(Report),
    /// Upload these entries, with this start of the objects' names.
    Log(ShardId, String, LogPosition, LogPosition),
    /// Upload a snapshot at or after this index, with this [`Base::name`] and [`Base::time`].
    Base(ShardId, String, Timestamp, u64),
}

tagged!(Call, "archive call", {
    1 => Report(report: Record),
    2 => Log(shard, stem, after: Position, last: Position),
    3 => Base(shard, name, time, index),
});

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// With the size of the entries, if any were asked for. For a report, 1 if [`Archive::is_sole_writer`].
    Done(u64),
    Base(Base),
    /// The replica's log does not have these entries, and never will.
    Gone,
    Failed(String),
}

tagged!(Answer, "archive answer", { 1 => Done(bytes), 2 => Base(base: Record), 3 => Gone, 4 => Failed(reason) });

/// Answers [`Message::Archive`](crate::message::Message::Archive). `file` names the call.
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
        *lock(&archive.heard) = Some((host.monotonic(), report.clone()));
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
        Call::Log(shard, stem, after, last) => {
            upload_log(host, archive, shard, &stem, LogName { after, last }).await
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

/// Objects in another directory, or under another key, would be missing from the archive.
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

async fn upload_log<H: ArchiveHost>(
    host: &H,
    archive: &Archive<H::Objects>,
    shard: ShardId,
    stem: &str,
    LogName { mut after, last }: LogName,
) -> Result<Answer> {
    let (mut bytes, deadline) = (0, host.monotonic() + host.timeout());
    while after != last {
        let read = host.read_log(shard, after, last, archive.schedule.object_bytes);
        let entries = match read.await {
            Ok(entries) => entries,
            Err(LogError::Gone) => return Ok(Answer::Gone),
            Err(LogError::Lags) if host.monotonic() >= deadline => return Err(unavailable(LAGS)),
            Err(LogError::Lags) => {
                host.sleep(LAG_PAUSE).await;
                continue;
            }
        };
        let newest = entries.last().expect("a read returns an entry");
        let (term, index) = (newest.term, newest.index);
        let last = LogPosition { term, index };
        let content = format::encode_entries(&entries);
        bytes += content.len() as u64;
        let name = format!("{stem}-{}", LogName { after, last });
        archive.objects.put(name, content).await?;
        after = last;
    }
    Ok(Answer::Done(bytes))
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
    let position = loop {
        let chunk = next_chunk().await?;
        part.extend(&chunk);
        match SnapshotMeta::decode(&part) {
            Ok((SnapshotMeta { term, index, .. }, _)) => break LogPosition { term, index },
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
    };
    while !part.is_empty() {
        let chunk = next_chunk().await?;
        if chunk.is_empty() || part.len() >= archive.schedule.object_bytes {
            let (name, content) = (base.part(base.parts), std::mem::take(&mut part));
            (base.parts, base.bytes) = (base.parts + 1, base.bytes + content.len() as u64);
            archive.objects.put(name, content).await?;
        }
        part.extend(chunk);
    }
    Ok(base)
}

/// The bytes of an answer of [`Files`], if it has any.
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
