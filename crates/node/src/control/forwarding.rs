//! Forwards admin requests to the leader of shard 0, and holds them while that leader changes.
//!
//! A request waits if no leader is reachable, if the presumed leader answers that it does not lead, or if the connection breaks before the
//! reply. It is retried at each tick, and fails with its last error after [`LEADER_TIMEOUT`].

use std::time::Duration;

use base::{NodeId, Timestamp};
use shard::Ticket;

use super::action::Action;
use super::admin::AdminCommand;
use super::message::Message;
use super::output::Output;
use super::view::View;
use crate::calls::Calls;

/// How long after its arrival a request is still retried. It covers an election and the status that announces the winner.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for the leader's reply, counted from the request's arrival. The CLI waits twice as long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The most commands that wait for a leader or for its reply.
const PENDING_MAX: usize = 1024;

const NO_REPLY: &str = "TRYAGAIN the leader of shard 0 did not reply; the command may have been accepted and is safe to retry";

/// The unanswered admin commands of this node's clients.
#[derive(Debug)]
pub(super) struct Pending {
    /// The requests that wait for a leader, each with the error of its last attempt.
    waiting: Vec<(Request, String)>,
    forwarded: Calls<Request>,
}

/// Executes a command on this node, which leads shard 0.
pub(super) type Execute<'e> = dyn FnMut(AdminCommand, &mut Output) -> Result<String, String> + 'e;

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

    /// Handles the leader's answer to a forwarded request. Returns the reply for the client, if it is final.
    pub(super) fn answered(
        &mut self,
        from: NodeId,
        id: u64,
        answer: Result<String, String>,
    ) -> Option<Action> {
        let request = self.forwarded.end(from, id)?;
        self.end_attempt(request, answer)
    }

    /// Requeues or fails the requests that were forwarded to a node whose connection has broken.
    pub(super) fn lost(&mut self, node: NodeId, out: &mut Output) {
        for mut request in self.forwarded.lost(node) {
            request.may_have_run = true;
            match request.command {
                // Never retry a removal: it is final, and a new node may have taken the name since.
                AdminCommand::NodeRemove(_) => out.push(request.reply(Err(NO_REPLY.into()))),
                _ => self.waiting.push((request, NO_REPLY.into())),
            }
        }
    }

    /// Returns the reply for the client, or queues the request for a retry if the answering node no longer leads shard 0.
    fn end_attempt(&mut self, request: Request, answer: Result<String, String>) -> Option<Action> {
        match answer {
            // Retry if the receiver no longer leads shard 0. That is recognized by the error text, because released versions send errors
            // only as text.
            Err(error) if error.starts_with("TRYAGAIN ") && error.contains(" shard 0") => {
                self.waiting.push((request, error));
                None
            }
            answer => Some(request.reply(answer)),
        }
    }

    /// Runs a command at the leader of shard 0, which may be this node.
    pub(super) fn submit(
        &mut self,
        view: &View,
        ticket: Ticket,
        command: AdminCommand,
        execute: &mut Execute<'_>,
        out: &mut Output,
    ) {
        let request = Request {
            ticket,
            command,
            arrived: view.now(),
            may_have_run: false,
        };
        if self.waiting.len() + self.forwarded.count() >= PENDING_MAX {
            return out.push(request.reply(Err(format!(
                "TRYAGAIN {PENDING_MAX} admin requests are already pending on this node; nothing was changed"
            ))));
        }
        self.attempt(view, request, execute, out);
    }

    /// Fails the commands that have timed out, and tries the other waiting ones again.
    pub(super) fn retry(&mut self, view: &View, execute: &mut Execute<'_>, out: &mut Output) {
        for request in self.forwarded.expire(view.now()) {
            out.push(request.reply(Err(NO_REPLY.into())));
        }
        for (request, error) in std::mem::take(&mut self.waiting) {
            match view.now() < request.arrived + LEADER_TIMEOUT {
                true => self.attempt(view, request, execute, out),
                false => out.push(request.reply(Err(error))),
            }
        }
    }

    fn attempt(
        &mut self,
        view: &View,
        request: Request,
        execute: &mut Execute<'_>,
        out: &mut Output,
    ) {
        let reason = match view.meta_leader() {
            _ if view.leads_meta() => {
                let answer = execute(request.command.clone(), out);
                return out.extend(self.end_attempt(request, answer));
            }
            Some(leader) if view.peers().is_alive(leader) => {
                let (command, deadline) =
                    (request.command.clone(), request.arrived + REPLY_TIMEOUT);
                let id = self.forwarded.begin(leader, deadline, request);
                return out.send(leader, &Message::Command { id, command });
            }
            Some(leader) if leader == view.node() => "shard 0 has no quorum".into(),
            Some(leader) => {
                format!("this node has no connection to node {leader}, which leads shard 0")
            }
            None => "shard 0 has no known leader".into(),
        };
        let error = format!("CLUSTERDOWN {reason}; nothing was changed");
        self.waiting.push((request, error));
    }
}
