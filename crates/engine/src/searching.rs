//! A shard's part of a search (ADR 57). These commands change no data, and no result of a search is logged.

mod aggregation;
mod cursor;
mod local;
mod messages;
mod queued;

use base::layout::{Layout, Plain};
use base::{Db, Timestamp};
use command_spec::argument::{SYNTAX, is, owned};
use command_spec::estimate::reach::SHORT_BYTES;
use command_spec::estimate::transient;
use command_spec::reply::NO_MEMORY;
use command_spec::{Command, Flags, Handler, Loads, Meter, Reach, Reply, Spec, internal};
use keyspace::indexes::{Maintained, definitions, row_bytes, with_source};
use keyspace::{Keyspace, Located, PrefetchKey, ShardState, tier};
use search::aggregate::Aggregation;
use search::content::{Fields, Loader, Projection};
use search::index::{Cells, Found, Hit, Packed, Selection, Statistics};
use search::request::Search;
use search::schema::{FieldId, FieldKind, Schema};
use search::{Error, Work, source};

pub use cursor::{CURSOR, CursorCall, Page};
pub use local::{Declined, LocalIndex};
pub use messages::{Answer, Description, Question, Request, Token};
pub use queued::{NOT_SEARCHED, SEARCH_HERE};
pub use search::request::RESULTS_MAX;

/// The least steps to read the fields of a document.
const LOAD_STEPS: u64 = 50;
/// The [step](Work) limit of a short request, which runs inline on the shard instead of as a background job.
pub const SHORT_STEPS: u64 = 200_000;
/// The number of [`Meter`] steps that one search step costs.
const STEP_WEIGHT: u64 = 2;
/// The cost of reading a document from disk: fixed steps, and the number of bytes per additional step.
const COLD_STEPS: (u64, usize) = (6_000, 4);
/// The steps in a millisecond of a call's `TIMEOUT`.
const MILLISECOND_STEPS: u64 = 100_000;
/// The memory limit for the hits and documents of one call.
pub const ANSWER_BYTES: usize = 256 << 20;
/// The dialect of a query that names none.
pub const DEFAULT_DIALECT: u8 = 1;

/// Runs one round of a search on a shard. Takes a [`Request`] and then the client's call, and returns an [`Answer`] or the call's error.
pub static SEARCH: Command = Spec {
    name: "search",
    arity: -4,
    flags: Flags::READONLY,
    // The first byte of a request encodes `is_long`.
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

/// Returns the shard's encoded settings, which include the definitions of the search indexes. Shard 0 has the current ones.
///
/// From format 5 on, it takes an optional argument: the version of the settings that the caller has. The reply is `OK` if that is current.
pub static DEFINITIONS: Command = internal(
    887,
    "definitions",
    -1,
    Handler::Read(|state, args, _| match args.get(1) {
        Some(known) if *known == state.settings().version().to_string().as_bytes() => Reply::Ok,
        _ => Reply::bulk(state.settings().encoded()),
    }),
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
    /// Parses a call of at least three arguments. `args[0]` is the command's name, and `args[1]` the index's.
    ///
    /// # Errors
    /// If the query or an option is invalid.
    pub fn parse(args: &[&[u8]], schema: &Schema) -> Result<Call, Error> {
        Call::parse_in(DEFAULT_DIALECT, args, schema)
    }

    /// Like [`Call::parse`], with `dialect` as the default dialect.
    ///
    /// # Errors
    /// If the query or an option is invalid.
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

    /// The documents that the call selects, among those that are live at `time`.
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
                // More hits would exceed the memory limit in any case.
                count: it.hits_wanted().min(ANSWER_BYTES / size_of::<Hit>() + 1),
                with_scores: it.with_scores,
                time,
            }),
            Call::Tags(_) => None,
        }
    }

    /// The fields that the call returns for each document.
    pub fn projection(&self) -> Option<&Projection> {
        match self {
            Call::Search(it) => it.projection.as_ref(),
            Call::Aggregate(it) => Some(&it.projection),
            Call::Tags(_) => None,
        }
        .filter(|it| it.has_all || !it.named.is_empty())
    }

    /// The step limit of the call on one shard or on the coordinator, if its request has `request_steps` left.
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

/// The approximate memory of a hit, without its fields.
fn hit_bytes(hit: &Hit) -> usize {
    let terms = hit.terms.iter().map(|it| size_of_val(it) + it.len());
    size_of_val(hit)
        + terms.sum::<usize>()
        + hit.key.len()
        + hit.payload.len()
        + hit.sort_key.memory_bytes()
}

impl Answer {
    /// The approximate memory of the answer's hits and documents.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Answer::Found(_, found) if found.unpacked_bytes > 0 => found.unpacked_bytes as usize,
            Answer::Found(_, found) => {
                let hits = found.hits().flatten();
                hits.map(|it| hit_bytes(&it) + row_bytes(&it.fields)).sum()
            }
            Answer::Contents(all) => all.iter().map(row_bytes).sum(),
            _ => 0,
        }
    }
}

/// The hash that identifies an index definition in a [`Request`].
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
            let permille = || index.map_or(0, |_| state.indexes.progress_permille(name));
            match index {
                _ if request.question == Question::Describe => {
                    Ok(describe(index, permille(), state.stamp()))
                }
                Some(index) if index.is_filled() && state.indexes.is_current(state) => {
                    if let Question::Queue(id, statistics) = &request.question {
                        let request = Request {
                            is_long: true,
                            question: Question::Part(statistics.clone()),
                            ..*request
                        };
                        return queued::add(state, (*id, now), &request, call);
                    }
                    check_readable(state, index).and_then(|()| {
                        let call = Call::parse(call, &index.schema)?;
                        Part::new(state, index, request, &call).answer_metered(request, meter)
                    })
                }
                _ => Ok(Answer::NotReady {
                    permille: permille(),
                    lacks_memory: state.indexes.is_paused(state, name),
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

fn describe(index: Option<&Maintained>, permille: u16, time: Timestamp) -> Answer {
    let description = index.map(|it| {
        let (failed_key, failure) = it.last_failure.clone().unwrap_or_default();
        let mut counts = it.index.counts();
        counts.documents -= it.index.count_expired(time);
        Description {
            counts,
            permille,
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
    call: &'p Call,
    is_long: bool,
    reads_numerals: bool,
    /// The memory limit of the answer.
    limit_bytes: usize,
    /// The time for expiry checks.
    time: Timestamp,
}

/// Refuses an index that lacks a key because its value is damaged.
fn check_readable(state: &ShardState, index: &Maintained) -> Result<(), Stop> {
    let Some(key) = index.unreadable.first() else {
        return Ok(());
    };
    // Read the damaged value again: that records the damage, which sends the request to another replica if there is one.
    let read = |it: source::Source<'_>| source::extract(&index.schema, key, it);
    with_source(state, (key, index.schema.key_type), state.stamp(), read);
    Err(Stop::Refused(Reply::error(format_args!(
        "ERR the index lacks the key '{}', whose value is damaged on disk; delete or overwrite it",
        key.escape_ascii()
    ))))
}

impl<'p> Part<'p> {
    fn new(
        state: &'p ShardState,
        index: &'p Maintained,
        request: &Request,
        call: &'p Call,
    ) -> Part<'p> {
        Part {
            state,
            index,
            call,
            is_long: request.is_long,
            reads_numerals: request.reads_numerals,
            limit_bytes: request.limit_bytes as usize,
            time: request.time.unwrap_or(state.stamp()),
        }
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

    /// Runs `read` on a document. A long request may block on the disk, and is charged for that.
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
                let skipped = match self.call {
                    Call::Search(search) => search.offset,
                    _ => 0,
                };
                Answer::Found(self.token(), self.find(it, None, Some(skipped), work)?)
            }
            (question @ (Question::Find(statistics) | Question::Part(statistics)), Some(it)) => {
                let has_fields = matches!(
                    (question, self.call),
                    (Question::Part(_), _) | (_, Call::Aggregate(_))
                );
                let found = self.find(it, Some(statistics), has_fields.then_some(0), work)?;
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
                    false => Answer::Contents(self.contents(keys, token.time, work)?),
                }
            }
            _ => {
                let Call::Tags(field) = *self.call else {
                    return Err(Stop::Refused(SYNTAX));
                };
                Answer::Found(self.token(), self.tags(field, work)?)
            }
        })
    }

    /// A hit for each tag of a field.
    fn tags(&self, field: FieldId, work: &mut Work) -> Result<Packed, Error> {
        let mut found = match self.reads_numerals {
            true => Packed::of_rows(Vec::new()),
            false => Packed::default(),
        };
        for key in self.index.index.tags(field, self.time, work)? {
            found.unpacked_bytes += (size_of::<Hit>() + key.len()) as u64;
            match self.reads_numerals {
                true => found.push_row(&key, &Cells::new()),
                false => found.push(&Hit {
                    key,
                    ..Hit::default()
                }),
            }
        }
        Ok(found)
    }

    /// This shard's hits, or without statistics the whole result. The hits from the position `loaded_from` on have their fields.
    fn find(
        &self,
        selection: Selection<'_>,
        statistics: Option<&Statistics>,
        loaded_from: Option<usize>,
        work: &mut Work,
    ) -> Result<Packed, Stop> {
        if let Call::Aggregate(aggregation) = self.call
            && aggregation.takes_rows()
            && self.reads_numerals
        {
            return self.aggregate(aggregation, selection, work);
        }
        let mut found = Packed::default();
        let keep = |hit| found.push(&hit);
        (found.total, found.unpacked_bytes) =
            self.visit_hits(selection, statistics, loaded_from, work, keep)?;
        Ok(found)
    }

    /// Passes the hits of [`Part::find`] to `keep`. Returns the total, and about the memory of the hits.
    fn visit_hits(
        &self,
        selection: Selection<'_>,
        statistics: Option<&Statistics>,
        loaded_from: Option<usize>,
        work: &mut Work,
        mut keep: impl FnMut(Hit),
    ) -> Result<(u64, u64), Stop> {
        let (schema, time) = (&*self.index.schema, self.state.stamp());
        let read_text = &mut |key: &[u8], field, work: &mut Work| {
            let text = self.read((key, time), work, |it, _| {
                source::sort_text(schema, field, it)
            })?;
            Ok(text.flatten())
        };
        let projection = self.call.projection().filter(|_| loaded_from.is_some());
        let loader = projection.map_or(Ok(None), |it| self.loader(it, selection))?;
        let loaded_from = projection.and(loaded_from).unwrap_or(usize::MAX);
        let (mut count, mut own_bytes, mut loaded_bytes, mut all_bytes) = (0, 0, 0, 0);
        let mut add = |hits: &mut Vec<Hit>, work: &mut Work| {
            for group in hits.chunks_mut(Keyspace::PREFETCHED) {
                let skipped = loaded_from.saturating_sub(count).min(group.len());
                if let Some(loader) = &loader {
                    self.prefetch(loader, &group[skipped..], |it| &it.key);
                }
                count += group.len();
                for (at, mut hit) in group.iter_mut().map(std::mem::take).enumerate() {
                    let mut fields_bytes = size_of::<Fields>();
                    if at >= skipped {
                        match &loader {
                            Some(it) => hit.fields = self.load(it, (&hit.key, time), work)?,
                            None => self.adapt(&mut hit.fields),
                        }
                        fields_bytes = row_bytes(&hit.fields);
                        loaded_bytes += size_of::<Hit>() + hit.key.len() + fields_bytes;
                    }
                    let bytes = hit_bytes(&hit);
                    own_bytes += bytes;
                    self.check_size(own_bytes.max(loaded_bytes))?;
                    all_bytes += (bytes + fields_bytes) as u64;
                    keep(hit);
                }
            }
            hits.clear();
            Ok::<_, Stop>(())
        };
        // The nearest documents come in no order, and not all of them may be wanted.
        let needs_merge = statistics.is_none() && selection.query.knn.is_some();
        let mut hits = Vec::with_capacity(selection.count.min(Keyspace::PREFETCHED));
        let visit = |hit: Hit, work: &mut Work| {
            hits.push(hit);
            match hits.len() < Keyspace::PREFETCHED || needs_merge {
                true => Ok(()),
                false => add(&mut hits, work),
            }
        };
        let wanted = (selection, projection);
        let mut total =
            (self.index.index).visit_hits(wanted, statistics, read_text, work, visit)?;
        if needs_merge {
            self.check_size(hits.iter().map(hit_bytes).sum())?;
            Found { total, hits } = selection.merge(vec![Found { total, hits }]).0;
        }
        add(&mut hits, work)?;
        Ok((total, all_bytes))
    }

    /// Prefetches the documents of at most [`Keyspace::PREFETCHED`] items. Naming a field also fetches the table of a large hash.
    fn prefetch<T>(&self, loader: &Loader<'_>, items: &[T], key: impl Fn(&T) -> &[u8]) {
        let field = self.index.schema.fields.first();
        let field = (loader.first_identifier()).or(field.map(|it| &it.identifier.text[..]));
        let mut located = [Located::NONE; Keyspace::PREFETCHED];
        (self.state).prefetch(&mut located[..items.len()], |at| PrefetchKey {
            db: Db::default(),
            key: key(&items[at]),
            next: field.as_slice(),
        });
    }

    /// `None` if the index has all fields of the projection.
    fn loader<'l>(
        &'l self,
        projection: &'l Projection,
        selection: Selection<'l>,
    ) -> Result<Option<Loader<'l>>, Error> {
        let loader = Loader::new(projection, &self.index.schema, selection.query)?;
        let has_fields = projection.has_all || !projection.named.is_empty();
        Ok((has_fields && projection.sortable.is_none()).then_some(loader))
    }

    fn check_size(&self, bytes: usize) -> Result<(), Stop> {
        let refusal = match bytes {
            _ if bytes > self.limit_bytes => Reply::refusal(
                "ERR the query reads more than 256 MiB, or twice one shard's share of that; make it more selective, or load fewer fields",
            ),
            // The size is doubled, because encoding the answer copies it.
            _ if !transient::fits(self.state, 2 * bytes) => NO_MEMORY,
            _ => return Ok(()),
        };
        Err(Stop::Refused(refusal))
    }

    /// Counts an access to a document at `time`, and runs `read` on it.
    fn access<R>(
        &self,
        (key, time): (&[u8], Timestamp),
        work: &mut Work,
        read: impl FnOnce(source::Source<'_>, &mut Work) -> Result<R, Error>,
    ) -> Result<Option<R>, Error> {
        work.spend(LOAD_STEPS)?;
        (self.state.live(Db::default(), key, time)).inspect(|it| it.touch(time));
        self.read((key, time), work, read)?.transpose()
    }

    /// Counts an access to a document at `time`, and reads its fields.
    fn load(
        &self,
        loader: &Loader<'_>,
        (key, time): (&[u8], Timestamp),
        work: &mut Work,
    ) -> Result<Fields, Error> {
        let loaded = self.access((key, time), work, |it, work| loader.load(key, it, work))?;
        let mut fields = loaded.unwrap_or_default();
        self.adapt(&mut fields);
        Ok(fields)
    }

    /// Leaves out what the coordinator cannot decode.
    fn adapt(&self, fields: &mut Fields) {
        if !self.reads_numerals {
            fields.iter_mut().for_each(|(_, it)| it.drop_numerals());
        }
    }

    /// The fields of each key at `time`. The result is empty if the call returns no fields.
    fn contents(
        &self,
        keys: &[impl AsRef<[u8]>],
        time: Timestamp,
        work: &mut Work,
    ) -> Result<Vec<Fields>, Stop> {
        let (Some(projection), Some(selection)) =
            (self.call.projection(), self.call.selection(self.time))
        else {
            return Ok(Vec::new());
        };
        let loader = Loader::new(projection, &self.index.schema, selection.query)?;
        let (mut all, mut bytes) = (Vec::new(), 0);
        for group in keys.chunks(Keyspace::PREFETCHED) {
            self.prefetch(&loader, group, |it| it.as_ref());
            for key in group.iter().map(AsRef::as_ref) {
                let fields = all.push_mut(self.load(&loader, (key, time), work)?);
                bytes += size_of::<Hit>() + key.len() + row_bytes(fields);
                self.check_size(bytes)?;
            }
        }
        Ok(all)
    }
}
