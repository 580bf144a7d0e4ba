//! The part of Redis's replication protocol that `redis-cli --rdb` and `piccolo export` use: REPLCONF, SYNC.

use engine::{Flags, Reply, Role, Spec, Traits};

use super::argument::{SYNTAX, is, refusal, shown};
use super::{ADMINISTRATION, SessionCommand};
use crate::access::may_run;
use crate::session::export::Export;
use crate::session::{Deferred, Session};

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "sync",
            arity: 1,
            flags: ADMINISTRATION.flags.with(Flags::NO_MULTI),
            since: "1.0.0",
            summary: "Sends a snapshot of the cluster as an RDB file, after `REPLCONF capa eof rdb-only 1`.",
            complexity: "O(N), N being the size of the data",
            role: Role::Export,
            ..ADMINISTRATION
        },
        run: sync,
    },
    SessionCommand {
        spec: Spec {
            name: "psync",
            arity: -3,
            flags: ADMINISTRATION.flags.with(Flags::NO_MULTI),
            since: "2.8.0",
            summary: "Not supported: Redis cannot replicate from a node.",
            syntax: "replicationid offset",
            ..ADMINISTRATION
        },
        run: |_, _| NO_REPLICAS,
    },
    SessionCommand {
        spec: Spec {
            name: "replconf",
            arity: -1,
            since: "3.0.0",
            summary: "Sets the options of SYNC: `capa`, `rdb-only` and `rdb-filter-only`.",
            traits: Traits::REPORTS,
            ..ADMINISTRATION
        },
        run: replconf,
    },
];

const NO_REPLICAS: Reply<'static> = refusal(
    "ERR Redis replication is not supported: nodes replicate through Raft. For an RDB file use `piccolo export`, \
     or `redis-cli --rdb` 6.2 or later as a user that may run REPLCONF and SYNC",
);

/// The options that a connection has set with `REPLCONF`.
#[derive(Clone, Copy, Default)]
pub(crate) struct SyncOptions {
    /// The client accepts a file of unknown length that ends with a marker.
    eof: bool,
    /// The client expects no stream of writes after the file.
    rdb_only: bool,
    functions_only: bool,
}

fn replconf(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let (pairs, []) = args[1..].as_chunks::<2>() else {
        return SYNTAX;
    };
    let mut options = session.sync_options;
    for &[name, value] in pairs {
        match (name.to_ascii_lowercase().as_slice(), value) {
            (b"capa", _) => options.eof |= is(value, "eof"),
            (b"rdb-only", b"0" | b"1") => options.rdb_only = value == b"1",
            (b"rdb-only", _) => {
                return refusal("ERR value is out of range, must be between 0 and 1");
            }
            (b"rdb-filter-only", _) if is(value, "functions") => options.functions_only = true,
            (b"rdb-filter-only", _) => {
                return Reply::error(format_args!(
                    "ERR Unsupported rdb-filter-only option: {}",
                    shown(value)
                ));
            }
            (b"listening-port" | b"ip-address" | b"ack" | b"getack", _) => return NO_REPLICAS,
            _ => {
                return Reply::error(format_args!(
                    "ERR Unrecognized REPLCONF option: {}",
                    shown(name)
                ));
            }
        }
    }
    session.sync_options = options;
    Reply::Ok
}

fn sync(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    let options = session.sync_options;
    if !(options.eof && options.rdb_only) {
        return NO_REPLICAS;
    }
    // As in Redis, the permission to run `SYNC` covers all keys. Users, with their password hashes, and settings are exported only if the
    // client may also run `ACL LIST` and `CONFIG GET`.
    let may_run = |args: &[&[u8]]| may_run(session.state.access.user(), &super::CATALOG, args);
    let export = Export {
        functions_only: options.functions_only,
        users: may_run(&[b"acl", b"list"]),
        settings: may_run(&[b"config", b"get", b"*"]),
    };
    session.defer_reply(Deferred::Export(export))
}
