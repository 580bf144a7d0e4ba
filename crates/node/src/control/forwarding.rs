//! Brings admin commands to the leader of shard 0, and holds them while that leader changes.
//!
//! A command waits if no leader is reachable, if the presumed leader refuses it as not leading, or if the connection breaks
//! before the reply. It is tried again at each tick, and fails with its last error after [`LEADER_TIMEOUT`].

use std::time::Duration;

use base::{NodeId, Timestamp};
use shard::Ticket;

use super::message::Message;
use super::{Action, AdminCommand, Control};
use crate::Calls;

/// No attempt starts this long after a command arrived. It covers an election and the status that announces the winner.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for the leader's reply, also from the command's arrival. The command line waits twice as long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The most commands that wait for a leader or for its reply.
const PENDING_MAX: usize = 1024;

const NO_REPLY: &str = "TRYAGAIN the leader of shard 0 did not reply; the command may have been accepted and is safe to retry";

/// The unanswered admin commands of this node's clients.
#[derive(Debug)]
pub(super) struct Pending {
    /// Each with the error of its last attempt.
    waiting: Vec<(Request, String)>,
    forwarded: Calls<Request>,
}

#[derive(Debug)]
struct Request {
    ticket: Ticket,
    command: AdminCommand,
    arrived: Duration,
    /// An attempt got no reply, so no error may claim that nothing was changed.
    may_have_run: bool,
}

impl Request {
    fn reply(self, answer: Result<String, String>) -> Action {
        let answer = match answer {
            Err(_) if self.may_have_run => Err(NO_REPLY.into()),
            answer => answer,
        };
        let ticket = self.ticket;
        Action::AdminReply { ticket, answer }
    }
}

impl Pending {
    pub(super) fn new(started: Timestamp) -> Pending {
        Pending {
            waiting: Vec::new(),
            forwarded: Calls::new(started),
        }
    }

    /// Takes the answer to a forwarded command.
    pub(super) fn answered(
        &mut self,
        from: NodeId,
        id: u64,
        answer: Result<String, String>,
    ) -> Option<Action> {
        let request = self.forwarded.end(from, id)?;
        self.end_attempt(request, answer)
    }

    /// The connection to a node has broken.
    pub(super) fn lost(&mut self, node: NodeId, actions: &mut Vec<Action>) {
        for mut request in self.forwarded.lost(node) {
            request.may_have_run = true;
            match request.command {
                // A removal is final, and a new node may have taken the name since.
                AdminCommand::NodeRemove(_) => actions.push(request.reply(Err(NO_REPLY.into()))),
                _ => self.waiting.push((request, NO_REPLY.into())),
            }
        }
    }

    /// Returns the reply, unless the command has to wait.
    fn end_attempt(&mut self, request: Request, answer: Result<String, String>) -> Option<Action> {
        match answer {
            // Released nodes send their errors only as text.
            Err(error) if error.starts_with("TRYAGAIN ") && error.contains(" shard 0") => {
                self.waiting.push((request, error));
                None
            }
            answer => Some(request.reply(answer)),
        }
    }
}

impl Control {
    /// Runs a command at the leader of shard 0, which may be this node.
    pub(super) fn run_at_leader(
        &mut self,
        ticket: Ticket,
        command: AdminCommand,
        actions: &mut Vec<Action>,
    ) {
        // Earlier commands go first.
        self.retry_pending(actions);
        let request = Request {
            ticket,
            command,
            arrived: self.now,
            may_have_run: false,
        };
        if self.pending.waiting.len() + self.pending.forwarded.count() >= PENDING_MAX {
            return actions.push(request.reply(Err(format!(
                "TRYAGAIN {PENDING_MAX} admin requests are already pending on this node; nothing was changed"
            ))));
        }
        self.attempt(request, actions);
    }

    /// Fails the commands that have timed out, and tries the other waiting ones again.
    pub(super) fn retry_pending(&mut self, actions: &mut Vec<Action>) {
        for request in self.pending.forwarded.expire(self.now) {
            actions.push(request.reply(Err(NO_REPLY.into())));
        }
        for (request, error) in std::mem::take(&mut self.pending.waiting) {
            match self.now < request.arrived + LEADER_TIMEOUT {
                true => self.attempt(request, actions),
                false => actions.push(request.reply(Err(error))),
            }
        }
    }

    fn attempt(&mut self, request: Request, actions: &mut Vec<Action>) {
        let reason = match self.meta_leader() {
            _ if self.leads_meta() => {
                let answer = self.execute(request.command.clone(), self.now, actions);
                return actions.extend(self.pending.end_attempt(request, answer));
            }
            Some(leader) if self.peers.is_alive(leader) => {
                let (command, deadline) =
                    (request.command.clone(), request.arrived + REPLY_TIMEOUT);
                let id = self.pending.forwarded.begin(leader, deadline, request);
                return self.send(leader, &Message::Command { id, command }, actions);
            }
            Some(leader) if leader == self.node() => "shard 0 has no quorum".into(),
            Some(leader) => {
                format!("this node has no connection to node {leader}, which leads shard 0")
            }
            None => "shard 0 has no known leader".into(),
        };
        let error = format!("CLUSTERDOWN {reason}; nothing was changed");
        self.pending.waiting.push((request, error));
    }
}
