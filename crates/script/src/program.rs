//! What a function is compiled to: instructions for registers.
//!
//! Each call has its own window of registers on the stack; its locals stand in the first ones, in the order of
//! their declaration, temporary values after them. A local that a function inside uses as well is in a cell of the
//! heap, and its register holds that.

use std::rc::Rc;

use crate::strings::{Interned, Strings};
use crate::value::Value;

/// A register, by its place in the window.
pub(crate) type Register = u8;

/// No window is larger.
pub(crate) const MAX_REGISTERS: usize = 250;

/// A register, or from [`Operand::CONSTANTS`] on a constant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Operand(pub(crate) u16);

impl Operand {
    pub(crate) const CONSTANTS: u16 = 256;

    pub(crate) fn register(register: Register) -> Operand {
        Operand(u16::from(register))
    }
}

/// An instruction. A count of [`OPEN`] stands for all up to the end of the last open list.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    Move {
        to: Register,
        from: Register,
    },
    Constant {
        to: Register,
        constant: u32,
    },
    Boolean {
        to: Register,
        truth: bool,
    },
    /// Sets so many registers to nil.
    Nil {
        to: Register,
        count: u8,
    },
    /// Puts the value of a register into a new cell, which takes its place.
    MakeCell {
        at: Register,
    },
    GetCell {
        to: Register,
        from: Register,
    },
    SetCell {
        at: Register,
        value: Operand,
    },
    GetCaptured {
        to: Register,
        capture: u8,
    },
    SetCaptured {
        capture: u8,
        value: Operand,
    },
    GetGlobal {
        to: Register,
        name: u32,
    },
    SetGlobal {
        name: u32,
        value: Register,
    },
    Get {
        to: Register,
        table: Register,
        key: Operand,
    },
    Set {
        table: Register,
        key: Operand,
        value: Operand,
    },
    /// Puts `table[key]` into a register and the table into the next one.
    Method {
        to: Register,
        table: Register,
        key: Operand,
    },
    NewTable {
        to: Register,
        array: u16,
        hash: u16,
    },
    /// Puts the registers after the table's into its array; [`OPEN`] as everywhere.
    SetList {
        table: Register,
        count: u8,
        after: u32,
    },
    Add {
        to: Register,
        one: Operand,
        other: Operand,
    },
    Sub {
        to: Register,
        one: Operand,
        other: Operand,
    },
    Mul {
        to: Register,
        one: Operand,
        other: Operand,
    },
    Div {
        to: Register,
        one: Operand,
        other: Operand,
    },
    Mod {
        to: Register,
        one: Operand,
        other: Operand,
    },
    Pow {
        to: Register,
        one: Operand,
        other: Operand,
    },
    Minus {
        to: Register,
        from: Register,
    },
    Not {
        to: Register,
        from: Register,
    },
    Length {
        to: Register,
        from: Register,
    },
    /// Joins the registers from `to` on.
    Concat {
        to: Register,
        count: u8,
    },
    Jump {
        to: u32,
    },
    /// The next instruction is passed over unless the comparison comes to `when`.
    Equal {
        when: bool,
        one: Operand,
        other: Operand,
    },
    Less {
        when: bool,
        one: Operand,
        other: Operand,
    },
    LessEqual {
        when: bool,
        one: Operand,
        other: Operand,
    },
    /// Jumps if the value is as true as `when`.
    JumpIf {
        value: Register,
        when: bool,
        to: u32,
    },
    /// Calls the function in a register with the arguments in the next ones. The results take its place.
    Call {
        function: Register,
        args: u8,
        results: u8,
    },
    /// The results are those of this call.
    TailCall {
        function: Register,
        args: u8,
    },
    Return {
        from: Register,
        count: u8,
    },
    /// Looks at the three numbers of a loop and jumps to its end.
    BeginFor {
        at: Register,
        to: u32,
    },
    /// Goes on with the next number, in the register after the three.
    NextFor {
        at: Register,
        to: u32,
    },
    /// Calls the function of a loop with the two values after it; the results come after the three.
    CallFor {
        at: Register,
        results: u8,
    },
    /// Goes on unless the first result is nil.
    TestFor {
        at: Register,
        to: u32,
    },
    Closure {
        to: Register,
        program: u32,
    },
    VarArgs {
        to: Register,
        count: u8,
    },
    /// Makes the table `arg` of old.
    ArgTable {
        to: Register,
    },
}

/// So many as there are.
pub(crate) const OPEN: u8 = u8::MAX;

const _: () = assert!(
    size_of::<Op>() == 8,
    "instructions are read one after another"
);

/// How a script calls something that an instruction works on, for errors.
#[derive(Clone, Debug)]
pub(crate) struct Name {
    /// `local`, `global`, `field`, `method` or `upvalue`.
    pub(crate) kind: &'static str,
    pub(crate) name: Rc<[u8]>,
}

/// Where a function finds what it captures.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CapturedFrom {
    Register(Register),
    Capture(u8),
}

/// A function, compiled.
#[derive(Debug, Default)]
pub(crate) struct Program {
    pub(crate) ops: Vec<Op>,
    pub(crate) constants: Vec<Value>,
    pub(crate) programs: Vec<Rc<Program>>,
    pub(crate) captures: Vec<CapturedFrom>,
    pub(crate) parameters: u8,
    pub(crate) has_varargs: bool,
    /// The size of its window.
    pub(crate) registers: u8,
    /// The line of each instruction.
    pub(crate) lines: Vec<u32>,
    /// Names by instruction and the number of its operand, in order.
    pub(crate) names: Vec<(u32, u8, Name)>,
    /// What the text is called, as Lua has it: `@user_script`.
    pub(crate) source: Rc<str>,
}

impl Program {
    /// How the script calls an operand of an instruction.
    pub(crate) fn name_of(&self, op: usize, operand: u8) -> Option<&Name> {
        let key = (op as u32, operand);
        let found = self
            .names
            .binary_search_by_key(&key, |(op, operand, _)| (*op, *operand));
        found.ok().map(|at| &self.names[at].2)
    }

    /// Interns the constants of a program that was just compiled and will be cached.
    pub(crate) fn intern(program: &mut Rc<Program>, interned: &mut Interned, strings: &Strings) {
        let program = Rc::get_mut(program).expect("it was just made");
        for constant in &mut program.constants {
            if let Value::String(string) = constant {
                *string = interned.intern(strings, *string);
            }
        }
        for inner in &mut program.programs {
            Program::intern(inner, interned, strings);
        }
    }

    /// The memory that it takes, with the functions inside.
    pub(crate) fn size_bytes(&self) -> usize {
        let inside: usize = self
            .programs
            .iter()
            .map(|program| program.size_bytes())
            .sum();
        let names: usize = self
            .names
            .iter()
            .map(|(.., name)| 48 + name.name.len())
            .sum();
        size_of::<Program>() + self.ops.len() * 12 + self.constants.len() * 16 + names + inside
    }
}

/// What a text is called in errors: `user_script` for `@user_script`.
pub(crate) fn shown_source(source: &str) -> String {
    const MOST: usize = 60;
    if let Some(name) = source.strip_prefix('=') {
        return name.chars().take(MOST - 1).collect();
    }
    if let Some(name) = source.strip_prefix('@') {
        return match name.len() > MOST - 4 {
            true => format!(
                "...{}",
                &name[name.ceil_char_boundary(name.len() - (MOST - 8))..]
            ),
            false => name.to_owned(),
        };
    }
    let first = source.split(['\n', '\r']).next().unwrap_or_default();
    let most = MOST - "[string \"...\"]".len() - 1;
    if first.len() < source.len() || first.len() > most {
        let end = first.floor_char_boundary(most);
        format!("[string \"{}...\"]", &first[..end])
    } else {
        format!("[string \"{first}\"]")
    }
}
