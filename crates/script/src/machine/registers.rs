//! The inner loop: instructions that need only the registers of one call and the heap.
//!
//! The loop holds the registers, the program counter and the fuel in local variables. It hands an instruction to
//! `steps` when that may call a function, grow the stack or collect garbage.
//!
//! A shortcut must cost exactly the steps of the general code in `operators`, because costs are part of the log format.

use std::hint::cold_path;
use std::rc::Rc;

use super::Machine;
use super::operators::Arithmetic;
use crate::error::Error;
use crate::heap::Heap;
use crate::program::{CapturedFrom, Op, Operand, Program};
use crate::value::{CellRef, Closure, ClosureRef, TableRef, Value, assign};

impl Machine {
    /// Runs the last frame up to an instruction that `steps` must finish, and returns that instruction. Its step is
    /// paid, and the frame points behind it.
    #[inline(always)]
    pub(super) fn run_in_frame(&mut self) -> Result<Op, Error> {
        let Machine {
            heap,
            thread,
            reserve,
            ..
        } = self;
        let frame = thread.frames.last_mut().expect("something is running");
        let program = &*frame.program;
        let ops = &program.ops[..];
        // The window ends before the first constant operand, so one bounds check also tells the two kinds apart.
        let window = &mut thread.stack[frame.base..];
        let size = window.len().min(usize::from(Operand::CONSTANTS));
        let registers = &mut window[..size];
        let (mut at, mut fuel) = (frame.at, self.fuel);

        let result = 'run: loop {
            let op = &ops[at];
            at += 1;
            if fuel <= heap.strings.owed() {
                cold_path();
                fuel += reserve.draw(heap.strings.owed());
                if fuel <= heap.strings.owed() {
                    fuel = 0;
                    break Err(Error::time());
                }
            }
            fuel -= 1;

            macro_rules! register {
                ($register:expr) => {
                    registers[usize::from($register)]
                };
            }
            macro_rules! value {
                ($operand:expr) => {
                    operand(registers, program, $operand)
                };
            }
            macro_rules! hand_off {
                () => {
                    break 'run Ok(op)
                };
            }
            macro_rules! rarely_hand_off {
                () => {{
                    cold_path();
                    hand_off!()
                }};
            }
            macro_rules! attempt {
                ($result:expr) => {
                    match $result {
                        Ok(value) => value,
                        Err(error) => break 'run Err(error),
                    }
                };
            }
            macro_rules! numbers {
                ($one:expr, $other:expr) => {{
                    let Value::Number(one) = *value!($one) else {
                        rarely_hand_off!()
                    };
                    let Value::Number(other) = *value!($other) else {
                        rarely_hand_off!()
                    };
                    (one, other)
                }};
            }
            macro_rules! arithmetic {
                ($to:expr, $one:expr, $other:expr, $operator:expr) => {{
                    let (one, other) = numbers!($one, $other);
                    register!($to) = Value::Number($operator.of(one, other));
                }};
            }

            match *op {
                Op::Move { to, from } => assign!(register!(to), register!(from)),
                Op::Constant { to, constant } => {
                    register!(to) = program.constants[constant as usize];
                }
                Op::Boolean { to, truth } => register!(to) = Value::Boolean(truth),
                Op::Nil { to, count } => {
                    registers[usize::from(to)..][..usize::from(count)].fill(Value::Nil);
                }
                Op::MakeCell { at: place } => {
                    register!(place) = Value::Cell(attempt!(heap.add_cell(register!(place))));
                }
                Op::GetCell { to, from } => {
                    assign!(register!(to), heap.cells[cell(&register!(from)).0]);
                }
                Op::SetCell { at: place, value } => {
                    assign!(heap.cells[cell(&register!(place)).0], *value!(value));
                }
                Op::GetCaptured { to, capture } => {
                    let cell = captured(heap, frame.closure, capture);
                    assign!(register!(to), heap.cells[cell.0]);
                }
                Op::SetCaptured { capture, value } => {
                    let cell = captured(heap, frame.closure, capture);
                    assign!(heap.cells[cell.0], *value!(value));
                }
                Op::GetGlobal { to, name } => {
                    let name = &program.constants[name as usize];
                    match heap.tables[self.globals.0].lookup(&heap.strings, name) {
                        Value::Nil => rarely_hand_off!(),
                        value => register!(to) = *value,
                    }
                }
                Op::Get { to, table, key } => {
                    let Value::Table(table) = register!(table) else {
                        rarely_hand_off!()
                    };
                    let (table, key) = (&heap.tables[table.0], value!(key));
                    let owed = heap.strings.owed();
                    match table.lookup(&heap.strings, key) {
                        Value::Nil if table.metatable.is_some() => hand_off!(),
                        Value::Nil => {
                            // A miss costs two lookups, as it does when `Machine::index` repeats this one.
                            heap.strings.owe_again(owed);
                            register!(to) = Value::Nil;
                        }
                        value => assign!(register!(to), *value),
                    }
                }
                Op::Set { table, key, value } => {
                    let Value::Table(number) = register!(table) else {
                        rarely_hand_off!()
                    };
                    let (table, key, value) =
                        (&mut heap.tables[number.0], value!(key), value!(value));
                    if table.is_protected {
                        rarely_hand_off!();
                    }
                    let (is_plain, owed) = (table.metatable.is_none(), heap.strings.owed());
                    match table.slot(&heap.strings, key) {
                        Some(slot) if is_plain => assign!(*slot, *value),
                        Some(slot) if !slot.is_nil() => {
                            // `Machine::set_index` looks such a key up twice.
                            heap.strings.owe_again(owed);
                            assign!(*slot, *value);
                        }
                        None if is_plain && key.is_key() => {
                            attempt!(heap.insert(number, *key, *value));
                        }
                        _ => {
                            heap.strings.rewind(owed);
                            hand_off!();
                        }
                    }
                }
                Op::Method { to, table, key } => {
                    let (object, owed) = (register!(table), heap.strings.owed());
                    let Some(method) = method(heap, self.string_metatable, object, value!(key))
                    else {
                        heap.strings.rewind(owed);
                        rarely_hand_off!();
                    };
                    register!(to) = *method;
                    register!(to + 1) = object;
                }
                Op::Add { to, one, other } => arithmetic!(to, one, other, Arithmetic::Add),
                Op::Sub { to, one, other } => arithmetic!(to, one, other, Arithmetic::Sub),
                Op::Mul { to, one, other } => arithmetic!(to, one, other, Arithmetic::Mul),
                Op::Div { to, one, other } => arithmetic!(to, one, other, Arithmetic::Div),
                Op::Mod { to, one, other } => arithmetic!(to, one, other, Arithmetic::Mod),
                Op::Pow { to, one, other } => arithmetic!(to, one, other, Arithmetic::Pow),
                Op::Minus { to, from } => match register!(from) {
                    Value::Number(number) => register!(to) = Value::Number(-number),
                    _ => hand_off!(),
                },
                Op::Not { to, from } => register!(to) = Value::Boolean(!register!(from).is_true()),
                Op::Length { to, from } => {
                    let length = match register!(from) {
                        Value::String(string) => heap.bytes(string).len(),
                        Value::Table(table) => heap.tables[table.0].length(&heap.strings),
                        _ => hand_off!(),
                    };
                    register!(to) = Value::Number(length as f64);
                }
                Op::Jump { to } => at = to as usize,
                Op::Equal { when, one, other } => {
                    let equal = match (value!(one), value!(other)) {
                        (Value::Number(one), Value::Number(other)) => one == other,
                        (Value::Table(one), Value::Table(other)) if one != other => hand_off!(),
                        (one, other) => heap.equal(*one, *other),
                    };
                    at = branch(ops, at, equal == when);
                }
                Op::Less { when, one, other } => {
                    let (one, other) = numbers!(one, other);
                    at = branch(ops, at, (one < other) == when);
                }
                Op::LessEqual { when, one, other } => {
                    let (one, other) = numbers!(one, other);
                    at = branch(ops, at, (one <= other) == when);
                }
                Op::JumpIf { value, when, to } => {
                    if register!(value).is_true() == when {
                        at = to as usize;
                    }
                }
                Op::NextFor { at: place, to } => {
                    let [
                        Value::Number(number),
                        Value::Number(limit),
                        Value::Number(step),
                        visible,
                    ] = &mut registers[usize::from(place)..usize::from(place) + 4]
                    else {
                        unreachable!("the loop has begun with numbers");
                    };
                    *number += *step;
                    if is_in_range(*number, *limit, *step) {
                        *visible = Value::Number(*number);
                        at = to as usize;
                    }
                }
                Op::TestFor { at: place, to } => {
                    if !register!(place + 3).is_nil() {
                        assign!(register!(place + 2), register!(place + 3));
                        at = to as usize;
                    }
                }
                Op::SetGlobal { .. }
                | Op::NewTable { .. }
                | Op::SetList { .. }
                | Op::Concat { .. }
                | Op::Call { .. }
                | Op::TailCall { .. }
                | Op::Return { .. }
                | Op::BeginFor { .. }
                | Op::CallFor { .. }
                | Op::Closure { .. }
                | Op::VarArgs { .. }
                | Op::ArgTable { .. } => hand_off!(),
            }
        };
        frame.at = at;
        self.fuel = fuel;
        thread.free = frame.base + usize::from(program.registers);
        result.copied()
    }

    /// Makes a closure of a function inside the running one.
    pub(super) fn make_closure(&mut self, inner: u32) -> Result<ClosureRef, Error> {
        let frame = self.frame();
        let inner = Rc::clone(&frame.program.programs[inner as usize]);
        let capture = |from: &CapturedFrom| match *from {
            CapturedFrom::Register(at) => cell(&self.thread.stack[frame.base + usize::from(at)]),
            CapturedFrom::Capture(capture) => captured(&self.heap, frame.closure, capture),
        };
        let closure = Closure {
            captures: inner.captures.iter().map(capture).collect(),
            program: Some(inner),
            native: 0,
        };
        self.heap.add_closure(closure)
    }
}

#[inline(always)]
fn operand<'a>(registers: &'a [Value], program: &'a Program, operand: Operand) -> &'a Value {
    let number = usize::from(operand.0);
    match registers.get(number) {
        Some(value) => value,
        None => &program.constants[number.wrapping_sub(usize::from(Operand::CONSTANTS))],
    }
}

/// A method that the object has itself, or the table in its `__index`.
#[inline(never)]
fn method<'a>(
    heap: &'a Heap,
    of_strings: TableRef,
    object: Value,
    key: &Value,
) -> Option<&'a Value> {
    let metatable = match object {
        Value::String(_) => of_strings,
        Value::Table(table) => {
            let table = &heap.tables[table.0];
            match table.lookup(&heap.strings, key) {
                Value::Nil => table.metatable?,
                own => return Some(own),
            }
        }
        _ => return None,
    };
    let Value::Table(class) = heap.get_field(metatable, "__index") else {
        return None;
    };
    Some(heap.tables[class.0].lookup(&heap.strings, key)).filter(|method| !method.is_nil())
}

/// The instruction after a comparison: the target of the jump at `at` if the comparison is met. That jump is not a step.
#[inline(always)]
pub(super) fn branch(ops: &[Op], at: usize, is_met: bool) -> usize {
    if is_met && let Op::Jump { to } = ops[at] {
        return to as usize;
    }
    at + 1
}

/// Whether a numeric loop runs its body for a number.
#[inline(always)]
pub(super) fn is_in_range(number: f64, limit: f64, step: f64) -> bool {
    if step > 0.0 {
        number <= limit
    } else {
        cold_path();
        limit <= number
    }
}

#[inline]
fn captured(heap: &Heap, closure: ClosureRef, capture: u8) -> CellRef {
    heap.closures[closure.0].captures[usize::from(capture)]
}

#[inline]
fn cell(value: &Value) -> CellRef {
    match value {
        Value::Cell(cell) => *cell,
        _ => unreachable!("a captured local is in a cell"),
    }
}
