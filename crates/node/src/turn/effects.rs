//! From the effects of the replica to the outputs of the turn.

use super::guests::is_guest;
use super::outside::TurnClock;
use super::{Outputs, Outside, Turn};
use crate::transfer::Wanted;

impl Turn {
    /// Empties the effects.
    pub(super) fn hand_out(
        &mut self,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        let shard = self.config.shard;
        for (to, message) in self.effects.messages.drain(..) {
            out.outbox.put_raft(to, shard, &message);
        }
        if !self.effects.responses.is_empty() {
            let mut responses = std::mem::take(&mut self.effects.responses);
            for response in responses.drain(..) {
                if self.waits.has(response.ticket) {
                    self.tried(response, clock.now(outside).monotonic, out);
                } else if is_guest(response.ticket) {
                    self.answer_guest(&response, out);
                } else {
                    self.answer(response, clock, outside, out);
                }
            }
            self.effects.responses = responses;
        }
        out.discarded.append(&mut self.effects.discarded);
        let replaced = self.effects.replaced.take();
        out.replaced.extend(replaced.map(|replaced| *replaced));
        out.changes.append(&mut self.effects.changes);
        self.hand_out_notices(out);
        out.wants_snapshot = false;
        out.fetch = None;
        out.purged = self.effects.purged.take().or(out.purged);
        if let Some(shard) = &mut self.shard {
            out.entries = shard.wanted_entries();
            out.wants_snapshot = shard.wants_snapshot();
            out.fetch = shard
                .incoming()
                .map(|incoming| Wanted::new(shard, incoming));
            if std::mem::take(&mut self.effects.map_changed) {
                out.map = shard.map().cloned();
            }
        }
    }

    fn hand_out_notices(&mut self, out: &mut Outputs) {
        if self.effects.notices.is_empty() {
            return;
        }
        out.notices.append(&mut self.effects.notices);
        out.noticed_by.clear();
        if let Some(shard) = self.shard.as_ref().filter(|shard| shard.is_leader()) {
            let members = shard.membership().members().iter();
            out.noticed_by.extend(members.map(|member| member.node));
        }
    }
}
