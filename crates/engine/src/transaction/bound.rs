//! Finds the transactions that need no undo log, because no command after their first write can exceed a limit.
//!
//! That holds for most transactions, and an undo log costs a copy of each small value that is changed. All replicas must agree on the rule,
//! so it is part of format 5.

use base::Db;
use command_spec::estimate::growth::may_outgrow_index;
use command_spec::estimate::returned::may_hold_data;
use command_spec::spec::spans_keyspace;
use command_spec::{Command, Flags, Growth, Traits};
use keyspace::Keyspace;

/// In a transaction without an undo log, the values that replies may return take at most this much. A reply of tiny elements takes 32 times
/// more memory than its value.
const RETURNED_BYTES: usize = 2 << 20;
/// A transaction's writes are assumed to add at most this many times the size of their arguments. Up to `SHORT_BYTES` of commands, that
/// growth is ignored.
const GROWTH_FACTOR: usize = 16;
const SHORT_BYTES: usize = 4 << 10;

/// Decides whether a transaction `needs_undo`. The caller passes each of its commands to `add`, in order, before any of them runs.
#[derive(Default)]
pub(super) struct Bound {
    /// The encoded length of all commands.
    len_bytes: usize,
    /// Whether the data that the commands' arguments add may not fit into the free memory.
    is_tight: bool,
    has_write: bool,
    /// Whether an earlier write may have added more to a key than its arguments, so that the current sizes of keys are no longer a bound.
    has_filled: bool,
    returned_bytes: usize,
    /// Whether a command after the first write may exceed a limit.
    pub(super) needs_undo: bool,
}

impl Bound {
    #[inline]
    pub(super) fn new(keyspace: &Keyspace, len_bytes: usize) -> Bound {
        Bound {
            len_bytes,
            is_tight: len_bytes > SHORT_BYTES
                && GROWTH_FACTOR * len_bytes >= keyspace.memory_headroom(),
            ..Bound::default()
        }
    }

    #[inline]
    pub(super) fn add(&mut self, keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) {
        let (spec, is_write) = (&command.spec, command.handler.is_write());
        let is_plain = matches!(spec.growth, Growth::Arguments | Growth::Delete)
            && !spec.flags.contains(Flags::MODULE)
            && !spec.has(Traits::UNRESERVED);
        if self.has_write && !self.needs_undo {
            let added_bytes = match self.has_filled {
                true => usize::MAX,
                false => self.len_bytes,
            };
            self.needs_undo = !is_plain
                || self.is_tight && spec.flags.contains(Flags::DENYOOM)
                || may_outgrow_index(keyspace, (command, db, args), || added_bytes)
                || (!is_write || may_hold_data(command, args))
                    && !self.has_short_reply(keyspace, command, db, args);
        }
        if is_write {
            self.has_filled |= !is_plain || spec.keys.len() > 1 || spans_keyspace(spec);
            self.has_write = true;
        }
    }

    /// Adds a bound on the call's reply to `returned_bytes`, and returns whether that total is still small. Only a `fast` command has such
    /// a bound: it returns each part of its keys at most once for each argument.
    fn has_short_reply(
        &mut self,
        keyspace: &Keyspace,
        command: &Command,
        db: Db,
        args: &[&[u8]],
    ) -> bool {
        if !command.spec.flags.contains(Flags::FAST) || self.has_filled {
            return false;
        }
        let keys = command.spec.key_positions(args);
        let entries = keys.filter_map(|key| keyspace.entry(db, args[key]));
        let bytes = self.len_bytes + entries.map(|it| it.data_bytes()).sum::<usize>();
        self.returned_bytes += bytes.saturating_mul(args.len() - 1).min(RETURNED_BYTES);
        self.returned_bytes < RETURNED_BYTES
    }
}
