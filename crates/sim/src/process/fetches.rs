//! The reader threads of a node: each fetch takes simulated time, and runs at the end of it.

use std::time::Duration;

use base::ShardId;
use keyspace::tier::Fetch;

use super::Process;
use crate::clock::MachineClock;
use crate::scene::{Event, Scene};

impl Process {
    pub(super) fn begin_fetch(&mut self, shard: ShardId, fetch: Fetch, scene: &mut Scene) {
        scene.tiering.fetches += 1;
        let may_be_slow = scene.now() < scene.faults_end && !self.settings.demands_progress;
        let takes = match may_be_slow && scene.chance.per_mille(50) {
            true => scene.chance.millis(1, 50),
            false => (scene.chance).between(Duration::from_micros(20), Duration::from_millis(1)),
        };
        (self.host(shard).fetches).push((scene.now() + takes, fetch));
        let event = Event::Fetched {
            machine: self.home.machine,
            process: self.home.process,
            shard,
        };
        scene.after(takes, event);
    }

    /// A fetch of a shard has taken its time.
    pub fn end_fetch(&mut self, shard: ShardId, clock: &MachineClock, scene: &mut Scene) {
        let due = (self.host(shard).fetches).extract_if(.., |(at, _)| *at <= scene.now());
        due.filter(|(_, it)| it.is_shared())
            .for_each(|(_, fetch)| fetch.run());
        self.due.insert(shard);
        self.work(clock, scene);
    }
}
