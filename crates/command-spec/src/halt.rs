//! The outcome of a command that has had no effect and must be sent again. Clients never see a halt.

use base::SlotMap;
use keyspace::TransactionId;

/// Why a command must be sent again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// This transaction has locked one of the command's keys.
    Locked(TransactionId),
    /// A script needs other shards, and was rolled back.
    Foreign,
    /// A script needs more steps than it may take in a log entry (`Scripting::slice_steps`). It was rolled back, together with any
    /// enclosing transaction.
    Slow,
    /// The request was routed by a stale slot map. Holds the shard's current map.
    Moved(SlotMap),
    /// The command did not run, because an earlier command in the entry halted or used up the entry's work or reply budget.
    Again,
    /// The rest of the request has not run, and must be sent in two parts. The first part has this many commands.
    Divide(usize),
}

impl Halt {
    /// The size that a halt counts for in the reply limits of logged commands: its encoding between nodes, with `part_bytes` of overhead
    /// for each part.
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
