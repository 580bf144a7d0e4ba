//! The target's memory limit. Nodes that cannot be reached or refuse `INFO` are left out.

use std::thread;
use std::time::{Duration, Instant};

use resp::Value;

use crate::control::{Control, Target};

/// A node that frees nothing for this long has nothing left to evict, or other writers.
const STALL: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(20);

/// One node's `INFO memory`, in bytes.
struct Memory {
    used: u64,
    maxmemory: u64,
    guard: u64,
    evicts: bool,
}

impl Memory {
    fn of(node: &mut Control) -> Option<Memory> {
        let info = node.info("memory").ok()?;
        let number = |name: &str| info.get(name)?.parse::<u64>().ok();
        let maxmemory = number("maxmemory")?;
        Some(Memory {
            used: number("used_memory")?,
            maxmemory,
            guard: number("memory_guard")
                .filter(|it| *it > 0)
                .unwrap_or(u64::MAX),
            evicts: info.get("maxmemory_policy")? != "noeviction",
        })
    }
}

/// Whether the target could hold more data with this value of `maxmemory`.
pub(super) fn is_raised_by(target: &Target, maxmemory: &[u8]) -> Option<bool> {
    let memory = Memory::of(&mut Control::connect(target).ok()?)?;
    let limit = |bytes: u64| if bytes == 0 { memory.guard } else { bytes };
    Some(limit(str::from_utf8(maxmemory).ok()?.parse().ok()?) > limit(memory.maxmemory))
}

/// False if its policy is known to be `noeviction`.
pub(super) fn may_evict(target: &Target) -> bool {
    let memory = Control::connect(target).ok().as_mut().and_then(Memory::of);
    memory.is_none_or(|it| it.evicts)
}

/// Waits for the evictions that the writes so far cause, which can come after their replies.
pub(super) fn await_evictions(target: &Target) {
    let Ok(mut first) = Control::connect(target) else {
        return;
    };
    if !Memory::of(&mut first).is_some_and(|it| it.evicts && it.maxmemory > 0) {
        return;
    }
    let status: status::Status = match first.call(&[b"PICCOLO", b"STATUS"]) {
        Ok(Value::Bulk(json)) => serde_json::from_slice(&json).unwrap_or_default(),
        _ => status::Status::default(),
    };
    let others = (status.nodes.iter())
        .filter(|it| it.id != status.node && it.alive == Some(true))
        .filter_map(|it| Control::connect(&target.at(it.redis.as_deref()?).ok()?).ok());
    let mut nodes = Vec::from_iter(others.chain([first]));
    let (mut least, mut since) = (u64::MAX, Instant::now());
    while least > 0 && since.elapsed() < STALL {
        thread::sleep(POLL);
        let all = nodes.iter_mut().filter_map(Memory::of);
        let excess: u64 = all.map(|it| it.used.saturating_sub(it.maxmemory)).sum();
        if excess < least {
            (least, since) = (excess, Instant::now());
        }
    }
}
