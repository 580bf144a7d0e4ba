//! Finds the transactions that need no undo log, because nothing behind their first write can exceed a limit.
//!
//! Those are most of them, and an undo log costs a copy of each small value that is changed. The rule is part of format 5.

use base::Db;
use command::estimate::returned::may_hold_data;
use command::spec::spans_keyspace;
use command::{Command, Flags, Growth, Traits};
use keyspace::Keyspace;

/// The values that the replies of such a transaction come from take at most this much. A reply of tiny elements takes 32 times more.
const RETURNED_BYTES: usize = 2 << 20;
/// Its writes add at most so many times their arguments, which never matters for short ones.
const GROWTH_FACTOR: usize = 16;
const SHORT_BYTES: usize = 4 << 10;

/// Takes the commands of a transaction in their order, before any of them runs.
#[derive(Default)]
pub(super) struct Bound {
    /// Their encoded length.
    len_bytes: usize,
    /// Their arguments may not fit into the free memory.
    is_tight: bool,
    has_write: bool,
    /// A write may have given a key more than its arguments.
    has_filled: bool,
    returned_bytes: usize,
    /// A command behind the first write may exceed a limit.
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
            self.needs_undo = !is_plain
                || self.is_tight && spec.flags.contains(Flags::DENYOOM)
                || (!is_write || may_hold_data(command, args))
                    && !self.has_short_reply(keyspace, command, db, args);
        }
        if is_write {
            self.has_filled |= !is_plain || spec.keys.len() > 1 || spans_keyspace(spec);
            self.has_write = true;
        }
    }

    /// A `fast` command returns each part of its keys at most once for each argument.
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
