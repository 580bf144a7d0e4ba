//! Changes a value in place. No change fails, so callers check locations and limits first, or change a clone.

use std::ops::Range;
use std::sync::Arc;

use super::{Array, FLAT_BYTES, Form, Kind, LongString, Name, Node, Object, View};
use crate::limits::{Error, Work};
use crate::text::Spans;

/// The way from a value to one of its children.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// To a member of an object.
    Member(Name),
    /// To an element of an array.
    Element(usize),
}

impl Node {
    /// Changes the descendant at a location.
    ///
    /// # Panics
    /// If there is none.
    pub fn edit(&mut self, location: &[Step], change: &mut dyn FnMut(&mut Node)) {
        let Some((step, rest)) = location.split_first() else {
            return change(self);
        };
        let Form::Text(text) = &self.0 else {
            return self.edit_child(step, &mut |child| child.edit(rest, change));
        };
        let span = location.iter().fold(0..text.len(), |outer, step| {
            let parent = &text[outer.clone()];
            let found = match step {
                Step::Member(name) => Spans::member(parent, &name.0),
                Step::Element(at) => Spans::new(parent).pass(*at).0.next().map(|it| it.1),
            };
            let inner = found.expect("the location exists");
            outer.start + inner.start..outer.start + inner.end
        });
        let mut new = Node::from_text(&text[span.clone()]);
        change(&mut new);
        if !(new.size().is_flat() && self.replace_text(span, &new.view().to_text())) {
            self.edit_child(step, &mut |child| {
                child.edit(rest, &mut |it| *it = new.clone());
            });
        }
    }

    fn edit_child(&mut self, step: &Step, change: &mut dyn FnMut(&mut Node)) {
        match step {
            Step::Member(name) => self.object_mut().update(name, change),
            Step::Element(at) => self.array_mut().update(*at, change),
        }
        self.normalize();
    }

    fn array_mut(&mut self) -> &mut Array {
        self.expand();
        match &mut self.0 {
            Form::Array(array) => Arc::make_mut(array),
            _ => unreachable!("the caller has found an array"),
        }
    }

    fn object_mut(&mut self) -> &mut Object {
        self.expand();
        match &mut self.0 {
            Form::Object(object) => Arc::make_mut(object),
            _ => unreachable!("the caller has found an object"),
        }
    }

    /// Replaces a part of the text, unless the result must be a tree.
    fn replace_text(&mut self, span: Range<usize>, new: &str) -> bool {
        match &mut self.0 {
            Form::Text(text) if text.len() - span.len() + new.len() <= FLAT_BYTES => {
                *text = [&text[..span.start], new, &text[span.end..]]
                    .concat()
                    .into();
                true
            }
            _ => false,
        }
    }

    /// Adds a member to an object that lacks it.
    pub fn add_member(&mut self, name: &Name, value: &Node) {
        if let Form::Text(text) = &self.0
            && value.size().is_flat()
        {
            let (end, lead) = (text.len() - 1, if text == "{}" { "\"" } else { ",\"" });
            if self.replace_text(
                end..end,
                &[lead, &name.0, "\":", &value.view().to_text()].concat(),
            ) {
                return;
            }
        }
        self.object_mut().update(name, |it| *it = value.clone());
    }

    /// Removes a child, which must exist.
    pub fn remove(&mut self, step: &Step) {
        match step {
            Step::Element(at) => self.splice(*at..at + 1, &[]),
            Step::Member(name) => match &mut self.0 {
                Form::Text(text) => *text = without_member(text, name).into(),
                _ => {
                    self.object_mut().remove(&name.0);
                    self.normalize();
                }
            },
        }
    }

    /// Replaces a range of the elements of an array.
    pub fn splice(&mut self, range: Range<usize>, new: &[Node]) {
        if let Form::Text(text) = &self.0
            && new.iter().all(|it| it.size().is_flat())
        {
            let ((rest, _), end) = (Spans::new(text).pass(range.start), text.len() - 1);
            let before = &text[1..(rest.position() - 1).max(1)];
            let after = &text[rest.pass(range.len()).0.position().min(end)..end];
            let mut parts = vec![before.into()];
            parts.extend(
                new.iter()
                    .map(|it| it.view().to_text())
                    .chain([after.into()]),
            );
            parts.retain(|it| !it.is_empty());
            if self.replace_text(1..end, &parts.join(",")) {
                return;
            }
        }
        self.array_mut().splice(range, new);
        self.normalize();
    }

    /// Appends a string to a string. Unless a long one is shared, the amortized time is that of copying the suffix.
    pub fn append(&mut self, suffix: View<'_>) {
        let suffix = suffix.to_text();
        if let Form::Long(string) = &mut self.0 {
            return LongString::append(string, &suffix);
        }
        let text = self.view().to_text();
        *self = Node::from_text(&[&text[..text.len() - 1], &suffix[1..]].concat());
    }

    /// Applies a merge patch (RFC 7396). When the work runs out, a part of it has been applied.
    pub fn merge(&mut self, patch: View<'_>, work: &mut Work) -> Result<(), Error> {
        work.spend(patch.scan_steps())?;
        if patch.kind() != Kind::Object {
            *self = patch.to_node();
            return Ok(());
        }
        if self.view().kind() != Kind::Object {
            *self = Node::EMPTY_OBJECT;
        }
        work.spend(8 * self.view().scan_steps())?;
        let object = self.object_mut();
        let result = patch.children().try_for_each(|child| {
            work.spend(8 * Work::VISIT + child.escaped.len() / 16)?;
            let mut result = Ok(());
            match child.value.kind() {
                Kind::Null => object.remove(child.escaped),
                _ => object.update(&Name(child.escaped.into()), |it| {
                    result = it.merge(child.value, work);
                }),
            }
            result
        });
        self.normalize();
        result
    }
}

/// The text of an object without a member. As in [`Object::remove`], the last member takes its place.
fn without_member(text: &str, name: &Name) -> String {
    // These ranges have the name and the value.
    let (mut found, mut last) = (None, 0..0);
    for (escaped, value) in Spans::new(text) {
        last = last.end + 1..value.end;
        if escaped == name.0 {
            found = Some(last.clone());
        }
    }
    match found {
        None => text.to_owned(),
        Some(found) if found == last => [&text[..(last.start - 1).max(1)], "}"].concat(),
        Some(found) => {
            let between = &text[found.end..last.start - 1];
            [&text[..found.start], &text[last], between, "}"].concat()
        }
    }
}
