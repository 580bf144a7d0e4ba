//! A shard's part of a search (ADR 57). These commands change no data, and no result of a search is logged.

mod cursor;
mod messages;
mod queued;

use base::layout::{Layout, Plain};
use base::{Db, Timestamp};
use command::argument::{SYNTAX, is, owned};
use command::estimate::reach::SHORT_BYTES;
use command::estimate::transient;
use command::reply::NO_MEMORY;
use command::{Command, Flags, Handler, Loads, Meter, Reach, Reply, Spec, internal};
use keyspace::indexes::{Maintained, definitions, row_bytes, with_source};
use keyspace::{ShardState, tier};
use search::aggregate::Aggregation;
use search::content::{Fields, Loader, Projection};
use search::index::{Found, Hit, Selection, Statistics};
use search::request::Search;
use search::schema::{FieldId, FieldKind, Schema};
use search::{Error, Work, source};

pub use cursor::{CURSOR, CursorCall, Page};
pub use messages::{Answer, Description, Question, Request, Token};
pub use queued::{NOT_SEARCHED, SEARCH_HERE};
pub use search::request::RESULTS_MAX;

/// A short request may take this many [steps](Work). It runs in the shard's turn.
const SHORT_STEPS: u64 = 200_000;
/// The steps of a [`Meter`] in one of those.
const STEP_WEIGHT: u64 = 2;
/// The steps of reading a document from the disk, and the bytes of it that take one more.
const COLD_STEPS: (u64, usize) = (6_000, 4);
/// The steps in a millisecond of a call's `TIMEOUT`.
const MILLISECOND_STEPS: u64 = 100_000;
/// The most that the hits and documents of one call take.
pub const ANSWER_BYTES: usize = 256 << 20;
/// The dialect of a query that names none.
pub const DEFAULT_DIALECT: u8 = 1;

/// Takes a [`Request`] and then the client's call, and returns an [`Answer`] or the call's error.
pub static SEARCH: Command = Spec {
    name: "search",
    arity: -4,
    flags: Flags::READONLY,
    // The first byte of a request says whether it is long.
    reach: Reach::Of(|args, _, _| match args[1].first() {
        Some(0) => SHORT_BYTES / 4,
        _ => usize::MAX,
    }),
    loads: Loads::Unknown,
    ..Spec::EMPTY
}
.command(
    886,
    Handler::Read(
        |state, args, context| match Plain::decode(args[1], "request") {
            Ok(request) => answer(state, &request, &args[2..], context.now, context.meter),
            Err(_) => SYNTAX,
        },
    ),
);

/// Returns the encoded settings. Those of shard 0 are the current definitions.
pub static DEFINITIONS: Command = internal(
    887,
    "definitions",
    1,
    Handler::Read(|state, _, _| Reply::bulk(state.settings().encoded())),
)
.loading(Loads::Nothing);

/// A client's call that reads an index.
pub enum Call {
    /// `FT.SEARCH`.
    Search(Box<Search>),
    /// `FT.AGGREGATE`.
    Aggregate(Box<Aggregation>),
    /// `FT.TAGVALS`. Its hits are tags.
    Tags(FieldId),
}

impl Call {
    /// Reads one of at least three arguments. `args[0]` is the command's name, and `args[1]` that of the index.
    ///
    /// # Errors
    /// It is invalid.
    pub fn parse(args: &[&[u8]], schema: &Schema) -> Result<Call, Error> {
        Call::parse_in(DEFAULT_DIALECT, args, schema)
    }

    /// The same with another default dialect.
    ///
    /// # Errors
    /// It is invalid.
    pub fn parse_in(dialect: u8, args: &[&[u8]], schema: &Schema) -> Result<Call, Error> {
        let rest = args.get(2..).unwrap_or_default();
        if is(args[0], "ft.aggregate") {
            let aggregation = Aggregation::parse(rest, schema, dialect)?;
            return Ok(Call::Aggregate(Box::new(aggregation)));
        }
        if !is(args[0], "ft.tagvals") {
            let search = Search::parse(rest, schema, dialect)?;
            return Ok(Call::Search(Box::new(search)));
        }
        match rest.first().and_then(|name| schema.field(name)) {
            Some((id, field)) if matches!(field.kind, FieldKind::Tag { .. }) => Ok(Call::Tags(id)),
            Some(_) => Err(Error::Invalid("Not a tag field".into())),
            None => Err(Error::Invalid("No such field".into())),
        }
    }

    /// The documents that it wants of those that are live at that time.
    pub fn selection(&self, time: Timestamp) -> Option<Selection<'_>> {
        match self {
            Call::Search(it) => Some(Selection {
                query: &it.query,
                order: it.order,
                count: if it.count == 0 {
                    0
                } else {
                    it.offset + it.count
                },
                with_scores: it.with_scores,
                time,
            }),
            Call::Aggregate(it) => Some(Selection {
                query: &it.query,
                order: it.order(),
                // So many exceed the limit in any case.
                count: it.hits_wanted().min(ANSWER_BYTES / size_of::<Hit>() + 1),
                with_scores: it.with_scores,
                time,
            }),
            Call::Tags(_) => None,
        }
    }

    /// The fields that it wants of them.
    pub fn projection(&self) -> Option<&Projection> {
        match self {
            Call::Search(it) => it.projection.as_ref(),
            Call::Aggregate(it) => Some(&it.projection),
            Call::Tags(_) => None,
        }
        .filter(|it| it.has_all || !it.named.is_empty())
    }

    /// The steps that one shard, or the coordinator, may take for it, if its request has `request_steps` left.
    pub fn steps_max(&self, request_steps: u64) -> u64 {
        let timeout_ms = match self {
            Call::Search(it) => it.timeout_ms,
            Call::Aggregate(it) => it.timeout_ms,
            Call::Tags(_) => 0,
        };
        match timeout_ms {
            0 => request_steps / STEP_WEIGHT,
            millis => (request_steps / STEP_WEIGHT).min(millis.saturating_mul(MILLISECOND_STEPS)),
        }
    }
}

/// About the memory of a hit, without its fields.
fn hit_bytes(hit: &Hit) -> usize {
    size_of_val(hit) + hit.key.len() + hit.payload.len() + hit.sort_key.memory_bytes()
}

impl Answer {
    /// About the memory of its hits and documents.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Answer::Found(_, found) => (found
                .hits
                .iter()
                .map(|it| hit_bytes(it) + row_bytes(&it.fields)))
            .sum(),
            Answer::Contents(all) => all.iter().map(row_bytes).sum(),
            _ => 0,
        }
    }
}

/// What identifies a definition in a [`Request`].
pub fn digest(name: &str, definition: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(definition, xxhash_rust::xxh3::xxh3_64(name.as_bytes()))
}

fn answer(
    state: &ShardState,
    request: &Request,
    call: &[&[u8]],
    now: Timestamp,
    meter: &Meter,
) -> Reply<'static> {
    if let Question::Collect(id) = request.question {
        return queued::collect(state, id, now);
    }
    let defined = definitions::resolve(state.settings(), call[1]);
    let answer = match defined.filter(|it| digest(it.0, it.1) == request.definition) {
        None => Ok(Answer::OtherDefinition),
        Some((name, definition)) => {
            let index = (state.indexes.get(name)).filter(|it| it.definition == definition);
            match index {
                _ if request.question == Question::Describe => Ok(describe(index, state.stamp())),
                Some(index) if index.is_filled() && state.indexes.is_current(state) => {
                    if let Question::Queue(id, statistics) = &request.question {
                        let request = Request {
                            is_long: true,
                            question: Question::Part(statistics.clone()),
                            ..*request
                        };
                        return queued::add(state, (*id, now), &request, call);
                    }
                    Part::new(state, index, request, call)
                        .and_then(|it| it.answer_metered(request, meter))
                }
                index => Ok(Answer::NotReady {
                    permille: index.map_or(0, Maintained::progress_permille),
                    lacks_memory: state.indexes.lacks_memory(state),
                }),
            }
        }
    };
    match answer {
        Ok(answer) => owned(Plain::encode(&answer)),
        Err(Stop::Query(Error::OutOfWork)) if !request.is_long => {
            owned(Plain::encode(&Answer::Long))
        }
        Err(Stop::Query(error)) => Reply::error(error),
        Err(Stop::Refused(refusal)) => refusal,
    }
}

fn describe(index: Option<&Maintained>, time: Timestamp) -> Answer {
    let description = index.map(|it| {
        let (failed_key, failure) = it.last_failure.clone().unwrap_or_default();
        let mut counts = it.index.counts();
        counts.documents -= it.index.count_expired(time);
        Description {
            counts,
            permille: it.progress_permille(),
            failures: it.failures,
            failed_key,
            failure,
        }
    });
    Answer::Description(description.unwrap_or_default())
}

enum Stop {
    Query(Error),
    Refused(Reply<'static>),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Query(error)
    }
}

/// A call on an index that is ready.
struct Part<'p> {
    state: &'p ShardState,
    index: &'p Maintained,
    call: Call,
    is_long: bool,
    /// What its answer may take.
    limit_bytes: usize,
    /// When keys count as expired.
    time: Timestamp,
}

impl<'p> Part<'p> {
    fn new(
        state: &'p ShardState,
        index: &'p Maintained,
        request: &Request,
        call: &[&[u8]],
    ) -> Result<Part<'p>, Stop> {
        if let Some(key) = index.unreadable.first() {
            // A read that meets the damage itself goes to another replica, if there is one.
            let read = |it: source::Source<'_>| source::extract(&index.schema, key, it);
            with_source(state, (key, index.schema.key_type), state.stamp(), read);
            return Err(Stop::Refused(Reply::error(format_args!(
                "ERR the index lacks the key '{}', whose value is damaged on disk; delete or overwrite it",
                key.escape_ascii()
            ))));
        }
        Ok(Part {
            state,
            index,
            call: Call::parse(call, &index.schema)?,
            is_long: request.is_long,
            limit_bytes: request.limit_bytes as usize,
            time: request.time.unwrap_or(state.stamp()),
        })
    }

    fn token(&self) -> Token {
        Token {
            index: self.index.id,
            gaps: self.state.indexes.gaps(),
            sequence: self.index.index.sequence(),
            time: self.time,
            next_expiry: self.index.index.next_expiry(self.time),
        }
    }

    fn answer_metered(&self, request: &Request, meter: &Meter) -> Result<Answer, Stop> {
        let limit = self.state.limits().request_max_steps;
        let steps = match self.call.steps_max(limit.saturating_sub(meter.spent())) {
            steps if self.is_long => steps,
            steps => steps.min(SHORT_STEPS),
        };
        let mut work = Work::within(steps);
        let answer = self.answer(request, &mut work);
        meter.settle((steps - work.left()) * STEP_WEIGHT);
        answer
    }

    /// Runs `read` on a document. A long request may block for it, and pays for that.
    fn read<R>(
        &self,
        (key, time): (&[u8], Timestamp),
        work: &mut Work,
        read: impl FnOnce(source::Source<'_>, &mut Work) -> R,
    ) -> Result<Option<R>, Error> {
        let (state, key_type) = (self.state, self.index.schema.key_type);
        if self.is_long
            && state.tier.is_on()
            && let Some(entry) = state.live(Db::default(), key, time)
            && tier::peek(|| entry.warm()).is_none()
        {
            work.spend(COLD_STEPS.0 + (entry.data_bytes() / COLD_STEPS.1) as u64)?;
        }
        Ok(with_source(state, (key, key_type), time, |it| {
            read(it, work)
        }))
    }

    fn answer(&self, request: &Request, work: &mut Work) -> Result<Answer, Stop> {
        let index = &self.index.index;
        let selection = self.call.selection(self.time);
        Ok(match (&request.question, selection) {
            (Question::Statistics, Some(it)) => {
                Answer::Statistics(index.statistics(it.query, work)?)
            }
            (Question::Whole, Some(it)) => {
                let statistics = match it.needs_statistics() {
                    true => index.statistics(it.query, work)?,
                    false => Statistics::default(),
                };
                let (mut found, _) = it.merge(vec![self.find(it, &statistics, work)?]);
                let skipped = match &self.call {
                    Call::Search(search) => search.offset.min(found.hits.len()),
                    _ => 0,
                };
                self.fill(&mut found.hits[skipped..], work)?;
                Answer::Found(self.token(), found)
            }
            (question @ (Question::Find(statistics) | Question::Part(statistics)), Some(it)) => {
                let mut found = self.find(it, statistics, work)?;
                if matches!(
                    (question, &self.call),
                    (Question::Part(_), _) | (_, Call::Aggregate(_))
                ) {
                    self.fill(&mut found.hits, work)?;
                }
                Answer::Found(self.token(), found)
            }
            (
                Question::Check {
                    token,
                    is_locked,
                    statistics,
                    cutoff,
                    keys,
                },
                _,
            ) => {
                let now = self.token();
                let has_changed = !is_locked
                    && ((token.index, token.gaps) != (now.index, now.gaps)
                        || token.sequence != now.sequence
                            && selection.map_or(Ok(true), |it| {
                                index.may_differ(token.sequence, it, statistics, cutoff, work)
                            })?);
                match has_changed {
                    true => Answer::Changed,
                    false => Answer::Contents(self.load(
                        keys.iter().map(|it| &it[..]),
                        token.time,
                        work,
                    )?),
                }
            }
            _ => {
                let Call::Tags(field) = self.call else {
                    return Err(Stop::Refused(SYNTAX));
                };
                let tags = index.tags(field, self.time, work)?.into_iter();
                let hits = Vec::from_iter(tags.map(|key| Hit {
                    key,
                    ..Hit::default()
                }));
                Answer::Found(self.token(), Found { total: 0, hits })
            }
        })
    }

    fn find(
        &self,
        selection: Selection<'_>,
        statistics: &Statistics,
        work: &mut Work,
    ) -> Result<Found, Stop> {
        let schema = &*self.index.schema;
        let read_text = &mut |key: &[u8], field, work: &mut Work| {
            let key = (key, self.state.stamp());
            let text = self.read(key, work, |it, _| source::sort_text(schema, field, it))?;
            Ok(text.flatten())
        };
        let found = (self.index.index).search(selection, statistics, read_text, work)?;
        self.check_size(found.hits.iter().map(hit_bytes).sum())?;
        Ok(found)
    }

    fn check_size(&self, bytes: usize) -> Result<(), Stop> {
        let refusal = match bytes {
            _ if bytes > self.limit_bytes => Reply::refusal(
                "ERR the query reads more than 256 MiB, or twice one shard's share of that; make it more selective, or load fewer fields",
            ),
            // The answer is a second copy.
            _ if !transient::fits(self.state, 2 * bytes) => NO_MEMORY,
            _ => return Ok(()),
        };
        Err(Stop::Refused(refusal))
    }

    fn fill(&self, hits: &mut [Hit], work: &mut Work) -> Result<(), Stop> {
        let all = self.load(hits.iter().map(|it| &it.key[..]), self.state.stamp(), work)?;
        for (hit, fields) in hits.iter_mut().zip(all) {
            hit.fields = fields;
        }
        Ok(())
    }

    /// The fields of each key at that time; none at all if the call wants none.
    fn load<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        time: Timestamp,
        work: &mut Work,
    ) -> Result<Vec<Fields>, Stop> {
        let (Some(projection), Some(selection)) =
            (self.call.projection(), self.call.selection(self.time))
        else {
            return Ok(Vec::new());
        };
        let (state, schema) = (self.state, &*self.index.schema);
        let loader = Loader::new(projection, schema, selection.query)?;
        let (mut all, mut bytes) = (Vec::new(), 0);
        for key in keys {
            work.spend(50)?;
            (state.live(Db::default(), key, time)).inspect(|it| it.touch(time));
            let fields = match &projection.sortable {
                Some(fields) => (self.index.index).sort_keys(key, (projection, fields), work)?,
                None => {
                    let loaded = self.read((key, time), work, |it, work| loader.load(it, work))?;
                    loaded.transpose()?.unwrap_or_default()
                }
            };
            bytes += size_of::<Hit>() + key.len() + row_bytes(&fields);
            self.check_size(bytes)?;
            all.push(fields);
        }
        Ok(all)
    }
}
