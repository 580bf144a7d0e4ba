//! A long script runs on the leader before it enters the log, so that it can be killed. See ADR 38.
//!
//! The trial applies the entry that would hold the script, with an undo log around all of it. If the script ends by itself, that entry
//! is proposed, and the leader keeps the trial's changes once it is committed. In any other case it takes them back.
//!
//! A sole voter that knows of a damaged value tries other requests too, and refuses those that need it (ADR 61).
//!
//! Invariant: a trial that is kept leaves the state that applying its entry would leave, and any other leaves no trace.

use commands::watch::Watch;
use keyspace::tier::Damage;
use keyspace::{Checkpoint, ShardState};

use crate::apply::{Batch, UNLIMITED};
use crate::effects::Effects;
use crate::job::{Done, JobDone};
use crate::request::Request;

/// The job that runs a trial, and then the one that takes it back.
pub struct Trial {
    /// The entry, with the index and the term that it is to get.
    pub(crate) payload: Vec<u8>,
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// A copy of the request, until it has run.
    pub(crate) request: Option<Request>,
    /// The only write of the request is a script.
    pub(crate) is_script: bool,
    /// Damage refuses the request. Otherwise it quarantines the replica, and another one gets the request.
    pub(crate) refuses_damage: bool,
    pub(crate) damage: Option<Damage>,
    pub(crate) watch: Watch,
    /// Present while the keyspace holds the trial's changes.
    pub(crate) open: Option<Open>,
    /// The script was rolled back by a halt or a budget, so its reply stands without an entry.
    pub(crate) had_no_effect: bool,
    pub(crate) effects: Effects,
}

/// What it takes to keep a trial, or to take it back.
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
        // Before format 5, the scripts of a transaction roll back one by one when its entry is applied, which one undo log cannot do.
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
