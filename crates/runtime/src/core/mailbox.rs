//! The queue through which any thread sends messages to a core.

use std::rc::Rc;
use std::sync::Mutex;

use base::ShardId;
use shard::Response;
use tokio::sync::Notify;

use crate::{Core, Store};

/// A message to a core.
#[derive(Debug)]
pub(crate) enum Message {
    /// Responses for sessions of this core.
    Responses(Vec<Response>),
    /// The core should run a turn of that shard.
    Turn(usize),
    /// The core should return its free memory to the operating system.
    Purge(crate::memory::purge::Purge),
    /// The core should start a task.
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

    /// Starts a task on the core that is assigned to the shard, from any thread.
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

/// One core's queue of messages. Only a message that finds the queue empty wakes the core.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    messages: Mutex<Vec<Message>>,
    arrived: Notify,
    pub(crate) probe: crate::core::watchdog::Probe,
}

impl Mailbox {
    /// Queues a message, from any thread.
    pub(crate) fn post(&self, message: Message) {
        self.post_all([message]);
    }

    /// Queues several messages, which the core receives together.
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
