//! The error replies for a command that the cluster has refused, or whose outcome is unknown.
//!
//! | error code | meaning | client behaviour |
//! | --- | --- | --- |
//! | `CLUSTERDOWN` | no leader is available; the command had no effect | go-redis, redis-rs and others retry after a pause |
//! | `TRYAGAIN` | the command was refused, and had no effect | as for `CLUSTERDOWN` |
//! | `MISCONF` | the disk is full; the command had no effect | no retry: an operator must free space |
//! | `BUSY` | a script is running too long; the command had no effect | most report the error: an operator may have to kill the script |
//! | `UNCERTAIN` | the command may have taken effect | no retry: the application must check |
//!
//! Codes that make a client retry automatically are returned only when a retry is safe.

use std::borrow::Cow;

pub use engine::exceeded::aborted as exec_aborted;
use engine::{Reply, Spec};
use shard::Refusal;

/// An error reply with a static text.
pub(crate) const fn text(text: &'static str) -> Reply<'static> {
    Reply::Error(Cow::Borrowed(text))
}

/// The reply to a command that follows one with an unknown outcome.
pub(crate) const BEHIND_UNCERTAIN: Reply<'static> =
    text("CLUSTERDOWN not executed: an earlier command of the pipeline has an unknown outcome");

/// The reply to a Sentinel client that is about to be disconnected.
pub const CUT_OFF: Reply<'static> = text(
    "CLUSTERDOWN not executed: this node is cut off from the cluster; reconnect through Sentinel discovery",
);

/// The reply when shard 0 has changed the function libraries, but another shard has not confirmed that it has the change too.
pub(crate) const LIBRARIES_PENDING: Reply<'static> = text(
    "UNCERTAIN the function libraries were changed, but not every shard has confirmed it; the others follow when they \
     are available again",
);

/// The reply to a command that the cluster's format does not have yet.
#[cold]
pub fn needs_upgrade(spec: &Spec, format: base::Format) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR '{}' is not available while the cluster uses format {format}; upgrade all nodes first",
        spec.name
    ))
}

/// The reply to a command of a request that was refused.
pub const fn reply(refusal: Refusal) -> Reply<'static> {
    match refusal {
        Refusal::DiskFull => text(
            "MISCONF the disk is full on the shard's leader or on a majority of its replicas: nothing was \
             written. Writes are refused until there is space for a log segment; reads still work, and so do \
             deletions while their reserved space lasts; PICCOLO STATUS shows which disks are full",
        ),
        Refusal::NotLeader { .. } | Refusal::OtherTerm => {
            text("TRYAGAIN the shard's leader changed; nothing was done; try again")
        }
        Refusal::Unreachable => text(
            "CLUSTERDOWN the shard had no reachable leader within cluster.patience_ms; nothing was done; PICCOLO \
             STATUS shows which nodes are down",
        ),
        Refusal::Busy => text(
            "TRYAGAIN shard queue is full, a node is near its memory limit, or keys stayed locked for too long; nothing was done; retry with backoff, or ask for less at once",
        ),
        Refusal::ScriptBusy => text(
            "BUSY Redis is busy running a script. Wait, or end it with SCRIPT KILL or FUNCTION KILL; PICCOLO STATUS \
             names the shard",
        ),
        Refusal::Uncertain => text(
            "UNCERTAIN the leader was lost while the command was in flight: the command may or may not have taken \
             effect; check before retrying",
        ),
    }
}

/// The reply to a command that was not sent because an earlier one was refused.
pub(crate) const fn behind(refusal: Refusal) -> Reply<'static> {
    match refusal {
        Refusal::Uncertain => BEHIND_UNCERTAIN,
        refusal => reply(refusal),
    }
}

/// Converts `Uncertain` into a refusal that promises no effect. Use it where the client's command cannot have taken effect, whatever became
/// of the refused request.
pub(crate) const fn without_effect(refusal: Refusal) -> Refusal {
    match refusal {
        Refusal::Uncertain => Refusal::NotLeader { leader: None },
        refusal => refusal,
    }
}

/// Whether it is certain that a refused request had no effect.
pub(crate) const fn is_certain(refusal: Refusal) -> bool {
    match refusal {
        Refusal::NotLeader { .. }
        | Refusal::DiskFull
        | Refusal::Busy
        | Refusal::ScriptBusy
        | Refusal::OtherTerm
        | Refusal::Unreachable => true,
        Refusal::Uncertain => false,
    }
}

/// The reply to the writes after a call that [stops its pipeline](engine::transient::stops_pipeline). They must not run, since one might
/// delete the data that the call failed to return.
pub const BEHIND_TOO_LARGE: Reply<'static> = text(
    "TRYAGAIN an earlier command of the pipeline exceeded a limit, so this command was not run; see the error of that command",
);

/// The reply while a script has run for longer than `busy-reply-threshold`.
pub const BUSY: Reply<'static> = reply(Refusal::ScriptBusy);

/// The command cannot be written in one entry of the log.
pub const TOO_LARGE: Reply<'static> =
    text("ERR the command is larger than 513 MiB; nothing was written; send it in parts");

/// The reply to a data command while the node has no shards.
pub fn no_shards(why: &str) -> Reply<'static> {
    Reply::error(format_args!("CLUSTERDOWN {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Refusal; 7] = [
        Refusal::NotLeader { leader: None },
        Refusal::DiskFull,
        Refusal::Busy,
        Refusal::ScriptBusy,
        Refusal::Unreachable,
        Refusal::Uncertain,
        Refusal::OtherTerm,
    ];

    fn word(reply: &Reply<'_>) -> String {
        match reply {
            Reply::Error(text) => text.split(' ').next().unwrap_or_default().to_owned(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn clients_try_again_only_what_had_no_effect() {
        let tried_again = [
            "TRYAGAIN",
            "CLUSTERDOWN",
            "LOADING",
            "READONLY",
            "MASTERDOWN",
        ];
        for refusal in ALL {
            let word = word(&reply(refusal));
            assert!(
                is_certain(refusal) || !tried_again.contains(&&*word),
                "{word}"
            );
        }
    }
}
