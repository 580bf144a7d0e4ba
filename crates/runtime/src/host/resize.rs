//! Drives [`coordinator::resize`] on a core.

use std::rc::Rc;

use base::Prefix;
use base::usage::{StemSizes, Usage};
use cluster_map::Task;
use coordinator::Replicas;
use coordinator::moves::Pace;
use coordinator::resize::{RETRY, measure, run_task};
use node::ControlInput;

use crate::{Core, Store};

/// While this node leads shard 0, runs the tasks of resizes and measures the data for them. Returns when the node stops.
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
            helm.send(ControlInput::Measured(core.measure(&[]).await.ok()));
            // Pause, so as not to measure again at once: `wants_sizes` stays set until the control task has processed the measurement.
            tokio::time::sleep(RETRY).await;
            continue;
        };
        let (settings, seed) = (core.store().settings(), core.random());
        let outcome = run_task(&*core, (task, &keys, &slots), &settings, seed, &mut pace).await;
        done = outcome.is_ok().then_some(task);
        let number = task.number;
        helm.send(ControlInput::TaskDone { number, outcome });
        if done.is_none() {
            tokio::time::sleep(RETRY).await;
        }
    }
}

impl Core {
    /// Estimates the data size of each slot, of each key stem (common prefix), of each key family or
    /// placement rule, and of `prefixes`.
    ///
    /// # Errors
    /// An error for the client, with its code.
    pub async fn measure(&self, prefixes: &[Prefix]) -> Result<(Vec<u64>, StemSizes), String> {
        let slots = self.slot_map();
        let mut families: Vec<_> = slots.families().chain(prefixes.iter().copied()).collect();
        if let Some(helm) = self.store().traffic.helm.get() {
            // The slot map does not list a rule's prefix until its keys move.
            families.extend(helm.view().borrow().rules.iter().map(|(prefix, _)| prefix));
        }
        (measure(self, slots.shards(), &families).await).map_err(|why| {
            format!("CLUSTERDOWN cannot measure the slots: {why}; nothing was changed")
        })
    }
}

impl Store {
    /// Reports a pattern of requests that keeps spanning shards. The cluster status shows it for a while.
    pub fn note_spanning(&self, usage: Usage) {
        if let Some(helm) = self.traffic.helm.get() {
            helm.send(ControlInput::Spanning(usage));
        }
    }
}
