//! The encoding of commands in log entries and transactions.
//!
//! Each command is:
//!
//! | bytes | what |
//! | --- | --- |
//! | varint | the command's id |
//! | 1 | the database |
//! | varint | the number of arguments, excluding the name |
//! | for each: varint, bytes | the argument's length and bytes |
//!
//! A varint is LEB128 in its shortest form. The log does not store command names, so ids never change meaning. The decoder rejects any
//! bytes that the encoder cannot produce. Other corruption is detected by the log's checksum.

use base::varint::{self, VarintError};
use base::{Db, Format};

use crate::spec::{Command, CommandId};

/// Why a batch of commands cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// The input ends inside a header or a command.
    #[error("the entry ends inside a command")]
    Truncated,
    /// A number is not in its shortest form, or is out of range.
    #[error("the entry has a malformed number")]
    Malformed,
    /// The batch has an unsupported format version.
    #[error(
        "the entry has format version {0}, and this program reads up to version {latest}: was it written by a newer one?",
        latest = Format::LATEST
    )]
    Version(u8),
    /// This binary has no command with this id.
    #[error(
        "the entry holds a command of id {0}, which this program does not know: was it written by a newer one?"
    )]
    UnknownCommand(u64),
    /// The command has the wrong number of arguments.
    #[error("the entry holds {command} with {arguments} arguments")]
    Arity {
        /// The command's name.
        command: &'static str,
        /// The number of arguments found, including the name.
        arguments: usize,
    },
}

impl From<VarintError> for LogError {
    fn from(error: VarintError) -> LogError {
        match error {
            VarintError::Truncated => LogError::Truncated,
            VarintError::Malformed => LogError::Malformed,
        }
    }
}

/// The total length of the arguments. The addition saturates only to keep the compiler from vectorizing the loop, which would be slower for
/// a few arguments.
#[inline]
pub(crate) fn total_bytes(args: &[&[u8]]) -> usize {
    args.iter()
        .fold(0, |sum, arg| sum.saturating_add(arg.len()))
}

/// Appends a command. `args` excludes the name.
pub fn encode(out: &mut Vec<u8>, id: CommandId, db: Db, args: &[&[u8]]) {
    if out.len() == out.capacity() {
        reserve(out, args);
    }
    if let (Ok(id @ ..0x80), Ok(count @ ..0x80)) = (u8::try_from(id.0), u8::try_from(args.len())) {
        out.extend_from_slice(&[id, db.number(), count]);
    } else {
        varint::put(out, u64::from(id.0));
        out.push(db.number());
        varint::put(out, args.len() as u64);
    }
    for (at, arg) in args.iter().enumerate() {
        if out.capacity() - out.len() < arg.len() + LENGTH_BYTES {
            reserve(out, &args[at..]);
        }
        varint::put(out, arg.len() as u64);
        out.extend_from_slice(arg);
    }
}

/// The maximum encoded size of an argument's length.
const LENGTH_BYTES: usize = 5;

/// Reserves space for all arguments at once, so that a short argument after a huge one does not double the buffer.
#[cold]
fn reserve(out: &mut Vec<u8>, args: &[&[u8]]) {
    out.reserve(16 + LENGTH_BYTES * args.len() + total_bytes(args));
}

/// Decodes a command from the front of `bytes`, looks it up with `by_id`, and appends its name and arguments to `args`.
#[inline(always)]
pub fn decode_with<'a>(
    bytes: &mut &'a [u8],
    args: &mut Vec<&'a [u8]>,
    by_id: impl FnOnce(CommandId) -> Option<&'static Command>,
) -> Result<(&'static Command, Db), LogError> {
    // Work on a local copy of the slice, which the compiler can keep in registers.
    let (start, mut rest) = (args.len(), *bytes);
    let id = varint::take(&mut rest)?;
    let Some(command) = u16::try_from(id).ok().and_then(|id| by_id(CommandId(id))) else {
        return Err(LogError::UnknownCommand(id));
    };
    let &db = rest.split_off_first().ok_or(LogError::Truncated)?;
    let db = Db::new(db);
    let count = varint::take(&mut rest)?;
    // Each argument takes at least one byte, so corrupt input cannot reserve more arguments than the entry has bytes.
    if count > rest.len() as u64 {
        return Err(LogError::Truncated);
    }
    args.reserve(count as usize + 1);
    args.push(command.spec.name.as_bytes());
    for _ in 0..count {
        args.push(varint::take_bytes(&mut rest)?);
    }
    *bytes = rest;
    if command.spec.check(&args[start..]).is_err() {
        return Err(LogError::Arity {
            command: command.spec.name,
            arguments: args.len() - start,
        });
    }
    Ok((command, db))
}

/// The ids of encoded commands. Needs no command table.
pub fn ids(mut bytes: &[u8]) -> impl Iterator<Item = CommandId> {
    std::iter::from_fn(move || {
        let id = varint::take(&mut bytes).ok()?.try_into().ok()?;
        bytes.split_off_first()?;
        for _ in 0..varint::take(&mut bytes).ok()? {
            varint::take_bytes(&mut bytes).ok()?;
        }
        Some(CommandId(id))
    })
}
