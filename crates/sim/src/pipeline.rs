//! Clients that send pipelines with transactions, scripts, multi-shard commands and function libraries.
//!
//! They use pairs of keys, which every write sets to the same tag. A tag names the step that wrote it, so the
//! [checks](crate::invariants) can find each step in the committed logs.

use std::time::Duration;

use base::{Rng, ShardId, Slot};
use engine::Reply;
use serde::{Deserialize, Serialize};

use crate::network::Machine;
use crate::op::Words;
use crate::plan::Plan;

/// The hash tags of the pairs; with three shards, one is in each.
pub const PAIRS: [&str; 3] = ["{b}", "{c}", "{a}"];

/// One connection and all that it sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pipeline {
    /// When it connects.
    pub at: Duration,
    /// To which node.
    pub machine: Machine,
    /// Each with the number of its pair.
    pub steps: Vec<(Step, usize)>,
    /// The number of commands per packet.
    pub chunk: usize,
    /// The time between two packets.
    pub gap: Duration,
    /// How long after connecting it hangs up, if it does.
    pub timeout: Option<Duration>,
}

/// One or more commands; the last one takes the effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Writes the pair with MSET.
    Set,
    /// Writes it in a script.
    Script,
    /// Writes it in a transaction.
    Multi,
    /// Watches and reads it, then writes it in a transaction that returns the old value.
    Watch,
    /// Reads all pairs with one MGET.
    ReadAll,
    /// Deletes an absent key next to each pair with one DEL.
    DeleteAll,
    /// Replaces the library with one whose function returns the tag.
    Load,
    /// Calls that function on the pair's shard.
    Call,
}

/// What happened on a connection.
#[derive(Debug, Default)]
pub struct Record {
    /// The commands of all steps.
    pub commands: Vec<Words>,
    /// How many of them were sent.
    pub sent: usize,
    /// The replies, each with the time of its delivery.
    pub replies: Vec<(Duration, Reply<'static>)>,
    /// Whether the client has hung up.
    pub is_closed: bool,
    /// If the first step's shard had no leader when it was sent: the last index of each replica then.
    pub leaderless: Option<Vec<u64>>,
    /// The client hung up before that shard had a leader again.
    pub is_abandoned: bool,
}

/// The numbers of a pipeline and of one of its steps.
pub type Tag = (usize, usize);

/// The first tag in these bytes.
pub fn find_tag(bytes: &[u8]) -> Option<Tag> {
    let start = bytes.windows(4).position(|window| window == b"tag<")? + 4;
    let text = str::from_utf8(bytes[start..].split(|byte| *byte == b'>').next()?).ok()?;
    let (pipeline, step) = text.split_once('.')?;
    Some((pipeline.parse().ok()?, step.parse().ok()?))
}

/// The shard of a pair.
pub fn shard_of(pair: usize, shards: u32) -> ShardId {
    Slot::of_key(PAIRS[pair].as_bytes()).shard(shards)
}

impl Step {
    /// Its commands.
    pub fn commands(self, pair: usize, (pipeline, step): Tag) -> Vec<Words> {
        let (key, tag) = (PAIRS[pair], format!("tag<{pipeline}.{step}>"));
        let multi = || format!("multi;getset|{key}x|{tag};set|{key}y|{tag};exec");
        let text = match self {
            Step::Set => format!("mset|{key}x|{tag}|{key}y|{tag}"),
            Step::Script => format!(
                "eval|for i=1,2 do redis.call('set',KEYS[i],ARGV[1]) end|2|{key}x|{key}y|{tag}"
            ),
            Step::Multi => multi(),
            Step::Watch => format!("watch|{key}x;get|{key}x;{}", multi()),
            Step::ReadAll => format!(
                "mget{}",
                PAIRS.map(|key| format!("|{key}x|{key}y")).concat()
            ),
            Step::DeleteAll => format!("del{}", PAIRS.map(|key| format!("|{key}{tag}")).concat()),
            Step::Load => format!(
                "function|load|replace|#!lua name=l\nredis.register_function('f',function() return '{tag}' end)"
            ),
            Step::Call => format!("fcall|f|1|{key}x"),
        };
        text.split(';')
            .map(|command| command.split('|').map(Into::into).collect())
            .collect()
    }

    /// Whether it writes its pair.
    pub fn writes_pair(self) -> bool {
        matches!(self, Step::Set | Step::Script | Step::Multi | Step::Watch)
    }
}

impl Record {
    /// Before the pipeline of that number begins.
    pub fn of((number, pipeline): (usize, &Pipeline)) -> Record {
        let steps = pipeline.steps.iter().enumerate();
        let commands =
            steps.flat_map(|(index, (step, pair))| step.commands(*pair, (number, index)));
        Record {
            commands: commands.collect(),
            ..Record::default()
        }
    }
}

/// The pipelines of a plan; half of all plans have some.
pub fn generate(plan: &Plan) -> Vec<Pipeline> {
    use Step::{Call, DeleteAll, Load, Multi, ReadAll, Script, Set, Watch};
    let mut rng = Rng::of(plan.seed, 40);
    let mut pipelines = Vec::new();
    if rng.per_mille(500) {
        return pipelines;
    }
    // A later load would hide that an earlier one went wrong.
    let loads_until = rng.between(Duration::ZERO, plan.turmoil.1);
    let mut at = Duration::from_secs(1);
    while at < plan.quiet_end() {
        let all = [
            Set, Set, Script, Multi, Watch, Watch, ReadAll, ReadAll, DeleteAll, Call, Load,
        ];
        let kinds = &all[..all.len() - usize::from(at > loads_until)];
        let steps: Vec<_> = (0..=rng.below(6))
            .map(|_| (*rng.pick(kinds), rng.index(PAIRS.len())))
            .collect();
        // Sometimes two clients race with the same steps.
        for _ in 0..*rng.pick(&[1, 1, 2]) {
            pipelines.push(Pipeline {
                at,
                machine: Machine(rng.below(plan.machines.into()) as u8),
                steps: steps.clone(),
                chunk: *rng.pick(&[1, 2, 5, 100]),
                gap: Duration::from_millis(*rng.pick(&[1, 1, 5, 100, 400])),
                timeout: rng.per_mille(300).then(|| rng.millis(0, 600)),
            });
        }
        at += rng.millis(1, 1_200);
    }
    pipelines
}
