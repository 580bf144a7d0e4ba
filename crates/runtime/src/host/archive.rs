//! A core as the [`ArchiveHost`] of its node.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base::{ClusterId, Format, ShardId};
use coordinator::Replicas;
use coordinator::archive::{self, ArchiveHost, Schedule};
use keyspace::LogPosition;
use node::{ArchiveStatus, ControlInput, LogError, Order, StoredEntry};

use crate::{Core, Store};

pub(crate) type Archive = archive::Archive<objects::Store>;

impl Store {
    /// Turns the continuous backup on, before the cores start. `url` names the store.
    pub fn set_archive(
        &self,
        objects: objects::Store,
        url: String,
        retention_hours: u32,
        interval: Duration,
    ) {
        let schedule = Schedule::keeping(retention_hours, interval);
        (self.archive).get_or_init(|| Archive::new(objects, url, schedule));
    }
}

/// Runs the continuous backup for ever, on one core of the node.
pub async fn run_archiver(core: Rc<Core>) {
    archive::run(&*core, core.random()).await;
}

impl ArchiveHost for Core {
    type Objects = objects::Store;

    fn archive(&self) -> Option<&Archive> {
        self.store().archive.get()
    }

    fn cluster(&self) -> Option<(ClusterId, Format)> {
        let id = self.store().traffic.helm.get()?.view().borrow().id?;
        (self.shards() > 0).then(|| (id, self.format()))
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
        // It fails only while the node stops.
        (tokio::task::spawn_blocking(read).await).unwrap_or(Err(LogError::Lags))
    }

    fn keep_log(&self, shard: ShardId, after: u64) {
        self.store().order(shard, Order::KeepLog(Some(after)));
    }

    fn show_archive(&self, status: ArchiveStatus) {
        if let Some(helm) = self.store().traffic.helm.get() {
            helm.tell(ControlInput::Archive(status));
        }
    }
}
