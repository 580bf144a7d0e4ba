//! The wire encoding of the [`Commands`] of a forwarded request.

use engine::blocking::may_serve;
use engine::log::{LogError, decode};
use engine::{ScriptEvent, pinned};
use thiserror::Error;

use super::{Access, Caller, Commands, Fields, Writes, may_amplify, may_grow, may_wait};
use crate::Confirmation;

/// The tag that precedes the client's `CLIENT TRACKING` properties: `Caller::tracks` and `Caller::marks_writes`.
const CALLER: u8 = 3;
/// The tag that marks a blocking command as non-blocking. It follows the order bytes.
const AT_ONCE: u8 = 4;
/// The tag that marks the commands to run as a trial: on the leader, before they are logged.
const TRIAL: u8 = 5;
/// The tag that asks all replicas to keep the replies for the forwarding node. It precedes [`Commands::confirmed`]: the request id below
/// which that node no longer needs any replies.
const KEPT: u8 = 6;
/// The tag that precedes a [`Confirmation`], which says how the request gets the proof that a majority is still in the leader's term.
const CONFIRMATION: u8 = 7;
/// The order byte that replaces 1 for the commands in the log, if they include reads (which are logged when a write follows them), and
/// those must not update the access times of their keys (`Commands::set_no_touch`).
const LOGGED_NO_TOUCH: u8 = 8;

impl Commands {
    /// Appends the encoding for the leader's node:
    /// 1. the length of the writes (8 bytes, little-endian), and the writes;
    /// 2. the same for the reads;
    /// 3. one order byte for each command: 0 for a read, 1 for a write or a logged read. After [`Commands::set_no_touch`], a read is 2,
    ///    and a logged command is 8 if the request has logged reads.
    ///
    /// Then follows each of these that applies:
    /// - 4, if a blocking command must not block;
    /// - 5, for a trial;
    /// - 6, and [`Commands::confirmed`] in 8 bytes;
    /// - 7, and a [`Confirmation`] other than the default;
    /// - 3, [`Caller::tracks`] in one byte, and [`Caller::marks_writes`] or 0 in 8 bytes, if either is set.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let caller = &self.caller;
        let observer = caller.scripts.as_ref().filter(|_| caller.tracks);
        if let Some(observer) = observer {
            observer.report(ScriptEvent::Delegated);
        }
        self.encode_calls(out);
        if self.is_at_once {
            out.push(AT_ONCE);
        }
        if self.is_trial {
            out.push(TRIAL);
        }
        if let Some(confirmed) = self.confirmed {
            out.push(KEPT);
            out.extend(confirmed.to_le_bytes());
        }
        if let Some(bytes) = self.confirmation.encode() {
            out.push(CONFIRMATION);
            out.extend(bytes);
        }
        if observer.is_some() || caller.marks_writes.is_some() {
            out.extend([CALLER, observer.is_some().into()]);
            out.extend(caller.marks_writes.unwrap_or(0).to_le_bytes());
        }
    }

    fn encode_calls(&self, out: &mut Vec<u8>) {
        out.reserve(16 + self.size_bytes() + self.len());
        for part in [&self.writes[..], &self.reads] {
            out.extend_from_slice(&(part.len() as u64).to_le_bytes());
            out.extend_from_slice(part);
        }
        let order = self.order.iter();
        out.extend(order.map(|access| match access {
            Access::Write if self.no_touch && self.has_logged_reads => LOGGED_NO_TOUCH,
            Access::Write => 1,
            Access::Read if self.no_touch => 2,
            Access::Read => 0,
        }));
    }

    /// Decodes the output of `Commands::encode`. Each command is validated, because one that cannot run must not reach a log.
    ///
    /// # Errors
    /// [`CommandsError`] if the bytes are malformed.
    pub fn decode(mut bytes: &[u8]) -> Result<Commands, CommandsError> {
        let writes = take_part(&mut bytes)?;
        let reads = take_part(&mut bytes)?;
        let mut caller = Caller::default();
        let at = bytes
            .iter()
            .position(|it| matches!(*it, KEPT | CONFIRMATION | CALLER));
        let (mut bytes, mut tail) = bytes.split_at(at.unwrap_or(bytes.len()));
        let mut confirmed = None;
        if let [KEPT, rest @ ..] = tail {
            let (id, rest) = rest.split_first_chunk().ok_or(CommandsError::Order)?;
            (confirmed, tail) = (Some(u64::from_le_bytes(*id)), rest);
        }
        let mut confirmation = Confirmation::Own;
        if let [CONFIRMATION, rest @ ..] = tail {
            let (bytes, rest) = rest.split_first_chunk().ok_or(CommandsError::Order)?;
            confirmation = Confirmation::decode(*bytes).ok_or(CommandsError::Order)?;
            tail = rest;
        }
        if !tail.is_empty() {
            let Ok([CALLER, tracks, id @ ..]) = <[u8; 10]>::try_from(tail) else {
                return Err(CommandsError::Order);
            };
            caller.tracks = tracks != 0;
            caller.marks_writes = Some(u64::from_le_bytes(id)).filter(|id| *id != 0);
        }
        let is_trial = bytes.ends_with(&[TRIAL]);
        bytes = &bytes[..bytes.len() - usize::from(is_trial)];
        let is_at_once = bytes.ends_with(&[AT_ONCE]);
        bytes = &bytes[..bytes.len() - usize::from(is_at_once)];
        let order: Vec<Access> = bytes
            .iter()
            .map(|&byte| match byte {
                0 | 2 => Ok(Access::Read),
                1 | LOGGED_NO_TOUCH => Ok(Access::Write),
                _ => Err(CommandsError::Order),
            })
            .collect::<Result<_, _>>()?;
        let (mut waits, mut serves, mut grows) = (false, false, false);
        let (mut amplifies, mut ends_with_no_op, mut has_logged_reads) = (false, false, false);
        for (mut part, access) in [(writes, Access::Write), (reads, Access::Read)] {
            let mut args = Vec::new();
            let mut count = 0;
            while !part.is_empty() {
                args.clear();
                let (command, _) = decode(&mut part, &mut args)?;
                let is_logged_read = access == Access::Write
                    && !part.is_empty()
                    && pinned::is_logged(command, &args);
                if command.handler.is_write() != (access == Access::Write) && !is_logged_read {
                    return Err(CommandsError::Order);
                }
                has_logged_reads |= is_logged_read;
                waits |= may_wait(command, &args);
                grows |= may_grow(command, &args);
                amplifies |= may_amplify(command, &args);
                serves |= may_serve(&command.spec);
                ends_with_no_op = (command.spec.no_op)(&args).is_some();
                caller.may_run_scripts |= engine::cross::runs_script(&command.spec)
                    || command.id == engine::transaction::EXEC.id;
                count += 1;
            }
            if count != order.iter().filter(|&&found| found == access).count() {
                return Err(CommandsError::Order);
            }
        }
        Ok(Commands::of(Fields {
            writes: Writes::Own(writes.to_vec()),
            reads: reads.to_vec(),
            order,
            waits: waits && !is_at_once,
            is_at_once,
            is_trial: is_trial && !writes.is_empty(),
            pops: None,
            grows,
            amplifies,
            may_serve: serves,
            ends_with_no_op,
            has_logged_reads,
            no_touch: bytes.iter().any(|it| [2, LOGGED_NO_TOUCH].contains(it)),
            stale: false,
            confirmed,
            confirmation,
            hang_up: None,
            cold: None,
            caller,
        }))
    }
}

/// Why the bytes of a forwarded request could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CommandsError {
    /// The bytes end too early.
    #[error("truncated request")]
    Truncated,
    /// A command cannot be decoded.
    #[error("a command of the request cannot be read: {0}")]
    Command(#[from] LogError),
    /// The order bytes do not match the commands, or the tags after them are malformed.
    #[error("the request misclassifies reads and writes")]
    Order,
}

fn take_part<'b>(bytes: &mut &'b [u8]) -> Result<&'b [u8], CommandsError> {
    let (length, rest) = bytes.split_first_chunk().ok_or(CommandsError::Truncated)?;
    let length = u64::from_le_bytes(*length);
    let length = usize::try_from(length).map_err(|_| CommandsError::Truncated)?;
    let (part, rest) = rest
        .split_at_checked(length)
        .ok_or(CommandsError::Truncated)?;
    *bytes = rest;
    Ok(part)
}

#[cfg(test)]
mod tests {
    use base::Db;

    use super::*;

    #[test]
    fn a_forwarded_command_blocks_only_if_it_was_meant_to() {
        let (blpop, args) = (
            engine::by_name(b"blpop").unwrap(),
            [&b"blpop"[..], b"queue", b"0"],
        );
        let mut blocking = Commands::default();
        blocking.push(blpop, Db::default(), &args);
        for (mut commands, waits) in [
            (blocking, true),
            (Commands::at_once(blpop, Db::default(), &args), false),
        ] {
            for marks_writes in [None, Some(4 << 56)] {
                commands.caller.marks_writes = marks_writes;
                commands.keep_replies(waits.then_some(0x0306));
                commands.confirmation = marks_writes.map_or(Confirmation::Later, Confirmation::Of);
                let mut bytes = Vec::new();
                commands.encode(&mut bytes);
                let decoded = Commands::decode(&bytes).unwrap();
                assert_eq!(decoded.waits(), waits);
                assert_eq!(decoded.confirmed, commands.confirmed);
                assert_eq!(decoded.confirmation, commands.confirmation);
                assert_eq!(decoded.caller.marks_writes, marks_writes);
            }
        }
    }
}
