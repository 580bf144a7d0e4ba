//! Looks commands up for the unit tests.

use command_spec::Command;
use command_spec::index::Index;

pub(crate) fn by_name(name: &[u8]) -> Option<&'static Command> {
    static INDEX: Index = Index::EMPTY.with(&crate::COMMANDS);
    INDEX.by_name(name)
}
