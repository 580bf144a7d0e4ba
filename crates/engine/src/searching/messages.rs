//! The search requests that a coordinator sends to a shard, and their responses.

use base::layout::{List, Omitted, OrZero, Plain};
use base::{Timestamp, layout, tagged};
use search::content::Fields;
use search::index::{Counts, Cutoff, Packed, Statistics};
use search::{NamedValues, OwnedBytes};

/// The first argument of [`SEARCH`](super::SEARCH).
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Whether the request runs as a background job, with the full step limit of a query.
    pub is_long: bool,
    /// The [digest](super::digest) of the index's definition, as the coordinator knows it. A shard with another definition answers
    /// `OtherDefinition`.
    pub definition: u64,
    /// The memory limit for the hits and documents in the answer.
    pub limit_bytes: u64,
    /// The time for expiry checks. `None` uses the shard's time.
    pub time: Option<Timestamp>,
    /// The operation to perform.
    pub question: Question,
    /// Whether the coordinator can decode [`search::Value::Numeral`], [rows](Packed::of_rows) and [pieces](Packed::pieces). Release 0.4.0 cannot.
    pub reads_numerals: bool,
}

layout!(Request {
    is_long,
    definition,
    limit_bytes,
    time: OrZero<Plain>,
    question,
    reads_numerals: Omitted
});

/// One round of a search.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "it is encoded at once")]
pub enum Question {
    /// Asks for the shard's part of `FT.INFO`. An index that is not ready answers this too.
    Describe,
    /// Asks the only shard for the whole result with its fields.
    Whole,
    /// Asks for this shard's statistics, which scoring needs.
    Statistics,
    /// Asks for this shard's hits. Only an aggregation gets their fields.
    Find(Statistics),
    /// Asks whether this shard's hits are still valid, and if so for the fields of `keys`.
    Check {
        /// The state of the shard's index when it answered [`Question::Find`].
        token: Token,
        /// Whether the coordinator has locked the shards for this search. The hits are then still valid, and the shard skips the check.
        is_locked: bool,
        /// The statistics that were sent with [`Question::Find`].
        statistics: Statistics,
        /// The last wanted hit after merging those of all shards. A document that ranks after it cannot be among the hits that the client
        /// gets.
        cutoff: Cutoff,
        /// The keys of this shard's hits whose fields are needed.
        keys: Vec<Vec<u8>>,
    },
    /// Keeps the call under an id until a transaction [runs it](super::SEARCH_HERE) as [`Question::Part`].
    Queue(u64, Statistics),
    /// Asks for this shard's hits, each with its fields.
    Part(Statistics),
    /// Fetches the answer that a transaction has stored under this id.
    Collect(u64),
}

tagged!(Question, "question", {
    0 => Describe,
    1 => Whole,
    2 => Statistics,
    3 => Find(statistics),
    4 => Check { token, is_locked, statistics, cutoff, keys: List<OwnedBytes> },
    5 => Queue(id, statistics),
    6 => Part(statistics),
    7 => Collect(id),
});

/// Identifies the state of one replica's index when it returned hits. The coordinator sends it back in `Question::Check`, so that the
/// replica can tell whether the index has changed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    pub(super) index: u64,
    pub(super) gaps: u64,
    pub(super) sequence: u64,
    /// The time that the replica used for expiry checks.
    pub time: Timestamp,
    /// The next expiry time among the index's documents.
    pub next_expiry: Option<Timestamp>,
}

layout!(Token {
    index,
    gaps,
    sequence,
    time,
    next_expiry: OrZero<Plain>
});

/// The reply to a [`Request`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The shard has no index of that name, or a different definition of it.
    OtherDefinition,
    /// The index is still being built.
    NotReady {
        /// The progress of the build, in thousandths.
        permille: u16,
        /// Whether the build is waiting for memory.
        lacks_memory: bool,
    },
    /// The request exceeded the short step limit, and must be resent as a [long](Request::is_long) request.
    Long,
    /// For [`Question::Describe`].
    Description(Description),
    /// For [`Question::Statistics`].
    Statistics(Statistics),
    /// For [`Question::Whole`], [`Question::Find`] and [`Question::Part`].
    Found(Token, Packed),
    /// For [`Question::Check`]: the hits may have changed since [`Question::Find`].
    Changed,
    /// For [`Question::Check`]: the fields of each key; empty if the call returns no fields.
    Contents(Vec<Fields>),
    /// For [`Question::Queue`].
    Queued,
}

tagged!(Answer, "answer", {
    0 => OtherDefinition,
    1 => NotReady { permille, lacks_memory },
    2 => Long,
    3 => Description(description),
    4 => Statistics(statistics),
    5 => Found(token, found),
    6 => Changed,
    7 => Contents(fields: List<NamedValues>),
    8 => Queued,
});

/// One shard's part of `FT.INFO`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Description {
    /// The sizes of the shard's index.
    pub counts: Counts,
    /// The progress of the build, in thousandths.
    pub permille: u16,
    /// How often a value did not fit its field since the index was built here.
    pub failures: u64,
    /// The key of the last failure.
    pub failed_key: Vec<u8>,
    /// The reason for the last failure.
    pub failure: String,
}

layout!(Description {
    counts,
    permille,
    failures,
    failed_key: OwnedBytes,
    failure
});
