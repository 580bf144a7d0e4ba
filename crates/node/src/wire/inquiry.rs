//! The question about the outcome of a forwarded write, and a leader's answer. See ADR 18.

use base::layout::{Last, Layout, Plain, Repeated};

/// A question or answer about a forwarded write. It is sent with the id of the write's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inquiry {
    /// From the forwarding node: asks for the outcome.
    Question {
        /// The last term in which a leader may accept the write.
        last_term: u64,
        /// The term that the log had reached when the write was sent. The write's entry cannot come before this term and `after_index`.
        after_term: u64,
        /// The index that the log had reached when the write was sent.
        after_index: u64,
        /// `u64::MAX` at first. If a leader has answered with an [`Inquiry::Final`] but did not know the outcome, this is the index from
        /// that answer. Then any replica that has applied that index answers, not only the leader.
        final_at: u64,
    },
    /// From the leader: the write is in flight, or may be in an entry that takes long to apply.
    Pending,
    /// From the leader: the write is either in the log up to this index, or never will be.
    Final {
        /// The last applied entry.
        index: u64,
        /// The length-prefixed [record](engine::Traced) of the commands that the write's scripts called, and an encoded
        /// [`Outcome`](super::Outcome). They are valid only if the request asked the replicas to keep its replies. `NotLeader` means that
        /// it had no effect.
        outcome: Vec<u8>,
    },
}

base::tagged!(Inquiry, "inquiry", {
    1 => Question { last_term, after_term, after_index, final_at },
    2 => Pending,
    3 => Final { index, outcome: Repeated },
});

impl Inquiry {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        Plain::put(self, out);
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Inquiry> {
        <Last>::decode(bytes, "inquiry").ok()
    }
}
