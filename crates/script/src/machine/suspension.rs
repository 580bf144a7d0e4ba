//! Stops a script at a call to its host, so that it can go on later from that call.
//!
//! The Lua frames stay, but the Rust stack unwinds. To resume, the instruction that made the call runs again. `pcall` and `xpcall`
//! do nothing before they call their function, so they run again too, and find the frames that they set aside. The same goes for
//! resuming a coroutine, which keeps its frames. Any other library function that is on the stack, or a metamethod, cannot be repeated:
//! the script must then start again.
//!
//! Invariant: a resumed script takes the same steps and memory as one that was never suspended.

use super::Machine;
use crate::error::{Error, What};
use crate::host::Host;
use crate::reserve::Reserve;
use crate::thread::Frame;
use crate::value::Value;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Suspension {
    /// The machine's depth at the call; 0 unless it is suspended.
    depth: usize,
    /// For each protected call, the innermost first: its frames, and the end of their last open list. A coroutine has an empty entry.
    protected: Vec<(Vec<Frame>, usize)>,
}

impl Suspension {
    /// Whether the script is suspended, and only protected calls and coroutines were between it and the host.
    pub(crate) fn is_resumable(&self) -> bool {
        self.depth == self.protected.len() + 1
    }

    /// Whether a protected call or a coroutine that begins is one that was set aside.
    #[inline]
    pub(crate) fn is_rewinding(&self) -> bool {
        !self.protected.is_empty()
    }
}

impl Machine {
    /// The error that unwinds the Rust stack.
    #[cold]
    pub(crate) fn suspend(&mut self) -> Error {
        self.suspension.depth = self.depth;
        Error::of(What::Suspend)
    }

    /// Makes the last frame repeat its instruction, which it has paid for.
    #[cold]
    pub(super) fn step_back(&mut self) {
        if let Some(frame) = self.thread.frames.last_mut() {
            frame.at -= 1;
            self.fuel += 1;
        }
    }

    /// Leaves a protected call that began with that many frames and that `top`.
    #[cold]
    pub(super) fn set_aside(&mut self, frames: usize, top: usize) {
        let inner = self.thread.frames.split_off(frames);
        let top = std::mem::replace(&mut self.thread.top, top);
        self.suspension.protected.push((inner, top));
    }

    /// Enters the outermost protected call that was set aside.
    #[cold]
    pub(super) fn reenter(
        &mut self,
        host: &mut dyn Host,
        at: usize,
        count: usize,
    ) -> Result<(), Error> {
        let (frames, top) = self.suspension.protected.pop().expect("it is rewinding");
        // It has called a library function.
        if frames.is_empty() {
            return self.call_at(host, at, count);
        }
        let floor = self.thread.frames.len();
        self.thread.frames.extend(frames);
        self.thread.top = top;
        self.run_from(host, floor)
    }

    /// Leaves the running coroutine.
    #[cold]
    pub(crate) fn set_coroutine_aside(&mut self) {
        self.suspension.protected.push(Default::default());
    }

    /// Goes on with the running coroutine, which was set aside.
    #[cold]
    pub(crate) fn reenter_coroutine(&mut self, host: &mut dyn Host) -> Result<(), Error> {
        self.suspension.protected.pop();
        self.depth += 1;
        self.run_from(host, 0)
    }

    /// Runs the script on, and returns its first result.
    pub(crate) fn resume(&mut self, host: &mut dyn Host) -> Result<Value, Error> {
        assert!(self.suspension.is_resumable(), "no script can be resumed");
        self.fuel = self.steps_left();
        self.reserve = Reserve::default();
        self.arm(host);
        self.out.clear();
        (self.suspension.depth, self.depth) = (0, 1);
        self.run_from(host, 0)?;
        Ok(self.out.first().copied().unwrap_or_default())
    }
}
