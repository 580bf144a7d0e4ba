//! Decodes a snapshot file into a keyspace, one chunk at a time.

use std::sync::Arc;

use keyspace::tier::Store;
use keyspace::{ShardState, SnapshotLoader};
use shard::{SnapshotMeta, SnapshotMetaError};
use thiserror::Error;
use wal::{Disk, SnapshotError, SnapshotReader};

/// A snapshot file that is being loaded. A step takes about a millisecond, so the caller can interleave other work.
pub(crate) struct Loading<D: Disk> {
    reader: SnapshotReader<D>,
    decoder: SnapshotDecoder,
    bytes_read: u64,
}

/// Decodes the bytes of a snapshot file, which may arrive in pieces of any size.
#[derive(Default)]
pub struct SnapshotDecoder {
    /// The bytes so far, until the header is complete.
    head: Vec<u8>,
    meta: Option<SnapshotMeta>,
    loader: SnapshotLoader,
}

/// Why a snapshot cannot be loaded.
#[derive(Debug, Error)]
pub enum LoadError {
    /// The file cannot be read, or is damaged.
    #[error(transparent)]
    File(#[from] SnapshotError),
    /// The header cannot be decoded.
    #[error(transparent)]
    Head(#[from] SnapshotMetaError),
    /// The keyspace cannot be decoded.
    #[error(transparent)]
    Content(#[from] keyspace::SnapshotError),
}

impl<D: Disk> Loading<D> {
    pub(crate) fn new(reader: SnapshotReader<D>) -> Loading<D> {
        Loading::with_store(reader, None)
    }

    /// Begins a load that finds cold values in `store`, and spills to it when memory is short.
    pub(crate) fn with_store(
        reader: SnapshotReader<D>,
        store: Option<Arc<dyn Store>>,
    ) -> Loading<D> {
        Loading {
            reader,
            decoder: SnapshotDecoder::with_store(store),
            bytes_read: 0,
        }
    }

    /// The state as far as it is loaded.
    pub(crate) fn partial(&self) -> Option<&ShardState> {
        self.decoder.loader.partial()
    }

    /// The number of bytes read so far.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Reads and loads one chunk. Returns `false` at the end of the file; call [`Loading::finish`] then.
    pub(crate) fn step(&mut self) -> Result<bool, LoadError> {
        let Some(chunk) = self.reader.next_chunk()? else {
            return Ok(false);
        };
        self.bytes_read += chunk.len() as u64;
        self.decoder.feed(chunk)?;
        Ok(true)
    }

    /// Reads only the header.
    pub(crate) fn into_meta(mut self) -> Result<SnapshotMeta, LoadError> {
        let mut head = Vec::new();
        while let Some(chunk) = self.reader.next_chunk()? {
            head.extend_from_slice(chunk);
            match SnapshotMeta::decode(&head) {
                Err(SnapshotMetaError::Truncated) => {}
                decoded => return Ok(decoded?.0),
            }
        }
        Err(SnapshotMetaError::Truncated.into())
    }

    /// The snapshot's header and keyspace.
    pub(crate) fn finish(self) -> Result<(SnapshotMeta, ShardState), LoadError> {
        self.decoder.finish()
    }
}

impl SnapshotDecoder {
    /// Creates a decoder that finds cold values in `store`, and spills to it when memory is short. The state keeps the store only if
    /// tiering is on.
    pub fn with_store(store: Option<Arc<dyn Store>>) -> SnapshotDecoder {
        SnapshotDecoder {
            loader: SnapshotLoader::with_store(store),
            ..SnapshotDecoder::default()
        }
    }

    /// Decodes the next bytes.
    ///
    /// # Errors
    /// The bytes are not part of a valid snapshot.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), LoadError> {
        if self.meta.is_some() {
            return Ok(self.loader.feed(bytes)?);
        }
        self.head.extend_from_slice(bytes);
        match SnapshotMeta::decode(&self.head) {
            Ok((meta, length)) => {
                self.loader.feed(&self.head[length..])?;
                self.meta = Some(meta);
                self.head = Vec::new();
            }
            Err(SnapshotMetaError::Truncated) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// The snapshot's header and keyspace.
    ///
    /// # Errors
    /// The snapshot is incomplete.
    pub fn finish(self) -> Result<(SnapshotMeta, ShardState), LoadError> {
        let meta = self.meta.ok_or(SnapshotMetaError::Truncated)?;
        let mut state = self.loader.finish()?;
        state.tier.snapshot_segments.clear();
        state.tier.store.take_if(|it| it.min_bytes().is_none());
        Ok((meta, state))
    }
}
