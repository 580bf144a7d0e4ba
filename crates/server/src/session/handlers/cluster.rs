//! CLUSTER and ASKING. They work on `redis.cluster_port`; on the other ports a node is a standalone Redis.

use base::Slot;
use coordinator::cluster::{FanOut, Topology};
use engine::{Flags, Reply, Spec};

use super::argument::{NOT_AN_INTEGER, bulk, parse_integer, refusal, word};
use super::{CONTAINER, Run, SessionCommand, help_of, run_subcommand, specs};
use crate::session::{Deferred, Session};

const DISABLED: Reply<'static> = refusal("ERR This instance has cluster support disabled");

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: Flags::STALE.with(Flags::LOADING),
    group: "cluster",
    since: "3.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

pub(super) const COMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "asking",
            arity: 1,
            flags: Flags::FAST,
            summary: "Has no effect on the cluster port: nodes never answer ASK.",
            ..SUBCOMMAND
        },
        run: |session, _| answer(session, Reply::Ok),
    },
    command(
        "clusterscan",
        -2,
        "cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]",
        "Not supported: use SCAN.",
        |session, _| {
            answer(
                session,
                refusal("ERR CLUSTERSCAN is not supported: send SCAN to each primary"),
            )
        },
    ),
    command(
        "trimslots",
        -5,
        "RANGES numranges startslot endslot [startslot endslot ...]",
        "Not supported: a shard drops the keys of the slots that it gives away.",
        |session, _| {
            answer(
                session,
                refusal("ERR TRIMSLOTS is not supported, and never needed"),
            )
        },
    ),
    SessionCommand {
        spec: Spec {
            name: "cluster",
            group: "cluster",
            since: "3.0.0",
            summary: "Describes slots and nodes to cluster clients, on redis.cluster_port only.",
            subcommands: &specs::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS),
            ..CONTAINER
        },
        run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
    },
];

const fn command(
    name: &'static str,
    arity: i16,
    syntax: &'static str,
    summary: &'static str,
    run: Run,
) -> SessionCommand {
    SessionCommand {
        spec: Spec {
            name,
            arity,
            syntax,
            summary,
            ..SUBCOMMAND
        },
        run,
    }
}

/// A management subcommand of Redis or Valkey. It has a spec so that their ACL rules are valid here.
const fn unsupported(name: &'static str) -> SessionCommand {
    const REFUSAL: Reply<'static> = refusal(
        "ERR this CLUSTER subcommand is not supported: manage nodes and shards with PICCOLO",
    );
    let mut it = command(name, -2, "", "Not supported: use PICCOLO.", |session, _| {
        answer(session, REFUSAL)
    });
    it.spec.flags = it.spec.flags.with(Flags::ADMIN);
    it
}

const SUBCOMMANDS: &[SessionCommand] = &[
    unsupported("cluster|addslots"),
    unsupported("cluster|addslotsrange"),
    unsupported("cluster|bumpepoch"),
    unsupported("cluster|cancelslotmigrations"),
    unsupported("cluster|count-failure-reports"),
    command(
        "cluster|countkeysinslot",
        3,
        "slot",
        "Counts the keys of a slot that this node answers for.",
        keys_in_slot,
    ),
    unsupported("cluster|delslots"),
    unsupported("cluster|delslotsrange"),
    unsupported("cluster|failover"),
    unsupported("cluster|flushslot"),
    unsupported("cluster|flushslots"),
    unsupported("cluster|forget"),
    command(
        "cluster|getkeysinslot",
        4,
        "slot count",
        "Lists keys of a slot that this node answers for.",
        keys_in_slot,
    ),
    unsupported("cluster|getslotmigrations"),
    help_of("cluster|help", "cluster"),
    command(
        "cluster|info",
        2,
        "",
        "Returns the state of the cluster.",
        |session, _| describe(session, Topology::info),
    ),
    command(
        "cluster|keyslot",
        3,
        "key",
        "Returns the slot of a key.",
        |session, args| answer(session, Slot::of_key(args[2]).index().into()),
    ),
    command(
        "cluster|links",
        2,
        "",
        "Returns an empty list: nodes do not use Redis's cluster bus.",
        |session, _| answer(session, Reply::Array(Vec::new())),
    ),
    unsupported("cluster|meet"),
    unsupported("cluster|migrateslots"),
    unsupported("cluster|migration"),
    command(
        "cluster|myid",
        2,
        "",
        "Returns this node's id, which is its run_id.",
        |session, _| describe(session, |it| bulk(&*it.own().id)),
    ),
    command(
        "cluster|myshardid",
        2,
        "",
        "Returns the id of this node's primary, or its own.",
        |session, _| {
            describe(session, |it| {
                bulk(&*it.own_primary().unwrap_or(it.own()).id)
            })
        },
    ),
    command(
        "cluster|nodes",
        2,
        "",
        "Lists the nodes with their roles and slots.",
        |session, _| {
            let now = session.shared.now();
            describe(session, |it| it.nodes(now))
        },
    ),
    command(
        "cluster|replicas",
        3,
        "node-id",
        "Lists the replicas of a primary.",
        |session, args| replicas(session, args[2]),
    ),
    unsupported("cluster|replicate"),
    unsupported("cluster|reset"),
    unsupported("cluster|saveconfig"),
    unsupported("cluster|set-config-epoch"),
    unsupported("cluster|setslot"),
    command(
        "cluster|shards",
        2,
        "",
        "Lists each primary with its slots and replicas.",
        |session, _| describe(session, Topology::shards),
    ),
    command(
        "cluster|slaves",
        3,
        "node-id",
        "The old name of CLUSTER REPLICAS.",
        |session, args| replicas(session, args[2]),
    ),
    unsupported("cluster|slot-stats"),
    command(
        "cluster|slots",
        2,
        "",
        "Lists each range of slots with its primary and replicas.",
        |session, _| {
            let is_anonymous = session.client.info().is_anonymous();
            describe(session, |it| it.slots(is_anonymous))
        },
    ),
    unsupported("cluster|syncslots"),
];

fn answer(session: &Session, reply: Reply<'static>) -> Reply<'static> {
    match session.is_on_cluster_port() {
        true => reply,
        false => DISABLED,
    }
}

fn describe(
    session: &mut Session,
    reply: impl FnOnce(&Topology) -> Reply<'static>,
) -> Reply<'static> {
    session.topology().map_or(DISABLED, |it| reply(&it))
}

fn replicas(session: &mut Session, id: &[u8]) -> Reply<'static> {
    let now = session.shared.now();
    describe(session, |it| it.replicas(id, now))
}

fn keys_in_slot(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let Some(topology) = session.topology() else {
        return DISABLED;
    };
    let numbers: Option<Vec<i64>> = args[2..].iter().map(|arg| parse_integer(arg)).collect();
    let Some(numbers) = numbers else {
        return NOT_AN_INTEGER;
    };
    let slot = u16::try_from(numbers[0]).ok();
    let slot = slot.filter(|slot| usize::from(*slot) < Slot::COUNT);
    let limit = numbers.get(1).map(|limit| usize::try_from(*limit));
    let (Some(slot), Ok(limit)) = (slot.map(Slot::new), limit.transpose()) else {
        return refusal(match limit {
            None => "ERR Invalid slot",
            Some(_) => "ERR Invalid slot or number of keys",
        });
    };
    // Tools treat a key that two primaries report as a sign of a broken cluster.
    if topology.is_up() && !topology.answers_for(slot) {
        return limit.map_or(Reply::Integer(0), |_| Reply::Array(Vec::new()));
    }
    session.defer_reply(Deferred::FanOut(Box::new(FanOut::keys_in_slot(
        slot, limit,
    ))));
    // The deferred command's reply replaces this one, except in a transaction, which does not await it.
    refusal("ERR Command not allowed inside a transaction")
}

/// `ROLE` on the cluster port.
pub(super) fn role(topology: &Topology) -> Reply<'static> {
    if let Some(primary) = topology.own_primary() {
        return replica_role(&primary.host, primary.port);
    }
    let replicas = topology
        .own_replicas()
        .map(|it| Reply::Array(vec![bulk(&*it.host), bulk(it.port.to_string()), word("0")]));
    Reply::Array(vec![
        word("master"),
        Reply::Integer(0),
        Reply::Array(replicas.collect()),
    ])
}

/// The reply to `ROLE` of a replica of that primary.
pub(super) fn replica_role(host: &str, port: u16) -> Reply<'static> {
    Reply::Array(vec![
        word("slave"),
        bulk(host),
        Reply::Integer(port.into()),
        word("connected"),
        Reply::Integer(0),
    ])
}
