//! Plans as text, so that a regression keeps its meaning when the generator changes.
//!
//! Each line is JSON, or a comment that starts with `#`. The first is an object with the settings of the [`Plan`]; a new
//! setting needs a serde default that leaves stored plans as they are. The others are events, with times in nanoseconds:
//!
//! ```text
//! [time, fault]
//! [time, client, machine, key, operation]
//! {pipeline}
//! {multi-key work}
//! ```

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Plan, PlannedRequest};
use crate::fault::Fault;
use crate::network::Machine;
use crate::op::Op;
use crate::pipeline::Pipeline;
use crate::workload::PlannedWork;

#[derive(Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "expected [time, fault], [time, client, machine, key, operation], a pipeline or multi-key work"
)]
enum Event {
    Fault(u64, Fault),
    Request(u64, u32, Machine, u8, Op),
    Pipeline(Pipeline),
    Work(PlannedWork),
}

/// A line that is not part of a plan.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {source}")]
pub struct DecodeError {
    line: usize,
    source: serde_json::Error,
}

/// The text of a plan.
pub fn encode(plan: &Plan) -> String {
    fn line(value: &impl Serialize) -> String {
        serde_json::to_string(value).expect("a plan is plain data") + "\n"
    }
    let mut text = line(plan);
    for (at, fault) in &plan.faults {
        text += &line(&Event::Fault(at.as_nanos() as u64, fault.clone()));
    }
    for &PlannedRequest {
        at,
        client,
        machine,
        key,
        op,
    } in &plan.requests
    {
        text += &line(&Event::Request(
            at.as_nanos() as u64,
            client,
            machine,
            key,
            op,
        ));
    }
    text.extend(plan.pipelines.iter().map(line));
    text.extend(plan.work.iter().map(line));
    text
}

/// The plan of a text.
///
/// # Errors
/// The first malformed line.
pub fn decode(text: &str) -> Result<Plan, DecodeError> {
    let mut lines = (1..)
        .zip(text.lines())
        .filter(|(_, json)| !json.is_empty() && !json.starts_with('#'));
    let (line, json) = lines.next().unwrap_or((1, ""));
    let mut plan: Plan =
        serde_json::from_str(json).map_err(|source| DecodeError { line, source })?;
    for (line, json) in lines {
        match serde_json::from_str(json).map_err(|source| DecodeError { line, source })? {
            Event::Pipeline(pipeline) => plan.pipelines.push(pipeline),
            Event::Work(work) => plan.work.push(work),
            Event::Fault(at, fault) => plan.faults.push((Duration::from_nanos(at), fault)),
            Event::Request(at, client, machine, key, op) => {
                plan.requests.push(PlannedRequest {
                    at: Duration::from_nanos(at),
                    client,
                    machine,
                    key,
                    op,
                });
            }
        }
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_survive_a_round_trip() {
        for plan in (1..50).map(Plan::of) {
            assert_eq!(decode(&encode(&plan)).unwrap(), plan);
        }
    }

    #[test]
    fn a_malformed_line_is_reported_by_number() {
        let text = encode(&Plan::of(1)).replacen('\n', "\n# comment\n[1,\"Meteor\"]\n", 1);
        let message = decode(&text).unwrap_err().to_string();
        assert!(
            message.starts_with("line 3: expected [time, fault]"),
            "{message}"
        );
        assert!(decode("").is_err());
    }
}
