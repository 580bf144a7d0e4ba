//! `SCRIPT HELP` and `FUNCTION HELP`.

use std::sync::LazyLock;

use base::{Feature, Format};
use command_spec::Reply;
use command_spec::help::Pages;

use super::{COMMANDS, functions};

/// The help lines that have changed since log format 2, as pairs of the current text and the old one. A script can store a help reply in a
/// key, so an entry of an older format must still produce the old text.
pub(crate) const FORMAT2: [(&str, &str); 4] = [
    ("KILL [FORCE]", "KILL"),
    (
        "    Ends a script that has run too long; with FORCE, also after writes.",
        "    Has no effect: scripts are limited by `script-max-steps`.",
    ),
    (
        "    Ends a function that has run too long; with FORCE, also after writes.",
        "    Has no effect: functions are limited by `script-max-steps`.",
    ),
    (
        "    Returns the running function, and the number of libraries and functions.",
        "    Returns the number of libraries and functions.",
    ),
];

/// The reply to `HELP`, in the wording of a format.
pub(crate) fn in_format(container: &[u8], format: Format) -> Reply<'static> {
    static PAGES: LazyLock<Pages> = LazyLock::new(|| Pages::new(&[COMMANDS, functions::COMMANDS]));
    let mut help = PAGES.reply(container);
    if let (true, Reply::Array(lines)) = (format.lacks(Feature::LongScripts), &mut help) {
        for line in lines {
            if let Some((_, old)) = FORMAT2.iter().find(|(new, _)| *line == Reply::Simple(new)) {
                *line = Reply::Simple(old);
            }
        }
    }
    help
}
