//! The ways from the sessions of clients to the peers and to steering, of which `server` knows nothing.

use std::sync::{Arc, OnceLock};

use peer::{PeerState, Peers};
use runtime::{AdminCommand, ClusterState, Helm, Resource};
use server::{ClusterFacts, Links, PeerFacts};

use crate::security::Warnings;
use crate::signals::Stop;

/// Those of a node. `linked` is set once the node has loaded its data.
pub(crate) fn to(linked: &Arc<OnceLock<(Peers, Helm)>>, warnings: Warnings, stop: Stop) -> Links {
    let [for_peers, for_view, for_admin] = [linked; 3].map(Arc::clone);
    let peer_facts = move || {
        for_peers
            .get()
            .into_iter()
            .flat_map(|(peers, _)| peers.statuses())
            .map(|peer| PeerFacts {
                name: peer.name,
                address: peer.address.to_string(),
                state: peer.state.to_string(),
                alive: peer.state == PeerState::Alive,
                rtt_micros: peer.rtt.map(|rtt| rtt.as_micros() as u64),
            })
            .collect()
    };
    let cluster = move || {
        let Some((_, helm)) = for_view.get() else {
            return ClusterFacts {
                cluster_id: None,
                state: "forming",
                voters: 0,
                members: 0,
                is_stopping: false,
                readiness: Err("the node is starting"),
                can_serve: false,
            };
        };
        let view = helm.view();
        let view = view.borrow();
        let health = match view.sick {
            Some(Resource::Cpu) => Err("the node is short of CPU time"),
            Some(Resource::Disk) => Err("the node's disk is slow"),
            Some(Resource::Network) => Err("the node's network is slow"),
            None if helm.is_stalled() => Err("the node is stalled"),
            None => Ok(()),
        };
        ClusterFacts {
            cluster_id: view.id,
            state: match view.state {
                ClusterState::Forming => "forming",
                ClusterState::Ok => "ok",
                ClusterState::Degraded => "degraded",
                ClusterState::NoQuorum => "no_quorum",
            },
            voters: view.voters,
            members: view.members,
            is_stopping: stop.borrow().is_some(),
            readiness: match view.state {
                _ if stop.borrow().is_some() => Err("the node is stopping"),
                ClusterState::Forming if view.id.is_some() => Err("the node is starting"),
                ClusterState::Forming => Err("the node has not joined a cluster yet"),
                ClusterState::NoQuorum => Err("the node cannot reach a quorum of every shard"),
                _ if health.is_err() => health,
                _ if !view.is_caught_up => Err("the node is catching up"),
                ClusterState::Ok | ClusterState::Degraded => Ok(()),
            },
            can_serve: view.can_serve && health.is_ok() && stop.borrow().is_none(),
        }
    };
    Links {
        peers: Box::new(peer_facts),
        cluster: Box::new(cluster),
        admin: Box::new(move |request| {
            let (_, helm) = for_admin.get().expect("PICCOLO is refused while loading");
            let warnings = (request == AdminCommand::Status).then(|| warnings.clone());
            let voters = helm.view().borrow().voters;
            let answer = helm.ask(request);
            Box::pin(async move {
                match warnings {
                    Some(warnings) => Ok(warnings.add_to(&answer.await?, voters)),
                    None => answer.await,
                }
            })
        }),
    }
}
