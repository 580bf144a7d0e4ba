//! Clocks that the standard library lacks.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A monotonic time that advances while the machine is suspended, as leases require.
#[inline]
pub fn monotonic() -> Duration {
    cfg_select! {
        target_os = "linux" => read(ClockId::Boottime),
        // On macOS this clock counts sleep, unlike the one behind `Instant`.
        _ => read(ClockId::Monotonic),
    }
}

/// The time since the Unix epoch, or zero before it. It asks libc as `SystemTime` does, but saves that type's subtraction.
#[inline]
#[allow(unsafe_code)]
pub fn unix_time() -> Duration {
    let mut time = std::mem::MaybeUninit::<libc::timespec>::zeroed();
    // SAFETY: the pointer is valid for one `timespec`, and zeros are a valid one if the call fails.
    let time = unsafe {
        libc::clock_gettime(libc::CLOCK_REALTIME, time.as_mut_ptr());
        time.assume_init()
    };
    u64::try_from(time.tv_sec).map_or(Duration::ZERO, |seconds| {
        Duration::new(seconds, time.tv_nsec as u32)
    })
}

/// The time since the Unix epoch to within a few milliseconds, from the cheapest clock.
#[inline]
pub fn coarse_unix_time() -> Duration {
    cfg_select! {
        target_os = "linux" => read(ClockId::RealtimeCoarse),
        _ => read(ClockId::Realtime),
    }
}

#[inline]
fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Measures durations on the [`monotonic`] clock, with less arithmetic than `Instant`.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(u64);

impl Stopwatch {
    /// Starts now.
    #[inline(always)]
    pub fn start() -> Stopwatch {
        Stopwatch(monotonic().as_nanos() as u64)
    }

    /// The nanoseconds since the start.
    #[inline(always)]
    pub fn nanos(self) -> u64 {
        Stopwatch::start().0.saturating_sub(self.0)
    }

    /// The time since the start.
    pub fn elapsed(self) -> Duration {
        Duration::from_nanos(self.nanos())
    }
}
