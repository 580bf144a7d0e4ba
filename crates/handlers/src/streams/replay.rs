//! Stream commands from the replication stream or AOF of a Redis or Valkey primary.
//!
//! These sources contain forms of commands that the primary itself refuses from clients, or whose outcome depended on its clock:
//!
//! - `XADD ... IDMP pid iid 5-0` and `IDMPAUTO pid 5-0` add the entry, whatever is recorded for the iid.
//! - `XADD ... IDMP pid iid *` was a duplicate, and never adds an entry.
//! - `MAXLEN = 5 LIMIT 10` is an approximate trim made exact; the limit is ignored.
//! - XSETID may have an id below the greatest deleted one, which an older Redis accepts.

use std::sync::LazyLock;

use command_spec::argument::is;
use command_spec::{Command, Handler};

use super::{Sender, add, set_id, trim};

macro_rules! from_primary {
    ($name:literal, $run:path) => {
        Command {
            handler: Handler::Write(|keyspace, args, context| {
                $run(keyspace, args, context, Sender::Primary).unwrap_or_else(|refusal| refusal)
            }),
            ..record($name)
        }
    };
}

fn record(name: &[u8]) -> Command {
    let found = super::COMMANDS.iter().find(|it| is(name, it.spec.name));
    *found.expect("the list has it")
}

static VARIANTS: LazyLock<[Command; 3]> = LazyLock::new(|| {
    [
        from_primary!(b"xadd", add),
        from_primary!(b"xtrim", trim),
        from_primary!(b"xsetid", set_id),
    ]
});

/// The variant of a command that takes the forms which a primary sends to its replicas; for most, the command itself.
pub fn replayed(command: &'static Command) -> &'static Command {
    let variant = VARIANTS.iter().find(|variant| variant.id == command.id);
    variant.unwrap_or(command)
}
