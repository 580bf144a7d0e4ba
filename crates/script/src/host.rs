//! What a script runs in: whoever carries out its commands.

use crate::error::Error;
use crate::heap::Heap;
use crate::reserve::Interrupt;
use crate::value::Value;

/// The outside of a script.
pub trait Host {
    /// Carries out a command, and adds to `steps` how many it was worth, even if it is refused. Its reply is kept for
    /// [`Host::reply`].
    ///
    /// # Errors
    /// The refusal, if that is the reply: prefix, space, text.
    fn call(&mut self, args: &[&[u8]], steps: &mut u64) -> Result<(), String>;

    /// Whether the call that has just failed has no reply yet. The script then stops, and makes the call again when it is
    /// [resumed](crate::Interpreter::resume).
    fn suspends(&self) -> bool {
        false
    }

    /// The reply to the last command, as scripts see it.
    ///
    /// # Errors
    /// When the script has no memory left for it.
    fn reply(&mut self, heap: &mut Heap) -> Result<Value, Error>;

    /// Takes a line of `redis.log`, at a level from 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, text: &[u8]);

    /// From now on replies are those of RESP3, or no longer.
    fn set_resp3(&mut self, on: bool);

    /// Whether the script's user may call a command.
    ///
    /// # Errors
    /// Why this is not a valid call, without a prefix.
    fn may_call(&self, args: &[&[u8]]) -> Result<bool, &'static str>;

    /// What may end the script from outside.
    fn interrupt(&self) -> Option<Interrupt> {
        None
    }
}
