//! The queue to which the parts of `Control` append their actions.

use base::{NodeId, ShardId};

use super::action::{Action, ShardOrder};
use super::message::Message;

/// The actions that one input causes, in the order in which the driver must perform them.
#[derive(Debug)]
pub(super) struct Output(Vec<Action>);

impl Output {
    pub(super) fn new(actions: Vec<Action>) -> Output {
        Output(actions)
    }

    pub(super) fn into_actions(self) -> Vec<Action> {
        self.0
    }

    pub(super) fn push(&mut self, action: Action) {
        self.0.push(action);
    }

    pub(super) fn extend(&mut self, actions: impl IntoIterator<Item = Action>) {
        self.0.extend(actions);
    }

    pub(super) fn send(&mut self, to: NodeId, message: &Message) {
        let bytes = message.encode();
        self.push(Action::Send { to, bytes });
    }

    pub(super) fn send_to_all(&mut self, nodes: impl Iterator<Item = NodeId>, message: &Message) {
        let bytes = message.encode();
        self.extend(nodes.map(|to| Action::Send {
            to,
            bytes: bytes.clone(),
        }));
    }

    /// Passes an order to the shard on this node.
    pub(super) fn order(&mut self, shard: ShardId, order: ShardOrder) {
        self.push(Action::Shard { shard, order });
    }

    pub(super) fn log(&mut self, warning: bool, text: String) {
        self.push(Action::Log { warning, text });
    }

    pub(super) fn info(&mut self, text: String) {
        self.log(false, text);
    }

    pub(super) fn warn(&mut self, text: String) {
        self.log(true, text);
    }

    pub(super) fn stop(&mut self, why: String) {
        self.push(Action::Stop(why));
    }

    /// Stops this node, and records on disk that it must not start on this data again. The record is needed because the peer that
    /// revealed the problem may be unreachable at the next start.
    pub(super) fn bar(&mut self, why: String) {
        self.push(Action::Bar(why.clone()));
        self.stop(why);
    }
}
