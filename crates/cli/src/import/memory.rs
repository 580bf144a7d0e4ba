//! The target's memory limit, and its evictions during an import.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use resp::Value;
use resp::client::request;

use crate::bench::thousands;
use crate::control::{Control, Target, fields};
use crate::link::{Link, Patience, may_pass};

/// The reason under which a target is listed that frees nothing for [`STALL`].
pub(super) const UNSETTLED: &str = "any keys that the target has yet to evict (see maxmemory)";
const STALL: Duration = Duration::from_secs(60);
/// Several ticks, and several of the statuses that nodes exchange, at the default heartbeat.
const QUIET_NODE: Duration = Duration::from_millis(300);
const QUIET_CLUSTER: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(20);

/// One node's `INFO memory`, in bytes.
struct Memory {
    used: u64,
    maxmemory: u64,
    guard: u64,
    policy: String,
}

impl Memory {
    fn of(node: &mut Control) -> Option<Memory> {
        Memory::decode(&node.info("memory").ok()?)
    }

    fn decode(info: &HashMap<String, String>) -> Option<Memory> {
        let number = |name: &str| info.get(name)?.parse::<u64>().ok();
        let maxmemory = number("maxmemory")?;
        Some(Memory {
            used: number("used_memory")?,
            maxmemory,
            guard: number("memory_guard")
                .filter(|it| *it > 0)
                .unwrap_or(u64::MAX),
            policy: info.get("maxmemory_policy")?.clone(),
        })
    }
}

/// Whether the target could hold more data with this value of `maxmemory`.
pub(super) fn is_raised_by(target: &Target, maxmemory: &[u8]) -> Option<bool> {
    let memory = Memory::of(&mut Control::connect(target).ok()?)?;
    let limit = |bytes: u64| if bytes == 0 { memory.guard } else { bytes };
    Some(limit(str::from_utf8(maxmemory).ok()?.parse().ok()?) > limit(memory.maxmemory))
}

/// One shard's counters, from the last field of `PICCOLO IMPORTED`.
struct Counters {
    evicted: i64,
    /// The highest version among the evicted keys, and among all.
    newest_evicted: i64,
    version: i64,
    moves: i64,
    keys: i64,
    expiring: i64,
}

impl Counters {
    fn decode(shard: &Value) -> Option<Counters> {
        let Value::Array(fields) = shard else {
            return None;
        };
        let Value::Array(numbers) = fields.last()? else {
            return None;
        };
        let number = |at: usize| match numbers.get(at)? {
            Value::Integer(number) => Some(*number),
            _ => None,
        };
        Some(Counters {
            evicted: number(0)?,
            newest_evicted: number(1)?,
            moves: number(2)?,
            version: number(3)?,
            keys: number(4)?,
            expiring: number(5)?,
        })
    }
}

/// The evictions since [`Evictions::watch`].
pub(super) struct Evicted {
    /// `None` if unknown: for a restricted user, or after slots have moved.
    pub(super) count: Option<u64>,
    /// Whether they may include a key that was written meanwhile.
    pub(super) has_new_keys: bool,
}

/// Observes the target's evictions.
pub(super) struct Evictions<'s> {
    target: &'s Target,
    stop: &'s AtomicBool,
    link: Link<'s>,
    /// By shard; `None` if the target does not count them for this user.
    start: Option<Vec<Counters>>,
    could_evict: bool,
    /// `evicted_keys` of the connected node at the start.
    node_start: Option<String>,
}

impl<'s> Evictions<'s> {
    /// To be called before the first write.
    pub(super) fn watch(target: &'s Target, stop: &'s AtomicBool) -> Result<Evictions<'s>> {
        let link = Link::new(target, stop)?;
        let mut it = Evictions {
            target,
            stop,
            link,
            start: None,
            could_evict: false,
            node_start: None,
        };
        it.start = it.counters()?;
        it.could_evict = it.are_possible()?;
        it.node_start = it.info("stats")?.remove("evicted_keys");
        Ok(it)
    }

    /// Whether the target counts the evictions for this user.
    pub(super) fn are_counted(&self) -> bool {
        self.start.is_some()
    }

    /// False if the target is known to have no limit or the policy `noeviction`.
    pub(super) fn are_possible(&mut self) -> Result<bool> {
        let memory = Memory::decode(&self.info("memory")?);
        Ok(memory.is_none_or(|it| it.maxmemory > 0 && it.policy != "noeviction"))
    }

    /// Whether the target has evicted nothing so far, and could not at the start or now.
    pub(super) fn are_ruled_out(&mut self) -> Result<bool> {
        Ok(!self.could_evict && !self.are_possible()? && self.so_far()?.count == Some(0))
    }

    pub(super) fn so_far(&mut self) -> Result<Evicted> {
        let moves = |all: &[Counters]| Vec::from_iter(all.iter().map(|it| it.moves));
        if let (Some(now), Some(start)) = (self.counters()?, &self.start)
            && moves(&now) == moves(start)
        {
            let mut pairs = now.iter().zip(start);
            return Ok(Evicted {
                count: Some(
                    pairs
                        .clone()
                        .map(|(now, start)| now.evicted.abs_diff(start.evicted))
                        .sum(),
                ),
                has_new_keys: pairs.any(|(now, start)| now.newest_evicted > start.version),
            });
        }
        let has_new_keys = self.could_evict || self.are_possible()?;
        Ok(Evicted {
            count: (!has_new_keys).then_some(0),
            has_new_keys,
        })
    }

    /// For a target without counters: whether the connected node has evicted keys.
    pub(super) fn are_seen_by_node(&mut self) -> Result<bool> {
        Ok(self.so_far()?.has_new_keys
            && self.info("stats")?.remove("evicted_keys") != self.node_start)
    }

    /// Whether any are known, by the counters or else by the connected node.
    pub(super) fn are_any(&mut self) -> Result<bool> {
        match self.so_far()?.count {
            Some(count) => Ok(count > 0),
            None => self.are_seen_by_node(),
        }
    }

    /// For the report, unless nothing was evicted.
    pub(super) fn warning(&mut self) -> Result<Option<String>> {
        Ok(match self.so_far()?.count {
            Some(0) => None,
            Some(count) => Some(format!(
                "keys that the target evicted meanwhile, including its own (see maxmemory): {}",
                thousands(count)
            )),
            None => Some(
                "the target may have evicted keys meanwhile, including its own (see maxmemory)"
                    .into(),
            ),
        })
    }

    /// Waits for the evictions that the writes so far cause, which can come after their replies: until each node has been within
    /// its limit, or without a key to evict. If a node cannot be asked, until evictions pause. False if the target is [`UNSETTLED`].
    pub(super) fn wait(&mut self, mut meanwhile: impl FnMut() -> Result<()>) -> Result<bool> {
        if !self.are_possible()? {
            return Ok(true);
        }
        let status = self.status()?;
        let connect =
            |it: &status::Node| Control::connect(&self.target.at(it.redis.as_deref()?).ok()?).ok();
        let others =
            (status.nodes.iter()).filter(|it| it.id != status.node && it.alive == Some(true));
        let reached = (others.clone()).filter_map(|it| Some((&it.id, Some(connect(it)?))));
        let mut nodes = Vec::from_iter(reached.chain([(&status.node, None)]));
        let has_unasked = nodes.len() <= others.count();
        let (mut least, mut since, mut fullest) = (u64::MAX, Instant::now(), 0);
        while since.elapsed() < STALL {
            thread::sleep(POLL);
            let Some(own) = Memory::decode(&self.info("memory")?) else {
                return Ok(true);
            };
            let (with_victims, mut excess) = (self.nodes_with_victims(&status, &own.policy)?, 0);
            nodes.retain_mut(|(id, node)| {
                let used = node
                    .as_mut()
                    .map_or(own.used, |it| Memory::of(it).map_or(0, |it| it.used));
                fullest = used.max(fullest);
                excess += used.saturating_sub(own.maxmemory);
                used > own.maxmemory && with_victims.contains(id)
            });
            if nodes.is_empty() || !self.are_possible()? {
                // A leader's estimate of another node can be about twice too high.
                let may_go_on =
                    has_unasked || status.shards.len() > 1 && fullest > own.maxmemory / 5 * 2;
                return Ok(!may_go_on
                    || with_victims.is_empty()
                    || self.await_quiet(status.nodes.len())?);
            } else if excess < least {
                (least, since) = (excess, Instant::now());
            }
            meanwhile()?;
        }
        Ok(false)
    }

    /// Of several shards, each also evicts below the limit: for warmer shards, and by its estimate of other nodes.
    fn await_quiet(&mut self, nodes: usize) -> Result<bool> {
        let totals = |all: Option<Vec<Counters>>| {
            (all.iter().flatten()).fold((0, 0), |sum, it| (sum.0 + it.evicted, sum.1 + it.version))
        };
        let mut since = Instant::now();
        while since.elapsed() < STALL {
            let before = totals(self.counters()?);
            thread::sleep(if nodes > 1 { QUIET_CLUSTER } else { QUIET_NODE });
            let is_idle = self.status()?.shards.iter().all(|it| it.last == it.applied);
            let (evicted, version) = totals(self.counters()?);
            // Evictions for the writes of other clients never end.
            if version != before.1 || !self.are_counted() || is_idle && evicted == before.0 {
                return Ok(true);
            } else if evicted != before.0 {
                since = Instant::now();
            }
        }
        Ok(false)
    }

    /// The ids of the nodes that may hold keys which the policy allows to evict.
    fn nodes_with_victims<'a>(
        &mut self,
        status: &'a status::Status,
        policy: &str,
    ) -> Result<Vec<&'a String>> {
        let is_volatile = policy.starts_with("volatile");
        if let Some(counters) = self
            .counters()?
            .filter(|it| it.len() == status.shards.len())
        {
            let shards = (status.shards.iter().zip(counters))
                .filter(|(_, it)| it.expiring > 0 || !is_volatile && it.keys > 0);
            let replicas = shards.flat_map(|(it, _)| it.voters.iter().chain(&it.learners));
            return Ok(replicas.map(|it| &it.node).collect());
        }
        let has_any =
            (self.info("keyspace")?.values()).any(|db| !is_volatile || !db.contains("expires=0,"));
        let all = status.nodes.iter().map(|it| &it.id).chain([&status.node]);
        Ok(all.filter(|_| has_any).collect())
    }

    fn counters(&mut self) -> Result<Option<Vec<Counters>>> {
        Ok(match self.ask(&[b"PICCOLO", b"IMPORTED", b""])? {
            Value::Array(shards) => shards.iter().map(Counters::decode).collect(),
            _ => None,
        })
    }

    fn status(&mut self) -> Result<status::Status> {
        Ok(match self.ask(&[b"PICCOLO", b"STATUS"])? {
            Value::Bulk(json) => serde_json::from_slice(&json).unwrap_or_default(),
            _ => status::Status::default(),
        })
    }

    fn info(&mut self, section: &str) -> Result<HashMap<String, String>> {
        Ok(match self.ask(&[b"INFO", section.as_bytes()])? {
            Value::Bulk(text) => fields(&String::from_utf8_lossy(&text)),
            _ => HashMap::new(),
        })
    }

    /// The reply may be an error, but not a retryable one.
    fn ask(&mut self, args: &[&[u8]]) -> Result<Value> {
        let (mut bytes, mut patience) = (Vec::new(), Patience::new(self.stop));
        request(&mut bytes, args);
        loop {
            match self.link.ask(0, &bytes, 1)?.replies.remove(0) {
                Value::Error(text) if may_pass(&text) || text.starts_with("UNCERTAIN") => {
                    patience.wait(anyhow!("{} replied {text}", self.target))?;
                }
                reply => return Ok(reply),
            }
        }
    }
}
