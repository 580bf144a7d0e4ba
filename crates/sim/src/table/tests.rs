use std::collections::BTreeSet;

use base::{Db, Timestamp};
use engine::{COMMANDS, Flags};

use super::Request;
use crate::clock::EPOCH_MILLIS;
use crate::invariants::oracle::Model;
use crate::plan::Plan;
use crate::workload::Work;

/// Commands that never change a key. The workload of `crate::pipeline` changes function libraries.
const WITHOUT_KEYS: [&str; 3] = ["script", "function", "pfselftest"];

/// Add a new command to `calls.txt`.
#[test]
fn every_read_succeeds_and_every_write_changes_a_key() {
    let mut missing = BTreeSet::new();
    for spec in COMMANDS.iter().map(|command| &command.spec) {
        let writes = (spec.subcommands.iter()).filter(|it| it.flags.contains(Flags::WRITE));
        if !WITHOUT_KEYS.contains(&spec.name) {
            missing.extend(writes.map(|it| it.name).chain([spec.name]));
        }
    }
    for seed in 0..200 {
        let mut model = Model::new(seed);
        for planned in Plan::with_table(seed).work {
            let Work::Table(session) = planned.work else {
                unreachable!("the plan has no other work");
            };
            let db = Db::new(session.db);
            let time = Timestamp::from_millis(EPOCH_MILLIS as u64 + planned.at.as_millis() as u64);
            for request in &session.requests {
                let words = request.commands().remove(0);
                let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                let spec = &engine::by_name(args[0]).unwrap().spec;
                let names = [spec.name, spec.check(&args).unwrap().name];
                let is_wanted = names.iter().any(|name| missing.contains(name));
                let before = is_wanted.then(|| model.content(time));
                let reply = model.run(db, request, time);
                if !matches!(request, Request::Multi(_))
                    && !reply.is_error()
                    && before.is_some_and(|it| !request.is_write() || it != model.content(time))
                {
                    missing.retain(|name| !names.contains(name));
                }
            }
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("the workload does not cover {missing:?}");
}
