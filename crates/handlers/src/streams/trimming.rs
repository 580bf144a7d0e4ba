//! The trimming options of XADD and XTRIM.

use base::{Db, Feature, Format};
use command_spec::argument::{integer, is};
use command_spec::estimate::transient;
use command_spec::{Meter, Reply};
use keyspace::{Keyspace, Limits, NoTouch, Stream, StreamId, StreamMut, Trim, TrimWork};

use super::deleting::References;
use super::idmp::IdmpOption;
use super::{Sender, ids};

/// The trimming options parsed so far.
#[derive(Default)]
pub(super) struct Trimming {
    to: Option<Trim>,
    /// `~`: trims only whole nodes, the blocks of entries in which a stream is stored.
    is_approximate: bool,
    limit: Option<u64>,
    references: Option<References>,
}

impl Trimming {
    /// Parses an option from the front of the arguments. Returns false if it is not a trimming option.
    pub(super) fn take(
        &mut self,
        args: &mut &[&[u8]],
        format: Format,
    ) -> Result<bool, Reply<'static>> {
        let [option, rest @ ..] = *args else {
            return Ok(false);
        };
        if format.has(Feature::CommandOptions)
            && self.references.is_none()
            && let Some(references) = References::parse(option)
        {
            (self.references, *args) = (Some(references), rest);
            return Ok(true);
        }
        let is_len = is(option, "MAXLEN");
        let (is_approximate, value, rest) = match rest {
            [] => return Ok(false),
            [limit, rest @ ..] if is(option, "LIMIT") => {
                self.limit = Some(count(limit, "ERR The LIMIT argument must be >= 0.")?);
                *args = rest;
                return Ok(true);
            }
            _ if !is_len && !is(option, "MINID") => return Ok(false),
            [b"~", value, rest @ ..] => (true, value, rest),
            [b"=", value, rest @ ..] | [value, rest @ ..] => (false, value, rest),
        };
        if self.to.is_some() {
            return Err(Reply::refusal(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        self.is_approximate = is_approximate;
        self.to = Some(if is_len {
            Trim::MaxLen(count(value, "ERR The MAXLEN argument must be >= 0.")?)
        } else {
            Trim::MinId(ids::parse(value)?)
        });
        *args = rest;
        Ok(true)
    }

    /// Validates the options and combines them into a rule. `None` if there is no trimming, which is an error if it `is_required`.
    pub(super) fn finish(
        self,
        limits: &Limits,
        is_required: bool,
        sender: Sender,
    ) -> Result<Option<Rule>, Reply<'static>> {
        if self.to.is_none() && self.limit.is_some_and(|limit| limit > 0) {
            return Err(Reply::refusal(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if self.to.is_none() && is_required {
            return Err(Reply::refusal(
                "ERR syntax error, XTRIM must be called with a trimming strategy",
            ));
        }
        if self.limit.is_some() && !self.is_approximate && sender == Sender::Client {
            return Err(Reply::refusal(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        let work = if self.is_approximate {
            TrimWork::WholeNodes(self.limit.unwrap_or_else(|| default_limit(limits)))
        } else {
            TrimWork::Exact
        };
        let references = self.references.unwrap_or_default();
        Ok(self.to.map(|to| Rule {
            to,
            work,
            references,
        }))
    }
}

/// Validated trimming options.
#[derive(Clone, Copy)]
pub(super) struct Rule {
    to: Trim,
    work: TrimWork,
    references: References,
}

/// The entries that a rule removes from one stream.
pub(super) enum Removal {
    Prefix(Trim, TrimWork),
    Entries(Vec<StreamId>, References),
}

impl Rule {
    /// With `DELREF` or `ACKED`, [`Rule::plan`] collects the ids to remove. This checks that their memory is within the command's limit.
    #[inline]
    pub(super) fn charge(
        self,
        keyspace: &Keyspace,
        stream: Option<Stream<'_>>,
        meter: &Meter,
    ) -> Result<(), Reply<'static>> {
        let Some(stream) = stream.filter(|_| self.references != References::Keep) else {
            return Ok(());
        };
        let count = match (self.to, self.work) {
            (_, TrimWork::WholeNodes(most @ 1..)) if most < 1 << 20 => {
                stream.len().min(most as usize)
            }
            (Trim::MaxLen(most), _) => (stream.len() as u64).saturating_sub(most) as usize,
            (Trim::MinId(least), _) => {
                let nodes = stream.nodes().take_while(|it| it.first_id() < least);
                nodes.count() * stream.len().div_ceil(stream.nodes_len().max(1))
            }
        };
        transient::charge_in_format5(keyspace, meter, 0, count * size_of::<StreamId>())
    }

    /// Selects the entries to remove; `None` if there are none.
    pub(super) fn plan(self, stream: Stream<'_>, meter: &Meter) -> Option<Removal> {
        if self.references == References::Keep {
            let trims = stream.would_trim(self.to, self.work);
            return trims.then_some(Removal::Prefix(self.to, self.work));
        }
        let ids = self.select(stream, meter);
        (!ids.is_empty()).then_some(Removal::Entries(ids, self.references))
    }

    /// Loads from disk the nodes that trimming will read once `added` more entries are appended. Returns false if that would load too
    /// much; the command must then run on a thread that may block.
    pub(super) fn warm(self, stream: Stream<'_>, added: usize) -> bool {
        if self.references == References::Keep {
            return self.work != TrimWork::Exact || stream.warm_trim(self.to, added);
        }
        let (mut last, mut count) = match self.to {
            Trim::MaxLen(most) => (
                StreamId::MAX,
                ((stream.len() + added) as u64).saturating_sub(most) as usize,
            ),
            Trim::MinId(id) => (id, stream.len()),
        };
        if self.references == References::Respect && count > 0 {
            for group in stream.groups() {
                (last, count) = (last.min(group.last_id()), count + group.pending_len());
            }
        }
        stream.warm_range([StreamId::MIN, last], false, count)
    }

    /// The ids to remove with `DELREF` or `ACKED`. With these options, `~` does not restrict trimming to whole nodes: it only stops the
    /// scan before a node whose entries would take the count above `LIMIT`. The scan also ends after the first node that has an entry which
    /// `MAXLEN` or `MINID` would keep, even if the stream is still too long because `ACKED` has kept other entries.
    fn select(self, stream: Stream<'_>, meter: &Meter) -> Vec<StreamId> {
        let is_excess = |id: StreamId, removed: usize| match self.to {
            Trim::MaxLen(most) => (stream.len() - removed) as u64 > most,
            Trim::MinId(least) => id < least,
        };
        let mut read_by_all = StreamId::MAX;
        if self.references == References::Respect {
            meter.add(stream.groups_len(), Meter::VISIT);
            let groups = stream.groups();
            read_by_all = groups.fold(read_by_all, |least, group| least.min(group.last_id()));
        }
        let (mut ids, mut node) = (Vec::new(), Vec::new());
        for entries in stream.nodes() {
            let first = entries.first_id();
            if first > read_by_all || !is_excess(first, ids.len()) {
                break;
            }
            node.clear();
            let Some(()) = entries.scan(|entries| node.extend(entries.map(|entry| entry.id)))
            else {
                break;
            };
            meter.add(node.len(), Meter::VISIT);
            let with_node = ids.len() + node.len();
            if matches!(self.work, TrimWork::WholeNodes(most @ 1..) if with_node as u64 > most) {
                break;
            }
            let is_covered = is_excess(node[node.len() - 1], with_node - 1);
            for &id in &node {
                if is_excess(id, ids.len()) && self.references.allow(stream, id, meter) {
                    ids.push(id);
                }
            }
            if !is_covered {
                break;
            }
        }
        ids
    }
}

impl Removal {
    /// Returns the number of entries removed.
    pub(super) fn apply(self, stream: &mut StreamMut<'_>, meter: &Meter) -> usize {
        match self {
            Removal::Prefix(to, work) => stream.trim(to, work),
            Removal::Entries(ids, references) => {
                for &id in &ids {
                    references.clean_up(stream, id, meter);
                    stream.trim_entry(id);
                }
                ids.len()
            }
        }
    }
}

/// The estimated running time (`command_spec::estimate::cost`) of the trimming in an XADD or XTRIM.
pub(super) fn cost(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> usize {
    estimate(args, keyspace, db).unwrap_or(0) * command_spec::estimate::cost::TRIMMED
}

/// The rule of an XADD or XTRIM, if it has a valid one.
pub(super) fn rule_of(args: &[&[u8]], keyspace: &Keyspace) -> Option<Rule> {
    let (mut trimming, mut rest) = (Trimming::default(), &args[2..]);
    while let [option, tail @ ..] = rest {
        if is(option, "NOMKSTREAM") {
            rest = tail;
        } else if !trimming.take(&mut rest, Format::LATEST).ok()?
            && !IdmpOption::take(&mut None, &mut rest).ok()?
        {
            break;
        }
    }
    let rule = trimming.finish(keyspace.limits(), false, Sender::Primary);
    rule.ok()?
}

/// An upper bound on the work of trimming in an XADD or XTRIM. The unit is the work of trimming one entry with `KEEPREF`, the default.
/// `None` if the call does not trim.
fn estimate(args: &[&[u8]], keyspace: &Keyspace, db: Db) -> Option<usize> {
    /// Removing entries one by one is this many times slower than freeing nodes, for each group.
    const ONE_BY_ONE: usize = 16;
    let rule = rule_of(args, keyspace)?;
    let _no_touch = NoTouch::begin();
    let stream = keyspace.stream(db, args[1], keyspace.stamp()).ok()??;
    let excess = match rule.to {
        Trim::MaxLen(most) => stream.len().checked_sub(usize::try_from(most).ok()?)?,
        Trim::MinId(_) => stream.len(),
    };
    let one_by_one = |entries: usize| entries * ONE_BY_ONE * (1 + stream.groups_len());
    Some(match (rule.references, rule.work) {
        (References::Keep, TrimWork::Exact) => excess,
        (References::Keep, TrimWork::WholeNodes(_)) => 0,
        (References::Delete, _) => one_by_one(excess),
        // The scan may pass over all pending entries.
        (References::Respect, _) => {
            let pending = stream.groups().map(|group| group.pending_len());
            one_by_one(stream.len().min(excess + pending.sum::<usize>()))
        }
    })
}

/// The default `LIMIT` of approximate trimming: the entries of a hundred nodes.
fn default_limit(limits: &Limits) -> u64 {
    match limits.stream_node_max_entries {
        0 => 10_000,
        most => (most as u64).saturating_mul(100).min(1_000_000),
    }
}

fn count(arg: &[u8], refusal: &'static str) -> Result<u64, Reply<'static>> {
    u64::try_from(integer(arg)?).map_err(|_| Reply::refusal(refusal))
}
