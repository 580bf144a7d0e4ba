//! Blocking commands among the others of a pipeline (format 4).
//!
//! One that finds an element shares the request of its neighbours. A [`FINDS`] precedes it in the log, and halts the rest of the request if
//! it would have to wait. The pipeline then ends, and its front end passes the command again, by itself.

use base::ShardId;
use commands::Reply;
use commands::blocking::{FINDS, Wait, found_nothing};
use shard::Commands;

use super::{End, Run, Scope, is_write};
use crate::cross::Call;

/// What a pipeline with blocking commands does next.
pub(super) enum Ahead {
    /// So many commands go to that shard, and a blocking one is among them.
    Request(ShardId, usize),
    /// So many commands run as in any pipeline.
    Others(usize),
}

impl Run<'_> {
    pub(super) fn plan_blocking(&self) -> Result<Ahead, End> {
        let scopes = &self.scopes[self.replies.len()..];
        let is_blocking = |scope: &Scope| matches!(scope, Scope::Blocking(_));
        let Some(before) = scopes.iter().position(is_blocking) else {
            return Ok(Ahead::Others(scopes.len()));
        };
        let is_hindered =
            self.halts > 0 || self.pops_go_alone || *self.is_disk_full || self.slow_at.is_some();
        if let Scope::Blocking(Some(shard)) = scopes[before]
            && !is_hindered
        {
            let is_there = |it: &&Scope| it.shard() == Some(shard) || **it == scopes[before];
            let count = scopes.iter().take_while(is_there).count();
            if count > before {
                return Ok(Ahead::Request(shard, count));
            }
        }
        (before > 0)
            .then_some(Ahead::Others(before))
            .ok_or(End::MustBlock)
    }
}

pub(super) fn is_blocking(call: &Call<'_>) -> bool {
    Wait::of(call.command, &call.args).is_some()
}

/// Adds the calls, with a [`FINDS`] before each blocking one that is or precedes a write. Returns the positions of those calls.
pub(super) fn push_checked(commands: &mut Commands, calls: &[Call<'_>]) -> Vec<usize> {
    let (written, mut checked) = (super::written(calls), Vec::new());
    for (position, call) in calls.iter().enumerate() {
        if position < written && is_blocking(call) {
            let args = [&[FINDS.spec.name.as_bytes()], &call.args[..]].concat();
            commands.push(&FINDS, call.db, &args);
            checked.push(position);
        }
        commands.push_at_once(call.command, call.db, &call.args);
    }
    checked
}

/// Takes the replies to the checks out of those to a request, which end before its first halt and begin with so many `guards`. Returns
/// whether the command behind the last reply must block.
pub(super) fn strip(
    replies: &mut Vec<Reply<'static>>,
    guards: usize,
    checked: &[usize],
    calls: &[Call<'_>],
) -> bool {
    if replies.len() < guards {
        return false;
    }
    let mut rest = replies.split_off(guards).into_iter();
    let mut checked = checked.iter().peekable();
    for (position, call) in calls.iter().enumerate() {
        let is_checked = checked.next_if_eq(&&position).is_some();
        if is_checked && rest.next().is_none() {
            return true;
        }
        match rest.next() {
            // No write follows it, so the other replies can be dropped.
            Some(reply)
                if !is_checked && !is_write(call) && found_nothing(&reply) && is_blocking(call) =>
            {
                return true;
            }
            Some(reply) => replies.push(reply),
            None => break,
        }
    }
    false
}
