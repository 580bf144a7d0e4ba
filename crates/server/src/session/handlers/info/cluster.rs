//! The fields of INFO that differ on the cluster port.

use coordinator::cluster::Topology;

use super::{Fields, Section};
use crate::shared::Shared;

/// Appends the fields of a section.
pub(super) fn write(section: &Section, shared: &Shared, topology: &Topology, fields: &mut Fields) {
    let mut ordinary = Fields::default();
    (section.write)(shared, &mut ordinary);
    for (field, value) in ordinary.0.lines().filter_map(|line| line.split_once(':')) {
        match (field, topology.own_primary()) {
            ("redis_mode", _) => fields.put(field, "cluster"),
            ("cluster_enabled", _) => fields.put(field, 1),
            ("tcp_port", _) => fields.put(field, topology.own().port),
            ("role", Some(primary)) => {
                fields.put(field, "slave");
                fields.put("master_host", &primary.host);
                fields.put("master_port", primary.port);
                fields.put("master_link_status", "up");
            }
            ("connected_slaves", _) => {
                fields.put(field, topology.connected_replicas().count());
                for (number, replica) in topology.connected_replicas().enumerate() {
                    let (host, port) = (&replica.host, replica.port);
                    let value = format_args!("ip={host},port={port},state=online,offset=0,lag=0");
                    fields.put(&format!("slave{number}"), value);
                }
            }
            _ => fields.put(field, value),
        }
    }
}
