//! Redis's own form of values: the payloads of `DUMP` and `RESTORE`, and dump files.
//!
//! It knows bytes and no keyspace. A payload is a value and a footer with version and checksum ([`open`], [`seal`]).
//! [`Value::read`] tells what a value is, and its parts are visited one after another, in whatever way Redis 2.6 to
//! 8.8 or Valkey 9.1 wrote them; [`Writer`] writes each value in the oldest encoding that holds it. A [`File`] gives the values of a dump file one after another, as
//! they stand there, and a [`FileWriter`] writes such a file in a [`Flavor`].
//!
//! Whatever the bytes are, they are read or refused: every length is checked against what is there, and nothing is
//! allocated for what a length merely claims. Compressed strings alone take more than was received, at most 88 times
//! as much and [`STRING_BYTES_MAX`] each.
//!
//! Left out: what a value means to a key, and the bodies of [`Tagged`] values.

pub mod auxiliary;
mod crc64;
mod dialect;
mod file;
mod file_writer;
mod flavor;
mod foreign;
mod form;
mod libraries;
mod lzf;
mod overflow;
mod pack;
mod payload;
mod reader;
mod search_indexes;
mod stream;
mod stream_state;
mod tagged;
mod value;
mod writer;

pub use file::{Buffered, BufferedEntry, Entry, File, FileError, Part};
pub use file_writer::FileWriter;
pub use flavor::{Flavor, Loss};
pub use foreign::{Foreign, adopt, open_value};
pub use form::{has_field_ttls, is_plain_string};
pub use libraries::{read_libraries, write_libraries};
pub use overflow::{Medium, Overflow};
pub use pack::Element;
pub use payload::{
    FOOTER_BYTES, NotAPayload, VERSION_READ, VERSION_WRITTEN, open, open_strict, seal, seal_oldest,
};
pub use reader::{Reader, STRING_BYTES_MAX, TOO_LARGE};
pub use search_indexes::SearchIndexes;
pub use stream::{EntriesRead, Id, Idempotence, Producer, Stream, StreamPart};
pub use stream_state::{Consumer, Group, Pending, StreamState, StreamType};
pub use tagged::{Field, Tagged, TypeTag};
pub use value::{Hash, List, Set, SortedSet, Value, read_string};
pub use writer::{NodeWriter, Writer};

/// These bytes are not what Redis writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Corrupt(pub &'static str);

impl From<Corrupt> for std::io::Error {
    fn from(corrupt: Corrupt) -> std::io::Error {
        std::io::Error::new(std::io::ErrorKind::InvalidData, corrupt)
    }
}
