//! The errors of calls that exceed a per-request limit. See ADR 64.
//!
//! Such a call has had no effect, and a later write may remove the data that it was to return or copy. So the later writes of its pipeline
//! or transaction do not run. The error for a full shard is not among these: as in Redis, later commands still run.

use command_spec::Reply;

const ABORTED: &str = "EXECABORT Transaction discarded because of: ";

/// The prefixes of these errors, without `ERR`. They decide whether the later writes of a log entry run, so all replicas must agree on
/// them, and changing them needs a new format.
const STARTS: [&str; 13] = [
    "OOM command not allowed when it could exhaust",
    "OOM the command needs",
    "OOM the replies",
    "OOM the script",
    "a script can publish at most",
    "the command moves more than",
    "the fields that the index",
    "the replies of the transaction exceed",
    "the reply would take more than",
    "the request needs more work",
    "the script was ended: it needs more than",
    "the script's reply exceeds",
    "the transaction locks more than",
];

/// Whether `reply` is one of these errors, or a transaction that was aborted because of one.
#[inline]
pub fn is_exceeded(reply: &Reply<'_>) -> bool {
    matches!(reply, Reply::Error(text) if is_listed(text))
}

#[cold]
fn is_listed(text: &str) -> bool {
    let reason = (text.strip_prefix(ABORTED).or(text.strip_prefix("ERR "))).unwrap_or(text);
    STARTS.iter().any(|start| reason.starts_with(start))
}

/// The reply to a transaction that has had no effect because of that error.
pub fn aborted(error: &Reply<'_>) -> Reply<'static> {
    let reason = match error {
        Reply::Error(text) => text.strip_prefix("ERR ").unwrap_or(text),
        _ => "",
    };
    Reply::error(format_args!("{ABORTED}{reason}"))
}

#[cfg(test)]
mod tests {
    use command_spec::meter::TOO_MUCH_WORK;
    use command_spec::reply::{AT_GUARD, NO_DISK, NO_MEMORY, OOM, TOO_LONG};

    use super::*;

    #[test]
    fn the_data_limit_is_no_limit_of_a_request() {
        for (errors, is) in [
            (&[NO_MEMORY, TOO_LONG, TOO_MUCH_WORK][..], true),
            (&[OOM, AT_GUARD, NO_DISK], false),
        ] {
            for error in errors {
                assert_eq!(
                    [error, &aborted(error)].map(is_exceeded),
                    [is; 2],
                    "{error:?}"
                );
            }
        }
    }
}
