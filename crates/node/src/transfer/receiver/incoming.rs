//! One snapshot on its way here.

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
use super::{Received, TransferError, Wanted};
use crate::startup::Loading;
use crate::tiering::Tiering;
use crate::transfer::{Chunk, Content, Fetch, Kind, Letter, LoadError, Settings};

pub(super) struct Incoming<D: Disk> {
    pub(super) wanted: Wanted,
    /// A newer one that the same replica has offered meanwhile.
    newer: Option<Wanted>,
    /// Its place in the queue.
    pub(super) number: u64,
    stage: Stage<D>,
    /// The last time that something new had come; none before the first look.
    progress: Option<Duration>,
    /// Something new has come since the last look.
    progressed: bool,
    paused: Option<Duration>,
    gone: bool,
    /// The size of the segments of the state that it replaces, once it has begun.
    pub(super) replaced_bytes: Option<u64>,
}

enum Stage<D: Disk> {
    Receiving(Box<Receiving<D>>),
    Loading(Box<Sealed<D>>),
}

/// Pieces come and are written, in order.
struct Receiving<D: Disk> {
    /// Length and checksum of the whole, from the first piece on.
    whole: Option<(u64, u32)>,
    sink: Sink<D>,
    /// What was asked for, by offset.
    asked: BTreeMap<u64, Asked>,
    /// From the first question on.
    pace: Option<Pace>,
}

struct Asked {
    bytes: u32,
    /// When it was last asked for; none if it is to be asked for at once, or has come and that was noted.
    at: Option<Duration>,
    arrived: Option<Vec<u8>>,
}

/// All is written; it is read back into memory.
struct Sealed<D: Disk> {
    file: SealedSnapshot<D>,
    /// Whether the old state is gone.
    may_load: bool,
    /// With the time at which it began.
    loading: Option<(Loading<D>, Duration)>,
    bytes: u64,
}

/// Why it ended early.
pub(super) enum Ended {
    NoRoom {
        error: SnapshotError,
        /// It would fit without the replica's old segments.
        is_crowded: bool,
    },
    Failed(TransferError),
    /// The load failed after this time.
    NotLoaded(TransferError, Duration),
}

impl From<SnapshotError> for Ended {
    fn from(error: SnapshotError) -> Ended {
        match error {
            SnapshotError::NoRoom { .. } => Ended::NoRoom {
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

    /// What was last wanted.
    pub(super) fn latest(&self) -> Wanted {
        self.newer.unwrap_or(self.wanted)
    }

    /// Takes note of what is wanted now. False if this one must give way to it.
    pub(super) fn follow(&mut self, wanted: Wanted) -> bool {
        if wanted == self.wanted {
            self.newer = None;
            return true;
        }
        let source = |wanted: &Wanted| (wanted.replica, wanted.from, wanted.id.replica);
        let is_newer = source(&wanted) == source(&self.wanted)
            && wanted.id.index > self.wanted.id.index
            && self.received() > 0;
        // A verified one needs no sender any more, and the replica may have dropped its state for it.
        let goes_on = is_newer || self.is_verified() && wanted.replica == self.wanted.replica;
        if goes_on {
            self.newer = Some(wanted);
        }
        goes_on
    }

    pub(super) fn is_verified(&self) -> bool {
        matches!(self.stage, Stage::Loading(_))
    }

    /// False unless it is verified.
    pub(super) fn begin_load(&mut self) -> bool {
        if let Stage::Loading(sealed) = &mut self.stage {
            sealed.may_load = true;
        }
        self.is_verified()
    }

    /// Goes on to the newer one.
    pub(super) fn switch(&mut self) {
        let (latest, number) = (self.latest(), self.number);
        *self = Incoming::new(latest, number);
    }

    /// How many bytes are here.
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

    /// Begins anew after that moment, behind those that wait already.
    pub(super) fn pause(&mut self, until: Duration, number: u64) {
        self.start_over();
        self.number = number;
        self.paused = Some(until);
        self.progress = None;
    }

    /// Nothing is left of it.
    pub(super) fn abandon(mut self) {
        self.start_over();
    }

    fn start_over(&mut self) {
        // A file that is left behind has a temporary name: the next one replaces it, or the next start
        // removes it.
        match self.take_stage() {
            Stage::Receiving(receiving) => receiving.sink.abandon(),
            Stage::Loading(sealed) => drop(sealed.file.abandon()),
        }
    }

    /// Hands out the stage; what is left is the beginning.
    fn take_stage(&mut self) -> Stage<D> {
        let beginning = Receiving::new(self.wanted);
        std::mem::replace(&mut self.stage, Stage::Receiving(Box::new(beginning)))
    }

    /// What was asked and not answered is to be asked again at once.
    pub(super) fn connected(&mut self) {
        if let Stage::Receiving(receiving) = &mut self.stage {
            for asked in receiving.asked.values_mut() {
                asked.at = None;
            }
        }
    }

    /// Takes an answer. One that nobody waits for changes nothing.
    pub(super) fn take(&mut self, chunk: &Chunk<'_>) {
        let Stage::Receiving(receiving) = &mut self.stage else {
            return;
        };
        let (length, checksum, bytes) = match chunk.content {
            Content::Gone => {
                self.gone = true;
                return;
            }
            // It is asked again when patience ends; but the other is there.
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
            // It was made anew over there; the pieces of the two do not fit together.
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

    /// Goes on with what can be done now. Returns [`Received::Verified`] once, and then [`Received::Loaded`].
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

    /// When there is something to do, if nothing comes before.
    pub(super) fn due(&self, now: Duration, settings: &Settings) -> Option<Duration> {
        if let Some(until) = self.paused {
            // After that it waits for its turn.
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
    /// Lets the pace know how long pieces took.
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

    /// Writes what has come and follows what is written.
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
            // These were requested before the manifest was known.
            self.asked.clear();
            self.sink.check(files)?;
        }
        Ok(())
    }

    /// Asks for what comes next, and again for what did not come.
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
        // Before the first piece has come, nobody knows how many there are.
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
