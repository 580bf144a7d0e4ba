//! Collects the short replies of a core's connections, and sends them with one system call. See ADR 45.
//!
//! Invariant: after a connection has queued replies, it neither writes to nor closes its socket until they are sent or it calls
//! [`Sender::settle`]. So its replies stay in order, and the socket stays open while the outbox has its descriptor.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::os::fd::RawFd;
use std::rc::Rc;
use std::task::{Poll, Waker};

use platform::{Outgoing, SendRing};

use crate::shared::CoreServer;

/// Longer replies bypass the outbox: a system call costs little in comparison.
const SHORT_BYTES: usize = 4 << 10;

/// The queued replies of one core's connections.
pub(crate) struct Outbox {
    server: Rc<CoreServer>,
    /// Without io_uring, connections send their replies themselves.
    ring: RefCell<Option<SendRing>>,
    queued: RefCell<Vec<Outgoing<Rc<Receipt>>>>,
    /// Whether a connection has replied since [`Outbox::run`] last ran.
    is_collecting: Cell<bool>,
    task: RefCell<Waker>,
}

/// The send status of one connection's replies.
struct Receipt {
    state: Cell<State>,
    unsent: Cell<Vec<u8>>,
    task: Waker,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Sent,
    Queued,
    /// The socket is full or broken.
    Returned,
}

impl Outbox {
    /// Creates the outbox and spawns its task. Call it on the core's thread.
    pub(crate) fn start(server: Rc<CoreServer>) -> Rc<Outbox> {
        let ring = server.shared.config.io_uring.then(SendRing::new);
        if let (Some(Err(error)), 0) = (&ring, server.core.index()) {
            tracing::info!(%error, "io_uring is not available: each reply takes its own system call");
        }
        let outbox = Rc::new(Outbox {
            server,
            ring: RefCell::new(ring.and_then(Result::ok)),
            queued: RefCell::default(),
            is_collecting: Cell::new(false),
            task: RefCell::new(Waker::noop().clone()),
        });
        tokio::task::spawn_local(Rc::clone(&outbox).run());
        outbox
    }

    /// Flushes whenever this task is woken. It runs after the tasks that were ready before it.
    async fn run(self: Rc<Self>) {
        self.task.replace(own_waker().await);
        poll_fn(|_| {
            self.is_collecting.set(false);
            self.flush();
            Poll::<()>::Pending
        })
        .await;
    }

    /// The handle of the calling connection's task.
    pub(super) async fn sender(&self) -> Sender<'_> {
        let receipt = Receipt {
            task: own_waker().await,
            state: Cell::new(State::Sent),
            unsent: Cell::default(),
        };
        Sender {
            outbox: self,
            receipt: Rc::new(receipt),
        }
    }

    fn flush(&self) {
        let (queued, ring) = (&mut *self.queued.borrow_mut(), &mut *self.ring.borrow_mut());
        if queued.is_empty() {
            return;
        }
        if let Some(Err(error)) = ring.as_mut().map(|ring| ring.send(queued)) {
            tracing::warn!(%error, "io_uring has failed: each reply takes its own system call from now on");
            *ring = None;
        }
        self.server.stats.note_batched_sends(queued.len());
        while let Some(Outgoing { bytes, owner, .. }) = queued.pop() {
            if bytes.is_empty() {
                owner.state.set(State::Sent);
                self.server.buffers.give(bytes);
            } else {
                owner.state.set(State::Returned);
                owner.unsent.set(bytes);
                owner.task.wake_by_ref();
            }
        }
    }
}

fn own_waker() -> impl Future<Output = Waker> {
    poll_fn(|context| Poll::Ready(context.waker().clone()))
}

/// One connection's access to the outbox. It must be dropped before the socket.
pub(super) struct Sender<'o> {
    outbox: &'o Outbox,
    receipt: Rc<Receipt>,
}

impl Sender<'_> {
    /// Queues the replies. Returns false if the connection should send them itself.
    #[inline(always)]
    pub(super) fn queue(&self, socket: RawFd, replies: &mut Vec<u8>) -> bool {
        let outbox = self.outbox;
        if replies.len() > SHORT_BYTES || outbox.ring.borrow().is_none() {
            return false;
        }
        // The first reply since the outbox's task last ran may be the only one, so its connection sends it directly, without delay. Later
        // replies are queued until that task runs.
        if !outbox.is_collecting.replace(true) {
            outbox.task.borrow().wake_by_ref();
            return false;
        }
        self.receipt.state.set(State::Queued);
        let mut queued = outbox.queued.borrow_mut();
        queued.push(Outgoing {
            socket,
            bytes: std::mem::take(replies),
            owner: Rc::clone(&self.receipt),
        });
        if queued.len() == SendRing::CAPACITY {
            drop(queued);
            outbox.flush();
        }
        true
    }

    /// Whether the socket has accepted all replies that were queued.
    #[inline]
    pub(super) fn is_settled(&self) -> bool {
        self.receipt.state.get() == State::Sent
    }

    /// Whether the outbox has tried to send the queued replies, and the socket has not accepted all of them. The outbox wakes the
    /// connection's task when that happens.
    #[inline]
    pub(super) fn has_unsent(&self) -> bool {
        self.receipt.state.get() == State::Returned
    }

    /// Sends the queued replies now, and returns the bytes that the socket has not accepted.
    pub(super) fn settle(&self) -> Vec<u8> {
        if self.receipt.state.get() == State::Queued {
            self.outbox.flush();
        }
        self.receipt.state.set(State::Sent);
        self.receipt.unsent.take()
    }
}

impl Drop for Sender<'_> {
    fn drop(&mut self) {
        self.settle();
    }
}
