//! INFO on the Sentinel port. It needs no password, so it reveals no more than discovery does.

use coordinator::sentinel::Transport;

use super::super::REDIS_VERSION;
use super::{Fields, Section, section};
use crate::shared::Shared;

pub(super) const SECTIONS: &[Section] = &[section("Server", server), section("Sentinel", sentinel)];

fn server(shared: &Shared, fields: &mut Fields) {
    fields.put("redis_version", REDIS_VERSION);
    fields.put("redis_mode", "sentinel");
    fields.put("run_id", &shared.facts.run_id);
}

fn sentinel(shared: &Shared, fields: &mut Fields) {
    let (facts, nodes) = (&shared.facts.sentinel, shared.cluster().members.max(1));
    let transport = match facts.endpoints.sentinel {
        [Some(_), _] => Transport::Plain,
        [None, _] => Transport::Tls,
    };
    let discovery = shared.sentinel.observe();
    let (master, status) = discovery
        .master(transport)
        .map_or((discovery.own(), "odown"), |master| (master, "ok"));
    let (name, host, port) = (
        &facts.name,
        &master.endpoints.host,
        master.port(transport).unwrap_or_default(),
    );
    fields.put("sentinel_masters", 1);
    fields.put(
        "master0",
        format_args!(
            "name={name},status={status},address={host}:{port},slaves={},sentinels={nodes}",
            nodes - 1
        ),
    );
}
