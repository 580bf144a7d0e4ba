//! Dump files that are written: see [`File`](crate::File) for what stands in them.

use std::io::{self, Write};

use crate::file::{AUXILIARY, DATABASE, END, EXPIRES_MILLIS, FUNCTIONS};
use crate::flavor::convert;
use crate::form::Form;
use crate::{Flavor, Loss, Overflow, StreamState, TypeTag, Writer, auxiliary, crc64};

/// A dump file that is being written, for the servers of one [`Flavor`]. They refuse one that has a key twice.
pub struct FileWriter<W> {
    out: W,
    checksum: crc64::Running,
    db: Option<u64>,
    flavor: Flavor,
    needs_redis_8: bool,
    /// The start of the current entry. Entries share its allocation.
    head: Writer,
}

impl<W: Write> FileWriter<W> {
    /// Writes the head of a file. What is written comes in small pieces, so `out` should have a buffer.
    ///
    /// # Errors
    /// Those of `out`, as of all that follow.
    pub fn new(out: W, flavor: Flavor) -> io::Result<FileWriter<W>> {
        let mut file = FileWriter {
            out,
            checksum: crc64::Running::default(),
            db: None,
            flavor,
            needs_redis_8: false,
            head: Writer::of_nothing(),
        };
        file.write(flavor.header())?;
        Ok(file)
    }

    /// An auxiliary field.
    ///
    /// # Errors
    /// See [`FileWriter::new`].
    pub fn auxiliary(&mut self, name: &[u8], value: &[u8]) -> io::Result<()> {
        let mut part = Writer::of_nothing();
        part.byte(AUXILIARY);
        part.string(name);
        part.string(value);
        self.write(&part.into_bytes())
    }

    /// A library of functions, by its code.
    ///
    /// # Errors
    /// See [`FileWriter::new`].
    pub fn library(&mut self, code: &[u8]) -> io::Result<()> {
        let mut part = Writer::of_nothing();
        part.byte(FUNCTIONS);
        part.string(code);
        self.write(&part.into_bytes())
    }

    /// Whether a value so far has a type that only Redis 7.4 or later, or a module, knows.
    pub fn needs_redis_8(&self) -> bool {
        self.needs_redis_8
    }

    /// As [`FileWriter::entry`] for a whole value that Piccolo wrote, which is converted to the file's flavor. Returns what
    /// that cannot hold.
    ///
    /// # Errors
    /// Also [`io::ErrorKind::InvalidData`] if the value is malformed.
    pub fn convert_entry(
        &mut self,
        db: u64,
        key: &[u8],
        expires_at: Option<u64>,
        value: &[u8],
        overflow: &Overflow,
    ) -> io::Result<Vec<Loss>> {
        let converted = convert(value, overflow, self.flavor)?;
        if let Some((kind, state, mut nodes)) = converted.stream {
            self.announce_stream(&state)?;
            let count = nodes.length()?;
            let mut writer = Writer::stream(kind, count as usize);
            self.entry(db, key, expires_at, &writer.take())?;
            overflow.for_each_node(count, &mut nodes, |node| {
                writer.encoded_node(kind, &node.string()?, &node.string()?)?;
                self.write(&writer.take())
            })?;
            state.write(kind, &mut writer);
            self.write(&writer.take())?;
        } else if !matches!(converted.losses[..], [Loss::Key(_)]) {
            let (head, rest) = overflow.split(&converted.value)?;
            self.entry(db, key, expires_at, head)?;
            overflow.batches().try_for_each(|it| self.write(&it?))?;
            self.write(rest)?;
        }
        Ok(converted.losses)
    }

    /// Precedes the entry of a stream: writes the consumers' active times if its [type](StreamState::type_in) lacks them.
    ///
    /// # Errors
    /// See [`FileWriter::new`].
    pub fn announce_stream(&mut self, state: &StreamState) -> io::Result<()> {
        if state.type_in(self.flavor).0 > Form::Stream2 || !state.has_active_times() {
            return Ok(());
        }
        let times = state.consumers().map(|consumer| consumer.active_at);
        let times = times.flat_map(|at| at.unwrap_or(u64::MAX).to_le_bytes());
        self.auxiliary(auxiliary::ACTIVE_TIMES, &times.collect::<Vec<u8>>())
    }

    /// A key, when it expires in Unix milliseconds, and its value or the beginning of it, in the file's flavor.
    ///
    /// # Errors
    /// See [`FileWriter::new`].
    ///
    /// # Panics
    /// If the value is empty, as none is.
    pub fn entry(
        &mut self,
        db: u64,
        key: &[u8],
        expires_at: Option<u64>,
        value: &[u8],
    ) -> io::Result<()> {
        self.needs_redis_8 |= Form::of_number(value[0]).is_ok_and(Form::needs_redis_8)
            || TypeTag::of(value).is_some();
        self.begin_entry(db, key, expires_at, value[0]);
        self.write_head_and(&value[1..])
    }

    fn begin_entry(&mut self, db: u64, key: &[u8], expires_at: Option<u64>, kind: u8) {
        let part = &mut self.head;
        part.clear();
        if self.db != Some(db) {
            self.db = Some(db);
            part.byte(DATABASE);
            part.length(db);
        }
        if let Some(expires_at) = expires_at {
            part.byte(EXPIRES_MILLIS);
            part.moment(expires_at);
        }
        part.byte(kind);
        part.string(key);
    }

    fn write_head_and(&mut self, rest: &[u8]) -> io::Result<()> {
        self.checksum.push(self.head.bytes());
        self.out.write_all(self.head.bytes())?;
        self.write(rest)
    }

    /// As [`FileWriter::entry`] for a string value, which is not copied.
    ///
    /// # Errors
    /// See [`FileWriter::new`].
    pub fn string(
        &mut self,
        db: u64,
        key: &[u8],
        expires_at: Option<u64>,
        string: &[u8],
    ) -> io::Result<()> {
        self.begin_entry(db, key, expires_at, Form::String as u8);
        self.head.length(string.len() as u64);
        self.write_head_and(string)
    }

    /// Ends the file.
    ///
    /// # Errors
    /// See [`FileWriter::new`].
    pub fn finish(mut self) -> io::Result<W> {
        self.write(&[END])?;
        self.write(&self.checksum.value().to_le_bytes())?;
        Ok(self.out)
    }

    /// Appends bytes that are encoded already, such as the rest of the last entry's value.
    ///
    /// # Errors
    /// See [`FileWriter::new`].
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.push(bytes);
        self.out.write_all(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{File, Part, open};

    #[test]
    fn files_read_back() {
        let payload = Writer::of_string(b"value");
        let value = open(&payload).expect("it was just written");
        let mut file = FileWriter::new(Vec::new(), Flavor::Backup).expect("memory");
        file.library(b"#!lua name=mine\n").expect("memory");
        let entries = [(0, &b"a"[..], None), (0, b"17", Some(5)), (3, b"a", None)];
        for (db, key, expires_at) in entries {
            file.entry(db, key, expires_at, value).expect("memory");
        }
        let bytes = file.finish().expect("memory");
        let mut file = File::open(&bytes[..]).expect("a dump file");
        let part = file.next_part().expect("whole");
        assert!(matches!(part, Some(Part::Functions(code)) if code == b"#!lua name=mine\n"));
        for expected in entries {
            let Some(Part::Entry(entry)) = file.next_part().expect("whole") else {
                panic!("there is a key");
            };
            assert_eq!((entry.db, &entry.key[..], entry.expires_at), expected);
            assert_eq!(entry.value.expect("a string"), value);
        }
        assert!(file.next_part().expect("the checksum fits").is_none());
    }
}
