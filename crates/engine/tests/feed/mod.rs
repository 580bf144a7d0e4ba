//! Runs lines in `redis-cli` syntax as calls, and checks the invariants that must hold for any input.
//!
//! Shared by the tests and by the fuzz target `commands`.

use base::{Db, Timestamp};
use engine::{Growth, by_name, cost, effort, growth, split, wire};
use golden::split_words;
use keyspace::{ShardState, SnapshotLoader};

use crate::in_process::InProcess;

/// Collections take their large form at this many elements, so that a few lines reach all forms.
const THRESHOLDS: &[&str] = &[
    "hash-max-listpack-entries",
    "set-max-listpack-entries",
    "set-max-intset-entries",
    "zset-max-listpack-entries",
    "list-max-listpack-size",
    "stream-node-max-entries",
];

/// Runs all lines that are calls, one after another, on a keyspace of their own.
///
/// # Panics
/// When a promise of the crate does not hold: a handler panics, a reply does not read back as it was written, or a
/// snapshot is not the same state.
pub(crate) fn check(lines: &[u8]) {
    let mut process = InProcess::new(Timestamp::from_millis(1_750_000_000_000));
    let thresholds: Vec<_> = THRESHOLDS
        .iter()
        .map(|name| (*name, Some(&b"4"[..])))
        .collect();
    process.keyspace.change_settings(&thresholds).unwrap();
    for line in lines.split(|byte| *byte == b'\n') {
        let line = String::from_utf8_lossy(line);
        let Ok(words) = split_words(line.strip_prefix("> ").unwrap_or(&line)) else {
            continue;
        };
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if let [name, ..] = args[..]
            && let Some(command) = by_name(name)
            && takes_little(&args)
        {
            if command.spec.check(&args).is_ok() {
                for position in command.spec.key_positions(&args) {
                    assert!(
                        position < args.len(),
                        "a key of {line} stands behind its end"
                    );
                }
                split::route(&command.spec, &args, &base::SlotMap::even(3));
                effort(&command.spec, &args, &process.keyspace, Db::default());
                cost::of(command, &args, &process.keyspace, Db::default());
                let bytes = growth::predict(&process.keyspace, command, Db::default(), &args);
                // A few digits can ask for a value of half a gigabyte.
                if matches!(command.spec.growth.of(&args), Growth::Adds(_)) && bytes > 16 << 20 {
                    continue;
                }
            }
            let (mut bytes, mut again) = (Vec::new(), Vec::new());
            wire::encode(&process.reply(&args), &mut bytes);
            wire::encode(&wire::decode(&mut &bytes[..]).unwrap(), &mut again);
            assert!(
                bytes == again,
                "the reply to {line} reads back as another one"
            );
            process.now = Timestamp::from_millis(process.now.millis() + 1);
        }
    }
    // This walks all slots of all databases, which takes longer than a few calls.
    if lines.len().is_multiple_of(16) {
        check_snapshot(&mut process.keyspace);
    }
}

fn check_snapshot(keyspace: &mut ShardState) {
    let state = snapshot(keyspace);
    let mut loader = SnapshotLoader::new();
    loader.feed(&state).unwrap();
    let mut loaded = loader.finish().unwrap();
    assert!(
        snapshot(&mut loaded) == state,
        "a snapshot is another state"
    );
}

fn snapshot(keyspace: &mut ShardState) -> Vec<u8> {
    let mut bytes = Vec::new();
    keyspace.begin_snapshot();
    while !keyspace.snapshot_step(4096, &mut bytes) {}
    bytes
}

/// Whether a call is quick and needs little memory. Some valid calls are not: they build strings of half a gigabyte, or run scripts that
/// loop until their steps run out.
fn takes_little(args: &[&[u8]]) -> bool {
    let name = args[0].to_ascii_lowercase();
    let has_offset = ["setrange", "setbit", "bitfield"]
        .iter()
        .any(|one| name == one.as_bytes());
    let is_far = |arg: &&[u8]| {
        let digits = std::str::from_utf8(arg.strip_prefix(b"#").unwrap_or(arg));
        let number = digits.ok().and_then(|digits| digits.parse::<u64>().ok());
        number.is_some_and(|number| (1 << 20..=1 << 32).contains(&number))
    };
    let goes_round = |arg: &&[u8]| {
        let words = ["while", "for", "repeat", "function"];
        words
            .iter()
            .any(|word| arg.windows(word.len()).any(|part| part == word.as_bytes()))
    };
    let is_slow = has_offset && args.iter().any(is_far) || args.iter().any(goes_round);
    !is_slow
}
