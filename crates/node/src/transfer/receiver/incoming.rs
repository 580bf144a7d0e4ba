//! The state of one incoming snapshot transfer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::ShardId;
use keyspace::ShardState;
use keyspace::tier::Segments;
use shard::SnapshotMeta;
use wal::{Disk, SealedSnapshot, SnapshotError, SnapshotId};

use super::pace::Pace;
use super::sink::{Files, Sink};
use super::{Received, TransferError};
use crate::snapshot::{LoadError, Loading, Wanted};
use crate::tiering::Tiering;
use crate::transfer::{Chunk, Content, Fetch, Kind, Letter, Settings};

pub(super) struct Incoming<D: Disk> {
    pub(super) wanted: Wanted,
    /// A newer snapshot that the same replica has offered meanwhile.
    newer: Option<Wanted>,
    /// The transfer's position in the queue.
    pub(super) number: u64,
    stage: Stage<D>,
    /// The time of the last progress; `None` before the first poll.
    progress: Option<Duration>,
    /// Whether there has been progress since the last poll.
    progressed: bool,
    paused: Option<Duration>,
    gone: bool,
    /// The size of the segments of the state that the snapshot replaces; `None` until the transfer has begun.
    pub(super) replaced_bytes: Option<u64>,
}

enum Stage<D: Disk> {
    Receiving(Box<Receiving<D>>),
    Loading(Box<Sealed<D>>),
}

/// The stage in which pieces are requested, and written in order.
struct Receiving<D: Disk> {
    /// The length and checksum of the stream, known from the first piece.
    whole: Option<(u64, u32)>,
    sink: Sink<D>,
    /// The requested pieces that are not written yet, by offset.
    asked: BTreeMap<u64, Asked>,
    /// The congestion control, created with the first request.
    pace: Option<Pace>,
}

struct Asked {
    bytes: u32,
    /// When the piece was last requested. `None` if it must be requested at once, or if its arrival has been passed to [`Pace`].
    at: Option<Duration>,
    arrived: Option<Vec<u8>>,
}

/// The stage in which the complete file is loaded into memory.
struct Sealed<D: Disk> {
    file: SealedSnapshot<D>,
    /// Whether the replica has dropped its old state.
    may_load: bool,
    /// The load in progress, with its start time.
    loading: Option<(Loading<D>, Duration)>,
    bytes: u64,
}

/// Why a transfer has ended early.
pub(super) enum Ended {
    NoSpace {
        error: SnapshotError,
        /// Whether the snapshot would fit without the replica's old segments.
        is_crowded: bool,
    },
    Failed(TransferError),
    /// The load failed after this time.
    NotLoaded(TransferError, Duration),
}

impl From<SnapshotError> for Ended {
    fn from(error: SnapshotError) -> Ended {
        match error {
            SnapshotError::NoSpace { .. } => Ended::NoSpace {
                error,
                is_crowded: false,
            },
            other => Ended::Failed(TransferError::Disk(other)),
        }
    }
}

impl From<LoadError> for Ended {
    fn from(error: LoadError) -> Ended {
        Ended::Failed(TransferError::Load(error))
    }
}

impl<D: Disk> Receiving<D> {
    fn new(wanted: Wanted) -> Receiving<D> {
        Receiving {
            whole: None,
            sink: Sink::new(wanted),
            asked: BTreeMap::new(),
            pace: None,
        }
    }
}

impl<D: Disk> Incoming<D> {
    pub(super) fn new(wanted: Wanted, number: u64) -> Incoming<D> {
        Incoming {
            wanted,
            newer: None,
            number,
            stage: Stage::Receiving(Box::new(Receiving::new(wanted))),
            progress: None,
            progressed: false,
            paused: None,
            gone: false,
            replaced_bytes: None,
        }
    }

    /// The snapshot that was requested last.
    pub(super) fn latest(&self) -> Wanted {
        self.newer.unwrap_or(self.wanted)
    }

    /// Records the snapshot that is wanted now. Returns `false` if this transfer must be replaced by one for that snapshot.
    pub(super) fn follow(&mut self, wanted: Wanted) -> bool {
        if wanted == self.wanted {
            self.newer = None;
            return true;
        }
        let source = |wanted: &Wanted| (wanted.replica, wanted.from, wanted.id.replica);
        let is_newer = source(&wanted) == source(&self.wanted)
            && wanted.id.index > self.wanted.id.index
            && self.received() > 0;
        // A verified snapshot no longer needs the sender, and the replica may already have dropped its state for it.
        let goes_on = is_newer || self.is_verified() && wanted.replica == self.wanted.replica;
        if goes_on {
            self.newer = Some(wanted);
        }
        goes_on
    }

    pub(super) fn is_verified(&self) -> bool {
        matches!(self.stage, Stage::Loading(_))
    }

    /// Allows the load to begin. Returns `false` unless the snapshot is verified.
    pub(super) fn begin_load(&mut self) -> bool {
        if let Stage::Loading(sealed) = &mut self.stage {
            sealed.may_load = true;
        }
        self.is_verified()
    }

    /// Restarts the transfer with the newer snapshot.
    pub(super) fn switch(&mut self) {
        let (latest, number) = (self.latest(), self.number);
        *self = Incoming::new(latest, number);
    }

    /// The number of bytes received.
    pub(super) fn received(&self) -> u64 {
        match &self.stage {
            Stage::Receiving(receiving) => receiving.sink.offset,
            Stage::Loading(sealed) => sealed.bytes,
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.progress.is_some()
    }

    pub(super) fn is_paused(&self, now: Duration) -> bool {
        self.paused.is_some_and(|until| now < until)
    }

    /// Restarts the transfer at `until`, behind the transfers that are already waiting.
    pub(super) fn pause(&mut self, until: Duration, number: u64) {
        self.start_over();
        self.number = number;
        self.paused = Some(until);
        self.progress = None;
    }

    /// Ends the transfer, and removes its unfinished file.
    pub(super) fn abandon(mut self) {
        self.start_over();
    }

    fn start_over(&mut self) {
        // A file that cannot be removed has a temporary name: the next transfer replaces it, or the next start removes it.
        match self.take_stage() {
            Stage::Receiving(receiving) => receiving.sink.abandon(),
            Stage::Loading(sealed) => drop(sealed.file.abandon()),
        }
    }

    /// Takes the current stage, and resets the transfer to its beginning.
    fn take_stage(&mut self) -> Stage<D> {
        let beginning = Receiving::new(self.wanted);
        std::mem::replace(&mut self.stage, Stage::Receiving(Box::new(beginning)))
    }

    /// Marks the unanswered requests to be repeated at once.
    pub(super) fn connected(&mut self) {
        if let Stage::Receiving(receiving) = &mut self.stage {
            for asked in receiving.asked.values_mut() {
                asked.at = None;
            }
        }
    }

    /// Accepts an answer. An answer to no pending request is ignored.
    pub(super) fn take(&mut self, chunk: &Chunk<'_>) {
        let Stage::Receiving(receiving) = &mut self.stage else {
            return;
        };
        let (length, checksum, bytes) = match chunk.content {
            Content::Gone => {
                self.gone = true;
                return;
            }
            // The request is repeated after its timeout. The answer shows that the sender is alive, which counts as progress.
            Content::Busy => {
                self.progressed = true;
                return;
            }
            Content::Piece {
                length,
                checksum,
                bytes,
            } => (length, checksum, bytes),
        };
        if receiving
            .whole
            .is_some_and(|whole| whole != (length, checksum))
        {
            // The sender has rewritten the file, so the old and the new pieces do not fit together.
            self.start_over();
            return;
        }
        let Some(asked) = receiving.asked.get_mut(&chunk.offset) else {
            return;
        };
        let expected = length.saturating_sub(chunk.offset).min(asked.bytes.into());
        if asked.arrived.is_some() || bytes.len() as u64 != expected || expected == 0 {
            return;
        }
        asked.arrived = Some(bytes.to_vec());
        receiving.whole = Some((length, checksum));
        self.progressed = true;
    }

    /// Advances the transfer. Returns [`Received::Verified`] once, and later [`Received::Loaded`].
    pub(super) fn run(
        &mut self,
        now: Duration,
        files: &mut Files<'_, D>,
        settings: &Settings,
        letters: &mut Vec<Letter>,
    ) -> Result<Option<Received>, Ended> {
        if self.paused.take().is_some() || self.progressed {
            self.progress = None;
        }
        self.progressed = false;
        let progress = *self.progress.get_or_insert(now);
        let old = || {
            files
                .tiering
                .shard_bytes(self.wanted.id.shard, files.snapshots, &Segments::new())
        };
        self.replaced_bytes.get_or_insert_with(old);
        if self.gone {
            return Err(self.fail(TransferError::Gone));
        }
        match &mut self.stage {
            Stage::Receiving(_) if now >= progress + settings.give_up => {
                Err(self.fail(TransferError::Silence(settings.give_up)))
            }
            Stage::Receiving(_) => self.receive(now, files, settings, letters),
            Stage::Loading(_) => self.load(now, files),
        }
    }

    fn fail(&mut self, error: TransferError) -> Ended {
        self.start_over();
        Ended::Failed(error)
    }

    /// When the transfer needs the next poll, if no input arrives earlier.
    pub(super) fn due(&self, now: Duration, settings: &Settings) -> Option<Duration> {
        if let Some(until) = self.paused {
            // Once the pause has ended, no timer is needed: the transfer starts when one of the running transfers ends.
            return Some(until).filter(|&until| now < until);
        }
        match &self.stage {
            Stage::Receiving(receiving) if receiving.sink.is_checking() => Some(Duration::ZERO),
            Stage::Receiving(receiving) => {
                let give_up = self.progress? + settings.give_up;
                let asked = receiving.asked.values();
                let again = asked.filter(|asked| asked.arrived.is_none());
                let again =
                    again.map(|asked| asked.at.map_or(Duration::ZERO, |at| at + settings.patience));
                Some(again.min().unwrap_or(give_up).min(give_up))
            }
            Stage::Loading(sealed) => sealed.may_load.then_some(Duration::ZERO),
        }
    }

    fn receive(
        &mut self,
        now: Duration,
        files: &mut Files<'_, D>,
        settings: &Settings,
        letters: &mut Vec<Letter>,
    ) -> Result<Option<Received>, Ended> {
        let wanted = self.wanted;
        let Stage::Receiving(receiving) = &mut self.stage else {
            return Ok(None);
        };
        receiving.note_arrivals(now, settings);
        self.progressed = receiving.sink.is_checking();
        if let Err(error) = receiving.write(files) {
            self.start_over();
            return Err(error);
        }
        if let Some((length, checksum)) = receiving.whole
            && receiving.sink.offset == length
        {
            return self.seal(checksum);
        }
        receiving.ask(now, wanted, settings, letters);
        Ok(None)
    }

    fn seal(&mut self, checksum: u32) -> Result<Option<Received>, Ended> {
        let Stage::Receiving(receiving) = self.take_stage() else {
            return Ok(None);
        };
        let bytes = receiving.sink.offset;
        let file = receiving.sink.seal(checksum)?;
        let meta = match read_head(&file, self.wanted.id) {
            Ok(meta) => Box::new(meta),
            Err(error) => {
                file.abandon().ok();
                return Err(error);
            }
        };
        self.stage = Stage::Loading(Box::new(Sealed {
            file,
            may_load: false,
            loading: None,
            bytes,
        }));
        let (id, transfer) = (self.wanted.local_id(), self.number);
        Ok(Some(Received::Verified { id, transfer, meta }))
    }

    fn load(&mut self, now: Duration, files: &mut Files<'_, D>) -> Result<Option<Received>, Ended> {
        let Stage::Loading(sealed) = &mut self.stage else {
            return Ok(None);
        };
        let took = sealed
            .loading
            .as_ref()
            .map_or(Duration::ZERO, |it| now - it.1);
        let Some(loaded) = sealed
            .step(now, self.wanted.id.shard, files.tiering)
            .transpose()
        else {
            return Ok(None);
        };
        let Stage::Loading(sealed) = self.take_stage() else {
            return Ok(None);
        };
        let (meta, keyspace) = match loaded {
            Ok(loaded) => loaded,
            Err(error) => {
                sealed.file.abandon().ok();
                return Err(Ended::NotLoaded(error, took));
            }
        };
        let id = self.wanted.local_id();
        let published = sealed.file.publish().map(|_| sealed.bytes);
        Ok(Some(Received::Loaded {
            bytes: published.map_err(|error| Ended::NotLoaded(error.into(), took))?,
            left_behind: files.snapshots.remove_older(id).err(),
            id,
            meta: Box::new(meta),
            keyspace: Box::new(keyspace),
        }))
    }
}

fn read_head<D: Disk>(
    file: &SealedSnapshot<D>,
    offered: SnapshotId,
) -> Result<SnapshotMeta, Ended> {
    let meta = Loading::new(file.read()?).into_meta()?;
    if (meta.term, meta.index) != (offered.term, offered.index) {
        let (offered, found) = (offered.index, meta.index);
        return Err(Ended::Failed(TransferError::OtherEntry { offered, found }));
    }
    Ok(meta)
}

impl<D: Disk> Sealed<D> {
    /// Loads a chunk, and returns the content after the last one.
    fn step(
        &mut self,
        now: Duration,
        shard: ShardId,
        tiering: &Arc<Tiering<D>>,
    ) -> Result<Option<(SnapshotMeta, ShardState)>, TransferError> {
        let (mut loading, began) = match self.loading.take() {
            Some(loading) => loading,
            None if self.may_load => (tiering.loading(shard, self.file.read()?)?, now),
            None => return Ok(None),
        };
        if !loading.step()? {
            return Ok(Some(loading.finish()?));
        }
        if let Some(state) = loading.partial() {
            tiering.check_untiered(state)?;
        }
        self.loading = Some((loading, began));
        Ok(None)
    }
}

impl<D: Disk> Receiving<D> {
    /// Reports the round-trip times of the pieces that have arrived to [`Pace`].
    fn note_arrivals(&mut self, now: Duration, settings: &Settings) {
        let Some(pace) = &mut self.pace else { return };
        for piece in self.asked.values_mut() {
            if piece.arrived.is_some()
                && let Some(asked) = piece.at.take()
            {
                pace.arrived(asked, now, piece.bytes, settings);
            }
        }
    }

    /// Writes the pieces that have arrived, up to the first gap.
    fn write(&mut self, files: &mut Files<'_, D>) -> Result<(), Ended> {
        let Some((length, _)) = self.whole else {
            return Ok(());
        };
        while !self.sink.is_checking()
            && let Some(first) = self.asked.first_entry()
            && *first.key() == self.sink.offset
            && let Some(bytes) = first.get().arrived.as_ref()
        {
            self.sink.write(bytes, length, files)?;
            first.remove();
        }
        if self.sink.is_checking() {
            // Drop the pending requests. They were made before the manifest (the list of value segments that starts the transfer) showed
            // that this node already has the segment.
            self.asked.clear();
            self.sink.check(files)?;
        }
        Ok(())
    }

    /// Requests the next pieces that fit the window, and repeats the requests that have timed out.
    fn ask(
        &mut self,
        now: Duration,
        wanted: Wanted,
        settings: &Settings,
        letters: &mut Vec<Letter>,
    ) {
        let pace = self.pace.get_or_insert_with(|| Pace::new(settings));
        let length = self.whole.map_or(u64::MAX, |(length, _)| length);
        let mut on_its_way: u64 = self
            .asked
            .values()
            .map(|asked| u64::from(asked.bytes))
            .sum();
        let mut next = match self.asked.last_key_value() {
            Some((offset, asked)) => offset + u64::from(asked.bytes),
            None => self.sink.offset,
        };
        // The length is unknown until the first piece arrives, so only one is requested until then.
        while next < length.min(self.sink.end)
            && (self.asked.is_empty() || (self.whole.is_some() && on_its_way < pace.window()))
        {
            let bytes = (self.sink.end - next).min(pace.piece(settings).into()) as u32;
            on_its_way += u64::from(bytes);
            let asked = Asked {
                bytes,
                at: None,
                arrived: None,
            };
            self.asked.insert(next, asked);
            next += u64::from(bytes);
        }
        for (&offset, asked) in &mut self.asked {
            let waits = asked.at.is_some_and(|at| now < at + settings.patience);
            if waits || asked.arrived.is_some() {
                continue;
            }
            if let Some(at) = asked.at {
                pace.lost(at, now, settings);
            }
            asked.at = Some(now);
            let mut body = Vec::new();
            Fetch {
                id: wanted.id,
                offset,
                bytes: asked.bytes,
            }
            .encode(&mut body);
            letters.push(Letter {
                to: wanted.from,
                kind: Kind::Fetch,
                body,
            });
        }
    }
}
