//! Gives a process the plan's [`MemoryLimit`](crate::plan::MemoryLimit).

use super::Process;

impl Process {
    /// The resident memory and the process limit, which is 0 unless the plan has the guard.
    pub(super) fn memory_bytes(&self) -> (usize, usize) {
        match &self.settings.memory {
            Some(limit) if limit.policy.is_none() => (
                self.started.as_ref().map_or(0, |it| it.1.used_bytes()),
                limit.bytes,
            ),
            _ => (1 << 20, 0),
        }
    }

    /// Passes the statuses of all nodes on to the shards, and sets `maxmemory` unless the cluster has it.
    pub(super) fn limit_memory(&mut self) {
        let (Some(limit), Some((_, memory))) = (&self.settings.memory, &self.started) else {
            return;
        };
        memory.note_statuses(self.supervisor.control().statuses());
        if let Some(policy) = &limit.policy
            && self.known.get().get("maxmemory").is_none()
            && self.front.changes.is_empty()
        {
            let changes = [
                ("maxmemory", limit.bytes.to_string()),
                ("maxmemory-policy", policy.clone()),
            ];
            self.change_settings(self.known.shards(), &changes);
        }
    }
}
