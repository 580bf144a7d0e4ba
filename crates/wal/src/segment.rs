//! Segments: the files that hold the blocks.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::block::{seed, u32_at, u64_at};
use crate::error::is_full;
use crate::wal::LogPosition;
use crate::{Disk, DiskFile, WalError};

/// The fixed part of a segment file. Blocks follow from [`HEADER_BYTES`] on without a gap; where they end, a fresh segment holds zeros and
/// a recycled one data from its earlier use.
///
/// # Layout
/// Numbers are little-endian. The file is `log-<sequence, 10 digits or more>.seg`.
///
/// | offset | bytes | field |
/// | --- | --- | --- |
/// | 0 | 8 | magic, `b"PICCOLOG"` |
/// | 8 | 2 | format version, major: 1; another one is not read |
/// | 10 | 2 | format version, minor: 0; a later one adds optional [records](crate::Record) and no more |
/// | 12 | 4 | 1 if recycled, else 0 |
/// | 16 | 8 | sequence number; the first segment of a log is 1 |
/// | 24 | 8 | capacity: the size of the file |
/// | 32 | 8 | start: the log position of the file's first byte |
/// | 40 | 4 | CRC-32C of the above |
/// | 4096 | 12 | watermark 0: a log position below which the log was durable when it was written (8 bytes), and a CRC-32C of it seeded with that of the sequence number (4) |
/// | 8192 | 12 | watermark 1 |
///
/// The rest is zeros. Header, watermarks and blocks have pages of their own, so that no write which a power cut tears can touch another.
/// The watermarks are written alternately, never both between two syncs: so one of them is always intact. A segment's last watermark
/// points into a later segment, whose loss it reveals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) recycled: bool,
    pub(crate) sequence: u64,
    pub(crate) capacity: u64,
    pub(crate) start: LogPosition,
}

pub(crate) const HEADER_BYTES: u64 = 3 * PAGE_BYTES;
pub(crate) const PAGE_BYTES: u64 = 4096;
const WATERMARK_BYTES: usize = 12;
const MAGIC: [u8; 8] = *b"PICCOLOG";
const VERSION: (u16, u16) = (1, 0);
const FIELD_BYTES: usize = 44;

/// The size of one write when a file is filled with zeros. Linux caches a file in pieces as large as they were written, and each later
/// write and sync processes the whole piece that it touches.
const FILL_BYTES: usize = 64 << 10;
/// The most unsynced bytes while a file is filled with zeros, because a concurrent sync of the log waits behind them.
const FILL_SYNC_BYTES: u64 = 4 << 20;

impl SegmentHeader {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES as usize);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&VERSION.0.to_le_bytes());
        bytes.extend_from_slice(&VERSION.1.to_le_bytes());
        bytes.extend_from_slice(&u32::from(self.recycled).to_le_bytes());
        bytes.extend_from_slice(&self.sequence.to_le_bytes());
        bytes.extend_from_slice(&self.capacity.to_le_bytes());
        bytes.extend_from_slice(&self.start.0.to_le_bytes());
        bytes.extend_from_slice(&base::crc32c(&bytes).to_le_bytes());
        for slot in 0..2 {
            bytes.resize(watermark_offset(slot) as usize, 0);
            bytes.extend_from_slice(&encode_watermark(self.sequence, LogPosition(0)));
        }
        bytes.resize(HEADER_BYTES as usize, 0);
        bytes
    }

    fn decode(path: &Path, bytes: &[u8]) -> Result<SegmentHeader, WalError> {
        if bytes.len() < FIELD_BYTES {
            return Err(WalError::corrupt(
                path,
                bytes.len() as u64,
                "truncated segment header",
            ));
        }
        if bytes[..8] != MAGIC || u32_at(bytes, 40) != base::crc32c(&bytes[..40]) {
            return Err(WalError::corrupt(path, 0, "the segment header is damaged"));
        }
        let found = u16::from_le_bytes([bytes[8], bytes[9]]);
        if found != VERSION.0 {
            return Err(WalError::Version {
                path: path.to_owned(),
                found: u32::from(found),
                supported: u32::from(VERSION.0),
            });
        }
        Ok(SegmentHeader {
            recycled: u32_at(bytes, 12) != 0,
            sequence: u64_at(bytes, 16),
            capacity: u64_at(bytes, 24),
            start: LogPosition(u64_at(bytes, 32)),
        })
    }

    /// Where the next segment starts.
    pub(crate) fn end(&self) -> LogPosition {
        LogPosition(self.start.0 + self.capacity)
    }
}

fn watermark_offset(slot: usize) -> u64 {
    (1 + slot as u64) * PAGE_BYTES
}

fn encode_watermark(sequence: u64, position: LogPosition) -> [u8; WATERMARK_BYTES] {
    let mut bytes = [0; WATERMARK_BYTES];
    bytes[..8].copy_from_slice(&position.0.to_le_bytes());
    let crc = base::crc32c_append(seed(sequence), &bytes[..8]);
    bytes[8..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// How a segment got its space on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Space {
    /// Every byte was written in advance, so a sync changes no metadata.
    Written,
    /// By [`DiskFile::allocate`], which halves the bytes written but makes each sync update metadata.
    Allocated,
}

/// A segment with its file open.
pub(crate) struct Segment<D: Disk> {
    pub(crate) path: PathBuf,
    pub(crate) header: SegmentHeader,
    pub(crate) file: Arc<D::File>,
    pub(crate) space: Space,
    /// See [`seed`].
    pub(crate) seed: u32,
    /// The two watermarks; `None` for a damaged one.
    watermarks: [Option<LogPosition>; 2],
}

impl<D: Disk> Segment<D> {
    /// Creates a segment of zeros. It is durable under its name when this returns.
    ///
    /// # Errors
    /// [`WalError::NoSpace`], which leaves no file behind; [`WalError::Io`].
    pub(crate) fn create(
        disk: &D,
        dir: &Path,
        header: SegmentHeader,
        preferred: Space,
    ) -> Result<Segment<D>, WalError> {
        let path = dir.join(file_name(header.sequence));
        let temporary = temporary(&path);
        let filled = fill(disk, &temporary, &header, preferred);
        let file = filled.and_then(|file| match disk.rename(&temporary, &path) {
            Ok(()) => Ok(file),
            Err(error) => Err(refused("rename", &temporary, header.capacity, error)),
        });
        let (file, space) = match file {
            Ok(file) => file,
            Err(error) => {
                // This frees the file's space. If it fails as well, the next opening removes the file.
                disk.remove(&temporary).ok();
                return Err(error);
            }
        };
        disk.sync_dir(dir)
            .map_err(|error| WalError::io("sync", dir, error))?;
        Ok(Segment::blank(path, header, file, space))
    }

    /// Reuses the file `parked` of a retired segment for a new segment.
    ///
    /// # Errors
    /// [`WalError::Io`].
    pub(crate) fn recycle(
        disk: &D,
        dir: &Path,
        parked: &Path,
        header: SegmentHeader,
    ) -> Result<Segment<D>, WalError> {
        let path = dir.join(file_name(header.sequence));
        let io = |operation| move |error| WalError::io(operation, parked, error);
        let file = disk.open(parked).map_err(io("open"))?;
        file.write_at(&header.encode(), 0).map_err(io("write"))?;
        file.sync().map_err(io("sync"))?;
        disk.rename(parked, &path).map_err(io("rename"))?;
        disk.sync_dir(dir)
            .map_err(|error| WalError::io("sync", dir, error))?;
        Ok(Segment::blank(path, header, file, Space::Written))
    }

    fn blank(path: PathBuf, header: SegmentHeader, file: D::File, space: Space) -> Segment<D> {
        Segment {
            path,
            header,
            file: Arc::new(file),
            space,
            seed: seed(header.sequence),
            watermarks: [Some(LogPosition(0)); 2],
        }
    }

    /// Opens the segment of that number.
    ///
    /// # Errors
    /// [`WalError::Corrupt`] when the header, the length or both watermarks are not as written,
    /// [`WalError::Version`], [`WalError::Io`].
    pub(crate) fn open(disk: &D, dir: &Path, sequence: u64) -> Result<Segment<D>, WalError> {
        let path = dir.join(file_name(sequence));
        let file = disk
            .open(&path)
            .map_err(|error| WalError::io("open", &path, error))?;
        let mut bytes = [0; FIELD_BYTES];
        let count = file
            .read_at(&mut bytes, 0)
            .map_err(|error| WalError::io("read", &path, error))?;
        let header = SegmentHeader::decode(&path, &bytes[..count])?;
        if header.sequence != sequence {
            let what = format!("the header belongs to segment {}", header.sequence);
            return Err(WalError::corrupt(&path, 16, what));
        }
        let length = file
            .length()
            .map_err(|error| WalError::io("stat", &path, error))?;
        if length != header.capacity {
            let what = format!("the file has {length} bytes, expected {}", header.capacity);
            return Err(WalError::corrupt(&path, length.min(header.capacity), what));
        }
        let mut watermarks = [None; 2];
        for (slot, watermark) in watermarks.iter_mut().enumerate() {
            let mut bytes = [0; WATERMARK_BYTES];
            file.read_at(&mut bytes, watermark_offset(slot))
                .map_err(|error| WalError::io("read", &path, error))?;
            let position = LogPosition(u64_at(&bytes, 0));
            *watermark = (bytes == encode_watermark(sequence, position)).then_some(position);
        }
        if watermarks == [None; 2] {
            let what = "both watermarks of the segment are damaged";
            return Err(WalError::corrupt(&path, watermark_offset(0), what));
        }
        Ok(Segment {
            path,
            header,
            file: Arc::new(file),
            space: Space::Written,
            seed: seed(sequence),
            watermarks,
        })
    }

    /// The highest intact watermark.
    pub(crate) fn watermark(&self) -> LogPosition {
        self.watermarks
            .into_iter()
            .flatten()
            .max()
            .unwrap_or_default()
    }

    /// Writes a watermark, in place of the one that is damaged or lower. The other one must be
    /// durable.
    pub(crate) fn set_watermark(&mut self, position: LogPosition) -> Result<(), WalError> {
        let slot = usize::from(self.watermarks[1] < self.watermarks[0]);
        self.write_watermark(slot, position)
    }

    /// Writes the last watermark of a full segment. No sync may have followed the higher one, so it replaces that, or a damaged one.
    pub(crate) fn seal(mut self, position: LogPosition) -> Result<(), WalError> {
        let slot = match self.watermarks {
            [Some(first), Some(second)] => usize::from(second > first),
            [first, _] => usize::from(first.is_some()),
        };
        self.write_watermark(slot, position)
    }

    fn write_watermark(&mut self, slot: usize, position: LogPosition) -> Result<(), WalError> {
        let bytes = encode_watermark(self.header.sequence, position);
        self.file
            .write_at(&bytes, watermark_offset(slot))
            .map_err(|error| WalError::io("write", &self.path, error))?;
        self.watermarks[slot] = Some(position);
        Ok(())
    }

    /// The log position of an offset in the file.
    pub(crate) fn position(&self, offset: u64) -> LogPosition {
        LogPosition(self.header.start.0 + offset)
    }

    /// Writes a block or a part of one.
    pub(crate) fn write(&self, mut bytes: &[u8], mut offset: u64) -> std::io::Result<()> {
        // These writes bring the file into the cache, where it stays when it is recycled: see `FILL_BYTES`.
        while self.space == Space::Allocated && bytes.len() > FILL_BYTES {
            let (piece, rest) = bytes.split_at(FILL_BYTES - offset as usize % FILL_BYTES);
            self.file.write_at(piece, offset)?;
            (bytes, offset) = (rest, offset + piece.len() as u64);
        }
        self.file.write_at(bytes, offset)
    }

    /// As [`Segment::write`] for the concatenation of `pieces`. A system call covers several of them, so that the page at their boundary
    /// is written whole: for a partial write to an uncached page, the kernel reads the rest from the disk.
    pub(crate) fn write_pieces(&self, pieces: &[&[u8]], mut offset: u64) -> std::io::Result<()> {
        let (mut group, mut end) = (Vec::new(), offset);
        for mut rest in pieces.iter().copied() {
            while !rest.is_empty() {
                let most = match self.space {
                    Space::Allocated => FILL_BYTES - end as usize % FILL_BYTES,
                    Space::Written => usize::MAX,
                };
                let piece;
                (piece, rest) = rest.split_at(most.min(rest.len()));
                group.push(IoSlice::new(piece));
                end += piece.len() as u64;
                if piece.len() == most {
                    self.file.write_pieces_at(&mut group, offset)?;
                    group.clear();
                    offset = end;
                }
            }
        }
        self.file.write_pieces_at(&mut group, offset)
    }

    /// Makes what was written to the file durable.
    pub(crate) fn sync(&self) -> Result<(), WalError> {
        self.file
            .sync()
            .map_err(|error| WalError::io("sync", &self.path, error))
    }

    /// Overwrites a part of the file with zeros.
    pub(crate) fn zero(&self, from: u64, to: u64) -> Result<(), WalError> {
        let zeros = vec![0; to.saturating_sub(from).min(FILL_BYTES as u64) as usize];
        let mut offset = from;
        while offset < to {
            let count = (to - offset).min(FILL_BYTES as u64);
            self.file
                .write_at(&zeros[..count as usize], offset)
                .map_err(|error| WalError::io("write", &self.path, error))?;
            offset += count;
        }
        Ok(())
    }
}

fn fill<D: Disk>(
    disk: &D,
    path: &Path,
    header: &SegmentHeader,
    preferred: Space,
) -> Result<(D::File, Space), WalError> {
    let capacity = header.capacity;
    let refuse = |operation| move |error| refused(operation, path, capacity, error);
    let file = disk.create(path).map_err(refuse("create"))?;
    let space = match preferred {
        Space::Allocated if file.allocate(capacity).is_ok() => Space::Allocated,
        // If the disk is full or failing, the writes report it.
        _ => Space::Written,
    };
    let zeros = vec![0; capacity.min(FILL_BYTES as u64) as usize];
    let mut offset = 0;
    let mut synced = 0;
    while space == Space::Written && offset < capacity {
        let count = (capacity - offset).min(FILL_BYTES as u64);
        file.write_at(&zeros[..count as usize], offset)
            .map_err(refuse("write"))?;
        offset += count;
        if offset - synced >= FILL_SYNC_BYTES {
            file.sync().map_err(refuse("sync"))?;
            synced = offset;
        }
    }
    file.write_at(&header.encode(), 0)
        .map_err(refuse("write"))?;
    file.sync().map_err(refuse("sync"))?;
    Ok((file, space))
}

/// Classifies an error in creating a file of that size.
pub(crate) fn refused(
    operation: &'static str,
    path: &Path,
    bytes: u64,
    source: std::io::Error,
) -> WalError {
    if is_full(&source) {
        WalError::NoSpace {
            path: path.to_owned(),
            bytes,
            source,
        }
    } else {
        WalError::io(operation, path, source)
    }
}

const TEMPORARY: &str = ".tmp";

/// The path of a file until it is complete.
pub(crate) fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMPORARY);
    name.into()
}

/// Whether a file of that name was never completed, or is no longer needed.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.ends_with(TEMPORARY)
}

pub(crate) fn file_name(sequence: u64) -> String {
    format!("log-{sequence:010}.seg")
}

/// The name of a retired segment's file while it waits for reuse.
pub(crate) fn parked_name(sequence: u64) -> String {
    format!("parked-{sequence:010}{TEMPORARY}")
}

/// The sequence number in a segment's name; `None` for any other name.
pub(crate) fn parse_file_name(name: &str) -> Option<u64> {
    let sequence = name
        .strip_prefix("log-")?
        .strip_suffix(".seg")?
        .parse()
        .ok()?;
    (file_name(sequence) == name).then_some(sequence)
}
