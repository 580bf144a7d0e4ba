//! Learns whether stored scripts may [pop](engine::pops) an element, on a node that has no replica and so lacks their texts (format 5).
//! During an outage, a write that may pop waits longer for its outcome, so that the element is not lost.
//!
//! The node asks the leader in advance, when it forwards a call of the script, because no leader can answer during an outage.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{Db, NodeId};
use engine::Reply;
use engine::pops::{POPS, for_each_stored};
use shard::Commands;

use super::Routes;
use crate::wire::{Kind, Outbox, Outcome};

/// Beyond this many scripts, all are forgotten.
const SCRIPTS_MAX: usize = 4096;
/// Longer names of functions are not remembered.
const NAME_BYTES_MAX: usize = 1024;
/// A question is repeated after this time: it may be lost, and a function may be replaced.
const REPEAT_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct RemoteScripts {
    by_name: BTreeMap<Vec<u8>, Script>,
    /// The names in the questions that are in flight, by their ids.
    asked: BTreeMap<u64, Vec<u8>>,
}

#[derive(Debug, Default)]
struct Script {
    pops: Option<bool>,
    next_question_at: Duration,
}

impl RemoteScripts {
    /// Whether the script pops; `None` if no leader has answered.
    pub(super) fn pops(&self, name: &[u8]) -> Option<bool> {
        self.by_name.get(name)?.pops
    }

    /// Records the answer to a question about a script. Ignores the answers to other requests.
    pub(super) fn take_answer(&mut self, id: u64, outcome: &Outcome) {
        let Some(script) = (self.asked.remove(&id)).and_then(|name| self.by_name.get_mut(&name))
        else {
            return;
        };
        match outcome.as_deref() {
            Ok([Reply::Integer(pops)]) => script.pops = Some(*pops == 1),
            // The script is probably unknown. Ask again at the next call, because a client that gets `NOSCRIPT` loads the script and
            // retries at once.
            _ => script.next_question_at = Duration::ZERO,
        }
    }
}

impl Routes {
    /// Asks `leader` about the stored scripts that these commands call.
    pub(super) fn ask_about_scripts(
        &mut self,
        commands: &Commands,
        leader: NodeId,
        now: Duration,
        outbox: &mut Outbox,
    ) {
        let (scripts, Some(id)) = (&mut self.scripts, &mut self.next_id) else {
            return;
        };
        let mut ask = |name: Vec<u8>| {
            let is_due = (scripts.by_name.get(&name)).is_none_or(|it| it.next_question_at <= now);
            if !is_due || name.len() > NAME_BYTES_MAX {
                return;
            }
            if scripts.by_name.len() > SCRIPTS_MAX {
                scripts.by_name.clear();
            }
            if scripts.asked.len() > SCRIPTS_MAX {
                scripts.asked.pop_first();
            }
            let question = Commands::at_once(&POPS, Db::default(), &[b"script-pops", &name]);
            outbox.put_forward(leader, Kind::Forward, self.shard, *id, u64::MAX, |out| {
                question.encode(out);
            });
            let script = scripts.by_name.entry(name.clone()).or_default();
            script.next_question_at = now + REPEAT_AFTER;
            scripts.asked.insert(*id, name);
            *id += 1;
        };
        commands.for_each_write(|command, _, args| for_each_stored(command, args, &mut ask));
    }
}
