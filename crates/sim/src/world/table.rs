//! Records the sessions of the [workload of the whole command table](crate::table). `transactions` runs them.

use std::collections::{BTreeMap, BTreeSet};

use super::World;
use crate::invariants::oracle::Observed;
use crate::invariants::{Finished, Violation};
use crate::scene::Scene;
use crate::table::{Record, Request};
use crate::workload::Work;
use crate::workload::observe::Dialog;

/// Sessions are named by their position in the plan's work.
#[derive(Default)]
pub(super) struct Sessions {
    open: BTreeMap<usize, Record>,
    ended: Vec<Record>,
    /// The writes that are in flight, or whose session has failed.
    pending: BTreeSet<(u8, Request)>,
}

impl Sessions {
    pub(super) fn ended(&self) -> &[Record] {
        &self.ended
    }

    /// Returns false if the work must be skipped, because a log could not tell one of its writes from a pending one.
    pub(super) fn begin(&mut self, number: usize, work: &Work) -> bool {
        let Work::Table(session) = work else {
            return true;
        };
        let writes = session.writes();
        if !self.pending.is_disjoint(&writes) {
            return false;
        }
        self.pending.extend(writes);
        let record = Record {
            number,
            session: session.clone(),
            moments: Vec::new(),
            replies: Vec::new(),
        };
        self.open.insert(number, record);
        true
    }

    /// A session begins, or receives the replies of a round.
    pub(super) fn note_round(&mut self, number: usize, scene: &Scene) {
        if let Some(record) = self.open.get_mut(&number) {
            record.moments.push((scene.witness.progress(), scene.now()));
        }
    }

    /// Returns whether that work was a session.
    pub(super) fn end(&mut self, number: usize, dialog: &Dialog) -> bool {
        let Some(mut record) = self.open.remove(&number) else {
            return false;
        };
        if !dialog.has_failed() {
            for write in record.session.writes() {
                self.pending.remove(&write);
            }
        }
        record.replies.clone_from(&dialog.replies);
        self.ended.push(record);
        true
    }
}

impl World {
    pub(super) fn check_table(&self) -> Result<Finished, Violation> {
        // Clocks show whole milliseconds. Time stands still while a log is full.
        let (most, least) = self.clock_errors;
        let stood_ms = self
            .scene
            .no_room
            .map_or(0, |_| self.scene.now().as_millis());
        let observed = Observed {
            records: &self.sessions.ended,
            proposals: &self.scene.proposals,
            clock_errors: least - 2 - stood_ms as i64..=most + 2,
            quiet_since: self.settings.apply_stall.end,
            has_moves: self.scene.witness.handovers() > 0,
        };
        let witness = &self.scene.witness;
        witness.finished_table(&observed, self.plan.shards, self.hash_seed())
    }
}
