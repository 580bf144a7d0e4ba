//! The outcome of a command that has had no effect and must be sent again. No client sees one.

use base::SlotMap;
use keyspace::TransactionId;

/// Why a command must be sent again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// That transaction holds one of its keys.
    Locked(TransactionId),
    /// A script needs other shards, and was rolled back.
    Foreign,
    /// A script needs more than its [slice](crate::Scripting::slice_steps), and was rolled back, with its transaction if it is in one.
    Slow,
    /// The request was routed by an old slot map. This is the shard's.
    Moved(SlotMap),
    /// Its entry has ended early: an earlier command has halted, or has used up the entry's work or space for replies.
    Again,
    /// The rest of the request has not run, and must be sent in two parts. The first part has this many commands.
    Divide(usize),
}

impl Halt {
    /// The size that limits in the log count: that of its parts between nodes, with `part_bytes` for each.
    pub(crate) fn logged_bytes(&self, part_bytes: usize) -> usize {
        let mut bytes = Vec::new();
        let parts = match self {
            Halt::Foreign => 0,
            Halt::Slow | Halt::Again => 1,
            Halt::Divide(_) => 2,
            Halt::Locked(holder) => {
                holder.encode(&mut bytes);
                1
            }
            Halt::Moved(slots) => {
                slots.encode(&mut bytes);
                2
            }
        };
        parts * part_bytes + bytes.len()
    }
}
