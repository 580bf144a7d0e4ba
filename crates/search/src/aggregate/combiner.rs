//! A shard's share of an aggregation: it reduces its matches, so that the coordinator need not receive a row for each.
//!
//! It runs the `APPLY` and `FILTER` steps before the first `GROUPBY` or `SORTBY`, in one row whose memory is reused. For a `GROUPBY` it
//! returns partial groups, and for a `SORTBY` the rows that can be among the first.
//! If an expression fails, it returns only the row with the first key for which one does. The coordinator then fails on the first of all.
//!
//! Invariant: the coordinator's result is the same as if it had received all rows, in whatever order the matches come.

use std::collections::BTreeSet;

use super::Aggregation;
use super::partial::PartialGroups;
use super::plan::{Plan, Step, take_named};
use super::row::{Row, within_row_steps};
use super::shortlist::{SHORTLIST_MAX, Shortlist};
use crate::content::Projection;
use crate::index::{Cells, Combined, Match, Packed, Scan};
use crate::{Error, Value, Work};

/// Reduces the matches of one shard. It is unusable after an error.
pub struct Combiner<'a> {
    plan: &'a Plan,
    projection: &'a Projection,
    /// The steps before that of the sink.
    steps: &'a [Step],
    scan: Scan,
    row: Row,
    sink: Sink<'a>,
}

enum Sink<'a> {
    Groups(PartialGroups<'a>),
    Shortlist(Shortlist<'a>),
    /// The first key so far for which an expression has failed, with its fields.
    Failed(Vec<u8>, Cells),
}

/// What has become of a row.
enum Fate {
    Done,
    Shortlisted,
    Failed,
}

impl Aggregation {
    /// `None` unless shards can reduce their matches.
    pub fn combiner(&self) -> Option<Combiner<'_>> {
        let plan = self.takes_rows().then_some(&self.plan)?;
        let (steps, rest) = plan.steps.split_at(plan.stateless_steps());
        // The coordinator runs the steps again on the rows of a shortlist, so they must keep their fields.
        let replaces_field = |step: &Step| matches!(step, Step::Apply(.., cell) if plan.named.iter().any(|it| it.cell() == Some(*cell)));
        let sink = match rest.first()? {
            Step::Group(grouping) if grouping.reducers.iter().all(|it| it.can_merge()) => {
                Sink::Groups(PartialGroups::new(grouping))
            }
            Step::Sort(keys, wanted)
                if wanted.end <= SHORTLIST_MAX && !steps.iter().any(replaces_field) =>
            {
                Sink::Shortlist(Shortlist::new(keys, wanted.end, &plan.named))
            }
            _ => return None,
        };
        let mut spelled = BTreeSet::new();
        (plan.steps[..=steps.len()].iter()).for_each(|it| it.add_spelled(&mut spelled));
        let mut scan = self.row_scan();
        for (is_spelled, target) in scan.spelled.iter_mut().zip(&plan.named) {
            *is_spelled = target.cell().is_some_and(|it| spelled.contains(&it));
        }
        scan.has_keys = self.projection.sortable.is_none() || !plan.sources.is_empty();
        scan.is_ordered = false;
        Some(Combiner {
            plan,
            projection: &self.projection,
            steps,
            scan,
            row: Row::default(),
            sink,
        })
    }
}

impl Combiner<'_> {
    /// The scan that yields its matches.
    pub fn scan(&self) -> Scan {
        self.scan.clone()
    }

    /// Whether a match can still affect the result. Only then may it be [added](Combiner::add).
    #[inline]
    pub fn wants(&self, found: Match<'_>) -> bool {
        !matches!(&self.sink, Sink::Failed(first, _) if &first[..] < found.key())
    }

    /// Takes a match. `loaded` has its fields, unless they are all [sortable](Projection::sortable).
    ///
    /// # Errors
    /// A limit is reached. Whether and where that happens depends on the order of the matches, so for any error but
    /// [`Error::OutOfWork`] the caller returns rows instead.
    pub fn add(&mut self, found: Match<'_>, loaded: &Cells, work: &mut Work) -> Result<(), Error> {
        self.fill(found, loaded, false, work)?;
        let mut fate = Fate::Done;
        within_row_steps(work, |work| {
            for step in self.steps {
                match step.apply(&mut self.row, work) {
                    Ok(true) => {}
                    Err(Error::Invalid(_)) => {
                        fate = Fate::Failed;
                        return Ok(());
                    }
                    other => return other.map(drop),
                }
            }
            match &mut self.sink {
                Sink::Groups(groups) => groups.add(&self.row, work)?,
                Sink::Shortlist(shortlist) => {
                    if shortlist.admits(found, &self.row, work)? {
                        fate = Fate::Shortlisted;
                    }
                }
                Sink::Failed(..) => {}
            }
            Ok(())
        })?;
        if let Fate::Done = fate {
            return Ok(());
        }
        self.fill(found, loaded, true, work)?;
        match (fate, &mut self.sink) {
            (Fate::Shortlisted, Sink::Shortlist(it)) => it.insert(found.key(), &self.row, work)?,
            (_, sink) => {
                let cells = take_named(&self.plan.named, &mut self.row);
                *sink = Sink::Failed(found.key().to_vec(), cells);
            }
        }
        Ok(())
    }

    /// Writes the fields of a match into the row. Unless that `is_sent`, a number has its text only if the steps need it.
    #[inline]
    fn fill(
        &mut self,
        found: Match<'_>,
        loaded: &Cells,
        is_sent: bool,
        work: &mut Work,
    ) -> Result<(), Error> {
        let (
            Scan {
                fields, spelled, ..
            },
            row,
        ) = (&self.scan, &mut self.row);
        let mut loaded = loaded.iter().peekable();
        for (at, target) in self.plan.named.iter().enumerate() {
            let value = loaded.next_if(|it| usize::from(it.0) == at).map(|it| &it.1);
            let Some(place) = target.cell().map(|it| row.cell_mut(it)) else {
                continue;
            };
            // A sort key is in lower case already.
            if let Some(field) = fields.get(at) {
                found.read((at, *field), is_sent || spelled[at], place, work)?;
                continue;
            }
            work.spend(1 + value.map_or(0, Value::memory_bytes) as u64 / 64)?;
            match value {
                Some(Value::Text(text)) => Value::set_text(place, text),
                value => *place = value.cloned(),
            }
            target.normalize(row);
        }
        // An `APPLY` may have replaced these, and they are not sent.
        for (cell, _) in self.plan.sources.iter().filter(|_| !is_sent) {
            work.spend(4 + found.key().len() as u64 / 16)?;
            Value::set_text(row.cell_mut(*cell), found.key());
        }
        Ok(())
    }

    /// About the memory that it holds, and that its result takes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        match &self.sink {
            Sink::Groups(groups) => groups.memory_bytes(),
            Sink::Shortlist(shortlist) => shortlist.memory_bytes(),
            Sink::Failed(key, cells) => {
                key.len() + cells.iter().map(|it| it.1.memory_bytes()).sum::<usize>()
            }
        }
    }

    /// The result, given the number of matches.
    pub fn finish(self, total: u64) -> Packed {
        let names = self.projection.named.iter().map(|it| it.1.clone());
        let (mut packed, mut combined) = (Packed::of_rows(names.collect()), Combined::default());
        (packed.total, packed.unpacked_bytes) = (total, self.memory_bytes() as u64);
        match self.sink {
            Sink::Groups(groups) => {
                combined.groups = groups.finish();
                packed.unpacked_bytes = combined.groups.len() as u64;
            }
            Sink::Shortlist(shortlist) => combined.outranked = shortlist.finish(&mut packed),
            Sink::Failed(key, cells) => packed.push_row(&key, &cells),
        }
        packed.combined = Some(combined);
        packed
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::layout::{Layout, Plain};
    use base::{Rng, Timestamp};

    use super::*;
    use crate::aggregate::Rows;
    use crate::content::Loader;
    use crate::index::{Hit, Index, Order, Selection};
    use crate::schema::Schema;
    use crate::source::tests::{Pairs, schema};
    use crate::source::{Amendment, Source, extract};

    type Documents = std::collections::BTreeMap<Vec<u8>, Vec<(&'static str, Vec<u8>)>>;

    const NUMBERS: &str = "1 1.0 01 0 -0 0.0 0.1 0.2 -0.3 1e17 -1e17 7 19.90 19.9 3000000000 \
                           9007199254740992 9007199254740993 -inf";

    fn documents(count: usize) -> Documents {
        let (mut rng, numbers) = (Rng::new(1), Vec::from_iter(NUMBERS.split(' ')));
        let document = |at: usize| {
            let mut fields = vec![
                (
                    "g",
                    rng.pick(&["a", "A", "b,c", "Ä", "ä", ""])
                        .as_bytes()
                        .to_vec(),
                ),
                ("n", rng.pick(&numbers).as_bytes().to_vec()),
                ("m", rng.pick(&numbers).as_bytes().to_vec()),
            ];
            fields.retain(|_| rng.below(8) > 0);
            fields.push(("id", at.to_string().into()));
            (format!("{:x}", rng.draw()).into(), fields)
        };
        (0..count).map(document).collect()
    }

    fn with_source<R>(fields: &[(&str, Vec<u8>)], read: impl FnOnce(Source<'_>) -> R) -> R {
        let pairs = Vec::from_iter(fields.iter().map(|(name, value)| (*name, &value[..])));
        read(Source::Hash(&Pairs(&pairs)))
    }

    struct Shards {
        schema: Arc<Schema>,
        documents: Documents,
        indexes: [Index; 3],
    }

    impl Shards {
        fn new(count: usize) -> Shards {
            let line = "SCHEMA g TAG SORTABLE n NUMERIC SORTABLE id NUMERIC SORTABLE m NUMERIC";
            let (schema, documents) = (Arc::new(schema(line)), documents(count));
            let mut indexes = [0; 3].map(|_| Index::new(schema.clone(), 1));
            for (at, (key, fields)) in documents.iter().enumerate().rev() {
                let extracted = with_source(fields, |it| extract(&schema, key, it).unwrap());
                indexes[at % 3].put(key, extracted);
            }
            Shards {
                schema,
                documents,
                indexes,
            }
        }

        fn parse(&self, line: &str) -> Aggregation {
            let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
            Aggregation::parse(&args, &self.schema, 2).unwrap()
        }

        /// So many shards combine, and the others send hits as release 0.4.0 does. Also returns the count of what has been sent.
        fn run(&self, aggregation: &Aggregation, combining: usize) -> (Result<Rows, Error>, usize) {
            let (projection, work) = (&aggregation.projection, &mut Work::within(u64::MAX));
            let loader = Loader::new(projection, &self.schema, &aggregation.query).unwrap();
            let selection = Selection {
                query: &aggregation.query,
                order: Order::Any,
                count: usize::MAX,
                with_scores: false,
                time: Timestamp::ZERO,
            };
            let (mut pipeline, mut hits, mut pieces) = (aggregation.start(1 << 30), Vec::new(), 0);
            for (at, index) in self.indexes.iter().enumerate() {
                let mut combiner = aggregation.combiner().unwrap();
                let scan = combiner.scan();
                let mut add = |found: Match<'_>, source: Source<'_>, work: &mut Work| {
                    let (key, mut cells) = (found.key(), Cells::new());
                    if at >= combining {
                        hits.push(Hit {
                            key: key.to_vec(),
                            fields: loader.load(key, source, work)?,
                            ..Hit::default()
                        });
                    } else if combiner.wants(found) {
                        if projection.sortable.is_none() {
                            loader.add_cells((key, source), &mut cells, work)?;
                        }
                        combiner.add(found, &cells, work)?;
                    }
                    Ok::<_, Error>(())
                };
                let total = index.visit_matches(selection, &scan, work, |batch, _, work| {
                    batch.iter().try_for_each(|found| {
                        with_source(&self.documents[found.key()], |it| add(*found, it, work))
                    })
                });
                let bytes = Plain::encode(&combiner.finish(total.unwrap()));
                let part: Packed = Plain::decode(&bytes, "part").unwrap();
                hits.extend(part.hits().map(Result::unwrap));
                for piece in part.pieces() {
                    pieces += 1;
                    pipeline.push_piece(piece.unwrap(), work).unwrap();
                }
            }
            hits.sort_by(|one, other| one.key.cmp(&other.key));
            let sent = pieces + hits.len();
            let rows = (hits.into_iter()).try_for_each(|it| pipeline.push(it, work));
            let mut results = std::iter::repeat_with(|| pipeline.finish(work).unwrap());
            (rows.map(|()| results.find_map(|it| it).unwrap()), sent)
        }

        /// Each line runs on a field that is `SORTABLE`, and on one that is not.
        fn check(&self, lines: &[&str], succeeds: bool) {
            let reducers = "REDUCE COUNT 0 REDUCE SUM 1 # REDUCE AVG 1 # REDUCE MIN 1 # REDUCE MAX 1 # \
                            REDUCE TOLIST 1 # REDUCE COUNT_DISTINCT 1 g REDUCE QUANTILE 2 # 0.6";
            for (line, field) in lines.iter().flat_map(|it| [(it, "n"), (it, "m")]) {
                let line = line.replace('$', reducers).replace('#', field);
                let aggregation = self.parse(&line);
                let [rows, mixed, combined] = [0, 2, 3].map(|it| self.run(&aggregation, it));
                assert_eq!([&mixed.0, &combined.0], [&rows.0; 2], "{line}");
                assert_eq!(rows.0.is_ok(), succeeds, "{line}");
                assert!(
                    combined.1 <= 3 * if succeeds { 20 } else { 1 },
                    "{line}: {}",
                    combined.1
                );
            }
        }

        /// The memory of the cached columns, and of remembered changes.
        fn passing_bytes(&self) -> usize {
            let each = self.indexes.iter();
            (each.map(|it| it.counts().memory_bytes as usize - it.lasting_bytes())).sum()
        }
    }

    const LINES: &[&str] = &[
        "* GROUPBY 0 $",
        "* GROUPBY 1 @g $",
        "* LOAD 1 g GROUPBY 1 @g $ SORTBY 1 @g MAX 2",
        "@id:[(0\t9] GROUPBY 2 @# @g $",
        "@id:[-2\t-1] GROUPBY 0 $",
        "* GROUPBY 1 @# REDUCE MAX 1 __key",
        "* FILTER exists(@#) APPLY @#*-1 AS # GROUPBY 1 @# APPLY 1/@# AS sign",
        "* FILTER exists(@g) APPLY split(@g) AS g GROUPBY 1 @g $",
        "* SORTBY 2 @# DESC",
        "* LOAD 1 __key SORTBY 2 @g @# LIMIT 7 9",
        "* FILTER exists(@#) APPLY @#*2 AS d FILTER @d<9 SORTBY 2 @d DESC MAX 9 LOAD 1 id",
        "* SORTBY 1 @# MAX 9 GROUPBY 0 REDUCE FIRST_VALUE 1 id",
        "* GROUPBY 1 @g REDUCE AVG 1 #",
        "* FILTER exists(@#)&&@#>9007199254740992 GROUPBY 0 REDUCE COUNT 0",
        "* FILTER exists(@#) APPLY 1/@#>0 AS a GROUPBY 1 @a REDUCE COUNT 0",
        "* FILTER exists(@#) APPLY strlen(to_str(@#)) AS a GROUPBY 1 @a REDUCE COUNT 0",
        "* FILTER exists(@#) APPLY case(1,@#,0) AS a GROUPBY 1 @a",
        "* FILTER exists(@#) APPLY @# AS a GROUPBY 0 REDUCE TOLIST 1 a",
        "* LOAD 2 __key # APPLY @id%7 AS __key SORTBY 1 @__key",
    ];

    #[test]
    fn the_result_is_that_of_all_rows_whichever_shards_combine() {
        Shards::new(600).check(LINES, true);
    }

    #[test]
    fn cached_columns_follow_the_documents_and_are_freed_with_them() {
        let (mut shards, mut rng) = (Shards::new(4000), Rng::new(2));
        let before = shards.passing_bytes();
        shards.check(&["* GROUPBY 1 @g REDUCE SUM 1 n"], true);
        let lasting: usize = shards.indexes.iter().map(Index::lasting_bytes).sum();
        assert!((lasting / 20..lasting / 10).contains(&(shards.passing_bytes() - before)));

        let keys = Vec::from_iter(shards.documents.keys().cloned());
        let others = Vec::from_iter(shards.documents.values().cloned());
        for (at, key) in keys.iter().enumerate().filter(|it| it.0 % 4 == 0) {
            let (index, fields) = (&mut shards.indexes[at % 3], rng.pick(&others));
            let mut new = shards.documents.remove(key).unwrap();
            // Single numbers change in place.
            new.retain(|it| at % 8 == 0 && it.0 != "n");
            new.extend((fields.iter().filter(|it| at % 8 > 0 || it.0 == "n")).cloned());
            let extracted = with_source(&new, |it| extract(&shards.schema, key, it).unwrap());
            let number = [(
                1,
                Amendment::Values(extracted.as_ref().unwrap().fields[1].clone()),
            )];
            if at % 8 > 0 || index.amend(key, &number, None).is_none() {
                index.put(key, extracted);
            }
            index.forget_before(u64::MAX);
            shards.documents.insert(key.clone(), new);
        }
        let lines = Vec::from_iter(LINES.iter().copied().filter(|it| !it.contains("@id:")));
        shards.check(&lines, true);

        for (at, key) in keys.iter().enumerate() {
            shards.indexes[at % 3].put(key, None);
            shards.indexes[at % 3].forget_before(u64::MAX);
        }
        assert!(shards.passing_bytes() < 1000);
    }

    #[test]
    fn a_failed_expression_sends_one_row_and_has_the_error_of_the_first_key() {
        let lines = [
            "* APPLY format('%sx',@id)+1 AS a GROUPBY 0",
            "* FILTER exists(@#)&&@id>300 APPLY format('%s:%s',@#,@id) AS # FILTER @#*2 GROUPBY 0 $",
            "* APPLY @#+1 AS a FILTER @g>1 SORTBY 1 @a",
        ];
        Shards::new(600).check(&lines, false);
    }

    #[test]
    fn a_key_may_have_several_partial_groups() {
        let shards = Shards::new(300);
        let list = (0..99).map(|it| format!("{it},")).collect::<String>();
        let aggregation = shards.parse(&format!(
            "* APPLY split('{list}') AS a APPLY @id%270 AS b GROUPBY 2 @a @b REDUCE SUM 1 id REDUCE COUNT 0"
        ));
        let [(rows, _), (combined, sent)] = [0, 3].map(|it| shards.run(&aggregation, it));
        assert!(rows == combined && rows.unwrap().total == 99 * 270 && sent > 99 * 270);
    }

    #[test]
    fn steps_that_depend_on_the_order_of_rows_are_not_combined() {
        let shards = Shards::new(0);
        for line in [
            "* FILTER @n",
            "* LIMIT 0 9 GROUPBY 0",
            "* GROUPBY 0 REDUCE STDDEV 1 n",
            "* GROUPBY 0 REDUCE FIRST_VALUE 3 g BY n",
            "* GROUPBY 0 REDUCE RANDOM_SAMPLE 2 n 1",
            "* APPLY @n+1 AS n SORTBY 1 @n",
        ] {
            assert!(shards.parse(line).combiner().is_none(), "{line}");
        }
    }
}
