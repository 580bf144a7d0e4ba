//! Objects that are too large for text: the members in their order, and an index of their names.
//!
//! A new member goes to the end, and the last takes the place of a removed one, as in Redis. So a removal changes one other position.

use std::cmp::Ordering;

use base::defrag::{Defrag, Walk};
use smol_str::SmolStr;

use super::{Child, Node, Size, View};
use crate::text;
use crate::vector::{Item, Iter, Vector};

/// The name of a member, in its escaped form.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(pub(crate) SmolStr);

impl Name {
    /// The length of its text, with the quotes and the colon.
    pub fn text_bytes(&self) -> usize {
        self.0.len() + "\"\":".len()
    }
}

impl From<&str> for Name {
    fn from(name: &str) -> Name {
        Name(text::escape(name).into())
    }
}

#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) name: Name,
    pub(crate) value: Node,
}

impl Member {
    pub(crate) fn size(&self) -> Size {
        let name = Size::of_text(&self.name.0);
        self.value.size().plus(Size {
            text_bytes: self.name.text_bytes(),
            data_bytes: name.data_bytes + size_of::<Entry>(),
            memory_bytes: name.memory_bytes + 2 * size_of::<Entry>(),
            ..Size::default()
        })
    }
}

impl From<Child<'_>> for Member {
    fn from(child: Child<'_>) -> Member {
        Member {
            name: Name(child.escaped.into()),
            value: child.value.to_node(),
        }
    }
}

impl Item for Member {
    fn summary(&self) -> u32 {
        self.value.summary()
    }
}

#[derive(Clone, Copy)]
struct Entry {
    hash: u32,
    position: u32,
}

impl Item for Entry {
    fn summary(&self) -> u32 {
        self.hash
    }

    fn combine(_: u32, right: u32) -> u32 {
        right
    }
}

#[derive(Clone)]
pub(crate) struct Object {
    members: Vector<Member>,
    /// Sorted by hash and then by name, so that colliding names cost only a binary search.
    index: Vector<Entry>,
    sum: Size,
}

impl Object {
    #[inline]
    pub(crate) fn hash(escaped: &str) -> u32 {
        (xxhash_rust::xxh3::xxh3_64(escaped.as_bytes()) >> 33) as u32
    }

    /// A repeated name keeps its first position and its last value.
    pub(super) fn new(members: Vec<Member>) -> Object {
        let entry = |(member, position): (&Member, u32)| Entry {
            hash: Object::hash(&member.name.0),
            position,
        };
        let mut index: Vec<Entry> = members.iter().zip(0..).map(entry).collect();
        let key = |entry: &Entry| (entry.hash, &members[entry.position as usize].name);
        index.sort_unstable_by_key(key);
        if index.windows(2).any(|pair| key(&pair[0]) == key(&pair[1])) {
            let mut object = Object::new(Vec::new());
            for Member { name, value } in members {
                object.update(&name, |it| *it = value);
            }
            return object;
        }
        Object {
            sum: members
                .iter()
                .map(Member::size)
                .fold(Size::default(), Size::plus),
            members: Vector::new(members),
            index: Vector::new(index),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn size(&self) -> Size {
        self.sum.enclosed(self.len())
    }

    pub(super) fn iter_from(&self, at: usize) -> Iter<'_, Member> {
        self.members.iter_from(at)
    }

    /// The member that has the node of that number, and how many nodes precede it.
    pub(crate) fn seek(&self, node: u32) -> (usize, u32) {
        self.members.seek(node + 1)
    }

    /// Where a name is or belongs in the index, and its member with its position.
    fn find(&self, escaped: &str) -> (usize, Option<(usize, &Member)>) {
        let hash = Object::hash(escaped);
        let (mut low, mut high) = (self.index.seek(hash).0, None);
        let mut slot = low;
        while high != Some(low)
            && let Some(entry) = self.index.get(slot).filter(|it| it.hash == hash)
        {
            let position = entry.position as usize;
            let member = self.members.get(position).expect("the index is current");
            match member.name.0.as_str().cmp(escaped) {
                Ordering::Equal => return (slot, Some((position, member))),
                Ordering::Less => low = slot + 1,
                Ordering::Greater => high = Some(slot),
            }
            slot = low.midpoint(*high.get_or_insert_with(|| self.index.seek(hash + 1).0));
        }
        (low, None)
    }

    pub(super) fn get(&self, escaped: &str) -> Option<&Node> {
        self.find(escaped).1.map(|(_, member)| &member.value)
    }

    /// The position and the value of a member.
    pub(super) fn locate(&self, escaped: &str) -> Option<(usize, View<'_>)> {
        let (position, member) = self.find(escaped).1?;
        Some((position, member.value.view()))
    }

    /// Changes the member at a position, which must exist.
    pub(super) fn update_at(&mut self, position: usize, change: impl FnOnce(&mut Node)) {
        self.members.update(position, |member| {
            let others = self.sum.minus(member.value.size());
            change(&mut member.value);
            self.sum = others.plus(member.value.size());
        });
    }

    /// Changes a member. A missing one starts as `null`.
    pub(super) fn update(&mut self, name: &Name, change: impl FnOnce(&mut Node)) {
        match self.find(&name.0) {
            (_, Some((position, _))) => self.update_at(position, change),
            (slot, None) => {
                let mut member = Member {
                    name: name.clone(),
                    value: Node::NULL,
                };
                change(&mut member.value);
                let (hash, position) = (Object::hash(&name.0), self.len() as u32);
                self.sum = self.sum.plus(member.size());
                self.index.insert(slot, Entry { hash, position });
                self.members.insert(self.len(), member);
            }
        }
    }

    pub(super) fn remove(&mut self, escaped: &str) {
        let (slot, Some((position, member))) = self.find(escaped) else {
            return;
        };
        self.sum = self.sum.minus(member.size());
        self.index.remove(slot);
        let last = self.len() - 1;
        if position < last {
            let moved = self.members.get(last).expect("it is not empty").clone();
            let (slot, _) = self.find(&moved.name.0);
            self.index.update(slot, |it| it.position = position as u32);
            self.members.update(position, |it| *it = moved);
        }
        self.members.remove(last);
    }
}

impl Defrag for Member {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        super::defrag_text(&mut self.name.0, walk);
        self.value.defrag(walk);
    }
}

base::defrag_fields!(Entry);
base::defrag_fields!(Object: members, index);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_the_same_hash_stay_apart() {
        let mut seen = std::collections::BTreeMap::new();
        let mut names = (0..).map(|it: u32| Name::from(&*it.to_string()));
        let collision =
            names.find_map(|it| Some((seen.insert(Object::hash(&it.0), it.clone())?, it)));
        let (one, other) = collision.unwrap();
        for names in [[&one, &other], [&other, &one]] {
            let read = |object: &Object| names.map(|it| object.get(&it.0)?.view().boolean());
            let mut object = Object::new(Vec::new());
            object.update(names[0], |it| *it = true.into());
            object.update(names[1], |it| *it = false.into());
            assert_eq!(read(&object), [Some(true), Some(false)]);
            object.remove(&names[0].0);
            assert_eq!(read(&object), [None, Some(false)]);
        }
    }
}
