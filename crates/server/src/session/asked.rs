//! Commands that others answer: other nodes, the replicas, or the owner of this node.

use std::sync::Arc;
use std::time::Duration;

use base::Feature;
use commands::Reply;
use coordinator::LocalCall;
use coordinator::cluster::FanOut;
use coordinator::message::{self, ClientAction, Message};
use coordinator::pubsub;
use runtime::AdminCommand;
use tokio::sync::OwnedSemaphorePermit;

use super::Session;
use super::export::Export;
use super::handlers::{self, ClientsQuery, Configure, ReplicaWait, SentinelLookup, Shutdown};
use super::returning::Returnable;
use super::transaction::PendingExec;
use crate::messaging::pubsub::{Joining, Publications, Query};
use crate::shared::CoreServer;

/// What a command asks others for.
pub(crate) enum Asked {
    /// The owner of the node.
    Admin(AdminCommand),
    /// `PICCOLO STATUS` for a user who may not read all keys.
    StatusFor(Box<coordinator::acl::User>),
    /// The other nodes.
    PubSub(Query),
    /// The node that has the client.
    Client(ClientAction, u64),
    /// The other nodes, to list or kill their clients.
    Clients(ClientsQuery),
    /// The other nodes, to take this encoded message. The reply is `OK`.
    Broadcast(Vec<u8>),
    /// The same for a change of the pause, which each of them has to confirm.
    Pause(Vec<u8>),
    /// The other nodes, before a reply or another request.
    Events(Awaited, Box<Result<Reply<'static>, Asked>>),
    /// Whoever the commands of a transaction ask.
    Exec(Box<PendingExec>),
    /// All nodes.
    Configure(Configure),
    /// The indexes of all shards.
    Search(Box<handlers::Searching>),
    /// A replica of each shard. The connection streams the reply itself.
    Export(Export),
    /// This node's disk, for the list of its files, or for the name, offset and length of a part of one.
    File(Option<(String, u64, u64)>),
    /// The node that Sentinel discovery names.
    Sentinel(SentinelLookup),
    /// The shards that this node answers for on the cluster port.
    FanOut(Box<FanOut>),
    /// The shards without a replica here, for their numbers of keys.
    Info(Box<handlers::Info>),
    /// All nodes, for snapshots.
    Save,
    /// This node, to stop.
    Shutdown(Shutdown),
    /// The replicas, for their progress. The client is blocked meanwhile.
    Replicas(ReplicaWait),
    /// The threads of this node, to return their free memory.
    Purge,
    /// Nobody: it only waits.
    Sleep(Duration),
}

/// What the other nodes have to confirm.
#[derive(Clone, Copy)]
pub(crate) struct Awaited {
    /// That they send the events of the shards without a replica here.
    events: bool,
    /// That they count this node's subscribers.
    announcement: bool,
}

impl Asked {
    /// Has others find out, or do, what a command asks for.
    pub(crate) async fn carry_out(self, server: &CoreServer) -> Reply<'static> {
        let (core, shared) = (&server.core, &server.shared);
        match self {
            Asked::Admin(request) => match administer(server, request).await {
                Ok(text) => Reply::Bulk(text.into_bytes().into()),
                Err(text) => Reply::error(text),
            },
            Asked::StatusFor(user) => match (shared.links.admin)(AdminCommand::Status).await {
                Ok(text) => Reply::Bulk(
                    status::hide_prefixes(&text, &|it| user.reads_prefix(it.as_bytes()))
                        .into_bytes()
                        .into(),
                ),
                Err(text) => Reply::error(text),
            },
            Asked::Export(_) => Reply::error("ERR SYNC needs a connection of its own"),
            Asked::File(part) => read_files(server, part).await,
            Asked::FanOut(_) => {
                Reply::error("ERR this command needs a connection to the cluster port")
            }
            Asked::Configure(change) => {
                // Or a change right after an election would close the connection that makes it.
                if !shared.confirmations.is_in_touch() {
                    Box::pin(shared.confirmations.confirm(core.store(), &shared.links)).await;
                }
                let reply = change.carry_out(server).await;
                shared.departures.wait().await;
                reply
            }
            Asked::Search(call) => Box::pin(call.carry_out(server)).await,
            Asked::Sentinel(lookup) => lookup.carry_out(server).await,
            Asked::Info(info) => info.carry_out(server).await,
            Asked::Save => handlers::save(core).await,
            Asked::Shutdown(shutdown) => shutdown.carry_out(core).await,
            Asked::Replicas(wait) => wait.carry_out(core).await,
            Asked::Purge => {
                core.store().purge_memory().await;
                Reply::Ok
            }
            Asked::Sleep(time) => {
                tokio::time::sleep(time).await;
                Reply::Ok
            }
            Asked::PubSub(query) => shared.pubsub.find_out(query, core.store()).await,
            Asked::Client(action, id) => {
                let answers = core.store().ask_all(&Message::Client(action, id).encode());
                let done = message::encode_done(true);
                match answers.await {
                    Ok(answers) => Reply::Integer(answers.contains(&done).into()),
                    Err(silent) if silent.answers.contains(&done) => Reply::Integer(1),
                    Err(silent) => silent.write_refusal(),
                }
            }
            Asked::Clients(query) => query.carry_out(core.store()).await,
            Asked::Broadcast(message) => {
                core.store().broadcast(&message).await;
                Reply::Ok
            }
            Asked::Pause(message) => match core.store().ask_all(&message).await {
                Ok(_) => Reply::Ok,
                Err(silent) => silent.write_refusal(),
            },
            Asked::Events(awaited, then) => {
                if awaited.announcement {
                    pubsub::announce(&**core).await;
                }
                if awaited.events
                    && let Some(subscribed) = core.store().subscribing()
                {
                    subscribed.await;
                }
                match *then {
                    Ok(reply) => reply,
                    Err(asked) => Box::pin(asked.carry_out(server)).await,
                }
            }
            Asked::Exec(_) => {
                unreachable!("`Session::carry_out` takes it, and nothing contains it")
            }
        }
    }
}

impl Session {
    /// The reply for [`Step::Ask`](super::Step::Ask).
    pub(crate) async fn carry_out(&mut self, asked: Asked, server: &CoreServer) -> Reply<'static> {
        match asked {
            Asked::Exec(exec) => exec.carry_out(self, server).await,
            asked => asked.carry_out(server).await,
        }
    }
}

async fn read_files(server: &CoreServer, part: Option<(String, u64, u64)>) -> Reply<'static> {
    let store = Arc::clone(server.core.store());
    let read = tokio::task::spawn_blocking(move || match part {
        Some((name, offset, length)) => {
            (store.read_file(&name, offset, length)).map(|bytes| Reply::Bulk(bytes.into()))
        }
        None => store.list_files().map(|files| {
            let pairs = files.into_iter().flat_map(|(name, length)| {
                let name = Reply::Bulk(name.into_bytes().into());
                [name, Reply::Integer(length.cast_signed())]
            });
            Reply::Array(pairs.collect())
        }),
    });
    (read.await.unwrap_or_else(|error| Err(error.into()))).unwrap_or_else(|error| {
        Reply::error(format_args!("ERR cannot read the data directory: {error}"))
    })
}

async fn administer(server: &CoreServer, mut request: AdminCommand) -> Result<String, String> {
    let store = server.core.store();
    let (prefixes, slot_bytes, workload) = match &mut request {
        AdminCommand::Resize {
            slot_bytes,
            workload,
            ..
        } => (&[][..], slot_bytes, workload),
        AdminCommand::Families {
            change,
            slot_bytes,
            workload,
            ..
        } => (
            change
                .as_ref()
                .map_or(&[][..], runtime::RuleChange::prefixes),
            slot_bytes,
            workload,
        ),
        _ => return (server.shared.links.admin)(request).await,
    };
    // Otherwise the request is refused.
    if store.shards() > 0 && store.format().has(Feature::Resize) {
        (*slot_bytes, workload.sizes) = Box::pin(server.core.measure(prefixes)).await?;
    }
    if store.format().has(Feature::Families) {
        server.shared.metrics.collect_samples();
        workload.usage = server.shared.metrics.usage.all();
        let answers = store
            .broadcast(&coordinator::message::Message::Usage.encode())
            .await;
        let others = answers
            .iter()
            .filter_map(|it| coordinator::message::decode_usage(it));
        others.for_each(|usage| workload.usage.merge(&usage));
    }
    (server.shared.links.admin)(request).await
}

/// What the commands that were taken have left to be done.
#[derive(Default)]
pub(crate) struct Pending {
    /// For [`Step::Confirm`](super::Step::Confirm).
    pub(super) early: Option<Box<super::early::EarlyReplies>>,
    /// Set by a command that others are to answer; its own reply is not shown.
    pub(super) asked: Option<Asked>,
    /// Set by a command whose reply promises the events of all shards.
    pub(super) awaits_events: bool,
    /// Set by a subscription that publishers do not know of yet.
    pub(super) announces: bool,
    /// Set by a further subscription while messages wait for their delivery. They are only for the earlier subscriptions, which
    /// therefore end after a [`Step::Join`](super::Step::Join).
    pub(super) awaits_backlog: bool,
    /// Set for [`Step::Join`](super::Step::Join).
    pub(super) joins: Option<bool>,
    /// Set by that step, with whether the node has caught up. It lasts for one round.
    pub(super) joined: Option<(Joining, bool)>,
    /// Set for [`Step::Prepare`](super::Step::Prepare).
    pub(super) prepares: bool,
    /// The room for the calls of PUBLISH in the batch that is in flight.
    pub(super) room: Option<OwnedSemaphorePermit>,
    /// The messages of the last commands. They join the batch, or are published before anything else is done.
    pub(super) publications: Publications,
    /// The commands of the connection in the EXEC that is in flight.
    pub(super) calls: Vec<LocalCall>,
    /// What [`Session::finish`](super::Session::finish) has to wait for: replies of other nodes within an EXEC, and the memory of a flush.
    pub(super) exec: Option<Box<PendingExec>>,
    pub(super) awaits_freeing: bool,
    /// Set if the first command of the batch in flight flushes keys that have indexes.
    pub(super) begins_with_flush: bool,
    /// Set once that has succeeded.
    pub(super) drops_indexes: bool,
    /// Present while the batch in flight has a blocking command among others.
    pub(super) returnable: Option<Box<Returnable>>,
}

impl Pending {
    /// What the reply of the current command has to wait for.
    pub(super) fn take_awaited(&mut self, server: &CoreServer) -> Option<Awaited> {
        let store = server.core.store();
        let events = std::mem::take(&mut self.awaits_events) && store.subscribing().is_some();
        let announcement = std::mem::take(&mut self.announces);
        (events || announcement).then_some(Awaited {
            events,
            announcement,
        })
    }
}
