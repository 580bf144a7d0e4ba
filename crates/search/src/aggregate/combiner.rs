//! A shard's share of an aggregation: it reduces its matches, so that the coordinator need not receive a row for each.
//!
//! It runs the `APPLY` and `FILTER` steps before the first `GROUPBY` or `SORTBY`, in one row whose memory is reused. For a `GROUPBY` it
//! returns partial groups, and for a `SORTBY` the rows that can be among the first.
//!
//! Invariant: the coordinator's result is the same as if it had received all rows, in whatever order the matches come.

use super::Aggregation;
use super::partial::PartialGroups;
use super::plan::{Plan, Step, Target};
use super::row::{Row, within_row_steps};
use super::shortlist::{SHORTLIST_MAX, Shortlist};
use crate::content::{Fields, Projection};
use crate::index::{Combined, Match, Packed};
use crate::{Error, Value, Work};

/// Reduces the matches of one shard. It is unusable after an error.
pub struct Combiner<'a> {
    plan: &'a Plan,
    projection: &'a Projection,
    /// The steps before that of the sink.
    steps: &'a [Step],
    row: Row,
    sink: Sink<'a>,
}

enum Sink<'a> {
    Groups(PartialGroups<'a>),
    Shortlist(Shortlist<'a>),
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
        Some(Combiner {
            plan,
            projection: &self.projection,
            steps,
            row: Row::default(),
            sink,
        })
    }
}

impl Combiner<'_> {
    /// Takes a match. `loaded` has its fields, unless they are all [sortable](Projection::sortable).
    ///
    /// # Errors
    /// An expression has failed, or a limit is reached. Which match fails first depends on their order, so for any error but
    /// [`Error::OutOfWork`] the caller returns rows instead, and leaves the error to the coordinator.
    pub fn add(&mut self, found: Match<'_>, loaded: Fields, work: &mut Work) -> Result<(), Error> {
        let (plan, row) = (self.plan, &mut self.row);
        if let Some(fields) = &self.projection.sortable {
            for (field, target) in fields.iter().zip(&plan.named) {
                if let Some(cell) = target.cell() {
                    found.read(*field, row.cell_mut(cell), work)?;
                    target.normalize(row);
                }
            }
        } else {
            work.spend(plan.named.len() as u64)?;
            (plan.named.iter().copied().filter_map(Target::cell)).for_each(|it| row.set(it, None));
            for (name, value) in loaded {
                if let Some(target) = plan.fields.get(&name) {
                    target.store(row, value);
                }
            }
        }
        for (cell, _) in &plan.sources {
            work.spend(4 + found.key().len() as u64 / 16)?;
            row.set(*cell, Some(Value::Text(found.key().to_vec())));
        }
        within_row_steps(work, |work| {
            for step in self.steps {
                if !step.apply(row, work)? {
                    return Ok(());
                }
            }
            match &mut self.sink {
                Sink::Groups(groups) => groups.add(row, work),
                Sink::Shortlist(shortlist) => shortlist.add(found.key(), row, work),
            }
        })
    }

    /// About the memory that it holds, and that its result takes.
    pub fn memory_bytes(&self) -> usize {
        match &self.sink {
            Sink::Groups(groups) => groups.memory_bytes(),
            Sink::Shortlist(shortlist) => shortlist.memory_bytes(),
        }
    }

    /// The result, given the number of matches.
    pub fn finish(self, total: u64) -> Packed {
        let names = self.projection.named.iter().map(|it| it.1.clone());
        let (mut packed, mut combined) = (Packed::of_rows(names.collect()), Combined::default());
        packed.total = total;
        match self.sink {
            Sink::Groups(groups) => {
                combined.groups = groups.finish();
                packed.unpacked_bytes = combined.groups.len() as u64;
            }
            Sink::Shortlist(shortlist) => combined.outranked = shortlist.finish(&mut packed),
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
    use crate::index::{Hit, Index};
    use crate::schema::Schema;
    use crate::source::tests::{Pairs, schema};
    use crate::source::{Source, extract};

    type Documents = std::collections::BTreeMap<Vec<u8>, Vec<(&'static str, Vec<u8>)>>;

    const NUMBERS: &str = "1 1.0 01 0 -0 0.0 0.1 0.2 -0.3 1e17 -1e17 7 19.90 19.9";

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
        fn run(&self, aggregation: &Aggregation, combining: usize) -> (Rows, usize) {
            let (projection, work) = (&aggregation.projection, &mut Work::within(u64::MAX));
            let loader = Loader::new(projection, &self.schema, &aggregation.query).unwrap();
            let load = |key: &[u8], work: &mut Work| {
                with_source(&self.documents[key], |it| loader.load(key, it, work))
            };
            let (mut pipeline, mut hits, mut pieces) = (aggregation.start(1 << 30), Vec::new(), 0);
            for (at, index) in self.indexes.iter().enumerate() {
                let mut combiner = aggregation.combiner().unwrap();
                let add = |found: Match<'_>, work: &mut Work| {
                    let (key, fields) = (found.key().to_vec(), load(found.key(), work)?);
                    if at < combining {
                        return combiner.add(found, fields, work);
                    }
                    hits.push(Hit {
                        key,
                        fields,
                        ..Hit::default()
                    });
                    Ok(())
                };
                let query = (&aggregation.query, Timestamp::ZERO);
                let total = index.visit_matches(query, &[], 0, work, add).unwrap();
                let bytes = Plain::encode(&combiner.finish(total));
                let part: Packed = Plain::decode(&bytes, "part").unwrap();
                hits.extend(part.hits().map(Result::unwrap));
                for piece in part.pieces() {
                    pieces += 1;
                    pipeline.push_piece(piece.unwrap(), work).unwrap();
                }
            }
            hits.sort_by(|one, other| one.key.cmp(&other.key));
            let sent = pieces + hits.len();
            (hits.into_iter()).for_each(|it| pipeline.push(it, work).unwrap());
            let mut results = std::iter::repeat_with(|| pipeline.finish(work).unwrap());
            (results.find_map(|it| it).unwrap(), sent)
        }
    }

    #[test]
    fn the_result_is_that_of_all_rows_whichever_shards_combine() {
        let shards = Shards::new(600);
        let reducers = "REDUCE COUNT 0 REDUCE SUM 1 # REDUCE AVG 1 # REDUCE MIN 1 # REDUCE MAX 1 # \
                        REDUCE TOLIST 1 # REDUCE COUNT_DISTINCT 1 g REDUCE QUANTILE 2 # 0.6";
        for line in [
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
        ] {
            for field in ["n", "m"] {
                let line = line.replace('$', reducers).replace('#', field);
                let aggregation = shards.parse(&line);
                let [rows, mixed, combined] = [0, 2, 3].map(|it| shards.run(&aggregation, it));
                assert_eq!([&mixed.0, &combined.0], [&rows.0; 2], "{line}");
                assert!(combined.1 <= 3 * 17, "{line}: {}", combined.1);
            }
        }
    }

    #[test]
    fn a_key_may_have_several_partial_groups() {
        let shards = Shards::new(300);
        let list = (0..99).map(|it| format!("{it},")).collect::<String>();
        let aggregation = shards.parse(&format!(
            "* APPLY split('{list}') AS a APPLY @id%270 AS b GROUPBY 2 @a @b REDUCE SUM 1 id REDUCE COUNT 0"
        ));
        let [(rows, _), (combined, sent)] = [0, 3].map(|it| shards.run(&aggregation, it));
        assert!(rows == combined && rows.total == 99 * 270 && sent > 99 * 270);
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
