//! Tables: an array for the keys from 1 on, and a hash table for all others.
//!
//! Keys are laid out as in Lua 5.1, so that `pairs` walks them in the order that scripts have always seen: a
//! key stands at its main position, or is chained from there at a free place, of which the last is taken first;
//! when none is free, both parts get the size that fits what they hold. What is hashed by address there is hashed by
//! number here, which is the same on every replica.

use crate::number::TWO_POW_52;
use crate::strings::{Strings, hash};
use crate::value::{StringRef, TableRef, Value};

const NONE: u32 = u32::MAX;
/// No part has more than two to the power of this.
const MAX_BITS: usize = 26;

#[derive(Debug, Default)]
pub(crate) struct Table {
    array: Vec<Value>,
    nodes: Vec<Node>,
    /// From here on no place is free.
    free: usize,
    pub(crate) metatable: Option<TableRef>,
    /// Nothing may be changed but by the interpreter itself.
    pub(crate) is_protected: bool,
    /// The memory that the heap has accounted for it.
    pub(crate) accounted: usize,
}

#[derive(Clone, Copy, Debug)]
struct Node {
    key: Value,
    value: Value,
    next: u32,
    /// The hash of the key, if that is a string.
    hash: u32,
}

const _: () = assert!(size_of::<Node>() == 40, "logged scripts are charged it");

const EMPTY: Node = Node {
    key: Value::Nil,
    value: Value::Nil,
    next: NONE,
    hash: 0,
};

/// What a change of a table came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// It stands in its place.
    Done,
    /// The parts were made anew, which took as many steps.
    Resized(usize),
    /// A table cannot have so much.
    TooLarge,
}

/// The key that comes after another one.
pub(crate) enum Next {
    Pair(Value, Value),
    End,
    /// There is no such key to go on from.
    Unknown,
}

/// The place of a key in the array, counted from 0. A key that cannot be there gets a place beyond any array.
#[inline(always)]
fn array_place(key: &Value) -> usize {
    let Value::Number(number) = *key else {
        return usize::MAX;
    };
    // This puts a positive integer into the low bits, and is faster than a saturating cast.
    let shifted = number + TWO_POW_52;
    if shifted - TWO_POW_52 != number {
        return usize::MAX;
    }
    let place = shifted.to_bits().wrapping_sub(TWO_POW_52.to_bits() + 1);
    usize::try_from(place).unwrap_or(usize::MAX)
}

impl Table {
    /// An empty one with room for so many.
    pub(crate) fn with_room(array: usize, hash: usize) -> Table {
        Table {
            array: vec![Value::Nil; array],
            nodes: nodes_for(hash),
            free: if hash == 0 {
                0
            } else {
                hash.next_power_of_two()
            },
            ..Table::default()
        }
    }

    pub(crate) fn of_array(array: Vec<Value>) -> Table {
        Table {
            array,
            ..Table::default()
        }
    }

    /// The memory of its parts.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Table>()
            + self.array.len() * size_of::<Value>()
            + self.nodes.len() * size_of::<Node>()
    }

    /// Where the chain of a key begins; there are nodes.
    #[inline]
    fn main_place(&self, strings: &Strings, key: Value) -> usize {
        let size = self.nodes.len();
        let odd = |hash: u32| (hash % ((size as u32 - 1) | 1)) as usize;
        match key {
            Value::String(string) => strings.hash(string) as usize & (size - 1),
            Value::Number(0.0) => 0,
            Value::Number(number) => {
                let bits = number.to_bits();
                odd((bits as u32).wrapping_add((bits >> 32) as u32))
            }
            Value::Boolean(truth) => usize::from(truth) & (size - 1),
            Value::Nil | Value::Null => 0,
            Value::Table(TableRef(number)) => odd(number.wrapping_mul(4)),
            Value::Closure(closure) => odd(closure.0.wrapping_mul(4).wrapping_add(1)),
            Value::Native(number) => odd(u32::from(number).wrapping_mul(4).wrapping_add(2)),
            Value::Thread(thread) => odd(thread.0.wrapping_mul(4).wrapping_add(3)),
            Value::Cell(cell) => odd(cell.0),
        }
    }

    /// The node of a key. Each other node on the way costs a step.
    #[inline(always)]
    fn find(&self, strings: &Strings, key: &Value) -> Option<usize> {
        match *key {
            _ if self.nodes.is_empty() => None,
            Value::String(string) => self.find_string(strings, string),
            _ => self.find_other(strings, key),
        }
    }

    #[inline(always)]
    fn find_string(&self, strings: &Strings, key: StringRef) -> Option<usize> {
        let hash = strings.hash(key);
        let mut place = hash as usize & (self.nodes.len() - 1);
        loop {
            let node = self.nodes.get(place)?;
            if node.hash == hash
                && let Value::String(other) = node.key
                && strings.equal(other, key)
            {
                return Some(place);
            }
            strings.owe(1);
            place = node.next as usize;
        }
    }

    #[inline(never)]
    fn find_other(&self, strings: &Strings, key: &Value) -> Option<usize> {
        let mut place = self.main_place(strings, *key) as u32;
        while place != NONE {
            let node = &self.nodes[place as usize];
            let same = match (&node.key, key) {
                (Value::Number(one), Value::Number(other)) => one == other,
                (Value::Boolean(one), Value::Boolean(other)) => one == other,
                (Value::Null, Value::Null) => true,
                (Value::Table(one), Value::Table(other)) => one == other,
                (Value::Closure(one), Value::Closure(other)) => one == other,
                (Value::Native(one), Value::Native(other)) => one == other,
                (Value::Thread(one), Value::Thread(other)) => one == other,
                _ => false,
            };
            if same {
                return Some(place as usize);
            }
            strings.owe(1);
            place = node.next;
        }
        None
    }

    #[inline]
    pub(crate) fn get(&self, strings: &Strings, key: Value) -> Value {
        *self.lookup(strings, &key)
    }

    /// [`Table::get`] without copies.
    #[inline(always)]
    pub(crate) fn lookup(&self, strings: &Strings, key: &Value) -> &Value {
        if let Some(value) = self.array.get(array_place(key)) {
            return value;
        }
        match self.find(strings, key) {
            Some(place) => &self.nodes[place].value,
            None => &Value::Nil,
        }
    }

    /// The storage for the value of a key. Without one, the key needs [`Table::insert`].
    #[inline(always)]
    pub(crate) fn slot(&mut self, strings: &Strings, key: &Value) -> Option<&mut Value> {
        let place = array_place(key);
        if place < self.array.len() {
            return Some(&mut self.array[place]);
        }
        let place = self.find(strings, key)?;
        Some(&mut self.nodes[place].value)
    }

    /// The place of a name.
    #[inline(always)]
    fn find_text(&self, strings: &Strings, name: &[u8]) -> Option<usize> {
        let hash = hash(name);
        let mut place = hash as usize & self.nodes.len().checked_sub(1)?;
        loop {
            let node = self.nodes.get(place)?;
            if node.hash == hash
                && let Value::String(key) = node.key
                && strings.bytes(key) == name
            {
                return Some(place);
            }
            place = node.next as usize;
        }
    }

    /// The value of a name.
    #[inline(always)]
    pub(crate) fn get_text(&self, strings: &Strings, name: &[u8]) -> Value {
        let place = self.find_text(strings, name);
        place.map_or(Value::Nil, |place| self.nodes[place].value)
    }

    /// Sets the value of a name that is there.
    #[inline]
    pub(crate) fn replace_text(&mut self, strings: &Strings, name: &[u8], value: Value) {
        if let Some(place) = self.find_text(strings, name) {
            self.nodes[place].value = value;
        }
    }

    /// The value of a key from 1 on.
    #[inline]
    pub(crate) fn at(&self, strings: &Strings, index: usize) -> Value {
        match self.array.get(index.wrapping_sub(1)) {
            Some(value) => *value,
            None => self.get(strings, Value::Number(index as f64)),
        }
    }

    /// Sets a key that is neither nil nor NaN.
    #[inline]
    pub(crate) fn set(&mut self, strings: &Strings, key: Value, value: Value) -> Change {
        match self.slot(strings, &key) {
            Some(slot) => {
                *slot = value;
                Change::Done
            }
            None => self.insert(strings, key, value),
        }
    }

    /// Adds a key that has no [`Table::slot`].
    pub(crate) fn insert(&mut self, strings: &Strings, key: Value, value: Value) -> Change {
        if self.place(strings, key, value) {
            return Change::Done;
        }
        let Some((array, hash)) = self.fitting_sizes(key) else {
            return Change::TooLarge;
        };
        let work = self.resize(strings, array, hash);
        // There is room now, in one part or the other.
        self.set(strings, key, value);
        Change::Resized(work)
    }

    /// Puts a new key among the nodes, if one is free.
    fn place(&mut self, strings: &Strings, key: Value, value: Value) -> bool {
        if self.nodes.is_empty() {
            return false;
        }
        let mut main = self.main_place(strings, key);
        if !self.nodes[main].value.is_nil() {
            let Some(free) = self.take_free() else {
                return false;
            };
            let others_main = self.main_place(strings, self.nodes[main].key);
            if others_main == main {
                self.nodes[free].next = self.nodes[main].next;
                self.nodes[main].next = free as u32;
                main = free;
            } else {
                // What stands there is away from its own place: it moves on.
                let mut before = others_main;
                while self.nodes[before].next as usize != main {
                    before = self.nodes[before].next as usize;
                }
                self.nodes[before].next = free as u32;
                self.nodes[free] = self.nodes[main];
                self.nodes[main].next = NONE;
            }
        }
        let node = &mut self.nodes[main];
        (node.key, node.value) = (key, value);
        if let Value::String(string) = key {
            node.hash = strings.hash(string);
        }
        true
    }

    fn take_free(&mut self) -> Option<usize> {
        while self.free > 0 {
            self.free -= 1;
            if self.nodes[self.free].key.is_nil() {
                return Some(self.free);
            }
        }
        None
    }

    /// The sizes of both parts for what is there and one more key: more than half of the array is in use.
    fn fitting_sizes(&self, key: Value) -> Option<(usize, usize)> {
        // How many keys lie between two powers of two.
        let mut counts = [0_usize; MAX_BITS + 1];
        let mut numbers = 0;
        let mut start = 0;
        for (bits, count) in counts.iter_mut().enumerate() {
            if start == self.array.len() {
                break;
            }
            let end = self.array.len().min(1 << bits);
            *count = count_present(&self.array[start..end]);
            numbers += *count;
            start = end;
        }
        let mut total = 1 + numbers + count_present(&self.array[start..]);
        let mut count = |key: Value| match array_place(&key) {
            place if place < 1 << MAX_BITS => {
                counts[place.checked_ilog2().map_or(0, |bits| bits as usize + 1)] += 1;
                1
            }
            _ => 0,
        };
        numbers += count(key);
        for node in &self.nodes {
            if !node.value.is_nil() {
                numbers += count(node.key);
                total += 1;
            }
        }
        let (mut size, mut in_array, mut sum) = (0, 0, 0);
        for (bits, count) in counts.iter().enumerate() {
            if (1 << bits) / 2 >= numbers {
                break;
            }
            sum += count;
            if *count > 0 && sum > (1 << bits) / 2 {
                (size, in_array) = (1 << bits, sum);
            }
        }
        let hash = total - in_array;
        (hash <= 1 << MAX_BITS).then_some((size, hash))
    }

    /// Makes both parts anew; gives the number of steps that it took.
    pub(crate) fn resize(&mut self, strings: &Strings, array: usize, hash: usize) -> usize {
        let steps = self.array.len() + self.nodes.len() + array + hash;
        let nodes = std::mem::replace(&mut self.nodes, nodes_for(hash));
        self.free = self.nodes.len();
        let vanishing = match array < self.array.len() {
            true => self.array.split_off(array),
            false => Vec::new(),
        };
        // By doubling it would take more than is accounted for.
        self.array.reserve_exact(array - self.array.len());
        self.array.resize(array, Value::Nil);
        for (place, value) in vanishing.into_iter().enumerate() {
            if !value.is_nil() {
                self.set(strings, Value::Number((array + place + 1) as f64), value);
            }
        }
        for node in nodes.iter().rev() {
            if !node.value.is_nil() {
                self.set(strings, node.key, node.value);
            }
        }
        steps
    }

    /// How large the array and the hash part are.
    pub(crate) fn sizes(&self) -> (usize, usize) {
        (self.array.len(), self.nodes.len())
    }

    /// The pair after that of a key; nil begins. `steps` grows by what was passed over.
    pub(crate) fn next(&self, strings: &Strings, key: Value, steps: &mut usize) -> Next {
        let start = match array_place(&key) {
            _ if key.is_nil() => 0,
            place if place < self.array.len() => place + 1,
            _ => match self.find(strings, &key) {
                Some(place) => self.array.len() + place + 1,
                None => return Next::Unknown,
            },
        };
        for place in start..self.array.len() + self.nodes.len() {
            *steps += 1;
            if let Some(value) = self.array.get(place) {
                if !value.is_nil() {
                    return Next::Pair(Value::Number((place + 1) as f64), *value);
                }
            } else {
                let node = &self.nodes[place - self.array.len()];
                if !node.value.is_nil() {
                    return Next::Pair(node.key, node.value);
                }
            }
        }
        Next::End
    }

    /// A number n such that n is a key and n + 1 is none; 0 if 1 is none.
    pub(crate) fn length(&self, strings: &Strings) -> usize {
        let is_there = |index: usize| !self.at(strings, index).is_nil();
        let (mut there, mut missing) = match self.array.last() {
            Some(last) if last.is_nil() => return self.length_in_array(),
            _ if self.nodes.is_empty() => return self.array.len(),
            _ => {
                let (mut there, mut missing) = (self.array.len(), self.array.len() + 1);
                while is_there(missing) {
                    there = missing;
                    let Some(next) = missing.checked_mul(2) else {
                        // Keys that are powers of two to the end were put there to mislead: one by one, then.
                        return (1..).take_while(|index| is_there(*index)).count();
                    };
                    missing = next;
                }
                (there, missing)
            }
        };
        while missing - there > 1 {
            let middle = there + (missing - there) / 2;
            if is_there(middle) {
                there = middle;
            } else {
                missing = middle;
            }
        }
        there
    }

    /// [`Table::length`] if the array ends in nil. With holes, the result depends on the order of these probes.
    fn length_in_array(&self) -> usize {
        let (mut there, mut missing) = (0, self.array.len());
        while missing - there > 1 {
            let middle = there + (missing - there) / 2;
            if self.array[middle - 1].is_nil() {
                missing = middle;
            } else {
                there = middle;
            }
        }
        there
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (Value, Value)> + '_ {
        let array = (1_u32..)
            .map(|index| Value::Number(f64::from(index)))
            .zip(&self.array);
        let array = array.map(|(key, value)| (key, *value));
        let nodes = self.nodes.iter().map(|node| (node.key, node.value));
        array.chain(nodes).filter(|(_, value)| !value.is_nil())
    }

    /// The part that holds the first keys.
    pub(crate) fn array_mut(&mut self) -> &mut [Value] {
        &mut self.array
    }

    /// All that it refers to.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(Value)) {
        self.array.iter().for_each(|value| visit(*value));
        for node in &self.nodes {
            // The key of a pair that is gone is still needed to go on from.
            visit(node.key);
            visit(node.value);
        }
    }
}

fn count_present(values: &[Value]) -> usize {
    values.iter().filter(|value| !value.is_nil()).count()
}

fn nodes_for(hash: usize) -> Vec<Node> {
    match hash {
        0 => Vec::new(),
        _ => vec![EMPTY; hash.next_power_of_two()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_from_one_on_are_in_the_array() {
        let strings = Strings::default();
        let mut table = Table::default();
        for index in 1..=100 {
            table.set(
                &strings,
                Value::Number(f64::from(index)),
                Value::Boolean(true),
            );
        }
        assert_eq!(table.sizes(), (128, 0));
        assert_eq!(table.length(&strings), 100);
        table.set(&strings, Value::Number(1e9), Value::Boolean(true));
        table.set(&strings, Value::Number(-1.0), Value::Boolean(true));
        assert_eq!(table.sizes(), (128, 2));
        for index in 11..=100 {
            table.set(&strings, Value::Number(f64::from(index)), Value::Nil);
        }
        table.set(&strings, Value::Number(0.5), Value::Boolean(true));
        assert_eq!(table.sizes().0, 16);
        assert_eq!(table.length(&strings), 10);
    }

    #[test]
    fn a_walk_meets_every_key_once_while_values_go() {
        let strings = Strings::default();
        let mut table = Table::default();
        for index in 0..1000 {
            let key = f64::from(index) * 1.5;
            table.set(&strings, Value::Number(key), Value::Number(key));
        }
        let (mut key, mut met, mut steps) = (Value::Nil, 0, 0);
        while let Next::Pair(next, _) = table.next(&strings, key, &mut steps) {
            table.set(&strings, next, Value::Nil);
            key = next;
            met += 1;
        }
        assert_eq!(met, 1000);
        assert!(matches!(
            table.next(&strings, Value::Number(0.1), &mut steps),
            Next::Unknown
        ));
    }
}
