//! A resumable walk over the allocations of a data structure, which moves those that its caller picks.
//!
//! A move keeps contents and capacities. Allocations with several owners are skipped, since a copy would free nothing. If the
//! structure changes between two steps, the walk may miss or repeat some allocations.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;

/// Larger allocations have pages of their own, and are never offered.
pub const BLOCK_BYTES_MAX: usize = 64 << 10;
/// The reference counts of an [`Arc`].
const ARC_BYTES: usize = 2 * size_of::<usize>();
/// A move counts as this many visits, and one more for each [`BYTES_PER_VISIT`].
const VISITS_PER_MOVE: usize = 8;
const BYTES_PER_VISIT: usize = 64;

/// A type whose allocations can move.
pub trait Defrag {
    /// Whether it has none, so that a slice of it needs no walk.
    const IS_PLAIN: bool = false;

    /// Offers its own allocations to [`Walk::picks`], and then descends at most once: into one child, or by one [`Walk::each`].
    fn defrag(&mut self, walk: &mut Walk<'_>);
}

/// Where a walk continues: the position at each level, innermost first. The default is the start.
#[derive(Default)]
pub struct Cursor(Vec<usize>);

/// Decides by its address and size whether an allocation moves.
pub type Pick<'p> = &'p mut dyn FnMut(usize, usize) -> bool;

impl Cursor {
    /// Continues for about that many visits. Returns true at the end, and is at the start again then.
    pub fn step(
        &mut self,
        visits: usize,
        pick: Pick<'_>,
        root: impl FnOnce(&mut Walk<'_>),
    ) -> bool {
        let mut walk = Walk {
            pick,
            visits_left: visits.max(1),
            resume: take(&mut self.0),
            stop: Vec::new(),
        };
        root(&mut walk);
        self.0 = walk.stop;
        self.0.is_empty()
    }
}

/// One step.
pub struct Walk<'p> {
    pick: Pick<'p>,
    visits_left: usize,
    /// The levels of the cursor that it has yet to descend. The last step has offered the allocations above them.
    resume: Vec<usize>,
    stop: Vec<usize>,
}

impl Walk<'_> {
    /// Whether to move the allocation at that address.
    pub fn picks<T: ?Sized>(&mut self, at: *const T, bytes: usize) -> bool {
        if !self.resume.is_empty() || !(1..=BLOCK_BYTES_MAX).contains(&bytes) {
            return false;
        }
        let moves = (self.pick)(at.addr(), bytes);
        let visits = 1 + usize::from(moves) * (VISITS_PER_MOVE + bytes / BYTES_PER_VISIT);
        self.visits_left = self.visits_left.saturating_sub(visits);
        moves
    }

    /// Visits the children `0..len`.
    pub fn each(&mut self, len: usize, mut visit: impl FnMut(&mut Self, usize)) {
        self.chain(&mut |walk, at| {
            (at < len).then(|| visit(walk, at))?;
            (at + 1 < len).then_some(at + 1)
        });
    }

    /// Visits children from position 0 on. `visit` returns the next position.
    pub fn chain(&mut self, visit: &mut dyn FnMut(&mut Self, usize) -> Option<usize>) {
        let mut next = self.resume.pop().or(Some(0));
        while let Some(at) = next {
            if self.visits_left == 0 {
                return self.stop.push(at);
            }
            next = visit(self, at);
            self.resume.clear();
            if !self.stop.is_empty() {
                return self.stop.push(at);
            }
            self.visits_left = self.visits_left.saturating_sub(1);
        }
    }

    /// Offers the buffer of a vector, but not its elements.
    pub fn buffer<T>(&mut self, items: &mut Vec<T>) {
        if self.picks(items.as_ptr(), items.capacity() * size_of::<T>()) {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    /// Offers a box, but not its content.
    pub fn boxed<T: Default>(&mut self, boxed: &mut Box<T>) {
        if self.picks(&raw const **boxed, size_of::<T>()) {
            let moved = Box::new(take(&mut **boxed));
            *boxed = moved;
        }
    }

    /// Offers an `Arc` and returns its content, unless it is shared. `rebuild` takes or copies the content.
    pub fn unique<'a, T: ?Sized>(
        &mut self,
        arc: &'a mut Arc<T>,
        rebuild: impl FnOnce(&mut T) -> Arc<T>,
    ) -> Option<&'a mut T> {
        let content = Arc::get_mut(arc)?;
        if self.picks(&raw const *content, ARC_BYTES + size_of_val(content)) {
            *arc = rebuild(content);
        }
        Arc::get_mut(arc)
    }

    /// Walks an `Arc` whose content is cheap to clone.
    pub fn shallow<T: Clone + Defrag>(&mut self, arc: &mut Arc<T>) {
        if let Some(content) = self.unique(arc, |it| Arc::new(it.clone())) {
            content.defrag(self);
        }
    }
}

/// Implements [`Defrag`] for a struct by the fields that own allocations, if any.
#[macro_export]
macro_rules! defrag_fields {
    ($type:ty) => {
        impl $crate::defrag::Defrag for $type {
            const IS_PLAIN: bool = true;

            fn defrag(&mut self, _: &mut $crate::defrag::Walk<'_>) {}
        }
    };
    ($type:ty: $($field:tt),+) => {
        impl $crate::defrag::Defrag for $type {
            fn defrag(&mut self, walk: &mut $crate::defrag::Walk<'_>) {
                let fields: &[fn(&mut Self, &mut $crate::defrag::Walk<'_>)] =
                    &[$(|it, walk| $crate::defrag::Defrag::defrag(&mut it.$field, walk)),+];
                walk.each(fields.len(), |walk, at| fields[at](self, walk));
            }
        }
    };
}

defrag_fields!(());
defrag_fields!(u8);
defrag_fields!(u16);
defrag_fields!(u32);
defrag_fields!(f32);

impl<T: Defrag> Defrag for Option<T> {
    const IS_PLAIN: bool = T::IS_PLAIN;

    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if let Some(content) = self {
            content.defrag(walk);
        }
    }
}

impl<T: Defrag> Defrag for [T] {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if !T::IS_PLAIN {
            walk.each(self.len(), |walk, at| self[at].defrag(walk));
        }
    }
}

impl<T: Defrag, const N: usize> Defrag for [T; N] {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        self[..].defrag(walk);
    }
}

impl<T: Defrag> Defrag for Vec<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        walk.buffer(self);
        self[..].defrag(walk);
    }
}

impl<T: Defrag> Defrag for VecDeque<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if walk.picks(self.as_slices().0, self.capacity() * size_of::<T>()) {
            let mut moved = VecDeque::with_capacity(self.capacity());
            moved.append(self);
            *self = moved;
        }
        walk.each(self.len(), |walk, at| self[at].defrag(walk));
    }
}

impl<T: Default + Defrag> Defrag for Box<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        walk.boxed(self);
        (**self).defrag(walk);
    }
}

impl Defrag for Box<[u8]> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if walk.picks(self.as_ptr(), self.len()) {
            *self = Box::from(&**self);
        }
    }
}

impl<T: Default + Defrag> Defrag for Arc<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if let Some(content) = walk.unique(self, |it| Arc::new(take(it))) {
            content.defrag(walk);
        }
    }
}

/// The elements must be cheap to clone.
impl<T: Clone + Defrag> Defrag for Arc<[T]> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if let Some(items) = walk.unique(self, |it| Arc::from(&*it)) {
            items.defrag(walk);
        }
    }
}
