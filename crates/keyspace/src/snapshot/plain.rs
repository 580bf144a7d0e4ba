//! A local snapshot as a plain one: each stub is replaced by its value, so that exports and archives need no segments.
//!
//! The output is made in batches, whose values are read together. A batch is a function of its [`Position`], so a seek
//! backwards only repeats one.

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use base::Db;

use super::Slice;
use super::encoding::{
    COLD, COLD_STAGED, CRC_BYTES, END, KEPT, PIECE, STAGED, SliceHeader, StreamHeader, decode_head,
    encode_length,
};
use super::loader::head_of;
use super::scan::Scan;
use crate::memory::access::Access;
use crate::tables::hasher::Hasher;
use crate::tier::{
    Extent, Fetch, Open, Segments, Stub, attempt, plain_pieces, take_damage, take_piece,
};
use crate::{Encoding, SnapshotError};

/// A batch takes no further value beyond this size.
const BATCH_BYTES: usize = 2 << 20;

/// See the module. Reads block, and fail at a damaged value.
pub struct PlainSnapshot<R> {
    scan: Scan<R>,
    /// Where the snapshot starts in the input.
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
    /// The offset of the next slice and the checksum before it.
    input: (u64, u32),
    output: (u64, u32),
    /// How much of that slice's body is done.
    done_bytes: usize,
    /// The encoding and the key of an entry that lacks its last piece.
    open: Option<(Encoding, Arc<[u8]>)>,
    is_end: bool,
}

/// A part of a batch.
struct Unit {
    header: SliceHeader,
    /// The start of its first slice's body.
    head: Vec<u8>,
    key: Option<Arc<[u8]>>,
    rest: Rest,
}

enum Rest {
    Nothing,
    /// A cold string, packed collection or staged page.
    Run(Extent),
    /// Any other cold value.
    Pieces(Extent),
    /// A piece whose parts may be cold.
    Piece(Encoding, Vec<u8>),
}

impl<R: Read + Seek> PlainSnapshot<R> {
    /// The snapshot begins at the offset `start`, and names these segments. The bytes before it are passed on.
    ///
    /// # Errors
    /// Its header is damaged.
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

    /// The output from the current offset on, as far as it is in memory.
    fn buffered(&self) -> Option<&[u8]> {
        let parts = [(0, &self.head), (self.batch.0, &self.batch.1)];
        parts.into_iter().find_map(|(start, bytes)| {
            let rest = bytes.get(self.offset.checked_sub(start)? as usize..);
            rest.filter(|rest| !rest.is_empty())
        })
    }

    /// Makes the batch at a position, which it moves to the next.
    fn make_batch(&mut self, at: &mut Position) -> io::Result<Vec<u8>> {
        let (mut units, mut fetches, mut bytes) = (Vec::new(), Vec::new(), 0);
        self.scan
            .input
            .seek(SeekFrom::Start(self.start + at.input.0))?;
        (self.scan.offset, self.scan.crc) = at.input;
        // A scan inverts the seed.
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

    /// Its error names `key` if a value is damaged.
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
    /// Takes the next one from the body of a slice.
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

    /// Its memory.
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
            super::write_end(header.entries(), crc, out);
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
