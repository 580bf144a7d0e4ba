//! The ways from the sessions of clients to the peers and to steering, of which `server` knows nothing.

use cluster::{AdminCommand, ClusterState, Helm};
use peer::{PeerState, Peers};
use server::{AdminRequest, ClusterFacts, Links, PeerFacts};

/// Those of a node.
pub(crate) fn to(peers: Peers, helm: Helm) -> Links {
    let peer_facts = move || {
        peers
            .statuses()
            .into_iter()
            .map(|peer| PeerFacts {
                name: peer.name,
                address: peer.address.to_string(),
                state: peer.state.to_string(),
                alive: peer.state == PeerState::Alive,
                rtt_micros: peer.rtt.map(|rtt| rtt.as_micros() as u64),
            })
            .collect()
    };
    let view = helm.view();
    let cluster = move || {
        let view = view.borrow();
        ClusterFacts {
            cluster_id: view.id,
            state: match view.state {
                ClusterState::Forming => "forming",
                ClusterState::Ok => "ok",
                ClusterState::Degraded => "degraded",
                ClusterState::NoQuorum => "no_quorum",
            },
            voters: view.voters,
        }
    };
    Links {
        peers: Box::new(peer_facts),
        cluster: Box::new(cluster),
        admin: Box::new(move |request| Box::pin(helm.ask(admin_command(request)))),
    }
}

fn admin_command(request: AdminRequest) -> AdminCommand {
    match request {
        AdminRequest::Verify(after) => AdminCommand::Verify(after),
        AdminRequest::Status => AdminCommand::Status,
        AdminRequest::NodeRemove(node) => AdminCommand::NodeRemove(node),
        AdminRequest::NodeDrain(node) => AdminCommand::NodeDrain(node),
        AdminRequest::NodeUndrain(node) => AdminCommand::NodeUndrain(node),
        AdminRequest::ShardMove { shard, from, to } => AdminCommand::ShardMove {
            shard: base::ShardId(shard),
            from,
            to,
        },
        AdminRequest::ShardLead { shard, node } => AdminCommand::ShardLead {
            shard: base::ShardId(shard),
            node,
        },
    }
}
