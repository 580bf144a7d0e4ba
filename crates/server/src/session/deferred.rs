//! Session commands whose reply must be awaited, because it depends on other nodes, the replicas or the disk.

use std::sync::Arc;
use std::time::Duration;

use coordinator::cluster::FanOut;
use coordinator::message::{self, ClientAction, Message};
use coordinator::pubsub;
use engine::Reply;
use runtime::AdminCommand;

use super::Session;
use super::export::Export;
use super::handlers::{self, ClientsQuery, Configure, ReplicaWait, SentinelLookup, Shutdown};
use super::transaction::PendingExec;
use crate::messaging::pubsub::Query;
use crate::shared::CoreServer;

/// The asynchronous part of a session command. Its handler returns at once, and the connection executes this.
pub(crate) enum Deferred {
    /// A `PICCOLO` admin request.
    Admin(AdminCommand),
    /// `PICCOLO STATUS` for a user who may not read all keys. The keys and prefixes that this user may not read are hidden in the reply.
    StatusFor(Box<coordinator::acl::User>),
    /// A `PUBSUB` query to all nodes.
    PubSub(Query),
    /// Kills or unblocks the client with this id on another node.
    Client(ClientAction, u64),
    /// Lists or kills the clients of the other nodes.
    Clients(ClientsQuery),
    /// Sends this encoded message to the other nodes. The reply is `OK`.
    Broadcast(Vec<u8>),
    /// Sends an encoded change of `CLIENT PAUSE`, which every other node must confirm.
    Pause(Vec<u8>),
    /// Waits until the other nodes know of this node's subscribers or send it their events, as `Awaited` specifies. Then returns the reply,
    /// or executes the inner command.
    Events(Awaited, Box<Result<Reply<'static>, Deferred>>),
    /// The deferred commands of a transaction.
    Exec(Box<PendingExec>),
    /// Changes settings or users on all nodes.
    Configure(Configure),
    /// An `FT.*` command, on the indexes of all shards.
    Search(Box<handlers::Searching>),
    /// Several [`FT` writes](super::edits). The reply is an array of their replies, or the refusal of all.
    Edits(Vec<Deferred>),
    /// `SYNC`, which exports a replica of each shard. The connection streams the reply itself.
    Export(Export),
    /// `PICCOLO FILE`: lists this node's files, or reads the range with this name, offset and length.
    File(Option<(String, u64, u64)>),
    /// A `SENTINEL` query for the master or the replicas. Before the reply gives the client the address of another node, that node is told
    /// to expect the client.
    Sentinel(SentinelLookup),
    /// A command on the cluster port that covers all slots of this node: its own, or, if cluster clients see it as a replica, those of
    /// its primary.
    FanOut(Box<FanOut>),
    /// `INFO`, when it needs the key counts of remote shards or must wait for this node's follower replicas to catch up.
    Info(Box<handlers::Info>),
    /// `SAVE`: takes snapshots on all nodes.
    Save,
    /// `SHUTDOWN`: stops this node.
    Shutdown(Shutdown),
    /// `WAIT` or `WAITAOF`. The client is blocked meanwhile.
    Replicas(ReplicaWait),
    /// `MEMORY PURGE`: has this node's threads return their free memory.
    Purge,
    /// `DEBUG SLEEP`.
    Sleep(Duration),
}

/// The confirmations that a reply needs from other nodes.
#[derive(Clone, Copy)]
pub(crate) struct Awaited {
    /// Wait until the shards without a local replica have confirmed that they send their events to this node.
    pub(super) events: bool,
    /// Wait until the other nodes know that this node has subscribers, so that their `PUBLISH` replies count them.
    pub(super) announcement: bool,
}

impl Deferred {
    /// Executes the command, and returns its reply.
    pub(crate) async fn execute(self, server: &CoreServer) -> Reply<'static> {
        let (core, shared) = (&server.core, &server.shared);
        match self {
            Deferred::Admin(request) => match administer(server, request).await {
                Ok(text) => Reply::Bulk(text.into_bytes().into()),
                Err(text) => Reply::error(text),
            },
            Deferred::StatusFor(user) => match (shared.links.admin)(AdminCommand::Status).await {
                Ok(text) => Reply::Bulk(
                    status::hide_prefixes(&text, &|it| user.reads_prefix(it.as_bytes()))
                        .into_bytes()
                        .into(),
                ),
                Err(text) => Reply::error(text),
            },
            Deferred::Export(_) => Reply::error("ERR SYNC needs a connection of its own"),
            Deferred::File(part) => read_files(server, part).await,
            Deferred::FanOut(_) => {
                Reply::error("ERR this command needs a connection to the cluster port")
            }
            Deferred::Configure(change) => {
                // First ask the leader of shard 0 whether this node's users are current, which proves that the logins so far were valid.
                // Without such a recent answer, as right after an election, a node that adopts a change of users closes each connection
                // whose login is unproven and would now fail. That could include the connection that makes the change.
                if !shared.confirmations.is_in_sync() {
                    Box::pin(shared.confirmations.confirm(core.store(), &shared.links)).await;
                }
                let reply = change.execute(server).await;
                shared.revoked_calls.wait().await;
                reply
            }
            Deferred::Search(call) => Box::pin(call.execute(server)).await,
            Deferred::Edits(calls) => Box::pin(super::edits::execute(&calls, server)).await,
            Deferred::Sentinel(lookup) => lookup.execute(server).await,
            Deferred::Info(info) => info.execute(server).await,
            Deferred::Save => handlers::save(core).await,
            Deferred::Shutdown(shutdown) => shutdown.execute(core).await,
            Deferred::Replicas(wait) => wait.execute(core).await,
            Deferred::Purge => {
                core.store().purge_memory().await;
                Reply::Ok
            }
            Deferred::Sleep(time) => {
                tokio::time::sleep(time).await;
                Reply::Ok
            }
            Deferred::PubSub(query) => shared.pubsub.query_cluster(query, core.store()).await,
            Deferred::Client(action, id) => act_on_client(server, action, id).await,
            Deferred::Clients(query) => query.execute(core.store()).await,
            Deferred::Broadcast(message) => {
                core.store().broadcast(&message).await;
                Reply::Ok
            }
            Deferred::Pause(message) => match core.store().ask_all(&message).await {
                Ok(_) => Reply::Ok,
                Err(silent) => silent.write_refusal(),
            },
            Deferred::Events(awaited, then) => {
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
                    Err(deferred) => Box::pin(deferred.execute(server)).await,
                }
            }
            Deferred::Exec(_) => {
                unreachable!("`Session::execute` takes it, and nothing contains it")
            }
        }
    }
}

impl Session {
    /// Executes the command of [`Step::Defer`](super::Step::Defer), and returns its reply.
    pub(crate) async fn execute(
        &mut self,
        deferred: Deferred,
        server: &CoreServer,
    ) -> Reply<'static> {
        match deferred {
            Deferred::Exec(exec) => exec.execute(self, server).await,
            deferred => deferred.execute(server).await,
        }
    }
}

/// Kills or unblocks a client of another node. Replies 1 if some node has done so.
async fn act_on_client(server: &CoreServer, action: ClientAction, id: u64) -> Reply<'static> {
    let core = &server.core;
    let answers = core.store().ask_all(&Message::Client(action, id).encode());
    let done = message::encode_done(true);
    match answers.await {
        Ok(answers) => Reply::Integer(answers.contains(&done).into()),
        Err(silent) if silent.answers.contains(&done) => Reply::Integer(1),
        Err(silent) => silent.write_refusal(),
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
    // Without shards, the request is refused anyway.
    if store.shards() > 0 {
        (*slot_bytes, workload.sizes) = Box::pin(server.core.measure(prefixes)).await?;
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
