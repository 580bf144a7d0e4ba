//! What a coordinator asks a shard about an index, and the answers.

use base::layout::{List, OrZero, Plain};
use base::{Timestamp, layout, tagged};
use search::content::Fields;
use search::index::{Counts, Cutoff, Found, Statistics};
use search::{NamedValues, OwnedBytes};

/// The first argument of [`SEARCH`](super::SEARCH).
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Whether it runs as a job, with all the time that a query may take.
    pub is_long: bool,
    /// The [digest](super::digest) of the definition that the coordinator knows.
    pub definition: u64,
    /// The most that the hits and documents in the answer may take.
    pub limit_bytes: u64,
    /// The time by which it judges the expiry of keys. Without, the shard's own.
    pub time: Option<Timestamp>,
    /// What it wants.
    pub question: Question,
}

layout!(Request {
    is_long,
    definition,
    limit_bytes,
    time: OrZero<Plain>,
    question
});

/// One round of a search.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "it is encoded at once")]
pub enum Question {
    /// For `FT.INFO`. An index that is not ready answers it too.
    Describe,
    /// The whole result with its fields, from the only shard.
    Whole,
    /// This shard's part of what scores need.
    Statistics,
    /// Its part of the result. Only an aggregation gets the fields.
    Find(Statistics),
    /// Whether that part still holds, and then the fields of these keys.
    Check {
        /// From the answer to [`Question::Find`].
        token: Token,
        /// Whether locks prove that it holds.
        is_locked: bool,
        /// The same as then.
        statistics: Statistics,
        /// That of the merged result.
        cutoff: Cutoff,
        /// The wanted hits of this shard.
        keys: Vec<Vec<u8>>,
    },
    /// Keeps the call under an id until a transaction [runs it](super::SEARCH_HERE) as [`Question::Part`].
    Queue(u64, Statistics),
    /// Its part of the result, with the fields of all hits.
    Part(Statistics),
    /// The answer that a transaction has left under that id.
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

/// The state of one replica's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    pub(super) index: u64,
    pub(super) gaps: u64,
    pub(super) sequence: u64,
    /// The time by which it has judged expiry.
    pub time: Timestamp,
    /// When its next document expires.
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
    /// The shard has no index of that name, or another one.
    OtherDefinition,
    /// The index lacks some keys so far.
    NotReady {
        /// How far it is filled.
        permille: u16,
        /// Whether it waits for memory.
        lacks_memory: bool,
    },
    /// It must be asked again as a [long](Request::is_long) request.
    Long,
    /// For [`Question::Describe`].
    Description(Description),
    /// For [`Question::Statistics`].
    Statistics(Statistics),
    /// For [`Question::Whole`], [`Question::Find`] and [`Question::Part`].
    Found(Token, Found),
    /// For [`Question::Check`]: the result may have differed since.
    Changed,
    /// For [`Question::Check`]: the fields of each key, or none if the call wants none.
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
    /// Its sizes.
    pub counts: Counts,
    /// How far it is filled.
    pub permille: u16,
    /// How often a value did not fit its field since the index was built here.
    pub failures: u64,
    /// The last such key.
    pub failed_key: Vec<u8>,
    /// The reason.
    pub failure: String,
}

layout!(Description {
    counts,
    permille,
    failures,
    failed_key: OwnedBytes,
    failure
});
