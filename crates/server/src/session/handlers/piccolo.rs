//! PICCOLO: cluster administration. Most subcommands are parsed here and executed through [`Links::admin`](crate::Links::admin).

use base::{FAMILIES_MAX, Prefix, ShardId};
use engine::{Categories, Flags, Reply, Spec, Traits};
use runtime::{AdminCommand, RuleChange, Workload};

use super::argument::{SYNTAX, is, refusal};
use super::{ADMINISTRATION, CONTAINER, SessionCommand, help_of, run_subcommand, specs_with};
use crate::access::may_run;
use crate::session::{Deferred, Session};

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    categories: Categories::DANGEROUS,
    since: "7.2.0",
    complexity: "O(N), N being the number of nodes and shards",
    ..ADMINISTRATION
};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "piccolo",
        since: "7.2.0",
        summary: "Inspects and manages the cluster.",
        subcommands: &specs_with::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS, Traits::OF_CLUSTER),
        on_data,
        ..CONTAINER
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
}];

/// The subcommand, if it is one that the shards run.
fn on_data(args: &[&[u8]]) -> Option<&'static engine::Command> {
    match args.get(1)? {
        name if is(name, "import") => Some(&engine::import::IMPORT),
        name if is(name, "imported") => Some(&engine::import::IMPORTED),
        _ => None,
    }
}

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "piccolo|events",
            arity: -2,
            summary: "Returns the cluster's recent events as JSON, oldest first.",
            complexity: "O(N), N being the number of events",
            syntax: "[count]",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: events,
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|family",
            arity: -3,
            summary: "Lists or changes the rules that keep key families on one shard, as JSON.",
            syntax: "LIST | ADD prefix [prefix ...] | SPREAD prefix [prefix ...] | REMOVE prefix [prefix ...] | DRYRUN action prefix [prefix ...]",
            is_audited: Some(|args| args.len() > 3),
            ..SUBCOMMAND
        },
        run: |session, args| match family(&args[2..]) {
            Ok(request) => session.defer_reply(Deferred::Admin(request)),
            Err(refusal) => refusal,
        },
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|file",
            arity: -2,
            flags: SUBCOMMAND.flags.with(Flags::NO_MULTI),
            summary: "Lists or reads the node's log and snapshot files; used by `piccolo import --rescue`.",
            complexity: "O(N), N being the length",
            syntax: "[name offset length]",
            is_audited: Some(|args| args.len() == 2),
            ..SUBCOMMAND
        },
        run: file,
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|health",
            flags: Flags::NOSCRIPT
                .with(Flags::STALE)
                .with(Flags::FAST)
                .with(Flags::NO_AUTH),
            categories: Categories::CONNECTION,
            summary: "Returns OK if this node has caught up and can serve.",
            complexity: "O(1)",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: |session, _| match session.shared.readiness() {
            Ok(()) => Reply::Ok,
            Err(reason) => Reply::error(format_args!("NOTREADY {reason}")),
        },
    },
    help_of("piccolo|help", "server"),
    SessionCommand {
        spec: Spec {
            name: "piccolo|import",
            arity: -5,
            flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::WRITE),
            summary: "Applies a batch of another server's writes; used by `piccolo import`.",
            complexity: "Depends on the commands in the batch",
            syntax: "name operation token [argument [argument ...]]",
            // Audit only the `CLAIM` operation, which starts an import. The `APPLY` batches that follow it contain user data.
            is_audited: Some(|args| args.get(3).is_some_and(|arg| is(arg, "claim"))),
            ..SUBCOMMAND
        },
        run: |_, _| unreachable!("the shards run it"),
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|imported",
            arity: 3,
            flags: Flags::ADMIN.with(Flags::NOSCRIPT),
            summary: "Returns each shard's position in an import; used by `piccolo import`.",
            syntax: "name",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: |_, _| unreachable!("the shards run it"),
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|node",
            arity: 4,
            summary: "Removes, drains or undrains a node.",
            syntax: "REMOVE node | DRAIN node | UNDRAIN node",
            ..SUBCOMMAND
        },
        run: node,
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|recover",
            arity: -2,
            summary: "Returns the plan to restore lost quorums as JSON, or carries it out without the nodes with these ids.",
            syntax: "[CONFIRM [id [id ...]]] [ABANDON shard [shard ...]]",
            is_audited: Some(|args| args.len() > 2),
            ..SUBCOMMAND
        },
        run: recover,
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|replicas",
            arity: 3,
            summary: "Changes the replication factor, and returns the progress as JSON.",
            syntax: "count",
            ..SUBCOMMAND
        },
        run: replicas,
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|shard",
            arity: -4,
            summary: "Moves a shard's replica, transfers its leadership, or changes the number of shards.",
            syntax: "MOVE shard from-node to-node | LEAD shard node | RESIZE shards [DRYRUN]",
            ..SUBCOMMAND
        },
        run: shard,
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|status",
            summary: "Returns the status of nodes and shards as JSON.",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: status,
    },
    SessionCommand {
        spec: Spec {
            name: "piccolo|verify",
            arity: -2,
            summary: "Starts a consistency check of all shards, or returns its progress, as JSON.",
            syntax: "[index [index ...]]",
            traits: Traits::REPORTS,
            ..SUBCOMMAND
        },
        run: verify,
    },
];

fn events(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let count = match args[2..] {
        [] => Some(usize::MAX),
        [count] => parse(count),
        _ => return SYNTAX,
    };
    match count {
        Some(count) => session.defer_reply(Deferred::Admin(AdminCommand::Events(count))),
        None => refusal("ERR invalid count: expected a non-negative integer"),
    }
}

fn node(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let request = match args[2] {
        word if is(word, "remove") => AdminCommand::NodeRemove,
        word if is(word, "drain") => AdminCommand::NodeDrain,
        word if is(word, "undrain") => AdminCommand::NodeUndrain,
        _ => return SYNTAX,
    };
    match name(args[3]) {
        Ok(name) => session.defer_reply(Deferred::Admin(request(name))),
        Err(refusal) => refusal,
    }
}

fn shard(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let request = || match args[2..] {
        [word, shard, from, to] if is(word, "move") => Ok(AdminCommand::ShardMove {
            shard: ShardId(number(shard)?),
            from: name(from)?,
            to: name(to)?,
        }),
        [word, shard, node] if is(word, "lead") => Ok(AdminCommand::ShardLead {
            shard: ShardId(number(shard)?),
            node: name(node)?,
        }),
        [word, shards] if is(word, "resize") => resize(shards, false),
        [word, shards, option] if is(word, "resize") && is(option, "dryrun") => {
            resize(shards, true)
        }
        _ => Err(SYNTAX),
    };
    match request() {
        Ok(request) => session.defer_reply(Deferred::Admin(request)),
        Err(refusal) => refusal,
    }
}

fn status(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    let deferred = match session.state.access.user() {
        user if user.reads_prefix(b"") => Deferred::Admin(AdminCommand::Status),
        user => Deferred::StatusFor(Box::new(user.clone())),
    };
    session.defer_reply(deferred)
}

fn recover(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let end = args
        .iter()
        .position(|it| is(it, "abandon"))
        .unwrap_or(args.len());
    let lost = match &args[2..end] {
        [] => None,
        [word, ids @ ..] if is(word, "confirm") => match ids.iter().map(|it| parse(it)).collect() {
            None => return refusal("ERR invalid node: expected an id of 16 hexadecimal digits"),
            ids => ids,
        },
        _ => return SYNTAX,
    };
    let shards: Option<Vec<u32>> = args.iter().skip(end + 1).map(|it| parse(it)).collect();
    let command = match shards {
        _ if end == args.len() => AdminCommand::Recover(lost),
        Some(shards) if !shards.is_empty() => AdminCommand::RecoverWithout(lost, shards),
        _ => return SYNTAX,
    };
    session.defer_reply(Deferred::Admin(command))
}

fn file(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    // The files hold all keys, password hashes and settings.
    let needed: [&[&[u8]]; 3] = [&[b"sync"], &[b"acl", b"list"], &[b"config", b"get", b"*"]];
    if !(needed.iter()).all(|it| may_run(session.state.access.user(), &super::CATALOG, it)) {
        return refusal("NOPERM reading the files also needs SYNC, ACL LIST and CONFIG GET");
    }
    match args[2..] {
        [] => session.defer_reply(Deferred::File(None)),
        [name, offset, length] => match (parse(name), parse(offset), parse(length)) {
            (Some(name), Some(offset), Some(length)) => {
                session.defer_reply(Deferred::File(Some((name, offset, length))))
            }
            _ => refusal("ERR expected a file name, and two non-negative integers"),
        },
        _ => SYNTAX,
    }
}

fn parse<T: std::str::FromStr>(arg: &[u8]) -> Option<T> {
    std::str::from_utf8(arg).ok()?.parse().ok()
}

fn replicas(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    match number(args[2]) {
        Ok(count) => session.defer_reply(Deferred::Admin(AdminCommand::Replicas(count))),
        Err(_) => refusal("ERR invalid replication factor: expected an odd number from 1 to 7"),
    }
}

fn resize(shards: &[u8], dry_run: bool) -> Result<AdminCommand, Reply<'static>> {
    let invalid = refusal("ERR invalid number of shards: expected a positive integer");
    Ok(AdminCommand::Resize {
        shards: number(shards).map_err(|_| invalid)?,
        dry_run,
        slot_bytes: Vec::new(),
        workload: Workload::default(),
    })
}

fn family(args: &[&[u8]]) -> Result<AdminCommand, Reply<'static>> {
    let dry_run = is(args[0], "dryrun");
    let change = match &args[usize::from(dry_run)..] {
        [word] if is(word, "list") && !dry_run => None,
        [word, prefixes @ ..] if !prefixes.is_empty() => {
            let change = match word {
                word if is(word, "add") => RuleChange::Together,
                word if is(word, "spread") => RuleChange::Spread,
                word if is(word, "remove") => RuleChange::Remove,
                _ => return Err(SYNTAX),
            };
            // `SHARD RESIZE` takes DRYRUN last, so a trailing one here is probably a mistake.
            if !dry_run && matches!(prefixes, [_, .., last] if is(last, "dryrun")) {
                return Err(refusal(
                    "ERR DRYRUN goes before ADD, SPREAD or REMOVE; nothing was changed",
                ));
            }
            if prefixes.len() > FAMILIES_MAX {
                return Err(refusal("ERR too many prefixes: the limit is 256"));
            }
            Some(change(
                prefixes
                    .iter()
                    .map(|it| prefix(it))
                    .collect::<Result<_, _>>()?,
            ))
        }
        _ => return Err(SYNTAX),
    };
    Ok(AdminCommand::Families {
        change,
        dry_run,
        slot_bytes: Vec::new(),
        workload: Workload::default(),
    })
}

fn prefix(arg: &[u8]) -> Result<Prefix, Reply<'static>> {
    if arg.contains(&b'{') {
        return Err(refusal(
            "ERR invalid prefix: the family of a key with a {tag} follows from the tag; give the start of the tag, without braces",
        ));
    }
    if arg.ends_with(b"*") {
        return Err(refusal(
            "ERR invalid prefix: it is not a pattern; leave out the *",
        ));
    }
    let is_text =
        str::from_utf8(arg).is_ok_and(|it| !it.is_empty() && !it.contains(char::is_control));
    (Prefix::new(arg).filter(|_| is_text)).ok_or(refusal(
        "ERR invalid prefix: expected 1 to 64 bytes of UTF-8 text",
    ))
}

fn verify(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    match args[2..].iter().map(|it| parse(it)).collect() {
        Some(after) => session.defer_reply(Deferred::Admin(AdminCommand::Verify(after))),
        None => refusal("ERR a log index must be a non-negative integer"),
    }
}

/// Parses the name or id of a node.
fn name(arg: &[u8]) -> Result<String, Reply<'static>> {
    const BYTES_MAX: usize = 1024;
    std::str::from_utf8(arg)
        .ok()
        .filter(|name| !name.is_empty() && name.len() <= BYTES_MAX)
        .map(str::to_owned)
        .ok_or(refusal("ERR invalid node: expected a name or an id"))
}

/// Parses a shard number.
fn number(arg: &[u8]) -> Result<u32, Reply<'static>> {
    std::str::from_utf8(arg)
        .ok()
        .and_then(|number| number.parse().ok())
        .ok_or(refusal(
            "ERR invalid shard: expected a non-negative integer",
        ))
}
