//! The outer loop: calls, returns, and the other instructions that the inner loop in `registers` hands off.

use super::operators::Arithmetic;
use super::registers::{branch, is_in_range};
use super::{Callable, Machine};
use crate::error::Error;
use crate::host::Host;
use crate::program::{OPEN, Op, Operand, Register};
use crate::table::Table;
use crate::thread::Frame;
use crate::value::{Value, assign};

impl Machine {
    /// Runs the last frame until it returns, with all that it calls in Lua.
    pub(super) fn steps(&mut self, host: &mut dyn Host) -> Result<(), Error> {
        loop {
            let op = self.run_in_frame()?;
            let base = self.frame().base;
            match op {
                Op::Call {
                    function,
                    args,
                    results,
                } => {
                    let place = base + usize::from(function);
                    self.begin_call(host, place, self.count_from(place + 1, args), results)?;
                    self.sweep_if_due()?;
                }
                Op::CallFor { at, results } => {
                    let first = base + usize::from(at);
                    // A protected call that was set aside has its registers there.
                    if !self.suspension.is_rewinding() {
                        let values = &mut self.thread.stack[first..first + 6];
                        values.copy_within(..2, 3);
                        assign!(values[5], values[2]);
                    }
                    self.begin_call(host, first + 3, 2, results)?;
                }
                Op::Return { from, count } => {
                    let first = base + usize::from(from);
                    let count = self.count_from(first, count);
                    let Frame {
                        function,
                        results,
                        is_entry,
                        ..
                    } = self.thread.frames.pop().expect("it is running");
                    let stack = &mut self.thread.stack;
                    if is_entry {
                        match &stack[first..first + count] {
                            [result] => self.out.push(*result),
                            results => self.out.extend_from_slice(results),
                        }
                        return Ok(());
                    }
                    match count {
                        0 => {}
                        1 => assign!(stack[function], stack[first]),
                        _ => stack.copy_within(first..first + count, function),
                    }
                    self.finish_results(function, count, results);
                }
                _ => self.finish(host, op, base)?,
            }
        }
    }

    /// Finishes any other instruction, in the frame whose registers begin at `base`.
    #[inline(never)]
    fn finish(&mut self, host: &mut dyn Host, op: Op, base: usize) -> Result<(), Error> {
        macro_rules! register {
            ($register:expr) => {
                self.thread.stack[base + usize::from($register)]
            };
        }
        match op {
            Op::GetGlobal { to, name } => {
                let name = self.frame().program.constants[name as usize];
                register!(to) = self.index(host, Value::Table(self.globals), name)?;
            }
            Op::SetGlobal { name, value } => {
                let name = self.frame().program.constants[name as usize];
                self.set_index(host, Value::Table(self.globals), name, register!(value))?;
            }
            Op::Get { to, table, key } => {
                register!(to) = self.index(host, register!(table), self.operand(key))?;
            }
            Op::Set { table, key, value } => {
                let (key, value) = (self.operand(key), self.operand(value));
                self.set_index(host, register!(table), key, value)?;
            }
            Op::Method { to, table, key } => {
                let object = register!(table);
                register!(to) = self.index(host, object, self.operand(key))?;
                register!(to + 1) = object;
            }
            Op::NewTable { to, array, hash } => {
                self.sweep_if_due()?;
                let table = Table::with_room(usize::from(array), usize::from(hash));
                register!(to) = Value::Table(self.heap.add_table(table)?);
            }
            Op::SetList {
                table,
                count,
                after,
            } => {
                let first = base + usize::from(table) + 1;
                let count = self.count_from(first, count);
                self.set_list(register!(table), first, count, after as usize)?;
            }
            Op::Add { to, one, other } => self.compute(host, Arithmetic::Add, to, one, other)?,
            Op::Sub { to, one, other } => self.compute(host, Arithmetic::Sub, to, one, other)?,
            Op::Mul { to, one, other } => self.compute(host, Arithmetic::Mul, to, one, other)?,
            Op::Div { to, one, other } => self.compute(host, Arithmetic::Div, to, one, other)?,
            Op::Mod { to, one, other } => self.compute(host, Arithmetic::Mod, to, one, other)?,
            Op::Pow { to, one, other } => self.compute(host, Arithmetic::Pow, to, one, other)?,
            Op::Minus { to, from } => {
                let from = Operand::register(from);
                self.compute(host, Arithmetic::Minus, to, from, from)?;
            }
            Op::Length { from, .. } => {
                return Err(self.type_error("get length of", register!(from), Some(0)));
            }
            Op::Concat { to, count } => {
                self.sweep_if_due()?;
                register!(to) = self.concat(host, base + usize::from(to), usize::from(count))?;
            }
            Op::Equal { when, one, other } => {
                let equal = self.equals(host, self.operand(one), self.operand(other))?;
                self.branch(equal == when);
            }
            Op::Less { when, one, other } | Op::LessEqual { when, one, other } => {
                let or_equal = matches!(op, Op::LessEqual { .. });
                let less = self.is_less(host, self.operand(one), self.operand(other), or_equal)?;
                self.branch(less == when);
            }
            Op::TailCall { function, args } => {
                let place = base + usize::from(function);
                self.tail_call(host, place, self.count_from(place + 1, args))?;
            }
            Op::BeginFor { at, to } => {
                if !self.begin_for(base + usize::from(at))? {
                    self.frame_mut().at = to as usize;
                }
            }
            Op::Closure { to, program } => {
                self.sweep_if_due()?;
                register!(to) = Value::Closure(self.make_closure(program)?);
            }
            Op::VarArgs { to, count } => self.copy_varargs(base + usize::from(to), count)?,
            Op::ArgTable { to } => {
                let varargs = self.frame().varargs;
                let values = self.thread.stack[base - varargs..base].to_vec();
                let table = self.heap.add_table(Table::of_array(values))?;
                register!(to) = Value::Table(table);
                self.heap
                    .set_field(table, "n", Value::Number(varargs as f64))?;
            }
            _ => unreachable!("the loops finish all other instructions"),
        }
        Ok(())
    }

    #[inline]
    pub(super) fn frame(&self) -> &Frame {
        self.thread.frames.last().expect("something is running")
    }

    #[inline]
    fn frame_mut(&mut self) -> &mut Frame {
        self.thread.frames.last_mut().expect("something is running")
    }

    #[inline]
    fn operand(&self, operand: Operand) -> Value {
        let frame = self.frame();
        match operand.0.checked_sub(Operand::CONSTANTS) {
            None => self.thread.stack[frame.base + usize::from(operand.0)],
            Some(constant) => frame.program.constants[usize::from(constant)],
        }
    }

    /// The length of a list that begins at `first` on the stack and may be [`OPEN`].
    #[inline]
    fn count_from(&self, first: usize, count: u8) -> usize {
        match count {
            OPEN => self.thread.top - first,
            count => usize::from(count),
        }
    }

    #[inline]
    fn sweep_if_due(&mut self) -> Result<(), Error> {
        match self.heap.wants_sweep() {
            true => self.sweep(),
            false => Ok(()),
        }
    }

    fn branch(&mut self, is_met: bool) {
        let frame = self.frame_mut();
        frame.at = branch(&frame.program.ops, frame.at, is_met);
    }

    /// Arithmetic on operands that are not both numbers.
    fn compute(
        &mut self,
        host: &mut dyn Host,
        operator: Arithmetic,
        to: Register,
        one: Operand,
        other: Operand,
    ) -> Result<(), Error> {
        let to = self.frame().base + usize::from(to);
        let (one, other) = (self.operand(one), self.operand(other));
        self.thread.stack[to] = self.arithmetic(host, operator, one, other)?;
        Ok(())
    }

    /// Pushes the frame of a Lua function, or runs a library function to its end.
    #[inline(always)]
    fn begin_call(
        &mut self,
        host: &mut dyn Host,
        place: usize,
        count: usize,
        results: u8,
    ) -> Result<(), Error> {
        match self.callable(place, count, true)? {
            (Callable::Lua(closure, program), count) => {
                self.push_frame(closure, program, place, count, results, false)
            }
            (Callable::Native(number), count) => {
                let mark = self.out.len();
                self.call_native(host, number, place + 1, count)?;
                self.hand_over(place, results, mark)
            }
        }
    }

    fn tail_call(&mut self, host: &mut dyn Host, place: usize, count: usize) -> Result<(), Error> {
        match self.callable(place, count, true)? {
            (Callable::Lua(closure, program), count) => {
                let frame = self.thread.frames.pop().expect("it is running");
                let (to, results, is_entry) = (frame.function, frame.results, frame.is_entry);
                self.thread.stack.copy_within(place..=place + count, to);
                self.push_frame(closure, program, to, count, results, is_entry)
                    .inspect_err(|_| self.thread.frames.push(frame))
            }
            (Callable::Native(number), count) => {
                let mark = self.out.len();
                self.call_native(host, number, place + 1, count)?;
                // The instruction after this one returns them.
                self.hand_over(place, OPEN, mark)
            }
        }
    }

    fn copy_varargs(&mut self, to: usize, count: u8) -> Result<(), Error> {
        let Frame { base, varargs, .. } = *self.frame();
        let wanted = match count {
            OPEN => varargs,
            count => usize::from(count),
        };
        self.reach(to + wanted + 4)?;
        let first = base - varargs;
        let given = wanted.min(varargs);
        self.heap.strings.owe(given as u64 / 8);
        self.thread.stack.copy_within(first..first + given, to);
        self.thread.stack[to + given..to + wanted].fill(Value::Nil);
        self.thread.top = to + wanted;
        Ok(())
    }

    /// Moves the results of a library's function to where the instruction that called it wants them.
    #[inline(always)]
    pub(crate) fn hand_over(&mut self, to: usize, wanted: u8, mark: usize) -> Result<(), Error> {
        let count = self.out.len() - mark;
        self.reach(to + count + 4)?;
        let stack = &mut self.thread.stack;
        match &self.out[mark..] {
            [result] => assign!(stack[to], *result),
            [first, second] => {
                assign!(stack[to], *first);
                assign!(stack[to + 1], *second);
            }
            results => stack[to..to + count].copy_from_slice(results),
        }
        self.out.truncate(mark);
        self.finish_results(to, count, wanted);
        Ok(())
    }

    /// Makes so many results those that are wanted.
    #[inline]
    fn finish_results(&mut self, to: usize, count: usize, wanted: u8) {
        match wanted {
            OPEN => self.thread.top = to + count,
            wanted if usize::from(wanted) > count => {
                let end = to + usize::from(wanted);
                self.thread.stack[to + count..end].fill(Value::Nil);
            }
            _ => {}
        }
    }

    fn set_list(
        &mut self,
        table: Value,
        first: usize,
        count: usize,
        after: usize,
    ) -> Result<(), Error> {
        let Value::Table(table) = table else {
            unreachable!("the instruction before has made it");
        };
        let at = &mut self.heap.tables[table.0];
        let (array, hash) = at.sizes();
        if after + count > array {
            let steps = at.resize(&self.heap.strings, after + count, hash);
            self.heap.note_size(table, steps)?;
        }
        let values = &self.thread.stack[first..first + count];
        self.heap.tables[table.0].array_mut()[after..after + count].copy_from_slice(values);
        self.heap.strings.owe(count as u64 / 8);
        Ok(())
    }

    /// Converts the three values of a numeric loop. Returns whether its body runs, and sets its variable if so.
    fn begin_for(&mut self, place: usize) -> Result<bool, Error> {
        let mut numbers = [0.0; 3];
        for (offset, what) in ["initial value", "limit", "step"].into_iter().enumerate() {
            let Some(number) = self.to_number(self.thread.stack[place + offset]) else {
                return Err(Error::text(format!("'for' {what} must be a number")));
            };
            self.thread.stack[place + offset] = Value::Number(number);
            numbers[offset] = number;
        }
        let [number, limit, step] = numbers;
        let runs = is_in_range(number, limit, step);
        if runs {
            self.thread.stack[place + 3] = Value::Number(number);
        }
        Ok(runs)
    }
}
