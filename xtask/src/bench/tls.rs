//! Throughput over TLS. All servers get the same certificate and the same client.

use anyhow::{Context, Result};

use super::comparison::Comparison;
use super::load::{Load, VALUE_BYTES};
use super::results::{Metric, Role, Unit};
use super::sides::Side;
use super::table::thousands;
use crate::run::{output, program};
use crate::servers::{Fsync, free_port};

const KEYS: u64 = 100_000;
const SELF_SIGNED: &str = "req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=bench -addext subjectAltName=IP:127.0.0.1 \
                           -keyout key.pem -out cert.pem";

/// GET and SET.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    let keys = bench.keys(KEYS);
    comparison.conditions = format!(
        "No fsync; {} keys with values of {VALUE_BYTES} bytes.",
        thousands(keys)
    );
    let directory = bench.folder()?;
    let mut openssl = program("openssl");
    output(openssl.args(SELF_SIGNED.split(' ')).current_dir(&directory))?;
    // Relative to a server's directory, because arguments are split at spaces.
    let name = directory.path().file_name().unwrap_or_default().display();
    let (cert, key) = (
        format!("../../{name}/cert.pem"),
        format!("../../{name}/key.pem"),
    );
    let (mut sides, mut addresses) = (Vec::new(), Vec::new());
    for server in comparison.programs {
        let port = free_port()?;
        let arguments = match server.role {
            Role::Peer => format!(
                "--tls-port {port} --tls-cert-file {cert} --tls-key-file {key} --tls-auth-clients no"
            ),
            _ => format!(
                "--set redis.tls_port={port} --set tls.cert_file={cert} --set tls.key_file={key}"
            ),
        };
        if server.role == Role::Baseline
            && !output(program(&server.path).args(["bench", "--help"]))?.contains("--tls")
        {
            eprintln!("SKIPPED the baseline: it has no TLS");
            continue;
        }
        sides.push(Side::start_with(bench, server, Fsync::Never, &arguments)?);
        addresses.push((&server.name, format!("rediss://127.0.0.1:{port}")));
    }
    comparison.fill(&sides, keys, VALUE_BYTES)?;
    let cacert = directory.path().join("cert.pem");
    for (op, pipeline) in [("get", 1), ("get", 16), ("set", 1), ("set", 16)] {
        let load = Load {
            cacert: Some(&cacert),
            ..Load::op(op, pipeline, keys)
        };
        let metric = Metric::new(load.to_string(), Unit::Commands).aiming_at(1.0);
        comparison.measure(metric, &sides, |side| {
            let found = addresses
                .iter()
                .find(|(name, _)| **name == side.program.name);
            load.run(bench, &found.context("a side has no TLS port")?.1)
        })?;
    }
    Ok(())
}
