//! Implements [`ArchiveHost`], which the continuous backup needs, for a [`Core`].

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base::ShardId;
use coordinator::Replicas;
use coordinator::archive::{self, ArchiveHost, Schedule};
use keyspace::LogPosition;
use node::{ArchiveStatus, ControlInput, LogError, Order, StoredEntry};

use crate::{Core, Store};

pub(crate) type Archive = archive::Archive<backup_store::Store>;

impl Store {
    /// Turns the continuous backup on. Call it before the cores start. `url` names the backup store.
    pub fn set_archive(
        &self,
        objects: backup_store::Store,
        url: String,
        retention_hours: u32,
        interval: Duration,
    ) {
        let schedule = Schedule::keeping(retention_hours, interval);
        (self.archive).get_or_init(|| Archive::new(objects, url, schedule));
    }
}

/// Runs the continuous backup forever. One core of the node runs this task.
pub async fn run_archiver(core: Rc<Core>) {
    archive::run(&*core, core.random()).await;
}

impl ArchiveHost for Core {
    type Objects = backup_store::Store;

    fn archive(&self) -> Option<&Archive> {
        self.store().archive.get()
    }

    async fn read_log(
        &self,
        shard: ShardId,
        after: LogPosition,
        last: LogPosition,
        bytes: usize,
    ) -> Result<Vec<StoredEntry>, LogError> {
        let store = Arc::clone(self.store());
        let read = move || node::read_committed(&mut store.driver(), shard, (after, last), bytes);
        // The blocking task fails only while the node stops.
        (tokio::task::spawn_blocking(read).await).unwrap_or(Err(LogError::Lags))
    }

    fn keep_log(&self, shard: ShardId, after: u64) {
        self.store().order(shard, Order::KeepLog(Some(after)));
    }

    fn show_archive(&self, status: ArchiveStatus) {
        if let Some(helm) = self.store().traffic.helm.get() {
            helm.send(ControlInput::Archive(status));
        }
    }
}
