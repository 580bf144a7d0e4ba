//! What a session wants of its connection, and of others.

use std::time::Duration;

use crate::admin::AdminRequest;
use crate::batch::Batch;
use crate::clients::Deed;
use crate::export::Export;
use crate::pubsub::{Publication, Query};
use crate::session_commands::{Configure, ReplicaWait, Shutdown};

/// What a connection is to do after a session has taken commands.
pub(crate) enum Step {
    /// Send the output and read more.
    NeedsInput,
    /// Hand these to their shards, let [`Session::answer`](super::Session::answer) answer, and come again.
    Submit(Batch),
    /// Send the output, hand this command to its shard, and let [`Session::answer`](super::Session::answer) answer once a key has something
    /// for it or the time is over.
    Wait {
        /// The command.
        batch: Batch,
        /// How long it waits; for ever if none.
        timeout: Option<Duration>,
    },
    /// Have this done, let [`Session::answer_asked`](super::Session::answer_asked) answer, and come again.
    Ask(Asked),
    /// Hand these out, let [`Session::answer_publications`](super::Session::answer_publications) answer, and come again.
    Publish(Vec<Publication>),
    /// Send the output and come again.
    Flush,
    /// Send the output and come again once a pause is over.
    Pause,
    /// Send the output and end the connection, for the reason given.
    Close(&'static str),
}

/// What a command asks others for.
pub(crate) enum Asked {
    /// The owner of the node.
    Admin(AdminRequest),
    /// The other nodes.
    PubSub(Query),
    /// The node that has the client.
    Client(Deed),
    /// All nodes.
    Configure(Configure),
    /// A replica of each shard. The connection streams the reply itself.
    Export(Export),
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
