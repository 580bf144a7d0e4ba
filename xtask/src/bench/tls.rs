//! Throughput and CPU per command over TLS, against Valkey. Both servers get the same certificate and the same client.

use std::path::Path;

use anyhow::Result;

use super::table::{Target, thousands};
use super::{Bench, load};
use crate::run::{output, program};
use crate::servers::{Fsync, Recipe, free_port};
use crate::tools::Tools;
use crate::workspace::Workspace;

const KEYS: u64 = 100_000;
const SELF_SIGNED: &str = "req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=bench -addext subjectAltName=IP:127.0.0.1 \
                           -keyout key.pem -out cert.pem";

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let valkey = match Tools::valkey_server(&Workspace::load()?) {
        Err(error) if bench.options.only.is_none() => {
            println!("TLS was not measured: {error:#}");
            return Ok(());
        }
        valkey => valkey?,
    };
    let (rounds, seconds) = (
        bench.options.rounds.to_string(),
        bench.options.seconds.to_string(),
    );
    println!(
        "TLS against {}: {} keys with values of {} B, 50 clients, no fsync; {rounds} rounds of {seconds} s on each server, \
         alternating.\n",
        output(program(&valkey).arg("--version"))?.trim(),
        thousands(bench.keys(KEYS)),
        load::VALUE_BYTES,
    );
    println!(
        "| command | pipeline | Piccolo, commands/s | Valkey, commands/s | ratio | target | reached \
         | Piccolo, CPU µs per command | Valkey, CPU µs per command |\n| --- | --: | --: | --: | --: | --- | --- | --: | --: |"
    );
    for (op, pipeline) in [("get", "1"), ("get", "16"), ("set", "1"), ("set", "16")] {
        let arguments = [
            "--op",
            op,
            "--pipeline",
            pipeline,
            "--rounds",
            &rounds,
            "--seconds",
            &seconds,
        ];
        let cells = compare(bench, &valkey, &arguments)?;
        println!("| {} | {pipeline} | {cells} |", op.to_uppercase());
    }
    Ok(())
}

fn compare(bench: &Bench<'_>, valkey: &Path, arguments: &[&str]) -> Result<String> {
    // Declared before the servers, so that it is removed after them.
    let folder = bench.folder()?;
    let home = folder.path();
    output(
        program("openssl")
            .args(SELF_SIGNED.split(' '))
            .current_dir(home),
    )?;
    let [ours, theirs] = [free_port()?, free_port()?];
    let _piccolo = Recipe::piccolo(&bench.piccolo, home.join("piccolo"), Fsync::Never)?
        .with_arguments(&format!("--set redis.tls_port={ours} --set tls.cert_file=../cert.pem --set tls.key_file=../key.pem"))
        .start(0)?;
    let _valkey = Recipe::redis(valkey, home.join("valkey"), Fsync::Never)
        .with_arguments(&format!("--tls-port {theirs} --tls-cert-file ../cert.pem --tls-key-file ../key.pem --tls-auth-clients no"))
        .start(0)?;
    let [ours, theirs] = [ours, theirs].map(|port| format!("rediss://127.0.0.1:{port}"));
    let cacert = format!("--cacert={}", home.join("cert.pem").display());
    let result = load::compare(
        bench,
        [&ours, &theirs],
        bench.keys(KEYS),
        &[arguments, &[&cacert]].concat(),
    )?;
    load::must_be_clean(&result)?;
    let median = |server: usize, name: &str| {
        load::figure(&result, &format!("/servers/{server}/median/{name}"))
    };
    Ok(format!(
        "{} | {} | {} | {:.2} | {:.2}",
        thousands(median(0, "commands_per_second")? as u64),
        thousands(median(1, "commands_per_second")? as u64),
        Target::AtLeast(1.0).cells(&load::ratios(&result, "throughput")?),
        median(0, "server_cpu_seconds_per_million")?,
        median(1, "server_cpu_seconds_per_million")?,
    ))
}
