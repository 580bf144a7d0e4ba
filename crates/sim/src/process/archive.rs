//! The coordinator's [`ArchiveHost`] and [`Objects`] in a simulated process.

use std::rc::Rc;
use std::time::Duration;

use base::ShardId;
use coordinator::Timers;
use coordinator::archive::{self, Archive, ArchiveError, ArchiveHost, Objects, Result};
use keyspace::LogPosition;
use node::dispatch::Driver;
use node::{ArchiveStatus, LogError, Order, StoredEntry};

use super::Process;
use super::host::Port;
use crate::archive::{Change, Content, Fate, SCHEDULE};
use crate::planted::Planted;
use crate::scene::Scene;

/// The way of a process to the store.
pub(super) struct Client(Port);

impl Port {
    pub(super) fn set_archive(&mut self) {
        let archive = Archive::new(Client(self.clone()), "sim".into(), SCHEDULE);
        self.archive = Some(Rc::new(archive));
    }
}

impl Process {
    pub(super) fn start_archiver(&mut self) {
        let (port, seed) = (self.front.port.clone(), self.chance.draw());
        self.spawn(async move { match archive::run(&port, seed).await {} });
    }

    /// What its status shows of the backup's failure.
    pub fn archive_error(&self) -> Option<String> {
        self.front.port.node.borrow().archive_error.clone()
    }

    /// Keeps the logs that the archiver needs.
    pub(super) fn follow_archiver(&mut self, scene: &mut Scene) {
        let kept = std::mem::take(&mut self.front.port.node.borrow_mut().kept_logs);
        for (shard, after) in kept {
            self.driver(scene).order(shard, Order::KeepLog(Some(after)));
        }
    }
}

impl Client {
    /// Makes the change, if any, and then reads.
    async fn request<T: 'static>(
        &self,
        mut change: Option<Change>,
        read: impl Fn(&Content) -> Result<T> + 'static,
    ) -> Result<T> {
        let draw = |_: &mut Process, scene: &mut Scene, _| {
            let now = scene.now();
            let hangs = scene.has(Planted::ArchiverHangs) && now >= scene.faults_end;
            (!hangs).then(|| scene.store.draw(now, scene.faults_end))
        };
        let (takes, fate) = self.0.on_process(draw).await;
        self.0.sleep(takes).await;
        let serve = move |process: &mut Process, scene: &mut Scene, _| {
            let (now, machine) = (scene.now(), process.home.machine.0);
            let change = change.take().and_then(|change| match fate {
                Fate::Succeeds => Some((now, change)),
                Fate::FailsLate(after) => Some((now + after, change)),
                Fate::Fails => None,
            });
            if let Some((_, Change::Put(name, _) | Change::DeleteAll(name))) = &change {
                scene.note(|| format!("m{machine} changes {name}: {fate:?}"));
            }
            let judged = scene.store.change(change, now, &mut scene.witness);
            scene.judge(judged);
            Some(match fate {
                Fate::Succeeds => read(&scene.store.content),
                _ => Err(ArchiveError::Unavailable("the store fails".into())),
            })
        };
        let outcome = self.0.on_process(serve).await;
        self.0.sleep(Duration::from_millis(1)).await;
        outcome
    }
}

impl Objects for Client {
    async fn get(&self, name: String) -> Result<Vec<u8>> {
        self.request(None, move |it| it.object(&name)).await
    }

    async fn put(&self, name: String, content: Vec<u8>) -> Result<()> {
        (self.request(Some(Change::Put(name, content)), |_| Ok(()))).await
    }

    async fn list(&self, directory: String) -> Result<Vec<String>> {
        self.request(None, move |it| Ok(it.names(&directory))).await
    }

    async fn delete_all(&self, directory: String) -> Result<()> {
        (self.request(Some(Change::DeleteAll(directory)), |_| Ok(()))).await
    }
}

impl ArchiveHost for Port {
    type Objects = Client;

    fn archive(&self) -> Option<&Archive<Client>> {
        self.archive.as_deref()
    }

    async fn read_log(
        &self,
        shard: ShardId,
        after: LogPosition,
        last: LogPosition,
        bytes: usize,
    ) -> Result<Vec<StoredEntry>, LogError> {
        self.on_process(move |process, scene, _| {
            let driver = &mut process.driver(scene);
            Some(node::read_committed(driver, shard, (after, last), bytes))
        })
        .await
    }

    fn keep_log(&self, shard: ShardId, after: u64) {
        let node = &mut *self.node.borrow_mut();
        node.kept_logs.insert(shard, after);
        node.has_new_errands = true;
    }

    fn show_archive(&self, status: ArchiveStatus) {
        self.node.borrow_mut().archive_error = status.error;
    }
}
