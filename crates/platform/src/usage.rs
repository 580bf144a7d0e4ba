//! The CPU time of this process.

#![allow(unsafe_code)]

use std::mem::MaybeUninit;

use crate::CpuTime;

impl CpuTime {
    /// Of all threads of this process.
    pub fn own() -> CpuTime {
        of(libc::RUSAGE_SELF)
    }

    /// Of the children of this process that have ended.
    pub fn of_children() -> CpuTime {
        of(libc::RUSAGE_CHILDREN)
    }
}

fn of(who: libc::c_int) -> CpuTime {
    let mut usage = MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the pointer is valid for one `rusage`. That holds only integers, so zeros are a valid one if the call fails.
    let usage = unsafe {
        libc::getrusage(who, usage.as_mut_ptr());
        usage.assume_init()
    };
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    CpuTime {
        user: seconds(usage.ru_utime),
        system: seconds(usage.ru_stime),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::Process;

    #[test]
    fn the_time_is_that_of_proc_with_a_finer_resolution() {
        let in_proc = || Process::current().cpu_time().unwrap().total();
        while in_proc().is_zero() {}
        let (before, own, after) = (in_proc(), CpuTime::own().total(), in_proc());
        let ticks = std::time::Duration::from_millis(20);
        assert!((before..=after + ticks).contains(&own), "{own:?}");
    }
}
