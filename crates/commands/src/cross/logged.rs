//! Decodes any command of a log entry. [`GUARD`](super::GUARD) needs that, because it holds the reads of its request.

use base::Db;
use command::codec::{LogError, decode_with};
use command::{Command, CommandId};
use datatypes::vector_sets::sweep;

use crate::blocking;
use crate::internal::{eviction, import, libraries, resize, script_pops, settings};
use crate::scripts::watch;
use crate::searching;
use crate::table::{by_id, called_by_id};
use crate::transaction;

/// Takes a command from the front of `bytes`. `args` is emptied and then holds the name, as the
/// command's record writes it, and the arguments. What is decoded passes
/// [`Spec::check`](command::Spec::check), so that [`apply`](command::apply::apply) may have it.
///
/// # Errors
/// When the bytes are not what [`encode`](command::codec::encode) writes; `bytes` and `args` are then of no use.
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

/// As [`decode`], of what stands in a log: whatever a transaction holds was looked at before it came there, and
/// is not again before it runs. Name and arguments are added to what `args` holds.
///
/// # Errors
/// Those of [`decode`].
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

/// The command of that id that no table has.
#[cold]
fn rare_by_id(id: CommandId) -> Option<&'static Command> {
    // With several shards, these are in many requests.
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
