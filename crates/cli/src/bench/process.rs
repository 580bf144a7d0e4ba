//! CPU time and memory of the server under test.

use std::time::Duration;

/// A server's process on this machine.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) pid: u32,
}

impl Process {
    /// How the names of servers start. A pid that a server tells may be one of another machine or container; then
    /// it names nobody here, or somebody else.
    const NAMES: [&str; 5] = ["piccolo", "redis", "valkey", "dragonfly", "keydb"];

    /// The process of that id if it is a server.
    pub(crate) fn of_server(pid: u32) -> Option<Process> {
        let name = platform::Process(pid).name()?;
        let process = Process { pid };
        (Process::NAMES.iter().any(|known| name.starts_with(known)) && process.cpu().is_some())
            .then_some(process)
    }

    /// The CPU time of all its threads so far; none when it is gone.
    pub(crate) fn cpu(&self) -> Option<Duration> {
        Some(platform::Process(self.pid).cpu_time()?.total())
    }

    /// The memory that it has in RAM, in bytes.
    pub(crate) fn resident_bytes(&self) -> Option<u64> {
        platform::Process(self.pid).resident_bytes()
    }
}

/// The CPU time of this process so far.
pub(crate) fn own_cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(
        time.tv_sec.unsigned_abs(),
        u32::try_from(time.tv_nsec).unwrap_or(0),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_cpu_time_and_memory_but_is_no_server() {
        let own = Process {
            pid: std::process::id(),
        };
        assert!(own.cpu().is_some());
        assert!(own.resident_bytes().unwrap() > 0);
        assert!(own_cpu() > Duration::ZERO);
        assert!(Process::of_server(u32::MAX).is_none());
    }
}
