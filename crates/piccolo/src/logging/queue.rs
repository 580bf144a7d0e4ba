//! The bounded queue between the threads that log and the one that writes. Only that one ever waits for the output.

use std::sync::atomic::Ordering;
use std::sync::{Condvar, Mutex};
use std::time::Duration;
use std::{io, mem, thread};

use base::lock;
use runtime::METRICS;
use tracing::error;

/// How long a process that exits waits for its output.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// After a write, the writer waits this long for more lines. So a burst costs neither a wake-up nor a system call for each.
const LINGER: Duration = Duration::from_millis(1);
/// Lines are joined up to this size, which a pipe on Linux does not mix with the output of other processes.
const WRITE_BYTES: usize = 4096;

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    lines: Vec::new(),
    bytes: 0,
    is_writing: false,
});
static CHANGED: Condvar = Condvar::new();

struct Queue {
    /// Each has one or more lines, and their number.
    lines: Vec<(Output, Vec<u8>, u64)>,
    bytes: usize,
    is_writing: bool,
}

/// Where a line goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    Log,
    Stdout,
    Stderr,
}

/// Each has space that the lower ones cannot fill.
#[derive(Clone, Copy, Default)]
pub(super) enum Priority {
    #[default]
    Normal,
    /// Errors and admin commands.
    Important,
    /// Flushes, and changes of users, settings or the cluster.
    Essential,
}

impl Priority {
    /// A line is dropped if the queue holds this much. The batch that is being written does not count.
    fn queue_bytes_max(self) -> usize {
        match self {
            Priority::Normal => 1 << 20,
            Priority::Important => 2 << 20,
            Priority::Essential => 6 << 20,
        }
    }
}

/// Queues a line, or counts it as dropped.
pub(super) fn push(output: Output, line: &[u8], priority: Priority) {
    let mut queue = lock(&QUEUE);
    if queue.bytes >= priority.queue_bytes_max() {
        return count_dropped(1);
    }
    queue.bytes += line.len();
    if queue.lines.is_empty() && !queue.is_writing {
        CHANGED.notify_all();
    }
    match queue.lines.last_mut() {
        Some((last, text, count)) if *last == output && text.len() + line.len() <= WRITE_BYTES => {
            text.extend_from_slice(line);
            *count += 1;
        }
        _ => queue.lines.push((output, line.to_vec(), 1)),
    }
}

fn count_dropped(lines: u64) {
    METRICS
        .log_lines_dropped
        .fetch_add(lines, Ordering::Relaxed);
}

/// Writes the queued lines in order. A line that cannot be written counts as dropped.
pub(super) fn drain(write: impl Fn(Output, &[u8]) -> io::Result<()>) -> ! {
    let (mut reported, mut is_failing) = (0, false);
    loop {
        let mut queue = lock(&QUEUE);
        let total = METRICS.log_lines_dropped.load(Ordering::Relaxed);
        // On a failing output, each report would cause the next.
        let must_report = total > reported && !is_failing;
        queue.is_writing = must_report || !queue.lines.is_empty();
        if !queue.is_writing {
            CHANGED.notify_all();
            drop(CHANGED.wait(queue));
            continue;
        }
        let lines = mem::take(&mut queue.lines);
        queue.bytes = 0;
        drop(queue);
        if must_report {
            let count = total - mem::replace(&mut reported, total);
            error!(
                count,
                total, "dropped log lines because the output was blocked or failing"
            );
        }
        for (output, text, count) in lines {
            let written = write(output, &text);
            if matches!(output, Output::Log) {
                is_failing = written.inspect_err(|_| count_dropped(count)).is_err();
            }
        }
        thread::sleep(LINGER);
    }
}

/// Waits until all lines are written, for at most [`FLUSH_TIMEOUT`]. To be called before the process exits.
pub(crate) fn flush() {
    let is_busy = |queue: &mut Queue| queue.is_writing || !queue.lines.is_empty();
    drop(CHANGED.wait_timeout_while(lock(&QUEUE), FLUSH_TIMEOUT, is_busy));
}
