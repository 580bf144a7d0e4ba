//! The system calls and `/proc` files that differ between Linux and macOS.
//!
//! A measurement is `None` where the system does not offer it, and callers must work without it.

mod clock;
mod command_line;
mod cpu;
mod kernel_files;
#[cfg(target_os = "macos")]
mod macos;
mod memory;
mod process;
mod ring;
mod socket;
pub mod temporary;
mod usage;

pub use clock::{Stopwatch, coarse_unix_time, monotonic, unix_time};
pub use command_line::replace_command_line;
pub use cpu::cpu_limit;
pub use memory::{cgroup_limit_bytes, ram_bytes};
pub use process::{CpuTime, MachineTicks, Process, Thread};
pub use ring::{Outgoing, SendRing};
pub use socket::unix_address;

/// The event notification facility that tokio uses here.
pub const MULTIPLEXING_API: &str = if cfg!(target_os = "linux") {
    "epoll"
} else {
    "kqueue"
};

/// For `send`, so that a closed connection raises no SIGPIPE. macOS has no such flag, and relies on the signal being ignored.
pub const SEND_FLAGS: rustix::net::SendFlags = cfg_select! {
    target_os = "linux" => rustix::net::SendFlags::NOSIGNAL,
    _ => rustix::net::SendFlags::empty(),
};

/// An identifier that changes with each reboot.
pub fn boot_id() -> Option<String> {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(id.trim().to_owned())
}
