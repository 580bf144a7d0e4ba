//! What a running script has made: strings, tables, functions, cells and coroutines.
//!
//! Everything is known by number, so nothing dangles, and a number means the same on every replica: what a script
//! makes it makes in an order of its own. The memory is counted as it is taken, by sizes that do not depend on the
//! allocator. When it has grown enough, what can no longer be reached is swept away; when that happens follows from
//! the script alone as well.

use std::rc::Rc;

use crate::error::Error;
use crate::store::Store;
use crate::strings::{Strings, Text};
use crate::table::{Change, Next, Table};
use crate::thread::Thread;
use crate::value::{CellRef, Closure, ClosureRef, StringRef, TableRef, ThreadRef, Value};

// Logged scripts are charged these sizes, so neither a new field nor a new compiler may change them.
#[cfg(target_pointer_width = "64")]
const _: () = assert!(
    size_of::<Value>() == 16
        && size_of::<Closure>() == 32
        && size_of::<Table>() == 80
        && size_of::<Thread>() == 80
        && size_of::<crate::program::Program>() == 168
);

/// What a string takes beside its bytes, with its place in the store.
const STRING_BYTES: usize = 48;
/// The first sweep comes with so much memory, later ones when it has doubled.
const FIRST_SWEEP: usize = 1 << 20;

/// See the module.
#[derive(Debug, Default)]
pub struct Heap {
    pub(crate) strings: Strings,
    pub(crate) tables: Store<Table>,
    pub(crate) closures: Store<Closure>,
    pub(crate) cells: Store<Value>,
    pub(crate) threads: Store<Thread>,
    /// The memory of what the script has made.
    used: usize,
    limit: usize,
    sweep_at: usize,
    /// Whether the script runs in a format 1 entry.
    pub(crate) is_format1: bool,
    /// The constants of what the script itself has compiled: they stay as long as it runs.
    pub(crate) constants: Vec<StringRef>,
}

impl Heap {
    /// What is there stays for all scripts.
    pub(crate) fn fix(&mut self) {
        self.strings.store.fix();
        self.tables.fix();
        self.closures.fix();
        self.cells.fix();
        self.threads.fix();
    }

    /// Takes out all that the last script has made.
    pub(crate) fn reset(&mut self, limit: usize) {
        self.strings.store.reset();
        self.tables.reset();
        self.closures.reset();
        self.cells.reset();
        self.threads.reset();
        self.strings.take_owed();
        self.used = 0;
        self.constants = Vec::new();
        self.limit = limit;
        self.sweep_at = FIRST_SWEEP;
    }

    /// The memory of what the script has made.
    pub(crate) fn used(&self) -> usize {
        self.used
    }

    /// Accounts for memory before it is taken, so that no size that a script names is more than a number.
    #[inline]
    pub(crate) fn take(&mut self, bytes: usize) -> Result<(), Error> {
        self.used = self.used.saturating_add(bytes);
        // Filling it takes time.
        self.strings.owe((bytes / 8) as u64);
        if self.used > self.limit {
            return Err(Error::memory());
        }
        Ok(())
    }

    pub(crate) fn give_back(&mut self, bytes: usize) {
        self.used = self.used.saturating_sub(bytes);
    }

    /// Makes a string.
    ///
    /// # Errors
    /// When the script has no memory left.
    #[inline]
    pub fn string(&mut self, bytes: &[u8]) -> Result<Value, Error> {
        self.take(STRING_BYTES + bytes.len())?;
        Ok(Value::String(self.add_string(bytes.into())))
    }

    #[inline]
    fn add_string(&mut self, bytes: Rc<[u8]>) -> StringRef {
        StringRef(self.strings.store.add(Text::new(bytes)))
    }

    /// The bytes of a string.
    pub fn bytes(&self, string: StringRef) -> &[u8] {
        self.strings.bytes(string)
    }

    /// Makes a table of an array.
    ///
    /// # Errors
    /// When the script has no memory left.
    pub fn array(&mut self, values: Vec<Value>) -> Result<Value, Error> {
        self.add_table(Table::of_array(values)).map(Value::Table)
    }

    pub(crate) fn add_table(&mut self, mut table: Table) -> Result<TableRef, Error> {
        table.accounted = table.size_bytes();
        self.take(table.accounted)?;
        Ok(TableRef(self.tables.add(table)))
    }

    /// Makes an empty table.
    ///
    /// # Errors
    /// When the script has no memory left.
    pub fn table(&mut self) -> Result<TableRef, Error> {
        self.add_table(Table::default())
    }

    pub(crate) fn add_closure(&mut self, closure: Closure) -> Result<ClosureRef, Error> {
        self.take(size_of::<Closure>() + closure.captures.len() * 4)?;
        Ok(ClosureRef(self.closures.add(closure)))
    }

    #[inline]
    pub(crate) fn add_cell(&mut self, value: Value) -> Result<CellRef, Error> {
        self.take(size_of::<Value>() + 4)?;
        Ok(CellRef(self.cells.add(value)))
    }

    pub(crate) fn add_thread(&mut self, thread: Thread) -> Result<ThreadRef, Error> {
        self.take(thread.size_bytes())?;
        Ok(ThreadRef(self.threads.add(thread)))
    }

    /// What a table holds at a key, whatever its metatable says.
    #[inline]
    pub fn get(&self, table: TableRef, key: Value) -> Value {
        self.tables[table.0].get(&self.strings, key)
    }

    /// What a table holds at a name.
    #[inline(always)]
    pub fn get_field(&self, table: TableRef, name: &str) -> Value {
        let table = &self.tables[table.0];
        table.get_text(&self.strings, name.as_bytes())
    }

    /// The first values of an array, up to the first nil.
    pub fn elements(&self, table: TableRef) -> impl Iterator<Item = Value> + '_ {
        let table = &self.tables[table.0];
        (1..)
            .map(|index| table.at(&self.strings, index))
            .take_while(|value| !value.is_nil())
    }

    /// All pairs of a table, in the order in which `next` gives them.
    pub fn pairs(&self, table: TableRef) -> impl Iterator<Item = (Value, Value)> + '_ {
        self.tables[table.0].pairs()
    }

    /// Sets what a table holds at a key, whatever its metatable says.
    ///
    /// # Errors
    /// When the script has no memory left.
    #[inline]
    pub fn set(&mut self, table: TableRef, key: Value, value: Value) -> Result<(), Error> {
        match self.tables[table.0].slot(&self.strings, &key) {
            Some(slot) => {
                *slot = value;
                Ok(())
            }
            None => self.insert(table, key, value),
        }
    }

    /// Adds a key for which a table has no slot.
    #[inline(never)]
    pub(crate) fn insert(
        &mut self,
        table: TableRef,
        key: Value,
        value: Value,
    ) -> Result<(), Error> {
        match self.tables[table.0].insert(&self.strings, key, value) {
            Change::Done => Ok(()),
            Change::TooLarge => Err(Error::text("table overflow")),
            Change::Resized(steps) => self.note_size(table, steps),
        }
    }

    /// Accounts for a table whose parts were made anew, which took so many steps.
    pub(crate) fn note_size(&mut self, table: TableRef, steps: usize) -> Result<(), Error> {
        self.strings.owe(steps as u64);
        let table = &mut self.tables[table.0];
        let size = table.size_bytes();
        let before = std::mem::replace(&mut table.accounted, size);
        self.give_back(before);
        self.take(size)
    }

    /// Whether a text that is being made, of which there is so much, may get some more; to be asked before. The copying is
    /// paid for right away, as the text may end as nothing but an error that a script catches.
    pub(crate) fn may_append(&self, length: usize, more: usize) -> Result<(), Error> {
        self.strings.owe(more as u64 / 16);
        self.may_take(length.saturating_add(more))
    }

    /// Whether so much memory is left; to be asked before something of that size is made.
    pub(crate) fn may_take(&self, bytes: usize) -> Result<(), Error> {
        match self.used.saturating_add(bytes) > self.limit {
            true => Err(Error::memory()),
            false => Ok(()),
        }
    }

    /// Sets what a table holds at a name.
    ///
    /// # Errors
    /// When the script has no memory left.
    pub fn set_field(&mut self, table: TableRef, name: &str, value: Value) -> Result<(), Error> {
        let name = self.string(name.as_bytes())?;
        self.set(table, name, value)
    }

    /// Sets a field that a table has, even if that is protected.
    #[inline]
    pub(crate) fn replace_field(&mut self, table: TableRef, name: &str, value: Value) {
        self.tables[table.0].replace_text(&self.strings, name.as_bytes(), value);
    }

    /// The pair after that of a key, in the order of the table; nil begins. None at the end.
    ///
    /// # Errors
    /// When the table has no such key.
    pub fn next(&mut self, table: TableRef, key: Value) -> Result<Option<(Value, Value)>, Error> {
        let mut steps = 0;
        let next = self.tables[table.0].next(&self.strings, key, &mut steps);
        self.strings.owe(steps as u64 / 4);
        match next {
            Next::Pair(key, value) => Ok(Some((key, value))),
            Next::End => Ok(None),
            Next::Unknown => Err(Error::text("invalid key to 'next'")),
        }
    }

    /// Whether it is time to sweep.
    #[inline]
    pub(crate) fn wants_sweep(&self) -> bool {
        self.used > self.sweep_at
    }

    /// Takes out all that cannot be reached from the roots.
    pub(crate) fn sweep(&mut self, roots: impl Iterator<Item = Value>) {
        self.strings.store.begin_marking();
        self.tables.begin_marking();
        self.closures.begin_marking();
        self.cells.begin_marking();
        self.threads.begin_marking();
        for constant in &self.constants {
            self.strings.store.mark(constant.0);
        }
        let mut gray: Vec<Value> = Vec::new();
        for root in roots {
            gray.push(root);
            self.mark_all(&mut gray);
        }
        let mut freed = 0;
        self.strings
            .store
            .sweep(|text| freed += STRING_BYTES + text.bytes.len());
        self.tables.sweep(|table| freed += table.accounted);
        self.closures
            .sweep(|closure| freed += size_of::<Closure>() + closure.captures.len() * 4);
        self.cells.sweep(|_| freed += size_of::<Value>() + 4);
        self.threads.sweep(|thread| freed += thread.size_bytes());
        self.give_back(freed);
        let all =
            self.strings.store.len() + self.tables.len() + self.closures.len() + self.cells.len();
        self.strings.owe(all as u64 / 4);
        self.sweep_at = (self.used * 2).max(FIRST_SWEEP);
        if !self.is_format1 {
            // Collect before garbage reaches the limit, but not after every allocation close to it.
            let slack = (self.limit.saturating_sub(self.used) / 2).max(self.limit / 16);
            self.sweep_at = self.sweep_at.min(self.used + slack);
        }
    }

    fn mark_all(&mut self, gray: &mut Vec<Value>) {
        while let Some(value) = gray.pop() {
            match value {
                Value::String(string) => {
                    self.strings.store.mark(string.0);
                }
                Value::Table(table) => {
                    if self.tables.mark(table.0) {
                        let table = &self.tables[table.0];
                        gray.extend(table.metatable.map(Value::Table));
                        table.for_each(|value| gray.extend(referring(value)));
                    }
                }
                Value::Closure(closure) => {
                    if self.closures.mark(closure.0) {
                        let captures = &self.closures[closure.0].captures;
                        gray.extend(captures.iter().map(|cell| Value::Cell(*cell)));
                    }
                }
                Value::Cell(cell) => {
                    if self.cells.mark(cell.0) {
                        gray.extend(referring(self.cells[cell.0]));
                    }
                }
                Value::Thread(thread) => {
                    if self.threads.mark(thread.0) {
                        let thread = &self.threads[thread.0];
                        thread.for_each(|value| gray.extend(referring(value)));
                    }
                }
                Value::Nil
                | Value::Null
                | Value::Boolean(_)
                | Value::Number(_)
                | Value::Native(_) => {}
            }
        }
    }
}

/// The value if it refers to something.
fn referring(value: Value) -> Option<Value> {
    match value {
        Value::Nil | Value::Null | Value::Boolean(_) | Value::Number(_) | Value::Native(_) => None,
        _ => Some(value),
    }
}
