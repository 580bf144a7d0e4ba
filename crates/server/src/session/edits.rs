//! Collects consecutive `FT` writes of a pipeline, which then [run together](coordinator::searching::run_edits) as one deferred command.
//!
//! While some are collected, a round dispatches only further ones of their kind, and only if those are deferred too.

use coordinator::searching::{Edit, run_edits};
use coordinator::{Replicas, refusals};
use engine::{Flags, Reply, Role, Spec};

use super::handlers::called;
use super::{Deferred, Session};
use crate::shared::CoreServer;

/// The most writes that run together. No more are added once their arguments exceed `BYTES_MAX`.
const EDITS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A change of an index, an alias or a `search-*` setting.
    Definition,
    /// `FT.DEL`.
    Deletion,
}

impl Kind {
    fn of(spec: &Spec, args: &[&[u8]]) -> Option<Kind> {
        match spec.role {
            Role::DefineIndex | Role::SetSearchOption => Some(Kind::Definition),
            Role::DropIndex if args.get(2).is_none_or(|it| it.is_empty()) => Some(Kind::Definition),
            Role::Plain if spec.group == "search" && spec.flags.contains(Flags::WRITE) => {
                Some(Kind::Deletion)
            }
            _ => None,
        }
    }
}

/// The writes that a round has collected.
pub(super) struct Edits {
    kind: Kind,
    /// Each is a [`Deferred::Search`] or a [`Deferred::Configure`].
    calls: Vec<Deferred>,
    bytes: usize,
}

impl Session {
    /// Collects the command that was just deferred, if it is such a write. Returns whether it was.
    pub(super) fn collect_edit(&mut self, args: &[&[u8]]) -> bool {
        let kind = self.calls.accepted.and_then(|it| Kind::of(it, args));
        let is_edit =
            |it: &mut Deferred| matches!(it, Deferred::Search(_) | Deferred::Configure(_));
        let Some(kind) = kind.filter(|_| !self.replies.silent) else {
            return false;
        };
        let Some(call) = self.pending.deferred.take_if(is_edit) else {
            return false;
        };
        let edits = self.pending.edits.get_or_insert_with(|| {
            let calls = Vec::new();
            Box::new(Edits {
                kind,
                calls,
                bytes: 0,
            })
        });
        edits.calls.push(call);
        edits.bytes += args.iter().map(|it| it.len()).sum::<usize>();
        true
    }

    /// Whether this command may be dispatched behind the collected writes.
    #[cold]
    pub(super) fn may_follow_edits(&mut self, args: &[&[u8]]) -> bool {
        let (Some(edits), Some(spec)) = (&self.pending.edits, called(args)) else {
            return false;
        };
        edits.calls.len() < EDITS_MAX
            && edits.bytes < BYTES_MAX
            && Kind::of(spec, args) == Some(edits.kind)
            && self.state.access.check(spec, args).is_ok()
    }

    /// The deferred command that runs the collected writes.
    #[cold]
    pub(super) fn defer_edits(&mut self, mut edits: Edits) -> Deferred {
        if edits.calls.len() == 1 {
            return edits.calls.remove(0);
        }
        self.pending.deferred_edits = edits.calls.len();
        Deferred::Edits(edits.calls)
    }

    /// Appends the replies to a [`Deferred::Edits`] of `count` writes. `reply` is an array of them, or the refusal of all.
    pub(super) fn answer_edits(&mut self, reply: &Reply<'_>, count: usize, output: &mut Vec<u8>) {
        for at in 0..count {
            let own = match reply {
                Reply::Array(all) => &all[at],
                refusal => refusal,
            };
            self.calls.note_reply(own);
            self.reply(own, output);
        }
    }
}

/// Executes a [`Deferred::Edits`].
pub(super) async fn execute(calls: &[Deferred], server: &CoreServer) -> Reply<'static> {
    let core = &*server.core;
    if core.shards() == 0 {
        return refusals::no_shards(&core.unavailable());
    }
    let searches = Vec::from_iter(calls.iter().map(|call| match call {
        Deferred::Search(call) => Some((call.parts(), call.may_use())),
        _ => None,
    }));
    let edits = Vec::from_iter(calls.iter().zip(&searches).map(|pair| match pair {
        (_, Some(((verb, args), may_use))) => Edit::Call(*verb, args, may_use),
        (Deferred::Configure(it), _) => Edit::Configure(it.changes()),
        _ => unreachable!("no other command is collected"),
    }));
    Reply::Array(run_edits(core, core.store().settings(), core.random(), &edits).await)
}
