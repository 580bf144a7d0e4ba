//! INFO: the node's metrics, by section.
//!
//! A Redis field for which this node has no true value is omitted.

mod cluster;
mod sections;
mod sentinel;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use base::ShardId;
use coordinator::cluster::Topology;
use coordinator::key_counts::KeyCounts;
use coordinator::replication;
use engine::keysizes::KEYSIZES;
use engine::{Categories, Flags, Reply, Spec, Traits};

use super::SessionCommand;
use super::argument::{is, verbatim};
use crate::session::{Deferred, Session};
use crate::shared::{CoreServer, Shared};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "info",
        arity: -1,
        flags: Flags::LOADING.with(Flags::STALE),
        categories: Categories::DANGEROUS,
        group: "server",
        since: "1.0.0",
        summary: "Returns this node's status and metrics.",
        complexity: "O(1)",
        syntax: "[section [section ...]]",
        tips: &[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ],
        traits: Traits::RUNS_WHILE_LOADING.with(Traits::ON_SENTINEL_PORT),
        on_data: |args| matches!(args, [_, name] if is(name, "keysizes")).then_some(&KEYSIZES),
        ..Spec::EMPTY
    },
    run: info,
}];

/// A section of the reply.
struct Section {
    /// The heading, which also selects the section, ignoring case.
    title: &'static str,
    /// Whether `INFO` without arguments includes the section.
    default: bool,
    /// Whether it describes the replicas' data.
    shows_writes: bool,
    /// Appends its fields.
    write: fn(&Shared, &mut Fields),
}

const fn section(title: &'static str, write: fn(&Shared, &mut Fields)) -> Section {
    let default = true;
    Section {
        title,
        default,
        shows_writes: false,
        write,
    }
}

impl Section {
    const fn on_request(mut self) -> Section {
        self.default = false;
        self
    }

    const fn showing_writes(mut self) -> Section {
        self.shows_writes = true;
        self
    }
}

/// The section whose fields come from [`Info::counts`].
const KEYSPACE: &str = "Keyspace";

/// As in Redis, `INFO modules` includes this section.
const SEARCH: &str = "Search";

/// The sections in reply order. Each is part of `all` and `everything`.
const SECTIONS: &[Section] = &[
    section("Server", sections::server),
    section("Clients", sections::clients),
    section("Memory", sections::memory).showing_writes(),
    section("Persistence", sections::persistence).showing_writes(),
    section("Tiering", sections::tiering),
    section("Stats", sections::stats),
    section("Replication", sections::replication),
    section("CPU", sections::cpu),
    section("Modules", sections::modules),
    section("Commandstats", sections::command_stats).on_request(),
    section("Errorstats", sections::error_stats),
    section("Latencystats", sections::latency_stats).on_request(),
    section("Cluster", sections::cluster),
    section(KEYSPACE, |_, _| {}).showing_writes(),
    section("Piccolo", sections::piccolo),
    section(SEARCH, sections::search).on_request(),
];

/// Most sections are shorter.
const SECTION_BYTES: usize = 1 << 10;

/// The text of a section, in lines of `name:value`.
#[derive(Default)]
struct Fields(String);

impl Fields {
    /// Appends a field. Line ends in the value, which may come from another node, become spaces.
    fn put(&mut self, name: &str, value: impl std::fmt::Display) {
        self.0.push_str(name);
        self.0.push(':');
        let start = self.0.len();
        write!(self.0, "{value}").expect("a string takes any text");
        if self.0[start..]
            .bytes()
            .any(|it| matches!(it, b'\r' | b'\n'))
        {
            let value = self.0.split_off(start);
            self.0.push_str(&value.replace(['\r', '\n'], " "));
        }
        self.0.push_str("\r\n");
    }
}

fn info(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let wanted = |section: &&Section| {
        let names = |arg: &&[u8]| {
            is(arg, section.title)
                || section.title == SEARCH && is(arg, "modules")
                || is(arg, "all")
                || is(arg, "everything")
                || section.default && is(arg, "default")
        };
        args[1..].iter().any(names) || section.default && args.len() == 1
    };
    let sections = if session.is_on_sentinel_port() {
        sentinel::SECTIONS
    } else {
        SECTIONS
    };
    session.client.flags.inspects.set(true);
    let mut info = Info {
        sections: sections.iter().filter(wanted).collect(),
        topology: session.topology(),
        ..Info::default()
    };
    let shared = Arc::clone(&session.shared);
    let store = shared.store();
    if info.sections.iter().any(|it| it.title == KEYSPACE)
        && store.shards() > 0
        && !session.is_at_deputy()
    {
        let own = info.topology.as_deref().map(Topology::own_shards);
        info.missing = own.unwrap_or_else(|| store.slot_map().owners());
    }
    // A leader can acknowledge a write before the follower here has applied it.
    info.catches_up = info.sections.iter().any(|it| it.shows_writes)
        && std::mem::take(&mut session.state.has_new_writes)
        && !store.statuses().iter().all(|it| it.led);
    if !info.catches_up {
        info.count_local_keys(&shared);
    }
    if info.missing.is_empty() && !info.catches_up {
        return verbatim(info.text(&shared));
    }
    // Render the sections that need no wait now. In a transaction, the later commands run before the deferred part of `INFO`, and may reset
    // the counters.
    for section in info.sections.iter().filter(|it| !it.shows_writes) {
        let fields = info.fields(section, &shared);
        info.rendered.insert(section.title, fields);
    }
    session.defer_reply(Deferred::Info(Box::new(info)))
}

/// The text of all sections, with the keys of this node's replicas only.
pub(crate) fn full_info(shared: &Shared) -> String {
    let info = Info {
        sections: SECTIONS.iter().collect(),
        counts: shared.store().key_counts(|_| true),
        ..Info::default()
    };
    info.text(shared)
}

/// A call of `INFO`.
#[derive(Default)]
pub(crate) struct Info {
    sections: Vec<&'static Section>,
    topology: Option<Arc<Topology>>,
    counts: KeyCounts,
    /// The shards whose keys are still to be counted.
    missing: BTreeSet<ShardId>,
    /// Whether the reply waits until this node's follower replicas have caught up with their leaders, so that it reflects the client's own
    /// writes.
    catches_up: bool,
    /// The sections that did not have to wait, by title.
    rendered: BTreeMap<&'static str, Fields>,
}

impl Info {
    pub(crate) async fn execute(mut self, server: &CoreServer) -> Reply<'static> {
        let (shared, core) = (&server.shared, &*server.core);
        if self.catches_up {
            Box::pin(replication::catch_up(core)).await;
            self.count_local_keys(shared);
        }
        let remote = shared
            .remote_counts
            .fetch(core, &core.store().calls, &self.missing);
        self.counts.extend(remote.await);
        verbatim(self.text(shared))
    }

    fn count_local_keys(&mut self, shared: &Shared) {
        self.counts = shared.store().key_counts(|it| self.missing.contains(&it));
        self.missing.retain(|it| !self.counts.contains_key(it));
    }

    fn fields(&self, section: &Section, shared: &Shared) -> Fields {
        let mut fields = Fields(String::with_capacity(SECTION_BYTES));
        fields.0.extend(["# ", section.title, "\r\n"]);
        match &self.topology {
            _ if section.title == KEYSPACE => sections::keyspace(self.counts.clone(), &mut fields),
            Some(topology) => cluster::write(section, shared, topology, &mut fields),
            None => (section.write)(shared, &mut fields),
        }
        fields
    }

    fn text(mut self, shared: &Shared) -> String {
        let mut texts = Vec::new();
        for section in &self.sections {
            let rendered = self.rendered.remove(section.title);
            texts.push(rendered.unwrap_or_else(|| self.fields(section, shared)).0);
        }
        texts.join("\r\n")
    }
}
