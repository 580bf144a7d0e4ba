//! The replies of `CLUSTER` that describe a topology.

use std::fmt::Write;
use std::iter::once;

use base::{Slot, Timestamp};
use engine::Reply;

use super::topology::{DEPUTY_SLOT, Span, Topology};
use crate::refusals::text;
use crate::sentinel::Transport;

/// The error that makes clients ask another node.
const DOWN: Reply<'static> = text(
    "CLUSTERDOWN this node is starting, stopping or cut off from the cluster; ask another node for the slot map",
);

impl Topology {
    /// `CLUSTER SLOTS`. If there is only one primary, a client that has not named its library (`is_anonymous`) is shown one replica as a
    /// second primary, the deputy. That is because some such clients replace a dead primary only by asking another
    /// primary. No other reply shows the deputy as a primary.
    pub fn slots(&self, is_anonymous: bool) -> Reply<'static> {
        if !self.is_up() {
            return DOWN;
        }
        let node = |index: usize| {
            let member = &self.members[index];
            let (host, id) = (bulk(&member.host), bulk(&member.id));
            Reply::Array(vec![host, integer(member.port), id, Reply::Map(Vec::new())])
        };
        let may_add_primary = self.cluster_size > self.primaries().count();
        let entry = |bounds: [u16; 2], primary: usize| {
            let replicas = self.replicas_of(self.members[primary].primary);
            let mut nodes = vec![primary];
            nodes.extend(replicas.filter(|it| *it != primary));
            // List a primary without replicas as its own replica: phpredis crashes if such a primary redirects it to a new one.
            if is_anonymous && may_add_primary && nodes.len() == 1 {
                nodes.push(primary);
            }
            let nodes = nodes.into_iter().map(node);
            Reply::Array(bounds.map(integer).into_iter().chain(nodes).collect())
        };
        if let Some(deputy) = self.deputy.filter(|_| is_anonymous) {
            return Reply::Array(vec![
                entry([0, DEPUTY_SLOT - 1], self.own().primary),
                entry([DEPUTY_SLOT; 2], deputy),
            ]);
        }
        let runs = self.spans.chunk_by(|one, next| one.primary == next.primary);
        let range = |run: &[Span]| {
            let bounds = [*run[0].slots.start(), *run[run.len() - 1].slots.end()];
            entry(bounds, run[0].primary)
        };
        Reply::Array(runs.map(range).collect())
    }

    /// `CLUSTER SHARDS`, which has an entry for each primary.
    pub fn shards(&self) -> Reply<'static> {
        if !self.is_up() {
            return DOWN;
        }
        let port = match self.transport {
            Transport::Plain => "port",
            Transport::Tls => "tls-port",
        };
        let node = |index: usize| {
            let member = &self.members[index];
            let role = match member.primary == index {
                true => "master",
                false => "replica",
            };
            Reply::Map(vec![
                (bulk("id"), bulk(&member.id)),
                (bulk(port), integer(member.port)),
                (bulk("ip"), bulk(&member.host)),
                (bulk("endpoint"), bulk(&member.host)),
                (bulk("role"), bulk(role)),
                (bulk("replication-offset"), Reply::Integer(0)),
                (bulk("health"), bulk("online")),
            ])
        };
        let shard = |primary: usize| {
            let ranges = self.scope_of(primary).0.into_iter();
            let bounds = ranges.flat_map(|it| [*it.start(), *it.end()]).map(integer);
            let nodes = self.with_replicas(primary).map(node);
            Reply::Map(vec![
                (bulk("slots"), Reply::Array(bounds.collect())),
                (bulk("nodes"), Reply::Array(nodes.collect())),
            ])
        };
        Reply::Array(self.primaries().map(shard).collect())
    }

    /// `CLUSTER NODES`.
    pub fn nodes(&self, now: Timestamp) -> Reply<'static> {
        if !self.is_up() {
            return DOWN;
        }
        let lines = (0..self.members.len()).map(|index| self.line(index, now) + "\n");
        verbatim(lines.collect())
    }

    /// `CLUSTER REPLICAS`.
    pub fn replicas(&self, id: &[u8], now: Timestamp) -> Reply<'static> {
        match self.members.iter().position(|it| it.id.as_bytes() == id) {
            None => Reply::error(format_args!(
                "ERR Unknown node {}",
                id[..id.len().min(128)].escape_ascii()
            )),
            Some(index) if self.members[index].primary != index => {
                text("ERR The specified node is not a master")
            }
            Some(index) => {
                let lines = self.replicas_of(index).map(|it| bulk(&self.line(it, now)));
                Reply::Array(lines.collect())
            }
        }
    }

    /// `CLUSTER INFO`.
    pub fn info(&self) -> Reply<'static> {
        let (state, slots, size) = match self.is_up() {
            true => ("ok", Slot::COUNT, self.primaries().count()),
            false => ("fail", 0, 0),
        };
        let epoch = self.members.iter().map(|it| it.epoch).max().unwrap_or(0);
        verbatim(format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{slots}\r\ncluster_slots_ok:{slots}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{}\r\ncluster_size:{size}\r\n\
             cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{}\r\n",
            self.members.len(),
            self.members[self.own().primary].epoch,
        ))
    }

    fn with_replicas(&self, primary: usize) -> impl Iterator<Item = usize> {
        once(primary).chain(self.replicas_of(primary))
    }

    /// One line of `CLUSTER NODES`. The bus port is 0: nodes do not speak the protocol of Redis's cluster bus.
    fn line(&self, index: usize, now: Timestamp) -> String {
        let member = &self.members[index];
        let primary = &self.members[member.primary];
        let myself = if index == self.own { "myself," } else { "" };
        let (role, primary_id) = match member.primary == index {
            true => ("master", "-"),
            false => ("slave", primary.id.as_str()),
        };
        let mut line = format!(
            "{} {}:{}@0 {myself}{role} {primary_id} 0 {} {} connected",
            member.id,
            member.host,
            member.port,
            now.millis(),
            primary.epoch
        );
        for range in self.scope_of(index).0 {
            match range.into_inner() {
                (first, last) if first == last => write!(line, " {first}"),
                (first, last) => write!(line, " {first}-{last}"),
            }
            .expect("a string takes all");
        }
        line
    }
}

fn bulk(text: &str) -> Reply<'static> {
    Reply::Bulk(text.as_bytes().to_vec().into())
}

fn integer(number: u16) -> Reply<'static> {
    Reply::Integer(number.into())
}

fn verbatim(text: String) -> Reply<'static> {
    Reply::Verbatim {
        format: *b"txt",
        text,
    }
}
