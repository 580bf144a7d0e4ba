//! Converts a snapshot that references values in this node's segment files into a *plain* one, which contains all values itself.
//! Exports and archives then need no segment files.
//!
//! The output is produced in batches, and the values of one batch are read from disk together. A batch can be produced again from its
//! starting [`Position`] alone, so a backward seek repeats only the batch that it lands in.

use std::io;
use std::io::{Read, Seek, SeekFrom};
use std::sync::Arc;

use base::Db;

use super::loader::SnapshotError;
use super::scan::Scan;
use crate::access::Access;
use crate::codec::encode_length;
use crate::disk::{Extent, Fetch, Open, Segments, attempt, take_damage};
use crate::entry::{Stub, take_piece};
use crate::snapshot_format::{
    COLD, COLD_STAGED, CRC_BYTES, END, KEPT, PIECE, STAGED, SliceHeader, StreamHeader, decode_head,
    head_of,
};
use crate::snapshot_writer::Slice;
use crate::tables::hasher::Hasher;
use crate::values::kind::Encoding;
use crate::values::loading::plain_pieces;

/// A batch ends once it reaches this size.
const BATCH_BYTES: usize = 2 << 20;

/// Reads a local snapshot as a plain one. Reads block, and fail at a damaged value.
pub struct PlainSnapshot<R> {
    scan: Scan<R>,
    /// The offset of the snapshot in the input.
    start: u64,
    segments: Segments,
    /// The output before the first slice.
    head: Vec<u8>,
    /// The start of each batch so far, and the end of the last.
    positions: Vec<Position>,
    /// The offset and the bytes of the current batch.
    batch: (u64, Vec<u8>),
    offset: u64,
}

#[derive(Clone, Default)]
struct Position {
    /// The offset of the next slice in the input, and the running CRC up to it. `output` is the same pair for the output.
    input: (u64, u32),
    output: (u64, u32),
    /// The number of bytes already processed in that slice's body.
    done_bytes: usize,
    /// The encoding and the key of an entry whose last piece is still to come.
    open: Option<(Encoding, Arc<[u8]>)>,
    is_end: bool,
}

/// One item of a batch: a cold entry, a piece of a large value, or the body of any other slice.
struct Unit {
    header: SliceHeader,
    /// The bytes that the unit's output starts with: its key and metadata, or the whole body of a slice that is copied unchanged.
    head: Vec<u8>,
    key: Option<Arc<[u8]>>,
    rest: Rest,
}

enum Rest {
    Nothing,
    /// A value on disk that is written as contiguous bytes: a string, a packed collection, or a page staged by a slot move.
    Run(Extent),
    /// Any other value that has spilled as a whole. It is stored on disk as a sequence of pieces.
    Pieces(Extent),
    /// A piece of a large value. For a list or stream, some of its parts may be references to the disk.
    Piece(Encoding, Vec<u8>),
}

impl<R: Read + Seek> PlainSnapshot<R> {
    /// Opens a snapshot that begins at offset `start` and references `segments`. The bytes before `start` are passed through.
    ///
    /// # Errors
    /// If the snapshot's header is damaged.
    pub fn open(mut input: R, start: usize, segments: Segments) -> io::Result<PlainSnapshot<R>> {
        let mut head = vec![0; start + StreamHeader::BYTES + CRC_BYTES];
        input.rewind()?;
        input.read_exact(&mut head)?;
        input.seek(SeekFrom::Start(start as u64))?;
        let scan = Scan::open(input)?;
        let first = Position {
            input: (scan.offset, scan.crc),
            output: (head.len() as u64, scan.crc),
            ..Position::default()
        };
        Ok(PlainSnapshot {
            scan,
            start: start as u64,
            segments,
            head,
            positions: vec![first],
            batch: (0, Vec::new()),
            offset: 0,
        })
    }

    /// The buffered output at the current offset, if there is any.
    fn buffered(&self) -> Option<&[u8]> {
        let parts = [(0, &self.head), (self.batch.0, &self.batch.1)];
        parts.into_iter().find_map(|(start, bytes)| {
            let rest = bytes.get(self.offset.checked_sub(start)? as usize..);
            rest.filter(|rest| !rest.is_empty())
        })
    }

    /// Produces the batch at `at`, and advances `at` to the next batch.
    fn make_batch(&mut self, at: &mut Position) -> io::Result<Vec<u8>> {
        let (mut units, mut fetches, mut bytes) = (Vec::new(), Vec::new(), 0);
        self.scan
            .input
            .seek(SeekFrom::Start(self.start + at.input.0))?;
        (self.scan.offset, self.scan.crc) = at.input;
        // `Scan::open` stores the bitwise complement of the snapshot's hash seed. `Stub::decode`, which decodes the references to values
        // on disk, needs the real seed.
        let (seed, mut body) = (!self.scan.hasher.seed, Vec::new());
        take_damage();
        while bytes < BATCH_BYTES && !at.is_end {
            let header = self.scan.slice(&mut body)?;
            at.is_end = header.kind == END;
            let mut rest = &body[at.done_bytes..];
            while bytes < BATCH_BYTES {
                let unit = self.with_segments(None, |open| {
                    let unit = Unit::take(header, &mut rest, at, Hasher { seed }, open)?;
                    let own = unit.fetches(open);
                    bytes += unit.size_bytes() + own.iter().map(Fetch::size_bytes).sum::<usize>();
                    fetches.extend(own);
                    Ok(unit)
                });
                units.push(unit?);
                at.done_bytes = body.len() - rest.len();
                if rest.is_empty() {
                    (at.input, at.done_bytes) = ((self.scan.offset, self.scan.crc), 0);
                    break;
                }
            }
        }
        Fetch::run_all(&fetches);
        let mut out = Vec::with_capacity(bytes);
        for unit in units {
            let key = unit.key.as_deref();
            self.with_segments(key, |open| unit.write(open, &mut at.output.1, &mut out))?;
        }
        at.output.0 += out.len() as u64;
        Ok(out)
    }

    /// Runs `work` with access to the segments. If a value is damaged, the error names `key`.
    fn with_segments<T>(
        &self,
        key: Option<&[u8]>,
        work: impl FnOnce(&mut Open<'_>) -> Result<T, &'static str>,
    ) -> io::Result<T> {
        let result = work(&mut |id| self.segments.get(&id).cloned());
        let damage = take_damage().map(|damage| {
            let subject = key.map(|key| format!("the value of key '{}'", key.escape_ascii()));
            let subject = subject.as_deref().unwrap_or("data of a resize");
            SnapshotError::Tier(format!("{subject} is damaged: {}", damage.cause))
        });
        match damage {
            Some(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
            None => self.scan.valid(result),
        }
    }
}

impl Unit {
    /// Decodes the next unit from the body of a slice.
    fn take(
        mut header: SliceHeader,
        body: &mut &[u8],
        at: &mut Position,
        hasher: Hasher,
        open: &mut Open<'_>,
    ) -> Result<Unit, &'static str> {
        let (start, mut key) = (*body, None);
        let before = |rest: &[u8]| start[..start.len() - rest.len()].to_vec();
        let (head, rest) = match header.kind {
            COLD => {
                let (stored, mut head) = (decode_head(body)?, before(body));
                let stub = Stub::decode(body, &head_of(&stored, Access(0)), hasher, open)?;
                (key, header.kind, header.count) = (Some(stored.key.into()), PIECE, 1);
                if let (length, 0) = stub.sizes() {
                    header.kind = KEPT;
                    head.truncate(head.len() - stored.key.len());
                    encode_length(length, &mut head);
                    head.extend_from_slice(stored.key);
                    (head, Rest::Run(stub.cold.extent.clone()))
                } else {
                    (head, Rest::Pieces(stub.cold.extent.clone()))
                }
            }
            COLD_STAGED => {
                header.kind = STAGED;
                (Vec::new(), Rest::Run(Extent::decode(body, open)?))
            }
            PIECE => {
                let (encoding, name) = match at.open.take() {
                    Some(known) => known,
                    None => decode_head(body).map(|it| (it.encoding, it.key.into()))?,
                };
                at.open = (header.count == 0).then(|| (encoding, Arc::clone(&name)));
                key = Some(name);
                (
                    before(body),
                    Rest::Piece(encoding, std::mem::take(body).to_vec()),
                )
            }
            _ => (std::mem::take(body).to_vec(), Rest::Nothing),
        };
        Ok(Unit {
            header,
            head,
            key,
            rest,
        })
    }

    /// The memory that the unit uses.
    fn size_bytes(&self) -> usize {
        let piece_bytes = match &self.rest {
            Rest::Piece(_, piece) => piece.len(),
            _ => 0,
        };
        size_of::<Unit>() + self.head.len() + piece_bytes
    }

    fn fetches(&self, open: &mut Open<'_>) -> Vec<Fetch> {
        match &self.rest {
            Rest::Nothing => Vec::new(),
            Rest::Run(extent) | Rest::Pieces(extent) => vec![extent.fetch()],
            Rest::Piece(encoding, piece) => {
                let missed = attempt(|| plain_pieces(*encoding, piece, open, &mut |_, _| {}));
                missed.err().unwrap_or_default()
            }
        }
    }

    fn write(
        &self,
        open: &mut Open<'_>,
        crc: &mut u32,
        out: &mut Vec<u8>,
    ) -> Result<(), &'static str> {
        let (header, mut head) = (self.header, &self.head[..]);
        if header.kind == END {
            crate::snapshot_writer::write_end(header.entries(), crc, out);
            return Ok(());
        }
        let mut emit = |bytes: &[u8], is_last: bool| {
            let mut slice = Slice::open(header.kind, Db::new(header.db), header.slot, out);
            slice.header.count = if is_last { header.count } else { 0 };
            out.extend_from_slice(std::mem::take(&mut head));
            out.extend_from_slice(bytes);
            slice.finish(crc, out);
        };
        match &self.rest {
            Rest::Nothing => emit(&[], true),
            Rest::Piece(encoding, piece) => plain_pieces(*encoding, piece, open, &mut emit)?,
            Rest::Run(extent) | Rest::Pieces(extent) => {
                let loaded = extent.load(None, |mut bytes| {
                    if matches!(self.rest, Rest::Run(_)) {
                        emit(std::mem::take(&mut bytes), true);
                    }
                    while !bytes.is_empty() {
                        emit(take_piece(&mut bytes)?, bytes.is_empty());
                    }
                    Ok(())
                });
                loaded.ok_or("a value is unreadable")?;
            }
        }
        Ok(())
    }
}

impl<R: Read + Seek> Read for PlainSnapshot<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(mut bytes) = self.buffered() {
                let read = bytes.read(out)?;
                self.offset += read as u64;
                return Ok(read);
            }
            let begun = self
                .positions
                .partition_point(|it| it.output.0 <= self.offset);
            let mut position = self.positions[begun - 1].clone();
            self.batch = (position.output.0, Vec::new());
            if position.is_end {
                return Ok(0);
            }
            self.batch.1 = self.make_batch(&mut position)?;
            if begun == self.positions.len() {
                self.positions.push(position);
            }
        }
    }
}

impl<R> Seek for PlainSnapshot<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(distance) => self.offset.checked_add_signed(distance),
            SeekFrom::End(_) => None,
        };
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}
