//! Drives [`coordinator::resize`] on a core.

use std::rc::Rc;

use coordinator::Replicas;
use coordinator::moves::BATCH_BYTES;
use coordinator::resize::{RETRY, run_task, slot_sizes};
use node::ControlInput;

use crate::Core;

/// Runs the tasks of resizes while this node leads shard 0, until the node stops.
pub async fn run_resizes(core: Rc<Core>) {
    let helm = loop {
        match core.store().traffic.helm.get() {
            Some(helm) => break helm,
            None => tokio::time::sleep(RETRY).await,
        }
    };
    let (mut view, mut done) = (helm.view(), None);
    loop {
        let due = view.wait_for(|view| view.resize_task.is_some_and(|task| Some(task) != done));
        let Some(task) = due.await.ok().and_then(|view| view.resize_task) else {
            return;
        };
        let (settings, seed) = (core.store().settings(), core.random());
        let outcome = run_task(&*core, task, &settings, seed, BATCH_BYTES).await;
        done = outcome.is_ok().then_some(task);
        let number = task.number;
        helm.tell(ControlInput::TaskDone { number, outcome });
        if done.is_none() {
            tokio::time::sleep(RETRY).await;
        }
    }
}

impl Core {
    /// The estimated size of each slot's data.
    ///
    /// # Errors
    /// An error for the client, with its code.
    pub async fn slot_sizes(&self) -> Result<Vec<u64>, String> {
        slot_sizes(self, self.slot_map().shards())
            .await
            .map_err(|why| {
                format!("CLUSTERDOWN cannot measure the slots: {why}; nothing was changed")
            })
    }
}
