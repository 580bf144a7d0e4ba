//! How threads hand things to a core.

use std::sync::Mutex;

use shard::Response;
use tokio::sync::Notify;

/// What a core is told.
#[derive(Debug)]
pub(crate) enum Message {
    /// Answers for sessions of this core.
    Responses(Vec<Response>),
    /// A shard that this core looks after has something to do.
    Turn(usize),
    /// The core is to return its free memory.
    Purge(crate::purge::Purge),
    /// A request about the snapshots of a backup.
    Capture(Box<crate::capture::Request>),
}

/// One core's queue of messages. Whoever puts one into an empty queue wakes the core, once.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    messages: Mutex<Vec<Message>>,
    arrived: Notify,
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
