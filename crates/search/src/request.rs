//! The arguments of `FT.SEARCH`.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::Error;
use crate::content::{Highlight, Projection, Summary};
use crate::index::Order;
use crate::query::{
    Node, Query, QueryOptions, invalid, keyword, shown, take_list, take_number, take_values,
};
use crate::schema::Schema;

/// The most that `LIMIT`'s offset and count may be together, and the largest `K`.
pub const RESULTS_MAX: usize = 1_000_000;
/// The most arguments of `RETURN`, and of the `FIELDS` of `HIGHLIGHT` and `SUMMARIZE`.
pub const RETURN_ARGUMENTS_MAX: usize = 4096;
/// The most `FILTER` and `GEOFILTER` options.
pub const FILTERS_MAX: usize = 1024;
/// The longest tag of `HIGHLIGHT` and separator of `SUMMARIZE`, which a reply repeats for each match.
pub const MARKUP_BYTES_MAX: usize = 1024;

/// A call of `FT.SEARCH`.
#[derive(Clone, Debug)]
pub struct Search {
    /// With `FILTER` and `GEOFILTER`.
    pub query: Query,
    /// `SORTBY`.
    pub order: Order,
    /// `LIMIT`.
    pub offset: usize,
    /// Likewise.
    pub count: usize,
    /// `None` for `NOCONTENT` and `RETURN 0`.
    pub projection: Option<Projection>,
    /// The distances among the returned fields: a position in [`Query::distance_names`], and its name in the reply.
    pub distances: Vec<(usize, Vec<u8>)>,
    /// `WITHSCORES`.
    pub with_scores: bool,
    /// The scores are divided by that of the first hit.
    pub is_normalized: bool,
    /// `WITHSORTKEYS`.
    pub with_sort_keys: bool,
    /// `TIMEOUT`; 0 for none.
    pub timeout_ms: u64,
}

impl Search {
    /// Reads the arguments after the name of the index.
    ///
    /// # Errors
    /// They are invalid, or name an option that is not supported.
    pub fn parse(args: &[&[u8]], schema: &Schema, default_dialect: u8) -> Result<Search, Error> {
        let [text, rest @ ..] = args else {
            return Err(invalid("No query string provided"));
        };
        let mut rest = rest;
        let mut options = QueryOptions::new(default_dialect);
        let mut given = Given::default();
        while let [option, values @ ..] = rest {
            if !options.take(&mut rest)? {
                let position = args.len() - rest.len();
                rest = values;
                given.take(option, position, &mut rest)?;
            }
        }
        let mut query = options.parse(text, schema)?;
        query.yields_payloads = given.with_payloads;
        if !given.filters.is_empty() {
            let mut nodes = vec![query.root];
            for filter in &given.filters {
                nodes.push(options.filter(filter, schema)?);
            }
            query.root = Node::And(nodes, None);
        }
        if (given.highlight.is_some() || given.summary.is_some())
            && let Some(option) =
                (schema.options.iter()).find(|it| matches!(**it, "NOOFFSETS" | "NOHL"))
        {
            return Err(invalid(format!(
                "Cannot use highlight/summarize because {option} was specified at index level"
            )));
        }
        let order = given.order(&query, schema)?;
        let (offset, count) = given.limit.unwrap_or((0, 10));
        let is_best_first = order == Order::Relevance && query.knn.is_none();
        let mut search = Search {
            query,
            // Counting needs no scores.
            order: if count == 0 { Order::Any } else { order },
            offset,
            count,
            projection: None,
            distances: Vec::new(),
            with_scores: given.with_scores,
            is_normalized: given.with_scores && options.normalizes(is_best_first)?,
            with_sort_keys: given.with_sort_keys,
            timeout_ms: options.timeout_ms,
        };
        if !given.has_no_content
            && given
                .returned
                .as_ref()
                .is_none_or(|fields| !fields.is_empty())
        {
            search.project(given, options.dialect);
        }
        Ok(search)
    }

    fn project(&mut self, given: Given<'_>, dialect: u8) {
        let names = &self.query.distance_names;
        let has_all = given.returned.is_none();
        let returned = given.returned.unwrap_or_else(|| {
            let sorted_by = given.sort.map(|(name, _)| name);
            let fields = names.iter().map(Vec::as_slice).chain(sorted_by);
            fields.map(|name| (name, name)).collect()
        });
        let mut named = Vec::new();
        let mut seen = BTreeSet::new();
        for (source, name) in returned.into_iter().filter(|(_, name)| seen.insert(*name)) {
            match names.iter().position(|distance| distance == source) {
                Some(at) => self.distances.push((at, name.to_vec())),
                None => named.push((source.to_vec(), name.to_vec())),
            }
        }
        self.projection = Some(Projection {
            has_all,
            named,
            has_all_matches: dialect >= 3,
            has_numbers: false,
            sortable: None,
            highlight: given.highlight,
            summary: given.summary,
        });
    }
}

/// A field or distance, and its name in the reply.
type Returned<'a> = (&'a [u8], &'a [u8]);

/// The options that only `FT.SEARCH` has, before their names are resolved.
#[derive(Default)]
struct Given<'a> {
    has_no_content: bool,
    with_scores: bool,
    with_payloads: bool,
    with_sort_keys: bool,
    limit: Option<(usize, usize)>,
    /// A name, and whether descending.
    sort: Option<(&'a [u8], bool)>,
    returned: Option<Vec<Returned<'a>>>,
    filters: Vec<Vec<&'a [u8]>>,
    highlight: Option<Highlight>,
    summary: Option<Summary>,
}

impl<'a> Given<'a> {
    fn take(
        &mut self,
        option: &[u8],
        position: usize,
        args: &mut &[&'a [u8]],
    ) -> Result<(), Error> {
        match keyword(option).as_str() {
            "NOCONTENT" => self.has_no_content = true,
            "WITHSCORES" => self.with_scores = true,
            "WITHPAYLOADS" => self.with_payloads = true,
            "WITHSORTKEYS" => self.with_sort_keys = true,
            "LIMIT" => self.limit = Some(take_limit(args)?),
            "RETURN" => self.returned = Some(take_returned(args)?),
            "HIGHLIGHT" => self.highlight = Some(take_highlight(args)?),
            "SUMMARIZE" => self.summary = Some(take_summary(args)?),
            "FILTER" | "GEOFILTER" if self.filters.len() == FILTERS_MAX => {
                return Err(invalid(format!(
                    "A search takes at most {FILTERS_MAX} filters"
                )));
            }
            "FILTER" => self
                .filters
                .push(take_values::<3>(args, "FILTER")?.to_vec()),
            "GEOFILTER" => self
                .filters
                .push(take_values::<5>(args, "GEOFILTER")?.to_vec()),
            "SORTBY" if self.sort.is_some() => {
                return Err(invalid("Multiple SORTBY steps are not allowed"));
            }
            "SORTBY" => {
                let [name] = take_values(args, "SORTBY")?;
                self.sort = Some((
                    name,
                    !take_keyword(args, "ASC") && take_keyword(args, "DESC"),
                ));
            }
            _ => {
                return Err(invalid(format!(
                    "Unknown argument `{}` at position {position} for <main>",
                    shown(option)
                )));
            }
        }
        Ok(())
    }

    fn order(&self, query: &Query, schema: &Schema) -> Result<Order, Error> {
        let Some((name, is_descending)) = self.sort else {
            return Ok(Order::Relevance);
        };
        if let Some(at) = query.distance_names.iter().position(|other| other == name) {
            return Ok(Order::Distance(at, is_descending));
        }
        let unknown = || {
            invalid(format!(
                "Property `{}` not loaded nor in schema",
                shown(name)
            ))
        };
        let (field, _) = schema.field(name).ok_or_else(unknown)?;
        Ok(Order::Field(field, is_descending))
    }
}

fn take_keyword(args: &mut &[&[u8]], keyword: &str) -> bool {
    let is_there = args
        .first()
        .is_some_and(|first| first.eq_ignore_ascii_case(keyword.as_bytes()));
    *args = &args[usize::from(is_there)..];
    is_there
}

fn take_limit(args: &mut &[&[u8]]) -> Result<(usize, usize), Error> {
    let (offset, count): (usize, usize) = take_number(args)
        .zip(take_number(args))
        .ok_or_else(|| invalid("LIMIT needs two numeric arguments"))?;
    if offset.saturating_add(count) > RESULTS_MAX {
        return Err(invalid(format!("LIMIT exceeds maximum of {RESULTS_MAX}")));
    }
    Ok((if count == 0 { 0 } else { offset }, count))
}

fn take_returned<'a>(args: &mut &[&'a [u8]]) -> Result<Vec<Returned<'a>>, Error> {
    let mut list = take_list(args, "RETURN", RETURN_ARGUMENTS_MAX)?;
    let mut returned = Vec::new();
    while let Some(source) = list.split_off_first() {
        let name = if take_keyword(&mut list, "AS") {
            let missing = || invalid("RETURN path AS name - must be accompanied with NAME");
            list.split_off_first().ok_or_else(missing)?
        } else {
            source
        };
        returned.push((*source, *name));
    }
    Ok(returned)
}

fn take_highlight(args: &mut &[&[u8]]) -> Result<Highlight, Error> {
    let mut highlight = Highlight {
        fields: Vec::new(),
        tags: (b"<b>".to_vec(), b"</b>".to_vec()),
    };
    loop {
        if take_keyword(args, "FIELDS") {
            highlight.fields = take_fields(args)?;
        } else if take_keyword(args, "TAGS") {
            highlight.tags = (take_markup(args, "TAGS")?, take_markup(args, "TAGS")?);
        } else {
            return Ok(highlight);
        }
    }
}

fn take_summary(args: &mut &[&[u8]]) -> Result<Summary, Error> {
    let mut summary = Summary {
        fields: Vec::new(),
        fragments: 3,
        length: 20,
        separator: b"... ".to_vec(),
    };
    let take_count = |args: &mut &[&[u8]], option| {
        let bad = || {
            invalid(format!(
                "{option} requires an integer from 0 to {}",
                u16::MAX
            ))
        };
        take_number::<u16>(args).map(usize::from).ok_or_else(bad)
    };
    loop {
        if take_keyword(args, "FIELDS") {
            summary.fields = take_fields(args)?;
        } else if take_keyword(args, "FRAGS") {
            summary.fragments = take_count(args, "FRAGS")?;
        } else if take_keyword(args, "LEN") {
            summary.length = take_count(args, "LEN")?;
        } else if take_keyword(args, "SEPARATOR") {
            summary.separator = take_markup(args, "SEPARATOR")?;
        } else {
            return Ok(summary);
        }
    }
}

fn take_fields(args: &mut &[&[u8]]) -> Result<Vec<Vec<u8>>, Error> {
    let names = take_list(args, "FIELDS", RETURN_ARGUMENTS_MAX)?;
    Ok(names.iter().map(|name| name.to_vec()).collect())
}

fn take_markup(args: &mut &[&[u8]], option: &str) -> Result<Vec<u8>, Error> {
    let [text] = take_values(args, option)?;
    if text.len() > MARKUP_BYTES_MAX {
        return Err(invalid(format!(
            "A value of {option} is longer than {MARKUP_BYTES_MAX} bytes"
        )));
    }
    Ok(text.to_vec())
}
