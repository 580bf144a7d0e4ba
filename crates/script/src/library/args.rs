//! How arguments are read, with the errors that scripts know.

use std::rc::Rc;

use crate::error::Error;
use crate::machine::{Args, Machine};
use crate::number;
use crate::value::{TableRef, Value};

impl Machine {
    /// What an argument is called in errors.
    fn arg_type(&self, args: Args, index: usize) -> &'static str {
        match index < args.count {
            true => self.arg(args, index).type_name(),
            false => "no value",
        }
    }

    /// The error for an argument of another type than is expected.
    #[cold]
    pub(super) fn expected(&self, args: Args, index: usize, what: &str) -> Error {
        let got = self.arg_type(args, index);
        Error::argument(index + 1, format!("{what} expected, got {got}"))
    }

    /// An argument that must be there, whatever it is.
    #[inline]
    pub(super) fn any_arg(&self, args: Args, index: usize) -> Result<Value, Error> {
        match index < args.count {
            true => Ok(self.arg(args, index)),
            false => Err(Error::argument(index + 1, "value expected")),
        }
    }

    /// A string; a number is taken as its text.
    pub(super) fn string_arg(&self, args: Args, index: usize) -> Result<Rc<[u8]>, Error> {
        match self.arg(args, index) {
            Value::String(string) => Ok(self.heap.strings.shared(string)),
            Value::Number(number) => {
                let mut text = Vec::new();
                number::write(number, &mut text);
                Ok(text.into())
            }
            _ => Err(self.expected(args, index, "string")),
        }
    }

    #[inline]
    pub(super) fn number_arg(&self, args: Args, index: usize) -> Result<f64, Error> {
        let number = self.to_number(self.arg(args, index));
        number.ok_or_else(|| self.expected(args, index, "number"))
    }

    /// A whole number; what stands after the point is left out.
    #[inline]
    pub(super) fn integer_arg(&self, args: Args, index: usize) -> Result<i64, Error> {
        self.number_arg(args, index).map(|number| number as i64)
    }

    /// A whole number that may be left out.
    #[inline]
    pub(super) fn integer_or(&self, args: Args, index: usize, or: i64) -> Result<i64, Error> {
        match self.arg(args, index) {
            Value::Nil => Ok(or),
            _ => self.integer_arg(args, index),
        }
    }

    #[inline]
    pub(super) fn table_arg(&self, args: Args, index: usize) -> Result<TableRef, Error> {
        match self.arg(args, index) {
            Value::Table(table) => Ok(table),
            _ => Err(self.expected(args, index, "table")),
        }
    }

    /// A table that a script may change.
    pub(super) fn changeable_arg(&self, args: Args, index: usize) -> Result<TableRef, Error> {
        let table = self.table_arg(args, index)?;
        match self.heap.tables[table.0].is_protected {
            true => Err(Error::bare("Attempt to modify a readonly table")),
            false => Ok(table),
        }
    }

    pub(super) fn function_arg(&self, args: Args, index: usize) -> Result<Value, Error> {
        match self.arg(args, index) {
            function @ (Value::Closure(_) | Value::Native(_)) => Ok(function),
            _ => Err(self.expected(args, index, "function")),
        }
    }

    /// Adds a string to the results.
    pub(super) fn give_string(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let string = self.heap.string(bytes)?;
        self.out.push(string);
        Ok(())
    }

    /// Adds a number to the results.
    #[inline]
    pub(super) fn give_number(&mut self, number: f64) -> Result<(), Error> {
        self.out.push(Value::Number(number));
        Ok(())
    }
}
