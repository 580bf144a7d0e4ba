//! One core: a thread with a single-threaded async runtime, which runs client sessions and the turns of shards.
//!
//! Sessions queue requests for a shard and wait. A *turn* processes everything that is queued at one shard as a batch. The core's own task
//! runs after all ready sessions have run, so one turn handles all the requests that they have queued.

pub(crate) mod alarms;
pub(crate) mod mailbox;
pub(crate) mod watchdog;

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use base::{Rng, SlotMap};
use coordinator::Batcher;
use coordinator::read_index::ReadIndexes;
use node::{Cancellation, Outputs};
use shard::{Commands, Request, Response, Ticket};

use crate::Fsync;
use crate::cell::Taken;
use crate::core::alarms::Alarms;
use crate::core::mailbox::Message;
use crate::store::Store;

/// The part of the store that belongs to one thread.
pub struct Core {
    index: usize,
    store: Arc<Store>,
    waiters: RefCell<Waiters>,
    /// Shards for which a session of this core queued a request since the last turn.
    queued: RefCell<Vec<usize>>,
    woken: Cell<bool>,
    /// Counts blocking commands, to number their tickets.
    waits: Cell<u64>,
    pub(crate) rng: RefCell<Rng>,
    /// A copy of the node's slot map, with its version.
    pub(crate) slots: RefCell<(u64, Rc<SlotMap>)>,
    pub(crate) read_indexes: ReadIndexes,
    pub(crate) batcher: Batcher,
}

/// The layout of a `Ticket`, which identifies a request. The low 32 bits are the request's slot in `Waiters`, and the next 16 are the index
/// of its core. For a blocking command, the bits above those hold a sequence number. Its session may cancel it while the response is in
/// flight, and the number keeps that cancellation from hitting the next command that uses the same slot.
const CORE_SHIFT: u32 = 32;
const NUMBER_SHIFT: u32 = 48;
const NUMBERS: u64 = 1 << 15;

fn core_of(ticket: Ticket) -> usize {
    (ticket.0 >> CORE_SHIFT) as u16 as usize
}

impl Core {
    /// Creates the core with that index, which must be below [`Store::cores`].
    pub fn new(index: usize, store: Arc<Store>) -> Rc<Core> {
        Rc::new(Core {
            rng: RefCell::new(Rng::of(store.config().random_seed, index as u64)),
            index,
            store,
            waiters: RefCell::default(),
            queued: RefCell::default(),
            woken: Cell::new(false),
            waits: Cell::new(0),
            slots: RefCell::default(),
            read_indexes: ReadIndexes::default(),
            batcher: Batcher::default(),
        })
    }

    /// Creates the *side core*, whose index is [`Store::cores`]. It lets a thread that must never wait for the disk run reads. It takes no
    /// turns: the other cores run its requests, and post the responses back. A store has at most one.
    pub fn side(store: Arc<Store>) -> Rc<Core> {
        Core::new(store.cores(), store)
    }

    /// The index of this core.
    pub fn index(&self) -> usize {
        self.index
    }

    /// The state that all cores share.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Queues the commands at the shard, and waits for the response. They take effect even if the future is dropped.
    pub async fn submit(&self, shard: usize, commands: Commands) -> Response {
        self.submit_now(shard, commands).await
    }

    /// As [`Core::submit`], but queues the commands before the future is first polled.
    #[inline(always)]
    pub fn submit_now(
        &self,
        shard: usize,
        commands: Commands,
    ) -> impl Future<Output = Response> + Unpin {
        let slot = self.waiters.borrow_mut().insert();
        let ticket = Ticket((self.index as u64) << CORE_SHIFT | slot as u64);
        self.store.cell(shard).queue(Request { ticket, commands });
        self.request_turn(shard);
        WaiterGuard { core: self, slot }
    }

    /// As [`Core::submit`], for one blocking command. It stops blocking once `over` resolves, and the response then has no reply unless
    /// the command has already popped an element.
    ///
    /// After the future is dropped or the command is [cancelled](shard::HangUp::set_withdrawn), no new pop is started for it. A pop that
    /// is in flight still takes effect.
    pub async fn wait(
        &self,
        shard: usize,
        commands: Commands,
        over: impl Future<Output = ()>,
    ) -> Response {
        let slot = self.waiters.borrow_mut().insert();
        let number = (self.waits.get() + 1) % NUMBERS;
        self.waits.set(number);
        let ticket = (self.index as u64) << CORE_SHIFT | slot as u64;
        let (ticket, mut hang_up) = (
            Ticket(number << NUMBER_SHIFT | ticket),
            commands.hang_up().cloned(),
        );
        self.store.cell(shard).queue(Request { ticket, commands });
        self.request_turn(shard);
        let guard = WaiterGuard { core: self, slot };
        let mut leaver = Leaver {
            core: self,
            shard,
            ticket,
            is_done: false,
        };
        let (mut over, mut is_over) = (pin!(over), false);
        let response = poll_fn(|context| {
            if let Some(response) = self.waiters.borrow_mut().poll(guard.slot, context.waker()) {
                return Poll::Ready(response);
            }
            if hang_up.take_if(|it| it.is_withdrawn()).is_some() {
                leaver.leave(true);
            }
            if !is_over && over.as_mut().poll(context).is_ready() {
                is_over = true;
                leaver.leave(false);
            }
            Poll::Pending
        });
        let response = response.await;
        leaver.is_done = true;
        response
    }

    #[inline(always)]
    fn request_turn(&self, shard: usize) {
        if self.index == self.store.cores() {
            return self.store.post_turn(shard);
        }
        let mut queued = self.queued.borrow_mut();
        if !queued.contains(&shard) {
            queued.push(shard);
        }
        if !self.woken.replace(true) {
            self.store.mailbox(self.index).wake();
        }
    }

    /// Runs turns and delivers responses, forever.
    pub async fn run(self: Rc<Self>) {
        let core = Rc::clone(&self);
        tokio::task::spawn_local(async move { Batcher::run(&*core).await });
        let mut messages = Vec::new();
        let mut due = Vec::new();
        let mut out = Outputs::default();
        let mut alarms = Alarms::new();
        let probe = &self.store.mailbox(self.index).probe;
        probe.watch_this_thread();
        loop {
            self.arrival_or(&mut alarms, &mut due).await;
            if self.store.fsync() == Fsync::Always {
                // Polling the sockets once more is cheap, and requests that have just arrived then share this turn's sync.
                tokio::task::yield_now().await;
            }
            if self.index > 0 {
                probe.answer();
            }
            self.woken.set(false);
            self.store.mailbox(self.index).take(&mut messages);
            due.append(&mut self.queued.borrow_mut());
            for message in messages.drain(..) {
                match message {
                    Message::Responses(all) => self.deliver(all),
                    Message::Turn(shard) if !due.contains(&shard) => due.push(shard),
                    Message::Turn(_) => {}
                    Message::Purge(purge) => purge.run(),
                    Message::Spawn(task) => (task.0)(Rc::clone(&self)),
                }
            }
            for shard in due.drain(..) {
                let Taken { ran, more } = self.store.turn(shard, &mut out);
                // An alarm is the time at which the shard wants its next turn. If another core has since run a later turn of this shard,
                // that core has set its own alarm. The one set here is then stale, and only causes a needless turn.
                if ran {
                    alarms.set(shard, out.next_turn.take());
                }
                self.hand_out(&mut out.responses);
                if more {
                    // The next turn goes through the mailbox, so that this core's sessions run first.
                    self.store.mailbox(self.index).post(Message::Turn(shard));
                }
            }
            self.store.flush_log();
        }
    }

    /// Waits until the mailbox may have a message, or until a shard's alarm is due.
    async fn arrival_or(&self, alarms: &mut Alarms, due: &mut Vec<usize>) {
        tokio::select! {
            // The alarms are polled first, because a busy core always has a message.
            biased;
            () = alarms.ringing() => {}
            () = self.store.mailbox(self.index).arrival() => return,
        }
        for shard in alarms.take_due() {
            self.store.cell(shard).note_work();
            due.push(shard);
        }
    }

    /// Delivers responses to this core's sessions, and posts the others to their cores.
    fn hand_out(&self, responses: &mut Vec<Response>) {
        let mut elsewhere: Vec<Vec<Response>> = Vec::new();
        for response in responses.drain(..) {
            let core = core_of(response.ticket);
            if core == self.index {
                self.complete(response);
            } else {
                elsewhere.resize_with(self.store.cores() + 1, Vec::new);
                elsewhere[core].push(response);
            }
        }
        for (core, responses) in elsewhere.into_iter().enumerate() {
            if !responses.is_empty() {
                self.store.mailbox(core).post(Message::Responses(responses));
            }
        }
    }

    fn deliver(&self, responses: Vec<Response>) {
        for response in responses {
            self.complete(response);
        }
    }

    #[inline(always)]
    fn complete(&self, response: Response) {
        let slot = response.ticket.0 as u32 as usize;
        let waker = self.waiters.borrow_mut().complete(slot, response);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Resolves to the response. Releases the waiter's slot when dropped, also if the session ends while it waits.
struct WaiterGuard<'c> {
    core: &'c Core,
    slot: usize,
}

impl Future for WaiterGuard<'_> {
    type Output = Response;

    #[inline(always)]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Response> {
        let response = self
            .core
            .waiters
            .borrow_mut()
            .poll(self.slot, context.waker());
        response.map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for WaiterGuard<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        self.core.waiters.borrow_mut().leave(self.slot);
    }
}

/// Notifies the shard when a session stops waiting for its blocking command.
struct Leaver<'c> {
    core: &'c Core,
    shard: usize,
    ticket: Ticket,
    is_done: bool,
}

impl Leaver<'_> {
    fn leave(&self, is_gone: bool) {
        let ticket = self.ticket;
        let cell = self.core.store.cell(self.shard);
        cell.leave(Cancellation { ticket, is_gone });
        self.core.request_turn(self.shard);
    }
}

impl Drop for Leaver<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            self.leave(true);
        }
    }
}

/// The sessions that wait for a response, by slot. A slot is free again once its response has arrived and its waiter has left.
#[derive(Default)]
struct Waiters {
    slots: Vec<Waiter>,
    free: Vec<usize>,
}

enum Waiter {
    Free,
    Waiting(Option<Waker>),
    Answered(Response),
    /// The response was taken.
    Done,
    /// The waiter left before its response came.
    Gone,
}

impl Waiters {
    #[inline(always)]
    fn insert(&mut self) -> usize {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Waiter::Free);
            self.slots.len() - 1
        });
        self.slots[slot] = Waiter::Waiting(None);
        slot
    }

    #[inline(always)]
    fn poll(&mut self, slot: usize, waker: &Waker) -> Option<Response> {
        match &mut self.slots[slot] {
            Waiter::Waiting(kept) => {
                match kept {
                    Some(kept) => kept.clone_from(waker),
                    None => *kept = Some(waker.clone()),
                }
                None
            }
            answered @ Waiter::Answered(_) => match std::mem::replace(answered, Waiter::Done) {
                Waiter::Answered(response) => Some(response),
                _ => unreachable!("it was just matched"),
            },
            Waiter::Free | Waiter::Done | Waiter::Gone => {
                unreachable!("a waiter takes its response once")
            }
        }
    }

    #[inline(always)]
    fn complete(&mut self, slot: usize, response: Response) -> Option<Waker> {
        match std::mem::replace(&mut self.slots[slot], Waiter::Free) {
            Waiter::Waiting(waker) => {
                self.slots[slot] = Waiter::Answered(response);
                waker
            }
            Waiter::Gone => {
                self.free.push(slot);
                None
            }
            Waiter::Free | Waiter::Answered(_) | Waiter::Done => {
                unreachable!("a request has one response")
            }
        }
    }

    #[inline(always)]
    fn leave(&mut self, slot: usize) {
        if let done @ Waiter::Done = &mut self.slots[slot] {
            *done = Waiter::Free;
            return self.free.push(slot);
        }
        self.leave_early(slot);
    }

    #[cold]
    fn leave_early(&mut self, slot: usize) {
        match std::mem::replace(&mut self.slots[slot], Waiter::Free) {
            Waiter::Waiting(_) => self.slots[slot] = Waiter::Gone,
            Waiter::Answered(_) | Waiter::Done => self.free.push(slot),
            Waiter::Free | Waiter::Gone => unreachable!("a waiter leaves once"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(slot: usize) -> Response {
        let ticket = Ticket(slot as u64);
        Response {
            ticket,
            outcome: Ok(Vec::new()),
            commands: Commands::default(),
        }
    }

    #[test]
    fn a_slot_is_free_again_after_its_response_was_taken() {
        let mut waiters = Waiters::default();
        let slot = waiters.insert();
        assert!(waiters.poll(slot, Waker::noop()).is_none());
        assert!(waiters.complete(slot, response(slot)).is_some());
        assert_ne!(waiters.insert(), slot, "the response is not yet taken");
        assert!(waiters.poll(slot, Waker::noop()).is_some());
        waiters.leave(slot);
        assert_eq!(waiters.insert(), slot);
    }

    #[test]
    fn a_response_for_one_who_left_is_dropped() {
        let mut waiters = Waiters::default();
        let slot = waiters.insert();
        waiters.leave(slot);
        assert_ne!(waiters.insert(), slot, "its response is still to come");
        assert!(waiters.complete(slot, response(slot)).is_none());
        assert_eq!(waiters.insert(), slot);
    }
}
