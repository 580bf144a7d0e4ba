//! Runs a read that is in the log because a write of its request follows it.
//!
//! Such a read has limits on its work and reply size, which all replicas enforce identically. If it exceeds them, it halts: it and the
//! writes after it have no effect. The client's node then sends the read alone, and sends those writes only if the read succeeds.

use engine::cross::Halt;
use engine::pinned::{self, Limits};
use engine::{Command, ReadContext, Reply, Traits};
use keyspace::{NoTouch, ShardState};

use super::{Batch, ENTRY_STEPS, SHORT_REPLY_BYTES, charge};

impl Batch {
    /// Runs a logged read. Returns `None` if `allowance` is too small. The reply is null unless this replica `answers` the request.
    #[inline(never)]
    pub(super) fn run_read(
        &mut self,
        (command, args): (&Command, &[&[u8]]),
        context: ReadContext,
        allowance: &mut usize,
        state: &mut ShardState,
        answers: bool,
    ) -> Option<Reply<'static>> {
        let (db, meter, limit) = (context.db, context.meter, self.reply_limit());
        let known_bytes = pinned::known_bytes(state, command, db, args);
        if known_bytes.is_some_and(|bytes| bytes > limit) {
            return Some(self.divide());
        }
        if let (Some(bytes), false) = (known_bytes, answers) {
            self.count_reply(bytes);
            return Some(Reply::Null);
        }
        let bytes = args.iter().map(|arg| arg.len()).sum();
        charge(allowance, command, (args, bytes), state, db)?;
        let withheld_steps = meter.left(state).unwrap_or(0).saturating_sub(ENTRY_STEPS);
        meter.settle(withheld_steps);
        let touches = answers && (!self.no_touch || command.spec.has(Traits::TOUCHES));
        let _no_touch = (!touches).then(NoTouch::begin);
        let limits = Limits {
            string_bytes: limit,
            bytes: limit,
        };
        let ran = pinned::run(state, (command, args), context, limits, answers);
        Some(match (ran, known_bytes) {
            // The reply's size was known in advance, so the replicas that do not answer the client have skipped this read. The state must
            // therefore not depend on its outcome.
            (ran, Some(bytes)) => {
                self.count_reply(bytes);
                ran.map_or_else(|refusal| refusal, |(reply, _)| reply)
            }
            (Ok((reply, bytes)), None) => {
                self.count_reply(bytes);
                self.count_steps(command, meter, meter.spent() - withheld_steps);
                reply
            }
            (Err(_), None) => self.divide(),
        })
    }

    fn count_reply(&mut self, bytes: usize) {
        if bytes > SHORT_REPLY_BYTES {
            self.written_reply_bytes += bytes;
        }
    }

    fn divide(&mut self) -> Reply<'static> {
        self.is_halted = true;
        Halt::Divide(1).reply()
    }
}
