//! The client side of [pipelines](crate::pipeline).

use std::time::Duration;

use super::World;
use crate::op::Failure;
use crate::pipeline::shard_of;
use crate::planted::Planted;
use crate::process::Caller;
use crate::scene::Event;

/// A client whose packets follow each other so closely reads no replies before it has sent all.
const BURST: Duration = Duration::from_millis(5);

impl World {
    /// Sends the next packet of a pipeline.
    pub(super) fn send_packet(&mut self, number: usize) {
        let pipeline = &self.plan.pipelines[number];
        let (machine, caller) = (pipeline.machine, Caller::Pipeline(number));
        let leaderless = self.leaderless(number);
        let Some(process) = &mut self.sites[machine.index()].process else {
            return;
        };
        // A full disk refuses only what has arrived already.
        let reads_replies = pipeline.gap > BURST || self.scene.no_room.is_some();
        let record = &mut self.scene.pipelines[number];
        let has_failed = record
            .replies
            .iter()
            .any(|(_, reply)| Failure::of(reply).is_some());
        if record.is_closed || reads_replies && has_failed {
            return;
        }
        if record.sent == 0 {
            process.front.connect(caller);
            record.leaderless = leaderless;
        }
        let end = record.commands.len().min(record.sent + pipeline.chunk);
        process
            .front
            .receive(caller, &record.commands[record.sent..end]);
        record.sent = end;
        if end < record.commands.len() {
            self.scene.after(pipeline.gap, Event::Packet(number));
        }
        self.at(machine, Event::Readable(machine));
    }

    /// A pipeline's client closes its sending side. It still receives replies, which are checked like any others.
    pub(super) fn hang_up(&mut self, number: usize) {
        let pipeline = &self.plan.pipelines[number];
        if !self.scene.has(Planted::GhostWrite) {
            self.sites[pipeline.machine.index()]
                .hang_up(Caller::Pipeline(number), self.scene.now());
        }
        // To a node that was paused, it looks like a client that sends and closes.
        let was_paused = self
            .history
            .stood_still
            .iter()
            .any(|(_, until)| *until >= pipeline.at);
        let has_waited =
            self.scene.now() >= pipeline.at + 2 * self.settings.heartbeat && !was_paused;
        let leaderless = self.leaderless(number);
        let record = &mut self.scene.pipelines[number];
        record.is_closed = true;
        record.is_abandoned = has_waited && leaderless.is_some() && leaderless == record.leaderless;
    }

    /// See [`Record::leaderless`](crate::pipeline::Record::leaderless). A node without a replica has to send a request to
    /// find out whether there is a leader, so it does not count. Nor does a run in which the shard may change.
    fn leaderless(&self, number: usize) -> Option<Vec<u64>> {
        let pipeline = &self.plan.pipelines[number];
        let first = pipeline.steps.first().filter(|_| !self.plan.resizes())?;
        let shard = shard_of(first.1, self.plan.shards);
        let replica = |machine: usize| {
            self.sites[machine]
                .process
                .as_ref()?
                .shard(shard)?
                .0
                .shard()
        };
        replica(pipeline.machine.index())?;
        let replicas = (0..self.sites.len()).filter_map(replica);
        replicas
            .map(|replica| (!replica.is_leader()).then(|| replica.last_index()))
            .collect()
    }
}
