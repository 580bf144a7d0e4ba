//! Decodes any command of a log entry. [`GUARD`](super::GUARD) needs that, because it holds the reads of its request.

use base::Db;
use command_spec::codec::{LogError, decode_with};
use command_spec::{Command, CommandId};
use handlers::vector_sets::sweep;

use crate::blocking;
use crate::internal::{eviction, import, libraries, resize, script_pops, settings};
use crate::scripts::watch;
use crate::searching;
use crate::table::{by_id, called_by_id};
use crate::transaction;

/// Decodes a command from the front of `bytes`. `args` is cleared, then receives the canonical name and the arguments. The result passes
/// [`Spec::check`](command_spec::Spec::check), so it can be given to [`apply`](command_spec::apply::apply).
///
/// # Errors
/// If the bytes are not the output of [`encode`](command_spec::codec::encode). The contents of `bytes` and `args` are then unspecified.
pub fn decode<'a>(
    bytes: &mut &'a [u8],
    args: &mut Vec<&'a [u8]>,
) -> Result<(&'static Command, Db), LogError> {
    args.clear();
    let (command, db) = decode_logged(bytes, args)?;
    if command.id == transaction::EXEC.id {
        transaction::check(args)?;
    }
    Ok((command, db))
}

/// Like [`decode`], for bytes from the log. The commands inside a transaction were validated before they were logged, and are not checked
/// again. The name and the arguments are appended to `args`.
///
/// # Errors
/// The same as for [`decode`].
#[inline(always)]
pub fn decode_logged<'a>(
    bytes: &mut &'a [u8],
    args: &mut Vec<&'a [u8]>,
) -> Result<(&'static Command, Db), LogError> {
    decode_with(bytes, args, |id| by_id(id).or_else(|| rare_by_id(id)))
}

/// The commands that clients never call, except those of [`cross`](super).
pub(crate) static INTERNAL: &[&Command] = &[
    &transaction::WATCH,
    &transaction::EXEC,
    &settings::CONFIGURE,
    &settings::ADOPT,
    &libraries::ADVANCE,
    &libraries::ADOPT,
    &libraries::STATE,
    &libraries::GENERATION,
    &resize::LIMIT,
    &resize::SIZES,
    &super::reconcile::SUSPEND,
    &super::reconcile::CLAIM,
    &super::reconcile::ASSIGN,
    &import::IMPORT,
    &import::IMPORTED,
    &import::ERASE_KEYS,
    &super::atomic_import::OLDER,
    &super::atomic_import::APPLY,
    &blocking::TAKE,
    &blocking::FINDS,
    &blocking::ENDS,
    &blocking::READY,
    &blocking::READY_IN_GROUP,
    &eviction::EVICT,
    &eviction::FULL,
    &watch::ASK,
    &crate::messages::PUBLISH,
    &crate::messages::RELAY,
    &crate::messages::BARRIER,
    &searching::SEARCH,
    &searching::DEFINITIONS,
    &searching::CURSOR,
    &sweep::UNSWEPT,
    &sweep::SWEEP,
    &script_pops::POPS,
];

/// Looks up a command that is not in the table of client commands.
#[cold]
fn rare_by_id(id: CommandId) -> Option<&'static Command> {
    // These commands are checked first, because many requests contain them in a cluster with several shards.
    let frequent = [
        &super::GUARD,
        &super::batch::STAGE,
        &super::commit::RUN,
        &super::batch::READ,
    ];
    (frequent.into_iter().find(|command| command.id == id))
        .or_else(|| called_by_id(id))
        .or_else(|| INTERNAL.iter().copied().find(|command| command.id == id))
        .or_else(|| super::by_id(id))
}
