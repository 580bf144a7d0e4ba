//! Drives [`coordinator::resize`].

use std::task::Poll;
use std::time::Duration;

use coordinator::moves::Pace;
use coordinator::resize::{RETRY, run_task};
use node::{ControlInput, ResizeTask};

use super::Process;
use super::connection::{Task, poll};

/// The resize task of a process.
#[derive(Default)]
pub(super) struct ResizeDriver {
    running: Option<(ResizeTask, Task<node::TaskOutcome>)>,
    done: Option<ResizeTask>,
    retry_at: Duration,
}

impl Process {
    /// Returns whether a task has begun.
    pub(super) fn begin_resize_task(&mut self, now: Duration) -> bool {
        let driver = &mut self.resize;
        let is_due = |task: &ResizeTask| {
            driver.running.is_none() && driver.done != Some(*task) && driver.retry_at <= now
        };
        let Some(task) = self.supervisor.view().resize_task.filter(is_due) else {
            return false;
        };
        let (port, settings) = (self.front.port.clone(), self.known.get());
        let keys = self.supervisor.view().moving_keys.clone();
        let slots = self.supervisor.view().task_slots.clone();
        let seed = self.chance.draw();
        // Simulated data is small. Batches that are smaller still make slots take several pages, and an early copy.
        let mut pace = Pace::new(*self.chance.pick(&[24, 24, 100, 400, Pace::UNIT_BYTES]));
        pace.set_data_limit(self.supervisor.view().data_limit_bytes);
        let run =
            async move { run_task(&port, (task, &keys, &slots), &settings, seed, &mut pace).await };
        driver.running = Some((task, Box::pin(run)));
        true
    }

    /// Returns whether the task has ended, so that control has input.
    pub(super) fn poll_resize_task(&mut self, now: Duration) -> bool {
        let driver = &mut self.resize;
        let Some((task, run)) = &mut driver.running else {
            return false;
        };
        let (task, Poll::Ready(outcome)) = (*task, poll(run)) else {
            return false;
        };
        driver.running = None;
        match outcome {
            Ok(_) => driver.done = Some(task),
            Err(_) => driver.retry_at = now + RETRY,
        }
        let number = task.number;
        self.control_inputs
            .push_back(ControlInput::TaskDone { number, outcome });
        true
    }
}
