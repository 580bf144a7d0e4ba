//! Lists and streams that are too long for memory. Their first nodes are kept in a temporary file, and left out of the value.
//!
//! The value still counts those nodes, so it is malformed without its [`Overflow`].

use std::fmt;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::{Arc, Mutex};

use crate::{Corrupt, Reader};

const UNREADABLE: Corrupt = Corrupt("a temporary file cannot be read");

/// A temporary file.
pub trait Medium: Read + Write + Seek + Send {}

impl<T: Read + Write + Seek + Send> Medium for T {}

/// The nodes that a value lacks. The default has none.
#[derive(Clone, Default)]
pub struct Overflow {
    file: Option<Arc<Mutex<Box<dyn Medium>>>>,
    /// The size of each batch of whole nodes.
    batches: Vec<usize>,
}

impl Overflow {
    pub(crate) fn new(file: Box<dyn Medium>) -> Overflow {
        Overflow {
            file: Some(Arc::new(Mutex::new(file))),
            batches: Vec::new(),
        }
    }

    /// Whether the value is complete without it.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The size of its nodes.
    pub fn size_bytes(&self) -> usize {
        self.batches.iter().sum()
    }

    /// The complete value, in memory.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn join(&self, value: &[u8]) -> Result<Vec<u8>, Corrupt> {
        let (head, rest) = self.split(value)?;
        let mut whole = Vec::with_capacity(value.len() + self.size_bytes() + crate::FOOTER_BYTES);
        whole.extend_from_slice(head);
        for batch in self.batches() {
            whole.extend(batch?);
        }
        whole.extend_from_slice(rest);
        Ok(whole)
    }

    /// What precedes and what follows its nodes in the value.
    pub(crate) fn split<'v>(&self, value: &'v [u8]) -> Result<(&'v [u8], &'v [u8]), Corrupt> {
        if self.is_empty() {
            return Ok((value, &[]));
        }
        let mut rest = Reader::new(value);
        rest.byte()?;
        rest.length()?;
        Ok(value.split_at(value.len() - rest.len()))
    }

    /// Appends a batch, before any is read.
    pub(crate) fn push(&mut self, nodes: &[u8]) -> io::Result<()> {
        self.batches.push(nodes.len());
        self.with_file(|file| file.write_all(nodes))
    }

    pub(crate) fn batches(&self) -> impl Iterator<Item = Result<Vec<u8>, Corrupt>> {
        self.batches.iter().scan(0, |offset, &length| {
            let mut batch = vec![0; length];
            let read = self.with_file(|file| {
                file.seek(SeekFrom::Start(*offset))?;
                file.read_exact(&mut batch)
            });
            *offset += length as u64;
            Some(read.map(|()| batch).or(Err(UNREADABLE)))
        })
    }

    /// Has `read` take each of a value's `count` nodes: first those here, and then those at the front of `rest`.
    pub(crate) fn for_each_node<E: From<Corrupt>>(
        &self,
        mut count: u64,
        rest: &mut Reader<'_>,
        mut read: impl FnMut(&mut Reader<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for batch in self.batches() {
            let batch = batch?;
            let mut nodes = Reader::new(&batch);
            while nodes.len() > 0 {
                count = count.checked_sub(1).ok_or(UNREADABLE)?;
                read(&mut nodes)?;
            }
        }
        (0..count).try_for_each(|_| read(rest))
    }

    fn with_file(&self, act: impl FnOnce(&mut dyn Medium) -> io::Result<()>) -> io::Result<()> {
        let file = self.file.as_ref().expect("batches have a file");
        act(&mut **file.lock().expect("no thread panics"))
    }
}

impl fmt::Debug for Overflow {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} bytes in a file", self.size_bytes())
    }
}
