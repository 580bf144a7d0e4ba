//! The arguments of `VADD` and `VSIM`. They are checked in the same order as in Redis, so the same error is reported first.

use command_spec::Reply;
use command_spec::argument::{is, parse_integer, wrong_arity};
use extension_types::vector_set::filter::{self, Filter, Refusal};
use extension_types::vector_set::{DIMENSIONS_MAX, LINKS, Quantization, Search, Shape};

use crate::numbers::score;

pub(super) const BAD_VECTOR: Reply<'static> = Reply::refusal("ERR invalid vector specification");

const EF_MAX: usize = 1_000_000;
const DEFAULT_LINKS: usize = 16;
/// The default for `FILTER-EF`, per requested result: the number of graph nodes whose neighbours a search with `FILTER` may visit.
const EXPANSIONS_PER_RESULT: usize = 100;

type Args<'a> = &'a [&'a [u8]];

fn positive(arg: &[u8], most: usize) -> Option<usize> {
    let number = usize::try_from(parse_integer(arg)?).ok()?;
    (1..=most).contains(&number).then_some(number)
}

fn option(arg: &[u8], most: usize, name: &str) -> Result<usize, Reply<'static>> {
    positive(arg, most).ok_or_else(|| Reply::error(format_args!("ERR invalid {name}")))
}

/// A vector in the arguments, not yet parsed into numbers, because the estimates of time and memory need only its dimensions.
#[derive(Clone, Copy)]
pub(super) enum Input<'a> {
    Blob(&'a [[u8; 4]]),
    Values(Args<'a>),
}

impl<'a> Input<'a> {
    /// Splits a vector off the front of `args`, and returns the remaining arguments too.
    pub(super) fn split(args: Args<'a>) -> Result<(Input<'a>, Args<'a>), Reply<'static>> {
        let found = match args {
            [form, blob, rest @ ..] if is(form, "fp32") => match blob.as_chunks() {
                (words, []) => Some((Input::Blob(words), rest)),
                _ => None,
            },
            [form, count, rest @ ..] if is(form, "values") => positive(count, DIMENSIONS_MAX)
                .and_then(|count| rest.split_at_checked(count))
                .map(|(values, rest)| (Input::Values(values), rest)),
            _ => None,
        };
        let found = found.filter(|(input, _)| (1..=DIMENSIONS_MAX).contains(&input.dimensions()));
        found.ok_or(BAD_VECTOR)
    }

    pub(super) fn dimensions(self) -> usize {
        match self {
            Input::Blob(words) => words.len(),
            Input::Values(values) => values.len(),
        }
    }

    pub(super) fn parse(self) -> Result<Vec<f32>, Reply<'static>> {
        match self {
            Input::Blob(words) => Ok(words.iter().map(|it| f32::from_le_bytes(*it)).collect()),
            Input::Values(values) => {
                let number = |it: &&[u8]| score::parse(it).map(|it| it as f32).ok_or(BAD_VECTOR);
                values.iter().map(number).collect()
            }
        }
    }
}

/// The leading arguments of `VADD`, up to and including the vector.
pub(super) struct Source<'a> {
    /// The dimensions after `REDUCE`.
    pub(super) reduced: Option<usize>,
    pub(super) input: Input<'a>,
    rest: Args<'a>,
}

/// The element and the options of `VADD`.
pub(super) struct Add<'a> {
    pub(super) name: &'a [u8],
    pub(super) shape: Shape,
    /// With `REDUCE`, the dimensions of the given vector before it is reduced; otherwise 0.
    pub(super) inputs: usize,
    pub(super) ef: usize,
    pub(super) attribute: Option<&'a [u8]>,
}

impl<'a> Source<'a> {
    pub(super) fn parse(args: Args<'a>) -> Result<Source<'a>, Reply<'static>> {
        let (reduced, rest) = match &args[2..] {
            [word, count, rest @ ..] if is(word, "reduce") => (
                Some(positive(count, DIMENSIONS_MAX).ok_or(BAD_VECTOR)?),
                rest,
            ),
            rest => (None, rest),
        };
        let (input, rest) = Input::split(rest)?;
        match reduced <= Some(input.dimensions()) {
            true => Ok(Source {
                reduced,
                input,
                rest,
            }),
            false => Err(BAD_VECTOR),
        }
    }

    pub(super) fn options(&self) -> Result<Add<'a>, Reply<'static>> {
        let (name, mut rest) = self.rest.split_first().ok_or_else(|| wrong_arity("VADD"))?;
        let mut add = Add {
            name,
            shape: Shape {
                dimensions: self.reduced.unwrap_or(self.input.dimensions()),
                quantization: Quantization::Bytes,
                links: DEFAULT_LINKS,
            },
            inputs: self.reduced.map_or(0, |_| self.input.dimensions()),
            ef: 200,
            attribute: None,
        };
        while let Some(word) = rest.split_off_first() {
            if is(word, "noquant") {
                add.shape.quantization = Quantization::None;
            } else if is(word, "q8") {
                add.shape.quantization = Quantization::Bytes;
            } else if is(word, "bin") {
                add.shape.quantization = Quantization::Bits;
            } else if !is(word, "cas") {
                match rest.split_off_first() {
                    Some(value) if is(word, "ef") => add.ef = option(value, EF_MAX, "EF")?,
                    Some(value) if is(word, "setattr") => add.attribute = Some(value),
                    Some(value) if is(word, "m") => {
                        let links = positive(value, usize::MAX).filter(|it| LINKS.contains(it));
                        add.shape.links = links.ok_or(Reply::refusal("ERR invalid M"))?;
                    }
                    _ => return Err(Reply::refusal("ERR invalid option after element")),
                }
            }
        }
        Ok(add)
    }
}

/// The options of `VSIM`.
pub(super) struct Query<'a> {
    pub(super) search: Search,
    pub(super) has_scores: bool,
    pub(super) has_attributes: bool,
    /// The most that a result's score may be below 1.
    pub(super) epsilon: f32,
    pub(super) filter: Option<&'a [u8]>,
}

impl<'a> Query<'a> {
    /// Parses the options. Calls `compile` for each `FILTER` expression as it is encountered, so that errors are reported in argument
    /// order. `estimates::search_cost` needs no compiled filter, and passes a function that does nothing.
    pub(super) fn parse(
        mut rest: Args<'a>,
        mut compile: impl FnMut(&'a [u8]) -> Result<(), Reply<'static>>,
    ) -> Result<Query<'a>, Reply<'static>> {
        let (mut count, mut ef, mut expansions, mut epsilon, mut filter) =
            (10, 100, None, 2.0, None);
        let (mut has_scores, mut has_attributes, mut is_exact) = (false, false, false);
        while let Some(word) = rest.split_off_first() {
            if is(word, "withscores") {
                has_scores = true;
            } else if is(word, "withattribs") {
                has_attributes = true;
            } else if is(word, "truth") {
                is_exact = true;
            } else if !is(word, "nothread") {
                match rest.split_off_first() {
                    Some(value) if is(word, "count") => count = option(value, usize::MAX, "COUNT")?,
                    Some(value) if is(word, "ef") => ef = option(value, EF_MAX, "EF")?,
                    Some(value) if is(word, "filter-ef") => {
                        expansions = Some(option(value, usize::MAX, "FILTER-EF")?);
                    }
                    Some(value) if is(word, "epsilon") => {
                        let number = score::parse(value).filter(|&it| it > 0.0);
                        epsilon = number.ok_or(Reply::refusal("ERR invalid EPSILON"))? as f32;
                    }
                    Some(value) if is(word, "filter") => {
                        compile(value)?;
                        filter = Some(*value);
                    }
                    _ => return Err(Reply::refusal("ERR syntax error in VSIM command")),
                }
            }
        }
        let expansions = expansions.unwrap_or(count.saturating_mul(EXPANSIONS_PER_RESULT));
        Ok(Query {
            search: Search {
                count,
                ef: (!is_exact).then_some(ef.max(count)),
                expansions: filter.map_or(usize::MAX, |_| expansions),
            },
            has_scores,
            has_attributes,
            epsilon,
            filter,
        })
    }
}

pub(super) fn compile(text: &[u8]) -> Result<Filter<'_>, Reply<'static>> {
    /// The maximum length of an expression that an error quotes.
    const SHOWN_BYTES: usize = 256;
    Filter::parse(text).map_err(|refusal| match refusal {
        Refusal::Syntax(at) => Reply::error(format_args!(
            "ERR syntax error in FILTER expression near: {}",
            String::from_utf8_lossy(&text[at..text.len().min(at + SHOWN_BYTES)])
        )),
        Refusal::TooLarge => Reply::error(format_args!(
            "ERR a FILTER expression is limited to {} bytes and a depth of {}",
            filter::BYTES_MAX,
            filter::DEPTH_MAX
        )),
    })
}
