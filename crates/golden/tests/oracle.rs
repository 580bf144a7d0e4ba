//! The golden scripts of the commands against Redis 7.0, 8.8 and Valkey 9.1: the scripts expect what they answer, except
//! where `# unlike` says why not. With `GOLDEN_UPDATE=1` the scripts are rewritten to what Redis 8.8 or Valkey answers.

use std::path::{Path, PathBuf};

use engine::COMMANDS;
use golden::socket::{Target, record, run_against};

use crate::redis::Redis;

fn scripts() -> Vec<PathBuf> {
    let mut all = Vec::new();
    for of in ["engine", "server"] {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../{of}/tests/scripts"));
        let mut paths: Vec<_> = std::fs::read_dir(&folder)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
            .collect();
        paths.sort();
        assert!(!paths.is_empty(), "no scripts in {}", folder.display());
        all.append(&mut paths);
    }
    all
}

#[test]
fn scripts_expect_what_redis_answers() {
    let Some(redis) = Redis::start() else { return };
    play_all(&redis, false);
}

#[test]
fn scripts_expect_what_redis_8_answers() {
    let Some(redis) = Redis::start_8() else {
        return;
    };
    play_all(&redis, wants_update());
}

#[test]
fn scripts_expect_what_valkey_answers() {
    let Some(valkey) = Redis::start_valkey() else {
        return;
    };
    play_all(&valkey, wants_update());
}

#[test]
fn scripts_expect_what_redis_with_modules_answers() {
    let Some(redis) = Redis::start_with_modules() else {
        return;
    };
    play_all(&redis, wants_update());
}

fn wants_update() -> bool {
    std::env::var_os("GOLDEN_UPDATE").is_some_and(|value| value == "1")
}

fn play_all(redis: &Redis, update: bool) {
    let target = Target::Redis(redis.major);
    let mut failures = String::new();
    for path in scripts() {
        let script = std::fs::read_to_string(&path).unwrap();
        if !redis.reference.plays(&script) {
            continue;
        }
        if update {
            let recorded = record(redis.address, &script, target).unwrap();
            if recorded != script {
                std::fs::write(&path, recorded).unwrap();
            }
        } else if let Err(failure) = run_against(redis.address, &script, target) {
            failures.push_str(&format!("{}\n{failure}\n", path.display()));
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn every_command_on_data_is_called_in_some_script() {
    let scripts = scripts().into_iter();
    let scripts = scripts.map(|path| std::fs::read_to_string(path).unwrap());
    let scripts = scripts.collect::<String>().to_ascii_lowercase();
    let calls: Vec<&str> = scripts
        .lines()
        .filter_map(|line| Some(line.split_once("> ")?.1))
        .collect();
    for command in COMMANDS {
        let subcommands = command.spec.subcommands.iter().map(|spec| spec.name);
        for name in std::iter::once(command.spec.name).chain(subcommands) {
            // Each server helps in its own words.
            if name.ends_with("|help") {
                continue;
            }
            let words = name.replace('|', " ");
            let is_called = calls.iter().any(|call| {
                call.strip_prefix(&words)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
            });
            assert!(is_called, "no script calls {words}");
        }
    }
}
