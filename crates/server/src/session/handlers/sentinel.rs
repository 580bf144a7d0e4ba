//! SENTINEL's discovery subcommands, and ROLE. Fields that have no meaning here are left out.

use std::net::IpAddr;

use coordinator::sentinel::{Announcement, Health, Transport};
use engine::{Categories, Flags, Reply, Spec, Traits};

use super::argument::{bulk, refusal, word};
use super::{Run, SessionCommand, help_of, run_subcommand, specs_with};
use crate::session::{Deferred, Session};
use crate::shared::{CoreServer, Shared};

const UNKNOWN_NAME: Reply<'static> = refusal("ERR No such master with that name");

const CONTAINER: Spec = Spec {
    name: "sentinel",
    arity: -2,
    categories: Categories::ADMIN.with(Categories::DANGEROUS),
    group: "sentinel",
    since: "2.8.4",
    summary: "Lets clients in Sentinel mode find a node that can serve.",
    complexity: "O(N), N being the number of nodes and shards",
    ..Spec::EMPTY
};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        subcommands: &specs_with::<{ SUBCOMMANDS.len() }>(
            SUBCOMMANDS,
            Traits::RUNS_WHILE_LOADING
                .with(Traits::REPORTS)
                .with(Traits::ON_SENTINEL_PORT),
        ),
        ..CONTAINER
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
}];

const fn subcommand(
    name: &'static str,
    syntax: &'static str,
    summary: &'static str,
    run: Run,
) -> SessionCommand {
    let flags = Flags::NOSCRIPT
        .with(Flags::LOADING)
        .with(Flags::STALE)
        .with(Flags::NO_MULTI);
    let arity = if syntax.is_empty() { 2 } else { 3 };
    SessionCommand {
        spec: Spec {
            name,
            arity,
            flags,
            syntax,
            summary,
            ..CONTAINER
        },
        run,
    }
}

const SUBCOMMANDS: &[SessionCommand] = &[
    subcommand(
        "sentinel|ckquorum",
        "master-name",
        "Checks that this node reaches a quorum of every shard.",
        |session, args| match is_known(session, args) {
            true => session.shared.sentinel.observe().check_quorum(),
            false => UNKNOWN_NAME,
        },
    ),
    subcommand(
        "sentinel|get-master-addr-by-name",
        "master-name",
        "Returns the address of a node that can serve, preferably the leader.",
        |session, args| look_up(session, args, Form::Address),
    ),
    help_of("sentinel|help", "sentinel"),
    subcommand(
        "sentinel|master",
        "master-name",
        "Describes the node that is named as master.",
        |session, args| look_up(session, args, Form::State),
    ),
    subcommand(
        "sentinel|masters",
        "",
        "Returns a list with the one master.",
        |session, args| look_up(session, args, Form::List),
    ),
    subcommand(
        "sentinel|myid",
        "",
        "Returns this node's run id.",
        |session, _| bulk(&*session.shared.facts.run_id),
    ),
    subcommand(
        "sentinel|replicas",
        "master-name",
        "Lists the reachable nodes other than the master.",
        |session, args| look_up(session, args, Form::Replicas),
    ),
    subcommand(
        "sentinel|sentinels",
        "master-name",
        "Lists the reachable nodes other than this one.",
        sentinels,
    ),
    subcommand(
        "sentinel|slaves",
        "master-name",
        "An alias of SENTINEL REPLICAS.",
        |session, args| look_up(session, args, Form::Replicas),
    ),
];

fn is_known(session: &Session, args: &[&[u8]]) -> bool {
    args[2] == session.shared.facts.sentinel.name.as_bytes()
}

/// The shape of a lookup's reply.
enum Form {
    Address,
    State,
    List,
    Replicas,
}

/// A request for addresses to connect to.
pub(crate) struct SentinelLookup {
    form: Form,
    host: IpAddr,
    transport: Transport,
}

fn look_up(session: &mut Session, args: &[&[u8]], form: Form) -> Reply<'static> {
    match form {
        Form::List => {}
        _ if is_known(session, args) => {}
        Form::Address => return Reply::NullArray,
        _ => return UNKNOWN_NAME,
    }
    let client = session.client();
    client.flags.looks_up.set(true);
    session.defer_reply(Deferred::Sentinel(SentinelLookup {
        form,
        host: client.address.ip(),
        transport: client.transport(),
    }))
}

impl SentinelLookup {
    /// Executes the lookup. The reply is never an error: redis-py and redis-rb would raise it instead of asking the next node.
    pub(crate) async fn execute(self, server: &CoreServer) -> Reply<'static> {
        let shared = &server.shared;
        let master = shared.sentinel.refer(self.host, self.transport);
        match self.form {
            Form::Replicas => {
                shared.sentinel.refer_to_all(self.host).await;
                list_replicas(shared, self.transport)
            }
            Form::Address => master.await.map_or(Reply::NullArray, |master| {
                let port = master.port(self.transport).unwrap_or_default();
                Reply::Array(vec![bulk(master.endpoints.host), bulk(port.to_string())])
            }),
            Form::State => self.state(shared, master.await),
            Form::List => Reply::Array(vec![self.state(shared, master.await)]),
        }
    }

    fn state(&self, shared: &Shared, master: Option<Announcement>) -> Reply<'static> {
        let flags = if master.is_some() {
            "master"
        } else {
            "s_down,o_down,master,disconnected"
        };
        let node = master.unwrap_or_else(|| shared.sentinel.discovery().own().clone());
        let cluster = shared.cluster();
        let others = cluster.members.saturating_sub(1).to_string();
        let more = [
            ("role-reported", "master"),
            (
                "down-after-milliseconds",
                &shared.store().config().election.as_millis().to_string(),
            ),
            ("num-slaves", &others),
            ("num-other-sentinels", &others),
            ("quorum", &(cluster.voters / 2 + 1).to_string()),
        ];
        describe(
            &shared.facts.sentinel.name,
            &node,
            node.port(self.transport).unwrap_or_default(),
            flags,
            &more,
        )
    }
}

fn describe(
    name: &str,
    node: &Announcement,
    port: u16,
    flags: &str,
    more: &[(&'static str, &str)],
) -> Reply<'static> {
    let common = [
        ("name", name),
        ("ip", &node.endpoints.host),
        ("port", &port.to_string()),
        ("runid", &node.run_id),
        ("flags", flags),
    ];
    Reply::Map(
        common
            .iter()
            .chain(more)
            .map(|&(field, value)| (word(field), bulk(value)))
            .collect(),
    )
}

fn list_replicas(shared: &Shared, transport: Transport) -> Reply<'static> {
    let discovery = shared.sentinel.observe();
    let master = discovery.master(transport).unwrap_or(discovery.own());
    let others = discovery.nodes().filter(|it| it.node != master.node);
    let described = others.filter_map(|it| {
        let port = it.port(transport)?;
        let (flags, link) = if it.health == Health::Down {
            ("s_down,slave", "err")
        } else {
            ("slave", "ok")
        };
        let more = [
            ("master-link-status", link),
            ("master-host", &master.endpoints.host),
            ("master-port", &master.port(transport)?.to_string()),
        ];
        Some(describe(
            &format!("{}:{port}", it.endpoints.host),
            it,
            port,
            flags,
            &more,
        ))
    });
    Reply::Array(described.collect())
}

/// `SENTINEL SENTINELS`. Lists the other nodes' Sentinel ports if the client is on a Sentinel port, and otherwise their client ports,
/// because the client will connect to them with the same password and TLS settings.
fn sentinels(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    if !is_known(session, args) {
        return UNKNOWN_NAME;
    }
    let (discovery, transport) = (
        session.shared.sentinel.observe(),
        session.client().transport(),
    );
    let others = discovery
        .nodes()
        .filter(|it| it.node != discovery.own().node);
    let described = others.filter_map(|it| {
        let ports = if session.is_on_sentinel_port() {
            it.endpoints.sentinel
        } else {
            it.endpoints.client
        };
        Some(describe(
            &it.run_id,
            it,
            ports[transport as usize]?,
            "sentinel",
            &[],
        ))
    });
    Reply::Array(described.collect())
}

pub(super) fn role(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    if session.is_on_sentinel_port() {
        return Reply::Array(vec![
            word("sentinel"),
            Reply::Array(vec![bulk(&*session.shared.facts.sentinel.name)]),
        ]);
    }
    if let Some(topology) = session.topology() {
        return super::cluster::role(&topology);
    }
    session.note_role_check();
    let (host, transport) = (session.client().address.ip(), session.client().transport());
    if let Some(master) = session.shared.sentinel.listed_under(host, transport) {
        let port = master.port(transport).unwrap_or_default();
        return super::cluster::replica_role(&master.endpoints.host, port);
    }
    Reply::Array(vec![
        word("master"),
        Reply::Integer(0),
        Reply::Array(Vec::new()),
    ])
}
