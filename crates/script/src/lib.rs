//! Lua 5.1 for scripts that every replica runs by itself: the same text, arguments and data give the same result, the
//! same writes and the same errors everywhere, and no script can stop the node that runs it.
//!
//! # The life of a script
//! 1. `lexer`, `parser` and `compiler` make a `program` of the text. An [`Interpreter`] keeps the programs that it has
//!    seen, as well as the tables of the libraries, which no script can change.
//! 2. `machine` runs it. What it makes is on the [`Heap`], known by number; what a library's function does is told in
//!    `library`; commands go to the [`Host`].
//! 3. The host makes a reply of the value that the script returns. Before the next script everything that this one has
//!    made is gone, so nothing of it can be found later.
//!
//! # Invariants
//! - Nothing shows a clock, an address, what ran before, or what the collector has done.
//! - Every instruction is a step, and what takes longer is worth more steps. Memory is counted as it is asked for. Both
//!   have limits that no script can catch, and both are the same on every replica.
//! - Nothing recurses without a limit.
//!
//! This crate knows no commands and no data. Why it is an interpreter of our own is told in
//! `docs/adr/0016-scripts.md`.

mod compiler;
mod error;
mod heap;
mod host;
mod interpreter;
mod lexer;
mod library;
mod machine;
mod number;
mod parser;
mod program;
mod reach;
mod reserve;
mod sha1;
mod store;
mod strings;
mod syntax;
mod table;
mod thread;
mod value;

pub use self::sha1::{hex, sha1};
pub use error::Error;
pub use heap::Heap;
pub use host::Host;
pub use interpreter::{FLAGS, Failure, Function, Interpreter, Limits, Run};
pub use library::redis_version;
pub use reserve::Interrupt;
pub use value::{StringRef, TableRef, Value};
