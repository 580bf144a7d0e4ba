//! The load generators, each in a process of its own, and their results: `piccolo bench`, and `benches/cluster` for the loads
//! that it lacks.

use std::fmt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::Bench;
use super::results::Sample;
use super::sides::{Side, TIMEOUT};
use crate::ask::{Answer, Connection};
use crate::run::{output, program};
use crate::servers::Server;

/// Bytes of a value; keys have 16.
pub(super) const VALUE_BYTES: u64 = 64;
/// The usual number of keys.
pub(super) const KEYS: u64 = 1_000_000;
pub(super) const CLIENTS: u32 = 50;

/// What `piccolo bench` sends. It displays as the start of a row's name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load<'a> {
    /// `--op` or `--command`, and its value.
    pub(super) work: [&'a str; 2],
    pub(super) pipeline: u32,
    pub(super) clients: u32,
    pub(super) keys: u64,
    pub(super) value_bytes: u64,
    pub(super) cacert: Option<&'a Path>,
}

impl<'a> Load<'a> {
    /// `get` or `set`, on keys that exist.
    pub(super) fn op(op: &'a str, pipeline: u32, keys: u64) -> Load<'a> {
        Load {
            work: ["--op", op],
            pipeline,
            clients: CLIENTS,
            keys,
            value_bytes: VALUE_BYTES,
            cacert: None,
        }
    }

    /// A template of commands.
    pub(super) fn command(template: &'a str, pipeline: u32, keys: u64) -> Load<'a> {
        Load {
            work: ["--command", template],
            ..Load::op("", pipeline, keys)
        }
    }

    /// One round on a node of a side.
    pub(super) fn run_on(self, bench: &Bench<'_>, side: &Side, node: &Server) -> Result<Sample> {
        let mut sample = self.run(bench, &node.address())?;
        // The generator only knows the process that it talks to.
        sample.cpu_microseconds.take_if(|_| side.nodes.len() > 1);
        Ok(sample)
    }

    /// One round, in commands per second. A refusal is an error, and so is a miss of `get`.
    pub(super) fn run(self, bench: &Bench<'_>, address: &str) -> Result<Sample> {
        self.run_with(bench, address, bench.options.seconds, &[])
    }

    /// The same with another length, and more options of the generator.
    pub(super) fn run_with(
        self,
        bench: &Bench<'_>,
        address: &str,
        seconds: f64,
        options: &[&str],
    ) -> Result<Sample> {
        let mut command = program(&bench.piccolo);
        command
            .args(["bench", "--json", "--no-fill", "--address", address])
            .args(self.work)
            .args(["--pipeline", &self.pipeline.to_string()])
            .args(["--clients", &self.clients.to_string()])
            .args(["--keys", &self.keys.to_string()])
            .args(["--value-size", &self.value_bytes.to_string()])
            .args(["--seconds", &seconds.to_string()])
            .args(options);
        if let Some(cacert) = self.cacert {
            command.arg("--cacert").arg(cacert);
        }
        let result = parse(&output(&mut command)?)?;
        match self.work {
            ["--op", _] => must_be_clean(&result)?,
            _ => must_be_served(&result)?,
        }
        let round = &result["servers"][0]["median"];
        Ok(Sample {
            value: figure(round, "/commands_per_second")?,
            cpu_microseconds: round["server_cpu_seconds_per_million"].as_f64(),
            generator_share: round["generator_cpu_share"].as_f64(),
        })
    }
}

impl fmt::Display for Load<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}, pipeline {}",
            self.work[1].to_uppercase(),
            self.pipeline
        )
    }
}

/// One round of `benches/cluster` on the keys of [`fill`]. The arguments are separated by spaces.
pub(super) fn drive(generator: &Path, node: &Server, keys: u64, arguments: &str) -> Result<Value> {
    let mut command = program(generator);
    command
        .args([
            "--address",
            &node.address(),
            "--pid",
            &node.pid().to_string(),
        ])
        .args(["--clients", &CLIENTS.to_string()])
        .args(["--keys", &keys.to_string(), "--key-size", "16"])
        .args(["--value-size", &VALUE_BYTES.to_string()])
        .args(arguments.split(' '));
    let round: Value = serde_json::from_str(&output(&mut command)?)?;
    ensure!(
        round["refused"] == 0,
        "commands were refused: {}",
        round["first_refusal"]
    );
    ensure!(round["missing"] == 0, "keys are missing");
    Ok(round)
}

/// Sends inline commands in pipelines, on one connection. A refusal is an error.
pub(super) fn send(node: &Server, commands: impl Iterator<Item = String>) -> Result<()> {
    const PIPELINE: usize = 1000;
    let mut connection = Connection::open(node.port, TIMEOUT)?;
    let mut commands = commands.peekable();
    while commands.peek().is_some() {
        connection.ask_all(&commands.by_ref().take(PIPELINE).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Loads a script and returns its digest.
pub(crate) fn script(node: &Server, source: &str) -> Result<String> {
    match Connection::open(node.port, TIMEOUT)?.call(&[b"SCRIPT", b"LOAD", source.as_bytes()])? {
        Answer::Bulk(digest) => Ok(digest),
        other => bail!("SCRIPT LOAD was answered with {other:?}"),
    }
}

/// Runs it on two servers, at their addresses, and gives what it printed. Ratios are the first one's to the second's.
///
/// # Errors
/// It fails; the message is its own.
pub(super) fn compare(
    bench: &Bench<'_>,
    [first, second]: [&str; 2],
    keys: u64,
    arguments: &[&str],
) -> Result<Value> {
    let mut command = program(&bench.piccolo);
    command
        .args(["bench", "--json", "--address", first])
        .args(["--vs", second])
        .args(["--keys", &keys.to_string()])
        .args(["--value-size", &VALUE_BYTES.to_string()])
        .args(arguments);
    parse(&output(&mut command)?)
}

/// Sets each key once on one server, and gives what the generator printed.
pub(super) fn fill(
    bench: &Bench<'_>,
    server: &Server,
    keys: u64,
    value_bytes: u64,
) -> Result<Value> {
    let mut command = program(&bench.piccolo);
    command
        .args(["bench", "--json", "--op", "fill"])
        .args(["--address", &server.address()])
        .args(["--keys", &keys.to_string()])
        .args(["--value-size", &value_bytes.to_string()]);
    parse(&output(&mut command)?)
}

fn parse(text: &str) -> Result<Value> {
    serde_json::from_str(text).context("piccolo bench does not print what is expected of it")
}

/// The number at a JSON pointer.
pub(super) fn figure(of: &Value, pointer: &str) -> Result<f64> {
    of.pointer(pointer)
        .and_then(Value::as_f64)
        .with_context(|| format!("piccolo bench did not tell {pointer}"))
}

/// A comparison in which commands failed says nothing.
pub(crate) fn must_be_served(of: &Value) -> Result<()> {
    for server in of["servers"].as_array().context("it told no servers")? {
        if let Some(error) = server["median"]["first_error"].as_str() {
            bail!("{} refused commands: {error}", server["server"]);
        }
    }
    Ok(())
}

/// Nor does one in which they read nothing.
fn must_be_clean(of: &Value) -> Result<()> {
    must_be_served(of)?;
    for server in of["servers"].as_array().context("it told no servers")? {
        let median = &server["median"];
        if median["misses"].as_u64() != Some(0) {
            bail!(
                "{} lacks keys: {} misses",
                server["server"],
                median["misses"]
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn errors_and_misses_spoil_a_comparison() {
        let with = |error: Value, misses: u64| json!({ "servers": [{ "server": "a", "median": { "first_error": error, "misses": misses } }] });
        assert!(must_be_clean(&with(Value::Null, 0)).is_ok());
        assert!(must_be_clean(&with(Value::Null, 1)).is_err());
        assert!(must_be_clean(&with("ERR".into(), 0)).is_err());
    }
}
