//! Decodes the commands that transactions stage, and fetches cached scripts for them.

use base::Db;
use command_spec::argument::owned;
use command_spec::{Command, Handler, Loads, Reply, codec, internal};

use crate::internal::put::PUT;
use crate::scripts;
use crate::scripts::speculation::{CACHE, PUBLISH};
use crate::table;
use crate::transaction;

/// Returns the cached script with that digest, or null.
pub static SOURCE: Command = internal(
    436,
    "source",
    2,
    Handler::Read(|state, args, _| {
        scripts::cached(state, args[1]).map_or(Reply::Null, |text| owned(&text[..]))
    }),
)
.loading(Loads::Nothing);

/// Takes a command of a pipeline or transaction from the front of `bytes`; `args` then holds its name and arguments.
pub fn decode<'a>(
    bytes: &mut &'a [u8],
    args: &mut Vec<&'a [u8]>,
) -> Option<(&'static Command, Db)> {
    args.clear();
    decode_appending(bytes, args)
}

/// Like [`decode`], but appends the name and the arguments to `args`.
#[inline]
pub fn decode_appending<'a>(
    bytes: &mut &'a [u8],
    args: &mut Vec<&'a [u8]>,
) -> Option<(&'static Command, Db)> {
    static OWN: [&Command; 13] = [
        &PUT,
        &CACHE,
        &PUBLISH,
        &super::flows::SELECTED,
        &handlers::json::CHECK_MSET,
        &super::STRETCH,
        &crate::internal::libraries::ADVANCE,
        &transaction::WATCH,
        &transaction::EXEC,
        &super::handover::DROP,
        &crate::internal::import::IMPORT,
        &crate::internal::import::IMPORTED,
        &super::atomic_import::APPLY,
    ];
    let by_id = |id| {
        table::called_by_id(id).or_else(|| OWN.iter().copied().find(|command| command.id == id))
    };
    codec::decode_with(bytes, args, by_id).ok()
}
