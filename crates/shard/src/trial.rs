//! A *trial* runs a long script on the leader before it enters the log, so that the script can be killed. See ADR 38.
//!
//! The trial applies the entry that would hold the script, under an undo log. If the script ends by itself, that entry is proposed, and
//! the leader keeps the trial's changes once the entry is committed. In any other case the leader undoes them.
//!
//! A sole voter that knows of a damaged value (one that cannot be read from the disk) runs other requests as trials too, and refuses those
//! that need the value (ADR 61).
//!
//! Invariant: a kept trial leaves the same state as applying its entry would, and an undone trial leaves no trace.

use engine::watch::Watch;
use keyspace::tier::Damage;
use keyspace::{Checkpoint, ShardState};

use crate::apply::{Batch, UNLIMITED};
use crate::effects::Effects;
use crate::job::{Done, JobDone};
use crate::request::Request;

/// The job that runs a trial. If it is run a second time, it undoes the trial.
pub struct Trial {
    /// The payload of the entry, which is expected to get `index` and `term`.
    pub(crate) payload: Vec<u8>,
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// A copy of the request, until it has run.
    pub(crate) request: Option<Request>,
    /// Whether the only write of the request is a script.
    pub(crate) is_script: bool,
    /// Whether a damaged value causes the request to be refused. Otherwise it quarantines the replica, which then serves no requests, and
    /// the request goes to the next leader.
    pub(crate) refuses_damage: bool,
    pub(crate) damage: Option<Damage>,
    pub(crate) watch: Watch,
    /// Present while the keyspace holds the trial's changes.
    pub(crate) open: Option<Open>,
    /// Whether the script was rolled back, because it must be sent again or has exceeded a limit. Its reply is then valid without a log
    /// entry.
    pub(crate) had_no_effect: bool,
    pub(crate) effects: Effects,
}

/// The state that is needed to keep or undo a trial.
pub(crate) struct Open {
    pub(crate) batch: Batch,
    checkpoint: Checkpoint,
    /// The data size before the trial.
    pub(crate) data_bytes: usize,
}

impl Trial {
    pub(crate) fn run(mut self: Box<Self>, keyspace: &mut ShardState) -> JobDone {
        let Some(request) = self.request.take() else {
            self.undo(keyspace);
            return JobDone(Done::Undone(self.effects.discarded));
        };
        let (data_bytes, checkpoint) = (keyspace.data_bytes(), keyspace.begin_trial());
        let bytes = crate::entry::batch_of(&self.payload).expect("it was encoded as a batch");
        let mut batch = Batch::begin(self.index, bytes, vec![request], keyspace);
        batch.watch = Some(self.watch.clone());
        let (none, effects) = (std::iter::empty(), &mut self.effects);
        batch
            .run_commands(bytes, none, &mut { UNLIMITED }, keyspace, effects)
            .expect("the allowance is unlimited");
        if self.refuses_damage {
            keyspace.tier.note_damage();
            self.damage = keyspace.tier.damage.take();
        }
        // The trial's changes can be kept only if applying the entry would give the same state. That excludes a transaction: before format
        // 5, its scripts roll back one by one, which a single undo log cannot do. It also excludes a run that has skipped an eviction which
        // its memory budget required, because evictions cannot be undone.
        let is_faithful = self.is_script && !keyspace.has_skipped_eviction();
        self.had_no_effect = is_faithful && keyspace.wants_rollback();
        self.open = Some(Open {
            batch,
            checkpoint,
            data_bytes,
        });
        if !is_faithful || self.had_no_effect || self.damage.is_some() {
            self.undo(keyspace);
        }
        JobDone(Done::Tried(self))
    }

    fn undo(&mut self, keyspace: &mut ShardState) {
        let open = self.open.take().expect("the trial has run");
        let discarded = keyspace.undo_trial(open.checkpoint);
        self.effects.discarded.extend(discarded);
        self.effects.discarded.extend(keyspace.take_discarded());
    }
}
