//! Requests of clients on a node: read under a lease at once, or left to the shard's turn.

use std::time::Duration;

use base::{ShardId, Slot};
use commands::settings::{CONFIGURE, text};
use node::Leave;
use shard::{Commands, Refusal, Request, Response, Ticket};

use super::Process;
use crate::clock::MachineClock;
use crate::history::Outcome;
use crate::op::{Answer, Op, key_name};
use crate::planted::Planted;
use crate::scene::{Event, Scene};

impl Process {
    /// A client asks.
    pub fn request(
        &mut self,
        call: usize,
        key: u8,
        op: Op,
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        let Some(count) = self.shard_count.filter(|_| self.log.is_some()) else {
            return answer(scene, call, Outcome::NotTaken);
        };
        let shard = Slot::of_key(&key_name(key)).shard(count);
        if op.is_read()
            && let Some(value) = self.read_at_once(shard, key, clock, scene)
        {
            let at = scene.now() + self.paused;
            return answer(scene, call, Outcome::Answered(at, value));
        }
        if let Some((patience, hangs_up)) = op.waits() {
            let event = Event::Leave {
                machine: self.home.machine,
                process: self.home.process,
                shard,
                call,
                hangs_up,
            };
            scene.after(patience, event);
        }
        let mut commands = Commands::default();
        op.push(key, &mut commands);
        self.waiting.insert(call);
        let host = self.host(shard);
        host.inputs.requests.push(Request {
            ticket: Ticket(call as u64),
            commands,
        });
        host.is_due = true;
        self.work(clock, scene);
    }

    /// A session wants to wait no longer.
    pub fn leave(
        &mut self,
        shard: ShardId,
        call: usize,
        hangs_up: bool,
        clock: &MachineClock,
        scene: &mut Scene,
    ) {
        if !self.waiting.contains(&call) {
            return;
        }
        if hangs_up {
            let outcome = Outcome::Unknown;
            scene.after(Duration::ZERO, Event::Answer { call, outcome });
            if scene.has(Planted::HangUpUnnoticed) {
                return;
            }
        }
        let host = self.host(shard);
        host.inputs.leaves.push(Leave {
            ticket: Ticket(call as u64),
            is_gone: hangs_up,
        });
        host.is_due = true;
        self.work(clock, scene);
    }

    /// A client changes a setting.
    pub fn configure(&mut self, number: u64, clock: &MachineClock, scene: &mut Scene) {
        if self.log.is_none() || self.shard_count.is_none() {
            return;
        }
        let text = text(number.to_string().as_bytes());
        let args: [&[u8]; 3] = [b"configure", b"set-max-intset-entries", &text];
        let mut commands = Commands::default();
        commands.push(&CONFIGURE, base::Db::default(), &args);
        // No call has this number, so that nobody is answered.
        let ticket = Ticket(self.chance.draw() >> 1 | 1 << 62);
        let host = self.host(ShardId(0));
        host.inputs.requests.push(Request { ticket, commands });
        host.is_due = true;
        self.work(clock, scene);
    }

    /// As a session does that finds a lease: it reads on its own thread and looks at the lease again.
    fn read_at_once(
        &mut self,
        shard: ShardId,
        key: u8,
        clock: &MachineClock,
        scene: &mut Scene,
    ) -> Option<Answer> {
        let keyspace = self.read(shard, clock, scene)?;
        let wall = keyspace.now();
        let by_clock = scene.has(Planted::ExpiryByOtherClock);
        let (db, name) = (base::Db::default(), key_name(key));
        if !by_clock && !keyspace.is_key_settled(db, &name, wall) {
            return None;
        }
        let entry = keyspace.get(db, &name, wall);
        let value = entry.map_or(Answer::Nil, |entry| {
            Answer::Value(entry.string().unwrap_or_default().to_vec())
        });
        let holds = keyspace.still_valid();
        self.end_read(shard, holds, scene);
        holds.then_some(value)
    }

    pub(super) fn respond(&mut self, response: Response, scene: &mut Scene) {
        let call = response.ticket.0 as usize;
        if !self.waiting.remove(&call) {
            return;
        }
        let outcome = match response.outcome {
            // It waited in vain.
            Ok(replies) if replies.is_empty() => Outcome::Answered(scene.now(), Answer::Nil),
            Ok(replies) => match replies.first().and_then(Answer::of) {
                Some(value) => Outcome::Answered(scene.now(), value),
                None => Outcome::Unknown,
            },
            Err(Refusal::Uncertain) if !scene.has(Planted::UncertainToldAsRefused) => {
                Outcome::Unknown
            }
            Err(refusal) => {
                let machine = self.home.machine.0;
                scene.note(|| format!("m{machine} refuses call {call}: {refusal:?}"));
                if matches!(refusal, Refusal::DiskFull | Refusal::Busy) {
                    scene.note_no_room();
                }
                Outcome::NotTaken
            }
        };
        let paused = self.paused;
        answer_after(scene, paused, call, outcome);
    }
}

/// How long an answer takes to its client.
fn answer(scene: &mut Scene, call: usize, outcome: Outcome) {
    answer_after(scene, Duration::ZERO, call, outcome);
}

fn answer_after(scene: &mut Scene, wait: Duration, call: usize, outcome: Outcome) {
    let way = scene
        .chance
        .between(Duration::from_micros(20), Duration::from_millis(1));
    scene.after(wait + way, Event::Answer { call, outcome });
}
