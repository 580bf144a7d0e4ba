//! A byte queue between two threads, kept in unnamed temporary files.
//!
//! A source disconnects a replica that reads too slowly, so its stream is stored here while a snapshot loads or the target
//! is unavailable.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;

const SEGMENT_BYTES: u64 = 64 << 20;
const SEGMENTS_MAX: usize = 256;

/// See the module.
#[derive(Default)]
pub(super) struct Spool(Mutex<Segments>);

#[derive(Default)]
struct Segments {
    /// Each with its length.
    files: VecDeque<(File, u64)>,
    /// How much of the first one was read.
    read: u64,
}

impl Spool {
    /// Whether the writer should wait for the reader.
    pub(super) fn is_full(&self) -> bool {
        self.0.lock().expect("no thread panics").files.len() > SEGMENTS_MAX
    }

    pub(super) fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let files = &mut self.0.lock().expect("no thread panics").files;
        if files.back().is_none_or(|(_, len)| *len >= SEGMENT_BYTES) {
            files.push_back((tempfile::tempfile()?, 0));
        }
        let (file, len) = files.back_mut().expect("there is a segment");
        file.write_all_at(bytes, *len)?;
        *len += bytes.len() as u64;
        Ok(())
    }

    /// Returns 0 if the queue is empty.
    pub(super) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let Segments { files, read } = &mut *self.0.lock().expect("no thread panics");
        if files.len() > 1 && *read == files[0].1 {
            files.pop_front();
            *read = 0;
        }
        let Some((file, len)) = files.front_mut() else {
            return Ok(0);
        };
        let length = buffer.len().min((*len - *read) as usize);
        file.read_exact_at(&mut buffer[..length], *read)?;
        *read += length as u64;
        // A reader that keeps up reuses the same few pages.
        if *read == *len {
            (*read, *len) = (0, 0);
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_keep_their_order_across_segments() {
        let (spool, mut buffer) = (Spool::default(), vec![0; 8 << 20]);
        for round in 0..2 {
            for number in 0..10 - 8 * round {
                buffer.fill(number);
                spool.write(&buffer).unwrap();
            }
            for number in 0..10 - 8 * round {
                assert_eq!(spool.read(&mut buffer).unwrap(), buffer.len());
                assert_eq!((buffer[0], buffer[buffer.len() - 1]), (number, number));
            }
            assert_eq!(spool.read(&mut buffer).unwrap(), 0);
        }
    }
}
