//! MIGRATE, which is refused.

use engine::{Begin, Categories, Find, Flags, KeyFlags, KeySpec, Role, Spec};

use super::SessionCommand;
use super::argument::refusal;

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "migrate",
        arity: -6,
        flags: Flags::WRITE,
        keys: &[
            KeySpec::one(3, KeyFlags::TAKE),
            KeySpec {
                flags: KeyFlags::TAKE.with(KeyFlags::INCOMPLETE),
                begin: Begin::Keyword("KEYS", -2),
                find: Find::Range {
                    last: -1,
                    step: 1,
                    limit: 0,
                },
            },
        ],
        categories: Categories::KEYSPACE.with(Categories::DANGEROUS),
        group: "generic",
        since: "2.6.0",
        summary: "Not supported: nodes do not connect to servers chosen by clients.",
        complexity: "O(1)",
        syntax: "host port key | \"\" destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password] [KEYS key [key ...]]",
        tips: &["nondeterministic_output"],
        role: Role::Migrate,
        ..Spec::EMPTY
    },
    run: |_, _| {
        refusal(
            "ERR MIGRATE is not supported: nodes do not connect to servers chosen by clients; nothing was moved; \
             use DUMP here and RESTORE on the target",
        )
    },
}];
