//! What operators do with values of any type: metatables, numbers in strings, errors.

use super::Machine;
use crate::error::Error;
use crate::host::Host;
use crate::number;
use crate::value::{TableRef, Value};

/// So many `__index` may lead to each other.
const MAX_CHAIN: usize = 100;

/// Strings up to this length are joined in a buffer that the machine keeps.
const SHORT_JOIN_BYTES: usize = 1024;

/// An operator on two numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Arithmetic {
    Add,
    Sub,
    Mul,
    Div,
    Mod,
    Pow,
    Minus,
}

impl Arithmetic {
    #[inline(always)]
    pub(crate) fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Arithmetic::Add => one + other,
            Arithmetic::Sub => one - other,
            Arithmetic::Mul => one * other,
            Arithmetic::Div => one / other,
            Arithmetic::Mod => one - number::floor(one / other) * other,
            Arithmetic::Pow => libm::pow(one, other),
            Arithmetic::Minus => -one,
        }
    }

    fn event(self) -> &'static str {
        match self {
            Arithmetic::Add => "__add",
            Arithmetic::Sub => "__sub",
            Arithmetic::Mul => "__mul",
            Arithmetic::Div => "__div",
            Arithmetic::Mod => "__mod",
            Arithmetic::Pow => "__pow",
            Arithmetic::Minus => "__unm",
        }
    }
}

impl Machine {
    pub(crate) fn metatable(&self, value: Value) -> Option<TableRef> {
        match value {
            Value::Table(table) => self.heap.tables[table.0].metatable,
            Value::String(_) => Some(self.string_metatable),
            _ => None,
        }
    }

    /// Inlined, so that the hash of the event is a constant.
    #[inline(always)]
    pub(crate) fn metamethod(&self, value: Value, event: &str) -> Value {
        match self.metatable(value) {
            Some(table) => self.heap.get_field(table, event),
            None => Value::Nil,
        }
    }

    /// The number that a value is or stands for.
    #[inline]
    pub(crate) fn to_number(&self, value: Value) -> Option<f64> {
        match value {
            Value::Number(number) => Some(number),
            Value::String(string) => {
                let text = self.heap.bytes(string);
                self.heap.strings.owe(text.len() as u64 / 8);
                number::parse(text)
            }
            _ => None,
        }
    }

    /// An error that tells what a script has tried with a value, and how it calls that if an instruction's operand is.
    #[cold]
    pub(crate) fn type_error(&self, tried: &str, value: Value, operand: Option<u8>) -> Error {
        let kind = value.type_name();
        let frame = self.thread.frames.last();
        let name = operand.zip(frame).and_then(|(operand, frame)| {
            frame.program.name_of(frame.at.saturating_sub(1), operand)
        });
        Error::text(match name {
            Some(name) => {
                let called = String::from_utf8_lossy(&name.name);
                format!(
                    "attempt to {tried} {} '{called}' (a {kind} value)",
                    name.kind
                )
            }
            None => format!("attempt to {tried} a {kind} value"),
        })
    }

    /// `object[key]`
    pub(crate) fn index(
        &mut self,
        host: &mut dyn Host,
        mut object: Value,
        key: Value,
    ) -> Result<Value, Error> {
        for _ in 0..MAX_CHAIN {
            let handler = match object {
                Value::Table(table) => {
                    let value = self.heap.get(table, key);
                    if !value.is_nil() {
                        return Ok(value);
                    }
                    let handler = self.metamethod(object, "__index");
                    if handler.is_nil() {
                        return Ok(Value::Nil);
                    }
                    handler
                }
                _ => {
                    let handler = self.metamethod(object, "__index");
                    if handler.is_nil() {
                        return Err(self.type_error("index", object, Some(0)));
                    }
                    handler
                }
            };
            if let Value::Closure(_) | Value::Native(_) = handler {
                return self.call_for_one(host, handler, &[object, key]);
            }
            object = handler;
        }
        Err(Error::text("loop in gettable"))
    }

    /// `object[key] = value`
    pub(crate) fn set_index(
        &mut self,
        host: &mut dyn Host,
        mut object: Value,
        key: Value,
        value: Value,
    ) -> Result<(), Error> {
        for _ in 0..MAX_CHAIN {
            let handler = match object {
                Value::Table(table) => {
                    let at = &self.heap.tables[table.0];
                    if at.is_protected {
                        return Err(Error::text("Attempt to modify a readonly table"));
                    }
                    if at.metatable.is_none() || !self.heap.get(table, key).is_nil() {
                        return self.set(table, key, value);
                    }
                    let handler = self.metamethod(object, "__newindex");
                    if handler.is_nil() {
                        return self.set(table, key, value);
                    }
                    handler
                }
                _ => {
                    let handler = self.metamethod(object, "__newindex");
                    if handler.is_nil() {
                        return Err(self.type_error("index", object, Some(0)));
                    }
                    handler
                }
            };
            if let Value::Closure(_) | Value::Native(_) = handler {
                let mark = self.call(host, handler, &[object, key, value])?;
                self.out.truncate(mark);
                return Ok(());
            }
            object = handler;
        }
        Err(Error::text("loop in settable"))
    }

    /// Sets a key that may be none, in a table that may be changed.
    #[inline]
    pub(crate) fn set(&mut self, table: TableRef, key: Value, value: Value) -> Result<(), Error> {
        match key {
            Value::Nil => Err(Error::text("table index is nil")),
            Value::Number(number) if number.is_nan() => Err(Error::text("table index is NaN")),
            _ => self.heap.set(table, key, value),
        }
    }

    #[cold]
    pub(crate) fn arithmetic(
        &mut self,
        host: &mut dyn Host,
        operator: Arithmetic,
        one: Value,
        other: Value,
    ) -> Result<Value, Error> {
        if let (Some(one), Some(other)) = (self.to_number(one), self.to_number(other)) {
            return Ok(Value::Number(operator.of(one, other)));
        }
        let mut handler = self.metamethod(one, operator.event());
        if handler.is_nil() {
            handler = self.metamethod(other, operator.event());
        }
        if handler.is_nil() {
            let (culprit, operand) = match self.to_number(one) {
                Some(_) => (other, 1),
                None => (one, 0),
            };
            return Err(self.type_error("perform arithmetic on", culprit, Some(operand)));
        }
        self.call_for_one(host, handler, &[one, other])
    }

    /// `one == other`
    #[inline]
    pub(crate) fn equals(
        &mut self,
        host: &mut dyn Host,
        one: Value,
        other: Value,
    ) -> Result<bool, Error> {
        if self.heap.equal(one, other) {
            return Ok(true);
        }
        let (Value::Table(first), Value::Table(second)) = (one, other) else {
            return Ok(false);
        };
        let has_metatable = |table: TableRef| self.heap.tables[table.0].metatable.is_some();
        if !has_metatable(first) || !has_metatable(second) {
            return Ok(false);
        }
        match self.common_handler(one, other, "__eq") {
            Value::Nil => Ok(false),
            handler => Ok(self.call_for_one(host, handler, &[one, other])?.is_true()),
        }
    }

    /// What both metatables have for an event, if that is the same.
    fn common_handler(&self, one: Value, other: Value, event: &str) -> Value {
        let handler = self.metamethod(one, event);
        match self.heap.equal(handler, self.metamethod(other, event)) {
            true => handler,
            false => Value::Nil,
        }
    }

    /// `one < other`, or with `or_equal` `one <= other`.
    #[inline]
    pub(crate) fn is_less(
        &mut self,
        host: &mut dyn Host,
        one: Value,
        other: Value,
        or_equal: bool,
    ) -> Result<bool, Error> {
        match (one, other) {
            (Value::Number(one), Value::Number(other)) => {
                Ok(if or_equal { one <= other } else { one < other })
            }
            (Value::String(one), Value::String(other)) => {
                let (one, other) = (self.heap.bytes(one), self.heap.bytes(other));
                let order = one.cmp(other);
                let looked_at = one.len().min(other.len()) as u64;
                self.heap.strings.owe(looked_at / 64);
                Ok(order.is_lt() || or_equal && order.is_eq())
            }
            _ => self.is_less_by_handler(host, one, other, or_equal),
        }
    }

    #[cold]
    fn is_less_by_handler(
        &mut self,
        host: &mut dyn Host,
        one: Value,
        other: Value,
        or_equal: bool,
    ) -> Result<bool, Error> {
        let (kind, others_kind) = (one.type_name(), other.type_name());
        if kind == others_kind {
            if or_equal {
                let handler = self.common_handler(one, other, "__le");
                if !handler.is_nil() {
                    return Ok(self.call_for_one(host, handler, &[one, other])?.is_true());
                }
            }
            let handler = self.common_handler(one, other, "__lt");
            if !handler.is_nil() {
                let operands = if or_equal { [other, one] } else { [one, other] };
                let less = self.call_for_one(host, handler, &operands)?.is_true();
                return Ok(less != or_equal);
            }
            return Err(Error::text(format!("attempt to compare two {kind} values")));
        }
        Err(Error::text(format!(
            "attempt to compare {kind} with {others_kind}"
        )))
    }

    /// Joins values that stand one after another on the stack.
    pub(crate) fn concat(
        &mut self,
        host: &mut dyn Host,
        at: usize,
        count: usize,
    ) -> Result<Value, Error> {
        let is_text = |value: &Value| matches!(value, Value::String(_) | Value::Number(_));
        let mut left = count;
        while left > 1 {
            let values = &self.thread.stack[at..at + left];
            let joined = values
                .iter()
                .rev()
                .take_while(|value| is_text(value))
                .count();
            let (first, result) = if joined >= 2 {
                (left - joined, self.join(at + left - joined, joined)?)
            } else {
                let (one, other) = (values[left - 2], values[left - 1]);
                let mut handler = self.metamethod(one, "__concat");
                if handler.is_nil() {
                    handler = self.metamethod(other, "__concat");
                }
                if handler.is_nil() {
                    let (culprit, place) = match is_text(&one) {
                        true => (other, left - 1),
                        false => (one, left - 2),
                    };
                    return Err(self.type_error("concatenate", culprit, Some(place as u8)));
                }
                (left - 2, self.call_for_one(host, handler, &[one, other])?)
            };
            self.thread.stack[at + first] = result;
            left = first + 1;
        }
        Ok(self.thread.stack[at])
    }

    fn join(&mut self, at: usize, count: usize) -> Result<Value, Error> {
        let length = |value: &Value| match value {
            Value::String(string) => self.heap.bytes(*string).len(),
            _ => 24,
        };
        let values = &self.thread.stack[at..at + count];
        let length = values.iter().map(length).sum();
        self.heap.may_take(length)?;
        let mut long = Vec::new();
        let text = match length <= SHORT_JOIN_BYTES {
            true => &mut self.joined,
            false => &mut long,
        };
        text.clear();
        text.reserve(length);
        for value in values {
            match value {
                Value::String(string) => text.extend_from_slice(self.heap.bytes(*string)),
                Value::Number(number) => number::write(*number, text),
                _ => unreachable!("the caller has looked"),
            }
        }
        self.heap.string(text)
    }
}
