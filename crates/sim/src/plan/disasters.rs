//! Which runs end with a disaster.

use base::Rng;
use serde::{Deserialize, Serialize};

use super::Plan;

/// A last phase of a run, after its other checks. It is skipped if the cluster's format or replicas do not allow it by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Disaster {
    /// Some replicas fall behind, a majority is lost for good, and the operator runs `recover`.
    LostMajority,
    /// The same during a resize, or just after it.
    LostMajorityInResize,
    /// A minority dies, and only a quarantined replica still has the last entries.
    Quarantine,
    /// All disks are replaced by earlier copies, beside the archive.
    RevertedDisks,
    /// The same, and then the originals return.
    OriginalsReturn,
}

impl Plan {
    /// The plan of that seed with a disaster and no faults or clients before it. A third of them have an archive.
    pub fn with_disaster(seed: u64) -> Plan {
        let mut plan = Plan::with_transactions(seed);
        (plan.faults, plan.requests, plan.pipelines, plan.work) = Default::default();
        (plan.turmoil.1, plan.archive) = (super::SETTLED, seed.is_multiple_of(3));
        plan.disaster = Some(draw(&plan));
        plan
    }
}

/// In each run with an archive, and in one of six others.
pub(super) fn of(plan: &Plan) -> Option<Disaster> {
    (plan.archive || Rng::of(plan.seed, 170).per_mille(166)).then(|| draw(plan))
}

fn draw(plan: &Plan) -> Disaster {
    let mut rng = Rng::of(plan.seed, 171);
    let is_replicated = plan.founders > 2 && plan.replicas > 1;
    if plan.archive && (!is_replicated || rng.per_mille(400)) {
        return *rng.pick(&[Disaster::RevertedDisks, Disaster::OriginalsReturn]);
    }
    match is_replicated && rng.per_mille(250) {
        true => Disaster::Quarantine,
        false => *rng.pick(&[Disaster::LostMajority, Disaster::LostMajorityInResize]),
    }
}
