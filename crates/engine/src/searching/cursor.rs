//! The internal command that opens, reads and closes the [cursors](keyspace::indexes::Cursors) of `FT.AGGREGATE`. Shard 0 holds their rows.

use std::time::Duration;

use base::layout::{Layout, Plain};
use base::{layout, tagged};
use command_spec::argument::{SYNTAX, owned};
use command_spec::estimate::transient;
use command_spec::{Command, Flags, Handler, Loads, Reach, ReadContext, Reply, Spec};
use keyspace::ShardState;
use search::aggregate::EncodedRows;

/// Takes a cursor's id as a little-endian u64, the name of its index, and a [`CursorCall`]. Returns a [`Page`], `OK` or the client's error.
///
/// From format 5 on, it takes an optional argument: the version of the settings that the caller has, as a little-endian u64. If that is
/// outdated, it does nothing and returns null.
pub static CURSOR: Command = Spec {
    name: "cursor",
    arity: -4,
    flags: Flags::READONLY,
    reach: Reach::Of(|args, _, _| 16 * args[3].len()),
    loads: Loads::Nothing,
    ..Spec::EMPTY
}
.command(
    888,
    Handler::Read(|state, args, context| run(state, args, context).unwrap_or(SYNTAX)),
);

/// An operation on a cursor: an argument of [`CURSOR`].
#[derive(Clone, Debug, PartialEq)]
pub enum CursorCall {
    /// Opens a cursor with a page size, an idle timeout in milliseconds, and its rows.
    Open(u64, u64, EncodedRows),
    /// Reads a page. Holds a nonce that identifies the request if it is retried, and the page size or 0 for the cursor's default.
    Read(u64, u64),
    /// Closes the cursor. Holds a nonce, as for `Read`.
    Close(u64),
}

tagged!(CursorCall, "cursor call", {
    0 => Open(count, idle_ms, rows),
    1 => Read(nonce, count),
    2 => Close(nonce),
});

/// The reply to [`CursorCall::Read`].
#[derive(Clone, Debug, PartialEq)]
pub struct Page {
    /// Whether the cursor has ended.
    pub is_last: bool,
    /// The rows of the page, in result order.
    pub rows: EncodedRows,
}

layout!(Page { is_last, rows });

fn run(state: &ShardState, args: &[&[u8]], context: ReadContext) -> Option<Reply<'static>> {
    if (args.get(4)).is_some_and(|known| *known != state.settings().version().to_le_bytes()) {
        return Some(Reply::Null);
    }
    let (cursors, now) = (&state.indexes.cursors, context.now);
    let id = (
        Plain::decode(args[1], "id").ok()?,
        str::from_utf8(args[2]).ok()?,
    );
    Some(match Plain::decode(args[3], "call").ok()? {
        CursorCall::Open(count, idle_ms, rows) => {
            let pace = (count as usize, Duration::from_millis(idle_ms));
            match cursors.open(id, rows, pace, (now, transient::limit(state))) {
                true => Reply::Ok,
                false => Reply::refusal(
                    "ERR open cursors are limited to 4096 and 256 MiB, and by the free memory; read or delete some, or ask for fewer rows",
                ),
            }
        }
        CursorCall::Read(nonce, count) => {
            match cursors.read(id, (count > 0).then_some(count as usize), nonce, now) {
                Some(page) => owned(Plain::encode(&Page {
                    is_last: page.is_last,
                    rows: page.rows,
                })),
                None => Reply::refusal("Cursor not found"),
            }
        }
        CursorCall::Close(nonce) => match cursors.close(id, nonce, now) {
            true => Reply::Ok,
            false => Reply::refusal("Cursor does not exist"),
        },
    })
}
