//! Runs golden scripts against a Piccolo that is there: `play-golden HOST:PORT [--like HOST:PORT] FILE...`. It empties the
//! databases first.
//!
//! With `--like` each script is run in the other version of the protocol than it has, and what is expected is what Redis 8.8
//! at that address answers there. Scripts for Valkey or modules are left out then.
//!
//! Exit codes: 0 every reply is as expected, 1 one is not, 2 something cannot be read or reached.

use std::net::SocketAddr;
use std::process::ExitCode;

use golden::Reference;
use golden::socket::{Failure, Target, major_version, record, run_against};

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1).peekable();
    let address = arguments.next().and_then(|address| address.parse().ok());
    let redis = arguments.next_if(|argument| argument == "--like");
    let redis = redis.map(|_| arguments.next()?.parse().ok());
    let (Some(address), None | Some(Some(_))) = (address, redis) else {
        eprintln!("play-golden HOST:PORT [--like HOST:PORT] FILE...");
        return ExitCode::from(2);
    };
    let outcomes = arguments.map(|path| play(address, redis.flatten(), &path));
    ExitCode::from(outcomes.max().unwrap_or(2))
}

fn play(address: SocketAddr, redis: Option<SocketAddr>, path: &str) -> u8 {
    let script = match std::fs::read_to_string(path) {
        Ok(script) => script,
        Err(error) => {
            eprintln!("{path}: {error}");
            return 2;
        }
    };
    let played = match redis {
        None => run_against(address, &script, Target::Piccolo),
        Some(_) if !Reference::Redis8.plays(&script) => Ok(()),
        Some(redis) => major_version(redis).and_then(|major| {
            let script = golden::in_other_protocol(&script).map_err(Failure::Script)?;
            let script = record(redis, &script, Target::Redis(major))?;
            run_against(address, &script, Target::PiccoloLikeRedis(major))
        }),
    };
    match played {
        Ok(()) => 0,
        Err(failure) => {
            println!("{path}\n{failure}");
            match failure {
                Failure::Mismatches(_) => 1,
                _ => 2,
            }
        }
    }
}
