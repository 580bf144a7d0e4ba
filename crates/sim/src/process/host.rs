//! The coordinator's [`Host`] in a simulated process: requests and responses pass through queues that the process serves.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{poll_fn, ready};
use std::rc::Rc;
use std::task::Poll;

use base::ShardId;
use coordinator::Host;
use keyspace::Settings;
use shard::{Commands, Request, Response, Ticket};

/// Shared by all futures of a process.
#[derive(Default)]
pub(super) struct Queues {
    pub(super) requests: Vec<(ShardId, Request)>,
    pub(super) responses: BTreeMap<u64, Response>,
    pub(super) settings: Vec<Settings>,
    tickets: u64,
}

/// One user of the queues.
#[derive(Clone, Default)]
pub(super) struct Port {
    pub(super) queues: Rc<RefCell<Queues>>,
    /// The ticket of its blocking command, which the process ends by an event.
    pub(super) blocking: u64,
}

/// Tickets from here on are not those of blocking commands.
const NUMBERED: u64 = 1 << 40;

impl Port {
    fn send(
        &self,
        shard: ShardId,
        ticket: u64,
        commands: Commands,
    ) -> impl Future<Output = Response> {
        let request = Request {
            ticket: Ticket(ticket),
            commands,
        };
        self.queues.borrow_mut().requests.push((shard, request));
        poll_fn(move |_| {
            self.queues
                .borrow_mut()
                .responses
                .remove(&ticket)
                .map_or(Poll::Pending, Poll::Ready)
        })
    }
}

impl Host for Port {
    fn submit(&self, shard: ShardId, commands: Commands) -> impl Future<Output = Response> {
        self.queues.borrow_mut().tickets += 1;
        let ticket = NUMBERED + self.queues.borrow().tickets;
        self.send(shard, ticket, commands)
    }

    fn wait(
        &self,
        shard: ShardId,
        commands: Commands,
        _: impl Future<Output = ()>,
    ) -> impl Future<Output = Response> {
        self.send(shard, self.blocking, commands)
    }

    /// Always lost, which is the hard case: other nodes depend on the cluster map.
    fn broadcast(&self, _: &[u8]) -> impl Future<Output = Vec<Vec<u8>>> {
        ready(Vec::new())
    }

    fn adopt_settings(&self, settings: Settings) {
        self.queues.borrow_mut().settings.push(settings);
    }
}
