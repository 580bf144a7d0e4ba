//! The strings that a function may use, found without running it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::heap::Heap;
use crate::value::Value;

/// The constants of a function, and the strings in what it captures, also through other functions.
///
/// A field of a table counts only if its name is among those strings. So the functions of a module's table stay apart.
/// A table of which no field is named can only be indexed by a computed key, so all its fields count.
pub(crate) fn strings(heap: &Heap, function: Value) -> BTreeSet<&[u8]> {
    let mut found = BTreeSet::new();
    let mut unnamed_fields = BTreeMap::<&[u8], Vec<Value>>::new();
    let (mut tables, mut closures) = (BTreeSet::new(), BTreeSet::new());
    let (mut values, mut seen_programs) = (vec![function], BTreeSet::new());
    let mut unchecked_tables = Vec::new();
    loop {
        let Some(value) = values.pop() else {
            let Some(table) = unchecked_tables.pop() else {
                return found;
            };
            let is_named = |key| matches!(key, Value::String(it) if found.contains(heap.bytes(it)));
            if !heap.pairs(table).any(|(key, _)| is_named(key)) {
                values.extend(heap.pairs(table).map(|(_, value)| value));
            }
            continue;
        };
        match value {
            Value::String(string) if found.insert(heap.bytes(string)) => {
                values.extend(
                    unnamed_fields
                        .remove(heap.bytes(string))
                        .unwrap_or_default(),
                );
            }
            Value::Table(table) if tables.insert(table.0) => {
                unchecked_tables.push(table);
                values.extend(heap.tables[table.0].metatable.map(Value::Table));
                for (key, value) in heap.pairs(table) {
                    let is_named = |name: &[u8]| found.contains(name) || name.starts_with(b"__");
                    match key {
                        Value::String(name) if !is_named(heap.bytes(name)) => {
                            let fields = unnamed_fields.entry(heap.bytes(name));
                            fields.or_default().push(value);
                        }
                        _ => values.push(value),
                    }
                }
            }
            Value::Closure(closure) if closures.insert(closure.0) => {
                let closure = &heap.closures[closure.0];
                values.extend(closure.captures.iter().map(|cell| heap.cells[cell.0]));
                let mut programs = Vec::from_iter(&closure.program);
                while let Some(program) = programs.pop() {
                    if seen_programs.insert(Rc::as_ptr(program)) {
                        values.extend(&program.constants);
                        programs.extend(&program.programs);
                    }
                }
            }
            _ => {}
        }
    }
}
