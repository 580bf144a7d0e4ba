//! Makes the changes of a write atomic. One change is checked and then made in place. Several are made on a clone of the document,
//! which replaces it if all succeed.

use std::cmp::Ordering;
use std::ops::Range;

use command::argument::Outcome;
use command::reply::ELEMENT_BYTES;
use command::{Reply, WriteContext};
use json::{
    DEPTH_MAX, Error, Kind, Location, Name, Node, Path, Precision, Step, TEXT_BYTES_MAX, View, Work,
};
use keyspace::{Class, Keyspace};
use values::json::Document;

use super::access::{Allowance, Checked, NO_KEY, refusal};

/// How many more values a write may change than its document has bytes.
const REPEATS: usize = 64;
/// The memory for each float while its array is rebuilt.
const UNPACKED_BYTES: usize = 52;

/// What happens to one value.
pub(super) enum Change<'v> {
    /// Nothing, but the command still has its event.
    Keep,
    Replace(Node),
    Add(Name, Node),
    Remove(Step),
    Splice(Range<usize>, &'v [Node]),
}

impl Change<'_> {
    fn apply(&self, root: &mut Node, location: &[Step]) {
        root.edit(location, &mut |node| match self {
            Change::Keep => {}
            Change::Replace(new) => *node = new.clone(),
            Change::Add(name, new) => node.add_member(name, new),
            Change::Remove(step) => node.remove(step),
            Change::Splice(range, new) => node.splice(range.clone(), new),
        });
    }

    /// Counts the rebuilding of an array of floats that cannot hold a new value.
    fn check_unpacking(
        &self,
        root: &Node,
        location: &[Step],
        allowance: &mut Allowance,
    ) -> Checked<()> {
        let (location, new) = match (self, location) {
            _ if root.view().as_text().is_some() => return Ok(()),
            (Change::Replace(new), [parent @ .., Step::Element(_)]) => {
                (parent, std::slice::from_ref(new))
            }
            (Change::Splice(_, new), _) => (location, *new),
            _ => return Ok(()),
        };
        let Some(array) = root.view().at(location).filter(|it| it.widens_for(new)) else {
            return Ok(());
        };
        // An array of doubles is rebuilt only once, for which its creation has paid.
        if array.precision() != Precision::F64 {
            allowance.spend(4 * Work::VISIT * array.len())?;
        }
        allowance.take(UNPACKED_BYTES * array.len())
    }

    /// The most text that it adds, and its steps.
    fn size(&self) -> (usize, usize) {
        const STEPS: usize = 8 * Work::VISIT;
        let text = |node: &Node| node.size().text_bytes + 1;
        match self {
            Change::Keep | Change::Remove(_) => (0, STEPS),
            Change::Replace(new) => (text(new), STEPS),
            Change::Add(name, new) => (name.text_bytes() + text(new), STEPS),
            Change::Splice(_, new) => (
                new.iter().map(text).sum(),
                STEPS + 4 * Work::VISIT * new.len(),
            ),
        }
    }
}

/// About what a change of one value copies of a shared document.
const PIECE_BYTES: usize = 2 << 10;

/// A checked change of a document.
pub(super) struct Plan<'v>(pub(super) Location, pub(super) Change<'v>);

impl<'v> Plan<'v> {
    /// Asks `decide` about each target in turn, by its number. No change may move a later target, and one that is gone is skipped.
    /// None without targets.
    pub(super) fn new(
        root: &Node,
        mut targets: Vec<(Location, View<'_>)>,
        allowance: &mut Allowance,
        mut decide: impl FnMut(usize, View<'_>, &mut Allowance) -> Checked<Change<'v>>,
    ) -> Checked<Option<Plan<'v>>> {
        // Only repeated matches can exceed this, and the growth that a transaction reserves relies on it.
        let size = root.size();
        if targets.len() > REPEATS + size.text_bytes.min(size.data_bytes) {
            return Err(refusal(Error::TooComplex("matches")));
        }
        let (mut draft, mut copied_bytes) = (None, 0);
        let is_single = targets.len() == 1;
        for (number, (location, view)) in targets.iter_mut().enumerate() {
            let current = draft
                .as_ref()
                .map_or(Some(*view), |it: &Node| it.view().at(location));
            let Some(current) = current else { continue };
            let change = decide(number, current, allowance)?;
            let (added_bytes, steps) = change.size();
            allowance.spend(steps + current.scan_steps())?;
            if is_single && size.text_bytes + added_bytes <= TEXT_BYTES_MAX {
                change.check_unpacking(root, location, allowance)?;
                return Ok(Some(Plan(std::mem::take(location), change)));
            }
            if !matches!(change, Change::Keep) {
                // The draft copies each piece of text that it changes, and shares the rest.
                copied_bytes += PIECE_BYTES;
                if current.kind() == Kind::String && !matches!(change, Change::Remove(_)) {
                    copied_bytes += current.size().data_bytes;
                }
                allowance.hold(copied_bytes.min(size.data_bytes))?;
                revise(
                    draft.get_or_insert_with(|| root.clone()),
                    location,
                    &change,
                    allowance,
                )?;
            }
        }
        Ok((!targets.is_empty())
            .then(|| Plan(Vec::new(), draft.map_or(Change::Keep, Change::Replace))))
    }

    /// Makes the change, or creates the document.
    pub(super) fn store(self, keyspace: &mut Keyspace, key: &[u8], context: WriteContext) {
        let Plan(location, change) = self;
        let apply = |document: &mut Document| change.apply(&mut document.root, &location);
        if !matches!(change, Change::Keep)
            && let Ok(None) = keyspace.change_value(context.db, key, apply)
            && let Change::Replace(root) = change
        {
            keyspace.put_value(context.db, key, None, Document::boxed(root));
        }
    }

    /// The same with an event.
    pub(super) fn commit(
        self,
        keyspace: &mut Keyspace,
        key: &[u8],
        context: WriteContext,
        event: &'static str,
    ) {
        self.store(keyspace, key, context);
        keyspace.notify(Class::Module, event, context.db, key);
    }
}

/// Changes a clone of a document, and checks the limits.
pub(super) fn revise(
    draft: &mut Node,
    location: &[Step],
    change: &Change<'_>,
    allowance: &mut Allowance,
) -> Checked<()> {
    let before = draft.size().data_bytes;
    allowance.spend(draft.view().steps_to(location))?;
    change.check_unpacking(draft, location, allowance)?;
    change.apply(draft, location);
    let after = draft.size();
    if after.text_bytes > TEXT_BYTES_MAX {
        return Err(refusal(Error::TooLarge));
    }
    allowance.take(after.data_bytes.saturating_sub(before))
}

/// Orders members by name and elements from the last to the first, as Redis changes them. A value equals those within it.
pub(super) fn by_location(one: &[Step], other: &[Step]) -> Ordering {
    let mut orders = one.iter().zip(other).map(|steps| match steps {
        (Step::Element(one), Step::Element(other)) => other.cmp(one),
        (one, other) => one.cmp(other),
    });
    orders.find(|it| it.is_ne()).unwrap_or(Ordering::Equal)
}

/// Refuses a value of that depth at a location.
pub(super) fn check_depth(location: &[Step], depth: usize) -> Checked<()> {
    match location.len() + depth <= DEPTH_MAX {
        true => Ok(()),
        false => Err(refusal(Error::TooDeep)),
    }
}

/// A command that changes each value of one type at a path.
pub(super) struct Update<'a> {
    key: &'a [u8],
    path: &'a [u8],
    kind: Kind,
    /// How deep the changed values may have to nest for what it adds.
    pub(super) depth: usize,
    event: &'static str,
}

/// The results of an [`Update`].
pub(super) struct Results<T> {
    /// One for each match; none for a value of another type.
    pub(super) all: Vec<Option<T>>,
    /// The match that was changed last.
    pub(super) last: Option<usize>,
}

impl<'a> Update<'a> {
    pub(super) fn of(key: &'a [u8], path: &'a [u8], kind: Kind, event: &'static str) -> Update<'a> {
        Update {
            key,
            path,
            kind,
            depth: 0,
            event,
        }
    }

    /// Changes inner arrays before those that hold them.
    pub(super) fn run<'v, T>(
        &self,
        keyspace: &mut Keyspace,
        context: WriteContext,
        allowance: &mut Allowance,
        mut decide: impl FnMut(View<'_>, &mut Allowance) -> Checked<(Change<'v>, T)>,
    ) -> Checked<Results<T>> {
        let root = allowance
            .open(keyspace, context.db, self.key, context.stamp)?
            .ok_or(NO_KEY)?;
        let path = allowance.path(self.path)?;
        let matches = allowance.locate(root, &path)?;
        allowance.take(ELEMENT_BYTES * matches.len())?;
        let mut all: Vec<Option<T>> = matches.iter().map(|_| None).collect();
        let mut targets: Vec<_> = matches.into_iter().enumerate().collect();
        targets.retain(|(_, (_, view))| view.kind() == self.kind);
        if self.kind == Kind::Array {
            targets.sort_by(|(_, (one, _)), (_, (other, _))| {
                by_location(one, other).then(other.len().cmp(&one.len()))
            });
        }
        let (order, targets): (Vec<usize>, Vec<_>) = targets.into_iter().unzip();
        targets
            .iter()
            .try_for_each(|(location, _)| check_depth(location, self.depth))?;
        let plan = Plan::new(root, targets, allowance, |number, view, allowance| {
            let (change, result) = decide(view, allowance)?;
            all[order[number]] = Some(result);
            Ok(change)
        })?;
        if let Some(plan) = plan {
            plan.commit(keyspace, self.key, context, self.event);
        }
        Ok(Results {
            all,
            last: order.last().copied(),
        })
    }
}

impl Results<Reply<'static>> {
    /// All results, or for a legacy path the last one.
    pub(super) fn reply(mut self, path: &[u8], missing: Reply<'static>) -> Outcome<'static> {
        match Path::is_legacy(path) {
            true => self
                .last
                .and_then(|at| self.all.swap_remove(at))
                .ok_or(missing),
            false => Ok(Reply::Array(
                self.all
                    .into_iter()
                    .map(|it| it.unwrap_or(Reply::Null))
                    .collect(),
            )),
        }
    }
}
