//! The time of one union of large collections.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::comparison::Comparison;
use super::load;
use super::results::{Metric, Role, Sample, Unit};
use super::sides::{Layout, Side, TIMEOUT, in_parallel};
use super::table::thousands;
use crate::ask::{Answer, Connection};
use crate::servers::Fsync;

/// The members of the union of sets. That of sorted sets has a tenth.
const MEMBERS: u64 = 3_000_000;

/// The command that adds a member to a key.
type Add = fn(&str, u64) -> String;

/// ZUNIONSTORE and SUNIONSTORE.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let members = comparison.bench.keys(MEMBERS);
    comparison.conditions =
        "No fsync. Each of two sources has two thirds of the members, which have 16 bytes. The \
         destination does not exist. Ratios are to Redis."
            .to_owned();
    let cases: [(&str, &str, u64, Add); 2] = [
        (
            "ZUNIONSTORE",
            "2 a b",
            members.div_ceil(10),
            |key, number| {
                // The order of the scores is not that of the insertions.
                format!(
                    "ZADD {key} {} member:{number:09}",
                    number * 7919 % 1_000_003
                )
            },
        ),
        ("SUNIONSTORE", "a b", members, |key, number| {
            format!("SADD {key} member:{number:09}")
        }),
    ];
    for (name, sources, members, add) in cases {
        let sides = comparison.start(Layout::Single(Fsync::Never))?;
        in_parallel(&sides, |side| {
            let a = (0..members - members / 3).map(|number| add("a", number));
            let b = (members / 3..members).map(|number| add("b", number));
            side.round(|| load::send(side.leader()?, a.chain(b)))
        })?;
        let command = format!("{name} union {sources}");
        let mut series =
            comparison.rounds(&sides, |side| side.round(|| time(side, &command, members)))?;
        for series in &mut series {
            if series.name.starts_with("Valkey") {
                series.role = Role::Reference;
            }
        }
        let name = format!("{name} of {} members", thousands(members));
        comparison.add(Metric::new(name, Unit::Milliseconds).aiming_at(1.0), series);
    }
    Ok(())
}

/// The milliseconds of one call on an idle server.
fn time(side: &Side, command: &str, members: u64) -> Result<Sample> {
    let mut connection = Connection::open(side.leader()?.port, TIMEOUT)?;
    connection.ask_all(&["DEL union".to_owned()])?;
    side.settle()?;
    let start = Instant::now();
    let reply = connection.ask(command)?;
    let elapsed = start.elapsed();
    ensure!(
        reply == Answer::Integer(members),
        "{command} was answered with {reply:?}"
    );
    Ok((elapsed.as_secs_f64() * 1e3).into())
}
