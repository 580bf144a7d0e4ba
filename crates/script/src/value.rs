//! Values, and what they refer to by number.

use std::rc::Rc;

use crate::heap::Heap;
use crate::program::Program;

/// A reference into one of the stores of a [`Heap`].
macro_rules! reference {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $name(pub(crate) u32);
    };
}

reference!(
    /// A string.
    StringRef
);
reference!(
    /// A table.
    TableRef
);
reference!(
    /// A function that was written in Lua.
    ClosureRef
);
reference!(
    /// A local that outlives its function, or may.
    CellRef
);
reference!(
    /// A coroutine.
    ThreadRef
);

/// A value of Lua. Strings that are equal may be at different places: see [`Heap::equal`].
#[derive(Clone, Copy, Debug, Default)]
#[repr(u32)]
pub enum Value {
    /// Nothing.
    #[default]
    Nil,
    /// What JSON calls null: true as a condition, and of type `userdata`.
    Null,
    /// A truth value.
    Boolean(bool),
    /// A number.
    Number(f64),
    /// Bytes.
    String(StringRef),
    /// A table.
    Table(TableRef),
    /// A function in Lua.
    Closure(ClosureRef),
    /// A function of the libraries, by its number among them.
    Native(u16),
    /// A coroutine.
    Thread(ThreadRef),
    /// What a register holds for a captured local; no script ever sees one.
    #[doc(hidden)]
    Cell(CellRef),
}

/// `$to = $from` for a value that may have just been computed. A number is stored as a tag and a payload, and a
/// processor stalls if it loads both at once right afterwards, so numbers are copied in those two parts.
macro_rules! assign {
    ($to:expr, $from:expr) => {
        match &$from {
            &Value::Number(number) => $to = Value::Number(number),
            &other => $to = other,
        }
    };
}
pub(crate) use assign;

impl Value {
    /// Whether a condition takes it for true.
    pub fn is_true(self) -> bool {
        !matches!(self, Value::Nil | Value::Boolean(false))
    }

    /// Whether it is nil.
    pub fn is_nil(self) -> bool {
        matches!(self, Value::Nil)
    }

    /// Whether a table can have it as a key.
    #[inline]
    pub(crate) fn is_key(&self) -> bool {
        match self {
            Value::Nil => false,
            Value::Number(number) => !number.is_nan(),
            _ => true,
        }
    }

    /// The name of its type.
    pub fn type_name(self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Null => "userdata",
            Value::Boolean(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Table(_) => "table",
            Value::Closure(_) | Value::Native(_) => "function",
            Value::Thread(_) => "thread",
            Value::Cell(_) => "upvalue",
        }
    }
}

/// A function with what it has captured.
#[derive(Debug, Default)]
pub(crate) struct Closure {
    /// What it does, if it was written in Lua.
    pub(crate) program: Option<Rc<Program>>,
    /// The number of the library's function that it is otherwise.
    pub(crate) native: u16,
    pub(crate) captures: Box<[CellRef]>,
}

impl Heap {
    /// Whether two values are the same, metatables aside.
    #[inline]
    pub fn equal(&self, one: Value, other: Value) -> bool {
        match (one, other) {
            (Value::Nil, Value::Nil) | (Value::Null, Value::Null) => true,
            (Value::Boolean(one), Value::Boolean(other)) => one == other,
            (Value::Number(one), Value::Number(other)) => one == other,
            (Value::String(one), Value::String(other)) => self.strings.equal(one, other),
            (Value::Table(one), Value::Table(other)) => one == other,
            (Value::Closure(one), Value::Closure(other)) => one == other,
            (Value::Native(one), Value::Native(other)) => one == other,
            (Value::Thread(one), Value::Thread(other)) => one == other,
            _ => false,
        }
    }
}
