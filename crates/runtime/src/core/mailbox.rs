//! How threads hand things to a core.

use std::rc::Rc;
use std::sync::Mutex;

use base::ShardId;
use shard::Response;
use tokio::sync::Notify;

use crate::{Core, Store};

/// What a core is told.
#[derive(Debug)]
pub(crate) enum Message {
    /// Answers for sessions of this core.
    Responses(Vec<Response>),
    /// A shard that this core looks after has something to do.
    Turn(usize),
    /// The core is to return its free memory.
    Purge(crate::memory::purge::Purge),
    /// The core is to start a task.
    Spawn(Task),
}

/// Spawns a future on the core that calls it.
pub(crate) struct Task(pub(crate) Box<dyn FnOnce(Rc<Core>) + Send>);

impl std::fmt::Debug for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Task")
    }
}

impl Store {
    /// Starts a task on the first core, from any thread. Tasks start in the order of the calls.
    pub(crate) fn spawn_on_core(&self, task: impl AsyncFnOnce(&Core) + Send + 'static) {
        self.spawn_beside(ShardId(0), task);
    }

    /// The same on the core that looks after a shard.
    pub(crate) fn spawn_beside(
        &self,
        shard: ShardId,
        task: impl AsyncFnOnce(&Core) + Send + 'static,
    ) {
        let spawn = move |core: Rc<Core>| {
            tokio::task::spawn_local(async move { task(&core).await });
        };
        self.mailbox_of(shard.0 as usize)
            .post(Message::Spawn(Task(Box::new(spawn))));
    }
}

/// One core's queue of messages. Whoever puts one into an empty queue wakes the core, once.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    messages: Mutex<Vec<Message>>,
    arrived: Notify,
    pub(crate) probe: crate::core::watchdog::Probe,
}

impl Mailbox {
    /// Puts a message in, from any thread.
    pub(crate) fn post(&self, message: Message) {
        self.post_all([message]);
    }

    /// Puts messages in, which the core gets together.
    pub(crate) fn post_all(&self, posted: impl IntoIterator<Item = Message>) {
        let are_first = {
            let mut messages = self.messages.lock().expect("no holder of this lock panics");
            let was_empty = messages.is_empty();
            messages.extend(posted);
            was_empty && !messages.is_empty()
        };
        if are_first {
            self.arrived.notify_one();
        }
    }

    /// Wakes the core as a message would.
    pub(crate) fn wake(&self) {
        self.arrived.notify_one();
    }

    /// Waits until there may be a message.
    pub(crate) async fn arrival(&self) {
        self.arrived.notified().await;
    }

    /// Moves all messages into `into`.
    pub(crate) fn take(&self, into: &mut Vec<Message>) {
        into.append(&mut self.messages.lock().expect("no holder of this lock panics"));
    }
}
