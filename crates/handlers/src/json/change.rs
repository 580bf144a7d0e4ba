//! Makes the changes of a write atomic. A single change is checked and then made in place. Several replacements are collected in a
//! [`Batch`], and made in place together. If the batch cannot take them, the changes are made on a clone of the document, the *draft*,
//! which replaces the document if all of them succeed. A batch and a draft are charged the same.

use std::cell::{Cell, LazyCell};
use std::cmp::Ordering;
use std::ops::Range;

use command_spec::argument::Outcome;
use command_spec::reply::ELEMENT_BYTES;
use command_spec::{Reply, WriteContext};
use extension_types::json::Document;
use json::{
    Batch, DEPTH_MAX, Error, Kind, Location, Name, Node, Numeral, Path, Precision, Replacements,
    Step, TEXT_BYTES_MAX, View, Work,
};
use keyspace::indexes::{Touched, admission};
use keyspace::{Class, Keyspace};

use super::access::{Allowance, Checked, NO_KEY, document, refusal};
use crate::indexed::check_document;

/// The number of matches that a write may change is limited to the document's size in bytes plus this number.
const REPEATS: usize = 64;
/// The temporary memory for each element while a packed array of floats is rebuilt; see `Change::check_unpacking`.
const UNPACKED_BYTES: usize = 52;

/// The change to one value.
pub(super) enum Change<'v> {
    /// No change, but the command still emits its keyspace event.
    Keep,
    Replace(Node),
    Number(Numeral),
    /// The length of a string's text, and the string to append to it.
    Append(usize, View<'v>),
    /// The result of a batch. It applies to the root, and has been charged already.
    Many(Replacements),
    Add(Name, Node),
    Remove(Step),
    Splice(Range<usize>, &'v [Node]),
}

impl Change<'_> {
    fn apply(&self, root: &mut Node, location: &[Step]) {
        root.edit(location, &mut |node| match self {
            Change::Keep => {}
            Change::Replace(new) => *node = new.clone(),
            Change::Number(new) => *node = new.clone().into(),
            Change::Append(_, suffix) => node.append(*suffix),
            Change::Many(all) => all.apply(node),
            Change::Add(name, new) => node.add_member(name, new),
            Change::Remove(step) => node.remove(step),
            Change::Splice(range, new) => node.splice(range.clone(), new),
        });
    }

    /// Adds the change of the batch's current target, and returns its cost. Returns `None` if the batch cannot take it.
    fn add_to(&self, batch: &mut Batch<'_>, target: View<'_>) -> Option<json::Cost> {
        match self {
            Change::Replace(new) => batch.replace(new.view()),
            Change::Number(new) => batch.replace(new.view()),
            Change::Append(_, suffix) => {
                let mut new = target.to_node();
                new.append(*suffix);
                batch.replace(new.view())
            }
            _ => None,
        }
    }

    /// Records the part of a document that it changes at a location.
    pub(super) fn touch(&self, location: &[Step], touched: &mut Touched) {
        let member = match self {
            Change::Add(name, _) | Change::Remove(Step::Member(name)) => Some(name),
            _ => None,
        };
        touched.add_value(location, member);
    }

    /// The elements that it removes from an array and inserts, if a search index can follow that. Call it before the change is made.
    fn touched_elements(&self, root: &Node, location: &[Step]) -> Option<Touched> {
        let (location, range, new) = match (self, location) {
            (Change::Splice(range, new), _) => (location, range.clone(), *new),
            (Change::Remove(Step::Element(at)), _) => (location, *at..at + 1, &[][..]),
            (Change::Replace(new), [array @ .., Step::Element(at)])
                if new.view().kind() == Kind::String =>
            {
                (array, *at..at + 1, std::slice::from_ref(new))
            }
            _ => return None,
        };
        let (array, mut touched) = (root.view().at(location)?, Touched::default());
        (touched.add_splice((location, array), range, new)).then_some(touched)
    }

    /// An array of only floats is stored packed, at one precision. If this change adds a value that the precision cannot hold, the whole
    /// array must be rebuilt. This charges the steps and the memory for that.
    fn check_unpacking(
        &self,
        root: &Node,
        location: &[Step],
        allowance: &mut Allowance,
    ) -> Checked<()> {
        let number;
        let (location, new) = match (self, location) {
            _ if root.view().as_text().is_some() => return Ok(()),
            (Change::Replace(new), [parent @ .., Step::Element(_)]) => {
                (parent, std::slice::from_ref(new))
            }
            (Change::Number(new), [parent @ .., Step::Element(_)]) => {
                number = [new.clone().into()];
                (parent, &number[..])
            }
            (Change::Splice(_, new), _) => (location, *new),
            _ => return Ok(()),
        };
        let Some(array) = root.view().at(location).filter(|it| it.widens_for(new)) else {
            return Ok(());
        };
        // An `F64` array is rebuilt at most once, and the steps charged for creating it already cover that.
        if array.precision() != Precision::F64 {
            allowance.spend(4 * Work::VISIT * array.len())?;
        }
        allowance.take(UNPACKED_BYTES * array.len())
    }

    /// Returns an upper bound on the bytes of JSON text that the change adds, and the steps of making the change.
    fn size(&self) -> (usize, usize) {
        const STEPS: usize = 8 * Work::VISIT;
        let text = |node: &Node| node.size().text_bytes + 1;
        match self {
            Change::Keep | Change::Remove(_) => (0, STEPS),
            Change::Replace(new) => (text(new), STEPS),
            Change::Number(new) => (new.as_str().len() + 1, STEPS),
            Change::Append(old_bytes, suffix) => (old_bytes + suffix.size().text_bytes - 1, STEPS),
            Change::Many(all) => (all.text_bytes() + 1, STEPS),
            Change::Add(name, new) => (name.text_bytes() + text(new), STEPS),
            Change::Splice(_, new) => (
                new.iter().map(text).sum(),
                STEPS + 4 * Work::VISIT * new.len(),
            ),
        }
    }
}

/// The approximate bytes that a draft copies to change one value. A document is a tree whose small subtrees are stored as pieces of JSON
/// text, and a draft shares each piece with the original until it changes that piece.
const PIECE_BYTES: usize = 2 << 10;

/// The changes to several values so far.
struct Draft<'r> {
    root: &'r Node,
    /// The changes, until one does not fit a batch.
    batch: Option<Batch<'r>>,
    /// After that, the changed document. `None` while it equals `root`.
    changed: Option<Node>,
}

impl<'r> Draft<'r> {
    /// Moves to a target, and returns its current value. Returns `None` if an earlier change has removed it.
    fn seek(&mut self, location: &'r [Step], target: View<'r>) -> Option<View<'_>> {
        if self
            .batch
            .as_mut()
            .is_some_and(|it| !it.seek(location, target))
        {
            self.end_batch();
        }
        match &self.changed {
            Some(changed) => changed.view().at(location),
            None => Some(target),
        }
    }

    fn end_batch(&mut self) {
        if let Some(all) = self.batch.take().and_then(Batch::finish) {
            all.apply(self.changed.insert(self.root.clone()));
        }
    }

    /// Changes the target of the last [`Draft::seek`].
    fn change(
        &mut self,
        (location, target): (&[Step], View<'_>),
        change: &Change<'_>,
        allowance: &mut Allowance,
    ) -> Checked<()> {
        if let Some(cost) = self.batch.as_mut().and_then(|it| change.add_to(it, target)) {
            allowance.spend(cost.steps)?;
            return allowance.take(cost.added_bytes);
        }
        self.end_batch();
        let changed = self.changed.get_or_insert_with(|| self.root.clone());
        revise(changed, location, change, allowance)
    }

    /// All changes as one of the root.
    fn finish(self) -> Change<'static> {
        let batched = self.batch.and_then(Batch::finish).map(Change::Many);
        (batched.or(self.changed.map(Change::Replace))).unwrap_or(Change::Keep)
    }
}

/// A change that is ready to be made.
pub(super) struct Plan<'v> {
    /// The location of the value that it applies to.
    location: Location,
    change: Change<'v>,
    /// The parts of the document that change, if they are less than that value.
    pub(super) touched: Option<Touched>,
}

impl<'v> Plan<'v> {
    /// Plans to replace or create a document.
    pub(super) fn of_root(root: Node, touched: Option<Touched>) -> Plan<'v> {
        Plan {
            location: Vec::new(),
            change: Change::Replace(root),
            touched,
        }
    }

    /// Plans a write to `targets`, the values that a path has matched. Calls `decide` for each target in turn, with the target's index, to
    /// get its change. A change must not shift the location of a later target. Targets that an earlier change has removed are skipped.
    /// Returns `None` if `targets` is empty.
    pub(super) fn new(
        root: &Node,
        mut targets: Vec<(Location, View<'_>)>,
        allowance: &mut Allowance,
        mut decide: impl FnMut(usize, View<'_>, &mut Allowance) -> Checked<Change<'v>>,
    ) -> Checked<Option<Plan<'v>>> {
        // Only a path that matches the same values repeatedly can exceed this limit. The memory that a transaction reserves for the write
        // assumes that the limit holds.
        let size = root.size();
        if targets.len() > REPEATS + size.text_bytes.min(size.data_bytes) {
            return Err(refusal(Error::TooComplex("matches")));
        }
        let (is_single, mut copied_bytes) = (targets.len() == 1, 0);
        let mut draft = Draft {
            root,
            batch: (targets.len() > 1).then(|| Batch::new(root)),
            changed: None,
        };
        for (number, (location, view)) in targets.iter().enumerate() {
            let Some(current) = draft.seek(location, *view) else {
                continue;
            };
            let change = decide(number, current, allowance)?;
            let (added_bytes, steps) = change.size();
            allowance.spend(steps + current.scan_steps())?;
            if is_single && size.text_bytes + added_bytes <= TEXT_BYTES_MAX {
                change.check_unpacking(root, location, allowance)?;
                return Ok(Some(Plan {
                    location: targets.swap_remove(0).0,
                    change,
                    touched: None,
                }));
            }
            if !matches!(change, Change::Keep) {
                // The draft copies each piece of text that it changes, and shares the rest.
                copied_bytes += PIECE_BYTES;
                if current.kind() == Kind::String && !matches!(change, Change::Remove(_)) {
                    copied_bytes += current.size().data_bytes;
                }
                allowance.hold(copied_bytes.min(size.data_bytes))?;
                draft.change((location, *view), &change, allowance)?;
            }
        }
        let locations = targets.iter().map(|(location, _)| &location[..]);
        let common = locations.reduce(|common, location| {
            let shared = common.iter().zip(location).take_while(|(a, b)| a == b);
            &common[..shared.count()]
        });
        let change = draft.finish();
        Ok(common.map(|common| {
            let mut touched = Touched::default();
            touched.add_value(common, None);
            Plan {
                location: Vec::new(),
                change,
                touched: Some(touched),
            }
        }))
    }

    fn touched(&self) -> Touched {
        self.touched.clone().unwrap_or_else(|| {
            let mut touched = Touched::default();
            self.change.touch(&self.location, &mut touched);
            touched
        })
    }

    /// Makes the change, or creates the document.
    pub(super) fn store(self, keyspace: &mut Keyspace, key: &[u8], context: WriteContext) {
        let (is_indexed, elements) = (
            admission::is_covered(keyspace, context.db, key),
            Cell::new(None),
        );
        let apply = |document: &mut Document| {
            if is_indexed {
                elements.set(self.change.touched_elements(&document.root, &self.location));
            }
            self.change.apply(&mut document.root, &self.location);
        };
        let touched = || elements.take().unwrap_or_else(|| self.touched());
        if !matches!(self.change, Change::Keep)
            && let Ok(None) = keyspace.change_parts(context.db, key, touched, apply)
            && let Change::Replace(root) = self.change
        {
            keyspace.put_value(context.db, key, None, Document::boxed(root));
        }
    }

    /// Refuses the change if the resulting document would exceed the limit of a search index.
    pub(super) fn admit(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        context: WriteContext,
    ) -> Checked<()> {
        if !admission::needs_check(keyspace, context.db, key, || self.change.size().0) {
            return Ok(());
        }
        let old = document(keyspace, context.db, key, context.stamp)?;
        // Without a document, the change replaces the root.
        let new = LazyCell::new(|| {
            let mut draft = old.cloned().unwrap_or(Node::NULL);
            self.change.apply(&mut draft, &self.location);
            draft
        });
        check_document(
            keyspace,
            key,
            &self.touched(),
            (old, || &*new),
            context.meter,
        )
    }

    /// Calls [`Plan::store`], and emits the keyspace event `event`.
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

/// Makes a change in a draft. Fails if the draft's text grows beyond `TEXT_BYTES_MAX`, or if `allowance` runs out of steps or memory.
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

/// Orders object members by name, and array elements from the last to the first, which is the order in which Redis changes them. A location
/// compares equal to the locations nested in it.
pub(super) fn by_location(one: &[Step], other: &[Step]) -> Ordering {
    let mut orders = one.iter().zip(other).map(|steps| match steps {
        (Step::Element(one), Step::Element(other)) => other.cmp(one),
        (one, other) => one.cmp(other),
    });
    orders.find(|it| it.is_ne()).unwrap_or(Ordering::Equal)
}

/// Checks that a value of `depth` levels at `location` stays within the nesting limit.
pub(super) fn check_depth(location: &[Step], depth: usize) -> Checked<()> {
    match location.len() + depth <= DEPTH_MAX {
        true => Ok(()),
        false => Err(refusal(Error::TooDeep)),
    }
}

/// A command that changes every value of the type `kind` that its path matches.
pub(super) struct Update<'a> {
    key: &'a [u8],
    path: &'a [u8],
    kind: Kind,
    /// The levels of nesting that the command adds below each changed value, for checking the depth limit.
    pub(super) depth: usize,
    event: &'static str,
}

/// The results of an [`Update`].
pub(super) struct Results<T> {
    /// The result for each match; `None` if the matched value has another type.
    pub(super) all: Vec<Option<T>>,
    /// The index in `all` of the match that was changed last.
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

    /// Applies the update. Inner arrays are changed before the arrays that contain them.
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
            plan.admit(keyspace, self.key, context)?;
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
