//! The question for the outcome of a forwarded write, and a leader's answer. See ADR 18.

use base::layout::{Last, Layout, Plain, Repeated};

/// It travels with the id of the forward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inquiry {
    /// The node that has forwarded the write: what became of it?
    Question {
        /// See [`FromPeer::Forward`](crate::FromPeer::Forward).
        last_term: u64,
        /// Its entry would come after this term and index.
        after_term: u64,
        /// See `after_term`.
        after_index: u64,
        /// The index of a [`Inquiry::Final`] whose leader did not know the outcome, or else the maximum. Any replica that has applied it answers.
        final_at: u64,
    },
    /// The leader: it is in flight here, or may be in an entry that takes long to apply.
    Pending,
    /// The leader: it is in the log up to this index, or never will be.
    Final {
        /// The last applied entry.
        index: u64,
        /// The [trace](commands::Traced) of its scripts behind its length, and an encoded [`Outcome`](super::Outcome).
        /// They are valid only if replicas were to keep the replies. `NotLeader` stands for no effect.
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
