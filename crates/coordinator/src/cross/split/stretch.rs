//! Speculates a stretch (consecutive commands of a pipeline) whose scripts span shards: runs it without effect, to get its replies and the
//! writes to commit. See ADR 41.
//!
//! In each *round*, one shard runs all scripts (a *step*), and guesses the replies to their calls for other shards. Those shards then run
//! the guessed calls, and their real results (the *forecast*) go into the next step. The number of rounds depends on the longest chain of
//! calls that need each other's replies, and not on the number of scripts.

use base::varint;
use engine::cross::step::{BYTES_MAX, Mode, Stop};
use engine::{Reply, cross};

use super::steps::GUESSES;
use super::{Failure, SplitRequest};
use crate::cross::{Call, Context};
use crate::host::Host;

/// A stretch is abandoned after this many rounds plus two for each finished command. The commands would then be faster one by one.
const FREE_ROUNDS: usize = 6;
/// After `FREE_ROUNDS` rounds, a step takes only this many commands, plus four for each command that the last step finished.
const CALLS_MIN: usize = 8;

impl SplitRequest {
    /// Returns the replies to all of the commands.
    pub(super) async fn speculate_stretch<H: Host>(
        &mut self,
        context: &Context<'_, H>,
        calls: &[Call<'_>],
    ) -> Result<Vec<Reply<'static>>, Failure> {
        let shard = cross::first_shard(&calls[0].command.spec, &calls[0].args, &context.slots);
        let (mut record, mut scripts, mut forecast) = (Vec::new(), Vec::new(), Vec::new());
        let (mut replies, mut rounds, mut window, mut reply_bytes) =
            (Vec::new(), 0, calls.len(), 0);
        while let rest @ [_, ..] = &calls[replies.len()..] {
            let bytes = Vec::from_iter(rest.iter().take(window).map(|call| call.bytes)).concat();
            let step = self.step(context, shard, |step| {
                (step.mode, step.call) = (Mode::Stretch(4 * GUESSES, &forecast), &bytes);
                (step.record, step.script) = (&record, &scripts);
                step.position += replies.len() as u32;
            });
            let reply = self.take_step(context.host, shard, step).await?;
            let mut progress = self.note(reply)?;
            self.time = Some(progress.time);
            let stop = progress
                .outcome
                .map(|last| progress.replies.push(last))
                .err();
            let finished = progress.replies.len();
            if finished > 0 {
                record.clear();
            }
            if stop.is_some() {
                record.append(&mut progress.record);
            }
            rest[..finished]
                .iter()
                .for_each(|call| self.note_script(call));
            reply_bytes += progress
                .replies
                .iter()
                .map(Reply::size_bytes)
                .sum::<usize>();
            replies.append(&mut progress.replies);
            rounds += 1;
            if rounds >= FREE_ROUNDS {
                window = CALLS_MIN + 4 * finished;
            }
            if progress.is_rolled_back
                || rounds > FREE_ROUNDS + 2 * replies.len()
                || self.size_bytes().max(self.read_bytes).max(reply_bytes) > BYTES_MAX
            {
                return Err(Failure::Again);
            }
            match stop {
                Some(Stop::NoScript) => {
                    let named = cross::script_of(rest[finished].command, &rest[finished].args);
                    let found = self
                        .find_script(context, named.ok_or(Failure::Again)?.1)
                        .await?;
                    varint::put_bytes(&mut scripts, &found.ok_or(Failure::Again)?);
                }
                None | Some(Stop::Next(_)) if finished > 0 || !progress.guesses.is_empty() => {}
                _ => return Err(Failure::Again),
            }
            if let Some(failure) = self
                .run_guesses(context, &progress.guesses, &mut forecast)
                .await?
            {
                return Err(failure);
            }
        }
        Ok(replies)
    }
}
