//! CPU time and memory of processes and threads. The file formats are those of proc(5).

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::kernel_files;

/// A process on this machine, by its id.
#[derive(Clone, Copy, Debug)]
pub struct Process(pub u32);

impl Process {
    /// This process.
    pub fn current() -> Process {
        Process(std::process::id())
    }

    /// The name of its program.
    pub fn name(self) -> Option<String> {
        Some(self.read("comm")?.trim_end().to_owned())
    }

    /// Its resident memory.
    pub fn resident_bytes(self) -> Option<u64> {
        cfg_select! {
            target_os = "macos" => crate::macos::resident_bytes(self.0),
            _ => {
                let pages: u64 = self.read_often("statm")?.split(' ').nth(1)?.parse().ok()?;
                Some(pages * rustix::param::page_size() as u64)
            }
        }
    }

    /// The CPU time of all its threads.
    pub fn cpu_time(self) -> Option<CpuTime> {
        CpuTime::parse(&self.read("stat")?)
    }

    /// The CPU time of its first thread.
    pub fn main_thread_time(self) -> Option<CpuTime> {
        CpuTime::parse(&self.read_often(&format!("task/{}/stat", self.0))?)
    }

    /// Whether the kernel is tearing it down. Its ports and locks are released only after its memory.
    pub fn is_exiting(self) -> bool {
        const PF_EXITING: u64 = 4;
        let stat = self.read("stat").unwrap_or_default();
        let flags = stat_field(&stat, 9).and_then(|flags| flags.parse::<u64>().ok());
        matches!(stat_field(&stat, 3), Some("Z" | "X"))
            || flags.is_some_and(|flags| flags & PF_EXITING != 0)
    }

    /// As [`Process::read`], but keeps a file of this process open.
    fn read_often(self, file: &str) -> Option<String> {
        match self.0 == std::process::id() {
            true => kernel_files::read(&Path::new("/proc/self").join(file)),
            false => self.read(file),
        }
    }

    fn read(self, file: &str) -> Option<String> {
        // `self` is right even if `/proc` belongs to another PID namespace.
        let path = match self.0 == std::process::id() {
            true => format!("/proc/self/{file}"),
            false => format!("/proc/{}/{file}", self.0),
        };
        fs::read_to_string(path).ok()
    }
}

/// A field after the second, which is a name in parentheses and may hold any character.
fn stat_field(stat: &str, number: usize) -> Option<&str> {
    stat.rsplit_once(')')?
        .1
        .split_ascii_whitespace()
        .nth(number - 3)
}

/// CPU time, in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CpuTime {
    /// In user mode.
    pub user: f64,
    /// In the kernel.
    pub system: f64,
}

impl CpuTime {
    /// In either mode.
    pub fn total(self) -> Duration {
        Duration::from_secs_f64(self.user + self.system)
    }

    fn parse(stat: &str) -> Option<CpuTime> {
        let hertz = rustix::param::clock_ticks_per_second() as f64;
        let seconds = |field| Some(stat_field(stat, field)?.parse::<f64>().ok()? / hertz);
        Some(CpuTime {
            user: seconds(14)?,
            system: seconds(15)?,
        })
    }
}

/// A thread of this process.
#[derive(Clone, Copy, Debug)]
pub struct Thread(Option<i32>);

impl Thread {
    /// The calling thread.
    pub fn current() -> Thread {
        cfg_select! {
            target_os = "linux" => Thread(Some(rustix::thread::gettid().as_raw_nonzero().get())),
            _ => Thread(None),
        }
    }

    /// Whether it runs or waits for a processor, and not for I/O or a lock.
    pub fn is_runnable(self) -> Option<bool> {
        let stat = Process::current().read(&format!("task/{}/stat", self.0?))?;
        Some(stat_field(&stat, 3)? == "R")
    }

    /// How long it has run, at the scheduler's resolution.
    pub fn run_time(self) -> Option<Duration> {
        run_time(&Process::current().read(&format!("task/{}/schedstat", self.0?))?)
    }
}

fn run_time(schedstat: &str) -> Option<Duration> {
    schedstat
        .split(' ')
        .next()?
        .parse()
        .ok()
        .map(Duration::from_nanos)
}

/// The clock ticks of all processors since boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineTicks {
    /// Idle or waiting for I/O.
    pub idle: u64,
    /// In any state.
    pub all: u64,
    /// The number of processors.
    pub processors: usize,
}

impl MachineTicks {
    /// The current counts.
    pub fn read() -> Option<MachineTicks> {
        MachineTicks::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<MachineTicks> {
        let mut lines = stat.lines();
        let ticks = lines.next()?.strip_prefix("cpu ")?.split_whitespace();
        let ticks: Vec<u64> = ticks.map_while(|number| number.parse().ok()).collect();
        // user nice system idle iowait irq softirq steal; later columns are contained in these.
        let ticks = ticks.get(..8)?;
        Some(MachineTicks {
            idle: ticks[3] + ticks[4],
            all: ticks.iter().sum(),
            processors: lines.take_while(|line| line.starts_with("cpu")).count(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_whatever_the_program_is_called() {
        let stat =
            "12 (a) b (c) S 1 12 12 0 -1 4194560 2000 0 1 0 123 45 0 0 20 0 5 0 100 1000 500";
        assert_eq!(stat_field(stat, 3), Some("S"));
        assert_eq!(stat_field(stat, 9), Some("4194560"));
        let time = CpuTime::parse(stat).unwrap();
        let hertz = rustix::param::clock_ticks_per_second() as f64;
        assert_eq!((time.user, time.system), (123.0 / hertz, 45.0 / hertz));
        assert_eq!(CpuTime::parse("12"), None);
    }

    #[test]
    fn scheduler_statistics_are_parsed() {
        assert_eq!(run_time("1234 42 7\n"), Some(Duration::from_nanos(1234)));
        let stat = "cpu  10 1 5 80 4 0 1 0 0 0\ncpu0 5 0 2 40 2 0 0 0 0 0\ncpu1 5 1 3 40 2 0 1 0 0 0\nintr 9\n";
        let ticks = MachineTicks::parse(stat).unwrap();
        assert_eq!((ticks.idle, ticks.all, ticks.processors), (84, 101, 2));
        assert_eq!(MachineTicks::parse("intr 9"), None);
    }

    #[test]
    fn this_process_uses_a_part_of_the_ram() {
        let resident = Process::current().resident_bytes().unwrap();
        assert!((100_000..crate::ram_bytes().unwrap()).contains(&resident));
        assert!(!Process::current().is_exiting());
        assert_eq!(Process(u32::MAX).resident_bytes(), None);
    }
}
