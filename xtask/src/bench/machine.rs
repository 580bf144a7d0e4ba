//! What figures depend on besides the programs: the machine, and what it is doing.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result};
use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, memfd_create};

use super::Bench;
use super::table::median;
use crate::run::{output, program};

const PAGE_BYTES: usize = 4096;
/// What the largest comparison needs, with room.
const TOUCHED_BYTES: u64 = 6 << 30;
/// Half of the smallest block that the kernel returns to a host.
const BLOCK_BYTES: usize = 1 << 20;
/// With `--keys`: the largest comparison holds 11 times as many keys on each of four servers.
const TOUCHED_BYTES_PER_KEY: u64 = 6 << 10;
const SYNCS: usize = 100;

/// The date, the machine, the sources and the length of the rounds, in one line.
pub(super) fn origin(bench: &Bench<'_>, commit: &str) -> Result<String> {
    Ok(format!(
        "{}; {}, {} cores; {} {commit}; {} rounds of {} s",
        output(program("date").args(["-u", "+%F"]))?.trim(),
        field("/proc/cpuinfo", "model name").unwrap_or_else(|| "unknown processor".to_owned()),
        thread::available_parallelism()?,
        match &bench.options.binary {
            // Cargo names the directory after the profile.
            Some(path) => format!(
                "a given binary from `{}`, harness at",
                path.parent()
                    .and_then(Path::file_name)
                    .unwrap_or_default()
                    .display()
            ),
            None => format!("profile `{}`, commit", bench.options.profile),
        },
        bench.options.rounds,
        bench.options.seconds,
    ))
}

/// More facts, as a Markdown list.
pub(super) fn facts(bench: &Bench<'_>) -> Result<String> {
    Ok(format!(
        "- {} GiB of memory; load average before: {}\n- kernel: {}\n- piccolo: {}\n\
         - disk: fdatasync of an appended page takes {:.3} ms (median of {SYNCS})",
        (meminfo("MemTotal").unwrap_or(0) + (1 << 29)) >> 30,
        read("/proc/loadavg")
            .split(' ')
            .take(3)
            .collect::<Vec<_>>()
            .join(", "),
        read("/proc/sys/kernel/osrelease"),
        output(program(&bench.piccolo).arg("--version"))?.trim(),
        sync_millis(bench).context("measuring the disk")?,
    ))
}

/// The user and system time of a process so far.
pub(super) fn cpu_seconds(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    // proc(5): fields 14 and 15, after a name in parentheses that may hold anything.
    let ticks = stat.rsplit_once(')').and_then(|(_, fields)| {
        let mut fields = fields.split_ascii_whitespace().skip(11);
        let user: u64 = fields.next()?.parse().ok()?;
        let system: u64 = fields.next()?.parse().ok()?;
        Some(user + system)
    });
    let ticks = ticks.with_context(|| format!("{path} has another form than expected"))?;
    Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// The CPU time of the threads that a process has now. Unlike [`cpu_seconds`], which counts ticks of 10 ms, it is exact.
pub(super) fn thread_seconds(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/task");
    let threads = fs::read_dir(&path).with_context(|| format!("cannot read {path}"))?;
    let nanos = threads.flatten().filter_map(|thread| {
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse::<u64>().ok()
    });
    match nanos.sum::<u64>() {
        0 => cpu_seconds(pid),
        nanos => Ok(nanos as f64 / 1e9),
    }
}

/// The most resident memory that a process had at any time.
pub(super) fn peak_bytes(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/status");
    let bytes = size(&path, "VmHWM").with_context(|| format!("{path} has no VmHWM"))?;
    Ok(bytes as f64)
}

/// The bytes that a process and its ended children have written to files on a disk, in whole pages.
pub(super) fn written_bytes(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/io");
    let bytes = field(&path, "write_bytes").and_then(|bytes| bytes.parse().ok());
    bytes.with_context(|| format!("{path} has no write_bytes"))
}

/// Touches much memory, but at most half of what is free, and frees nearly all of it. Returns its size, and a file to keep open.
///
/// On a virtual machine the first touch of a page may make the host provide it, which can take 15 us: whichever
/// server came first would pay for both. The kernel returns large free blocks to the host, which stalls the disk for hundreds of
/// milliseconds at a time. The file prevents that by holding one page of each block.
pub(super) fn touch_memory(keys: Option<u64>) -> Result<(u64, File)> {
    let free = meminfo("MemAvailable").unwrap_or(0);
    let needed = keys.map_or(TOUCHED_BYTES, |keys| {
        keys.saturating_mul(TOUCHED_BYTES_PER_KEY)
    });
    let bytes = needed.min(TOUCHED_BYTES).min(free / 2);
    eprintln!("touching {} MiB of memory", bytes >> 20);
    let mut file = File::from(memfd_create("touched", MemfdFlags::CLOEXEC)?);
    let (block, mut starts) = (vec![1; BLOCK_BYTES], (0..bytes).step_by(BLOCK_BYTES));
    starts.clone().try_for_each(|_| file.write_all(&block))?;
    let (flags, hole) = (
        FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
        (BLOCK_BYTES - PAGE_BYTES) as u64,
    );
    starts.try_for_each(|start| fallocate(&file, flags, start, hole))?;
    Ok((bytes, file))
}

/// How long it takes to append a page to a file and sync it.
fn sync_millis(bench: &Bench<'_>) -> Result<f64> {
    let folder = bench.folder()?;
    let mut file = File::create(folder.path().join("file"))?;
    let mut millis = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let start = Instant::now();
        file.write_all(&[1; PAGE_BYTES])?;
        file.sync_data()?;
        millis.push(start.elapsed().as_secs_f64() * 1e3);
    }
    median(&millis).context("nothing was synced")
}

fn read(path: &str) -> String {
    fs::read_to_string(path).map_or_else(|_| "unknown".to_owned(), |text| text.trim().to_owned())
}

/// The first line `name : value` of a file.
fn field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    lines
        .find(|(known, _)| known.trim() == name)
        .map(|(_, value)| value.trim().to_owned())
}

fn meminfo(name: &str) -> Option<u64> {
    size("/proc/meminfo", name)
}

/// A field that counts in KiB, in bytes.
fn size(path: &str, name: &str) -> Option<u64> {
    let kib = field(path, name)?;
    Some(kib.strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_told_in_bytes() {
        assert!(meminfo("MemTotal").unwrap() > 1 << 20);
        assert_eq!(meminfo("NoSuchLine"), None);
    }
}
