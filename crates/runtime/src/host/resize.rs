//! Drives [`coordinator::resize`] on a core.

use std::rc::Rc;

use base::usage::{StemSizes, Usage};
use base::{Feature, Prefix};
use coordinator::Replicas;
use coordinator::moves::Pace;
use coordinator::resize::{RETRY, measure, run_task};
use meta::Task;
use node::ControlInput;

use crate::{Core, Store};

/// Runs the tasks of resizes, and measures the data for them, while this node leads shard 0, until the node stops.
pub async fn run_resizes(core: Rc<Core>) {
    let helm = loop {
        match core.store().traffic.helm.get() {
            Some(helm) => break helm,
            None => tokio::time::sleep(RETRY).await,
        }
    };
    let (mut view, mut done, mut pace) = (helm.view(), None, Pace::default());
    loop {
        let is_due = |task: &Task| Some(*task) != done;
        let due =
            view.wait_for(|view| view.wants_sizes || view.resize_task.as_ref().is_some_and(is_due));
        let Ok((task, keys, slots)) = due.await.map(|it| {
            pace.set_data_limit(it.data_limit_bytes);
            (
                it.resize_task.filter(is_due),
                it.moving_keys.clone(),
                it.task_slots.clone(),
            )
        }) else {
            return;
        };
        let Some(task) = task else {
            helm.tell(ControlInput::Measured(core.measure(&[]).await.ok()));
            // The view shows the answer only after the control has taken it.
            tokio::time::sleep(RETRY).await;
            continue;
        };
        let (settings, seed) = (core.store().settings(), core.random());
        let outcome = run_task(&*core, (task, &keys, &slots), &settings, seed, &mut pace).await;
        done = outcome.is_ok().then_some(task);
        let number = task.number;
        helm.tell(ControlInput::TaskDone { number, outcome });
        if done.is_none() {
            tokio::time::sleep(RETRY).await;
        }
    }
}

impl Core {
    /// The estimated size of each slot's data, and from format 3 on that of each stem, of each family or rule, and of these prefixes.
    ///
    /// # Errors
    /// An error for the client, with its code.
    pub async fn measure(&self, prefixes: &[Prefix]) -> Result<(Vec<u64>, StemSizes), String> {
        let slots = self.slot_map();
        let mut families: Vec<_> = slots.families().chain(prefixes.iter().copied()).collect();
        if let Some(helm) = self.store().traffic.helm.get() {
            // A rule has no plane until its keys move.
            families.extend(helm.view().borrow().rules.iter().map(|(prefix, _)| prefix));
        }
        let families = self
            .format()
            .has(Feature::Families)
            .then_some(&families[..]);
        (measure(self, slots.shards(), families).await).map_err(|why| {
            format!("CLUSTERDOWN cannot measure the slots: {why}; nothing was changed")
        })
    }
}

impl Store {
    /// Has the status show for a while that these requests keep spanning shards.
    pub fn note_spanning(&self, usage: Usage) {
        if let Some(helm) = self.traffic.helm.get() {
            helm.tell(ControlInput::Spanning(usage));
        }
    }
}
