//! Replaces many values of a document in one pass.
//!
//! [`Node::edit`] finds each location from the root, and rewrites a piece of text for each change in it. A batch visits each tree and
//! rewrites each piece once. It takes only targets that follow each other in the document, and only changes after which no array or
//! object has another form. So the steps and the growth of each change follow from the sizes, without making it.

use std::ops::Range;
use std::sync::Arc;

use super::view::text_steps;
use super::{FLAT_BYTES, Form, Node, Seen, Size, Step, View};
use crate::limits::TEXT_BYTES_MAX;

/// Collects the replacements of values in a document, which it does not change.
pub struct Batch<'a> {
    /// The nodes from the root to the *holder*, which is the current target or the piece of text that has it.
    way: Vec<Level<'a>>,
    /// The location of the current target.
    location: Option<&'a [Step]>,
    /// Where the holder's text has the current target.
    span: Range<usize>,
    /// The new text for the first `copied_bytes` of the holder.
    text: String,
    copied_bytes: usize,
    visits: Vec<Visit>,
}

struct Level<'a> {
    view: View<'a>,
    /// Its size after the replacements so far. For a tree above the holder, only the text's length is current.
    size: Size,
    /// The position of the first child that was not passed yet.
    next: usize,
}

impl<'a> Level<'a> {
    fn of(view: View<'a>) -> Level<'a> {
        Level {
            view,
            size: view.size(),
            next: 0,
        }
    }
}

/// A node that is replaced, or that is on the way to one.
struct Visit {
    depth: u32,
    /// Its position in its parent.
    position: u32,
    new: Option<Node>,
}

/// The result of a [`Batch`].
pub struct Replacements {
    /// Parents first.
    visits: Vec<Visit>,
    text_bytes: usize,
}

/// The cost of one replacement, as if the earlier ones had been made.
#[derive(Debug, PartialEq, Eq)]
pub struct Cost {
    /// The result of [`View::steps_to`] for its location.
    pub steps: usize,
    /// The growth of the document's [`Size::data_bytes`].
    pub added_bytes: usize,
}

impl<'a> Batch<'a> {
    /// An empty batch for a document.
    pub fn new(root: &'a Node) -> Batch<'a> {
        Batch {
            way: vec![Level::of(root.view())],
            location: None,
            span: 0..0,
            text: String::new(),
            copied_bytes: 0,
            visits: vec![Visit {
                depth: 0,
                position: 0,
                new: None,
            }],
        }
    }

    /// Moves to the next target, which was found at that location of the document. If this returns true, no replacement has affected
    /// the target. Otherwise the batch can only be finished.
    pub fn seek(&mut self, location: &'a [Step], target: View<'a>) -> bool {
        if let Some(last) = self.location.replace(location) {
            let shared = last.iter().zip(location).take_while(|(a, b)| a == b);
            let shared = shared.count();
            if shared == last.len().min(location.len()) {
                return false;
            }
            if shared + 1 < self.way.len() {
                self.close_holder();
                self.way.truncate(shared + 1);
            }
        }
        while let Some(step) = location.get(self.way.len() - 1) {
            let parent = self.way.last_mut().expect("the root stays");
            let child = match (parent.view.0, step) {
                (Seen::Array(array), Step::Element(at)) => {
                    Some(*at).zip(array.iter_from(*at).next())
                }
                (Seen::Object(object), Step::Member(name)) => object.locate(&name.0),
                (Seen::Text(piece), _) => {
                    let text = target.as_text().expect("a piece has only text in it");
                    let start = text.as_ptr().addr() - piece.as_ptr().addr();
                    self.span = start..start + text.len();
                    return start >= self.copied_bytes;
                }
                _ => None,
            };
            let Some((position, view)) = child.filter(|it| it.0 >= parent.next) else {
                return false;
            };
            parent.next = position + 1;
            self.visits.push(Visit {
                depth: self.way.len() as u32,
                position: position as u32,
                new: None,
            });
            self.way.push(Level::of(view));
        }
        true
    }

    /// Replaces the current target. Returns `None` and changes nothing if an array or object would get another form, or if the
    /// document would become too large.
    pub fn replace(&mut self, new: View<'_>) -> Option<Cost> {
        let (holder, trees) = self.way.split_last()?;
        let (before, inner_steps) = (holder.size, self.location?.len() - trees.len());
        let fits = |after: Size| {
            let text_bytes =
                |it: &Level<'_>| it.size.text_bytes + after.text_bytes - before.text_bytes;
            trees.last().is_none_or(|it| text_bytes(it) > FLAT_BYTES)
                && text_bytes(&self.way[0]) <= TEXT_BYTES_MAX
        };
        let (after, steps) = if inner_steps > 0 {
            let text =
                (new.as_text().is_some() || new.number().is_some()).then(|| new.to_text())?;
            let after = Size::of_text_bytes(before.text_bytes - self.span.len() + text.len());
            (after.is_flat() && fits(after)).then_some(())?;
            let piece = holder.view.as_text()?;
            self.text.reserve(after.text_bytes - self.text.len());
            self.text
                .push_str(&piece[self.copied_bytes..self.span.start]);
            self.text.push_str(&text);
            self.copied_bytes = self.span.end;
            (after, text_steps(before.text_bytes) * inner_steps)
        } else {
            let node = new.to_node();
            let after = node.size();
            let keeps_packing = |it: &Level<'_>| match it.view.0 {
                Seen::Array(array) => {
                    after.floats == before.floats && !array.widens_for(std::slice::from_ref(&node))
                }
                _ => true,
            };
            (trees.last().is_none_or(keeps_packing) && fits(after)).then_some(())?;
            self.visits.last_mut()?.new = Some(node);
            (after, holder.view.scan_steps())
        };
        let (holder, trees) = self.way.split_last_mut()?;
        holder.size = after;
        let mut cost = Cost {
            steps,
            added_bytes: after.data_bytes.saturating_sub(before.data_bytes),
        };
        for tree in trees {
            tree.size.text_bytes = tree.size.text_bytes + after.text_bytes - before.text_bytes;
            cost.steps += tree.view.scan_steps();
        }
        Some(cost)
    }

    fn close_holder(&mut self) {
        if self.copied_bytes > 0
            && let Some(piece) = self.way.last().and_then(|it| it.view.as_text())
            && let Some(visit) = self.visits.last_mut()
        {
            self.text.push_str(&piece[self.copied_bytes..]);
            visit.new = Some(Node(Form::Text(self.text.as_str().into())));
            self.text.clear();
            self.copied_bytes = 0;
        }
    }

    /// Returns the replacements, if there are any.
    pub fn finish(mut self) -> Option<Replacements> {
        self.close_holder();
        let has_any = self.visits.iter().any(|it| it.new.is_some());
        has_any.then(|| Replacements {
            visits: self.visits,
            text_bytes: self.way[0].size.text_bytes,
        })
    }
}

impl Replacements {
    /// The length of the document's text after them.
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// Makes them in the document of their batch, or in a clone of it.
    pub fn apply(&self, root: &mut Node) {
        visit(root, &mut &self.visits[..]);
    }
}

/// Consumes the visits of a node and its descendants.
fn visit(node: &mut Node, rest: &mut &[Visit]) {
    let own = rest.split_off_first().expect("the node has a visit");
    let next = |rest: &[Visit]| {
        let child = rest.first().filter(|it| it.depth > own.depth);
        child.map(|it| it.position as usize)
    };
    match (&own.new, &mut node.0) {
        (Some(new), _) => *node = new.clone(),
        (None, Form::Array(array)) => {
            let array = Arc::make_mut(array);
            while let Some(position) = next(rest) {
                array.update(position, |it| visit(it, rest));
            }
        }
        (None, Form::Object(object)) => {
            let object = Arc::make_mut(object);
            while let Some(position) = next(rest) {
                object.update_at(position, |it| visit(it, rest));
            }
        }
        (None, _) => {}
    }
}
