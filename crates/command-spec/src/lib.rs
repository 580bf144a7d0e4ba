//! The types that describe a command: its record, arguments, reply, encoding and estimates. This crate defines no commands itself.
//!
//! A [`Command`] has an id for the log, a handler, and a [`Spec`] with every other fact about it. Other code reads those facts instead of
//! comparing names.
//!
//! The modules are layers: each imports only those below it, which `cargo xtask tidy` checks.
//!
//! | module | holds |
//! | --- | --- |
//! | `apply` | running a handler within a memory budget |
//! | `glob` | pattern matching |
//! | `estimate` | the time and memory that a call takes |
//! | `codec` | the encoding of commands |
//! | `index` | lookup by id and name |
//! | `help` | `HELP` of containers |
//! | `getkeys` | `COMMAND GETKEYS` |
//! | `routing` | the shards of a call's keys |
//! | `spec` | records and handlers |
//! | `scripting` | how the scripts of a request run |
//! | `meter` | the work of a request |
//! | `split` | merging the replies of several shards |
//! | `argument` | argument parsing and common errors |
//! | `reply` | replies |
//! | `halt` | why a command must be sent again |

pub mod apply;
pub mod argument;
pub mod codec;
pub mod estimate;
pub mod getkeys;
pub mod glob;
mod halt;
pub mod help;
pub mod index;
pub mod meter;
pub mod reply;
pub mod routing;
mod scripting;
pub mod spec;
pub mod split;

pub use halt::Halt;
pub use meter::Meter;
pub use reply::Reply;
pub use scripting::{ScriptEvent, ScriptObserver, Scripting};
pub use spec::{
    Applied, Argument, ArgumentKind, Awaited, Begin, ByCall, Categories, Command, CommandId, Cost,
    Estimate, Find, Flags, Growth, Handler, KeyFlags, KeySpec, Loads, NoOp, Reach, ReadContext,
    Returns, Role, Shortcut, Spec, Steps, Traits, WriteContext, internal,
};
