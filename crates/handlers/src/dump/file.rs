//! Snapshots of shards, transcoded to one RDB file as a stream.

use std::io::{self, Read, Seek, Write};

use base::{ShardId, Timestamp};
use keyspace::indexes::definitions as stored;
use keyspace::{Fragment, Scanned, Settings, View, scan_snapshot};
use rdb::auxiliary::{self, Definitions, Pairs};
use rdb::{FileWriter, Flavor, StreamState};

use super::writing::{Encoder, stream_state};

/// The part of the cluster's configuration that goes into the file. `None` leaves the field out.
#[derive(Default)]
pub struct ExportedConfig {
    /// Each user's name and ACL rules.
    pub users: Option<Pairs>,
    /// Each setting's name and value.
    pub settings: Option<Pairs>,
}

/// An RDB file that is being written, in [`Flavor::Backup`]. Every method returns the errors of the output.
pub struct RdbFile<W> {
    file: FileWriter<W>,
    /// A snapshot splits a large value into fragments. This is the encoder of the value whose last fragment is still to come.
    open: Option<Encoder>,
    /// The metadata of the next stream, if that stream has several fragments. The scan reports it before the first fragment.
    next_stream: Option<StreamState>,
    now: Timestamp,
    /// The search index definitions to write at the end. Every shard stores a copy, so they can be exported even if shard 0 is lost.
    definitions: Definitions,
    /// Decides which shard's `definitions` are kept: first whether they are from shard 0, which is authoritative, and then their version.
    definitions_rank: (bool, u64),
    /// If set, only the keys that match this glob pattern are written.
    pub pattern: Option<Vec<u8>>,
}

impl<W: Write> RdbFile<W> {
    /// Writes the header. `out` should be buffered.
    pub fn new(out: W, now: Timestamp) -> io::Result<RdbFile<W>> {
        let mut file = FileWriter::new(out, Flavor::Backup)?;
        let seconds = now.millis() / 1000;
        file.auxiliary(auxiliary::CREATED, seconds.to_string().as_bytes())?;
        Ok(RdbFile {
            file,
            open: None,
            next_stream: None,
            now,
            definitions: Definitions::default(),
            definitions_rank: (false, 0),
            pattern: None,
        })
    }

    /// Appends the keys of a shard's snapshot at log index `index`. Shard 0 also contributes the function libraries, and the users and
    /// settings that `config` selects. The file gets the search index definitions of shard 0, or the newest ones if shard 0 is never
    /// appended.
    ///
    /// # Errors
    /// The errors of the output and of [`scan_snapshot`].
    pub fn shard(
        &mut self,
        shard: ShardId,
        index: u64,
        snapshot: impl Read + Seek,
        config: impl Fn(&Settings) -> ExportedConfig,
    ) -> io::Result<()> {
        let position = format!("{} {index}", shard.0);
        self.file.auxiliary(auxiliary::SHARD, position.as_bytes())?;
        // Start with empty definitions for this shard, in case its snapshot contains no settings.
        self.indexes(shard, &Settings::default());
        scan_snapshot(snapshot, &mut |scanned| match scanned {
            Scanned::Fragment(fragment) => self.fragment(&fragment),
            Scanned::LastOfStream(stream) => {
                self.next_stream = Some(stream_state(stream, self.now));
                Ok(())
            }
            _ if self.pattern.is_some() => Ok(()),
            Scanned::Library(_) if shard != ShardId(0) => Ok(()),
            Scanned::Library(source) => self.file.library(source),
            Scanned::Settings(settings) => {
                self.indexes(shard, settings);
                match shard {
                    ShardId(0) => self.config(config(settings)),
                    _ => Ok(()),
                }
            }
        })
    }

    /// Takes the search indexes and aliases in a shard's settings, unless those of another shard outrank them.
    pub fn indexes(&mut self, shard: ShardId, settings: &Settings) {
        let rank = (shard == ShardId(0), settings.data_version());
        if rank < self.definitions_rank {
            return;
        }
        let arguments = |text| stored::arguments(text).into_iter().map(Vec::from).collect();
        let indexes = stored::indexes(settings).map(|(name, text)| (name.into(), arguments(text)));
        let aliases = stored::aliases(settings).map(|(alias, name)| (alias.into(), name.into()));
        self.definitions_rank = rank;
        self.definitions = Definitions {
            indexes: indexes.collect(),
            aliases: aliases.collect(),
        };
    }

    /// Appends the libraries in a payload of `FUNCTION DUMP`.
    pub fn libraries(&mut self, payload: &[u8]) -> io::Result<()> {
        self.file
            .write(rdb::open(payload).map_err(io::Error::other)?)
    }

    /// Writes the search indexes, the end marker and the checksum.
    pub fn finish(mut self) -> io::Result<W> {
        if !self.definitions.is_empty() {
            self.file
                .auxiliary(auxiliary::INDEXES, &self.definitions.encode())?;
        }
        self.file.finish()
    }

    fn config(&mut self, config: ExportedConfig) -> io::Result<()> {
        for (name, pairs) in [
            (auxiliary::USERS, config.users),
            (auxiliary::SETTINGS, config.settings),
        ] {
            if let Some(pairs) = pairs {
                self.file
                    .auxiliary(name, &auxiliary::encode_pairs(&pairs))?;
            }
        }
        Ok(())
    }

    fn fragment(&mut self, fragment: &Fragment<'_>) -> io::Result<()> {
        let (db, key) = (fragment.db.number().into(), fragment.key);
        // As in KEYS, the pattern `*` bypasses the glob matcher, so that it also matches a key with an empty name.
        let pattern = self.pattern.as_ref().filter(|it| *it != b"*");
        let is_wanted = pattern.map_or(Some(true), |it| command_spec::glob::matches(it, key));
        let too_slow = "matching the pattern against one key takes too long; use a shorter pattern";
        if !is_wanted.ok_or_else(|| io::Error::other(too_slow))? {
            self.next_stream = None;
            return Ok(());
        }
        let expires_at = fragment.expires_at.map(Timestamp::millis);
        if let View::String(string) = fragment.value {
            return self.file.string(db, key, expires_at, string);
        } else if let View::Extension(value) = fragment.value {
            let bytes = value.write_rdb().take();
            return self.file.entry(db, key, expires_at, &bytes);
        }
        let is_first = self.open.is_none();
        let mut encoder = match self.open.take() {
            Some(encoder) => encoder,
            None => self.begin(fragment)?,
        };
        let bytes = encoder.push(fragment.value, fragment.is_last);
        self.open = (!fragment.is_last).then_some(encoder);
        match is_first {
            true => self.file.entry(db, key, expires_at, &bytes),
            false => self.file.write(&bytes),
        }
    }

    fn begin(&mut self, first: &Fragment<'_>) -> io::Result<Encoder> {
        let View::Stream(stream) = first.value else {
            return Ok(Encoder::new(
                first.value,
                first.total,
                first.earliest_field_expiry,
            ));
        };
        let state = self.next_stream.take();
        let state = state.unwrap_or_else(|| stream_state(stream, self.now));
        self.file.announce_stream(&state)?;
        let kind = state.type_in(Flavor::Backup);
        Ok(Encoder::of_stream(state, kind, first.total))
    }
}

#[cfg(test)]
mod tests;
