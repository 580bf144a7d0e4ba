//! A real Redis for the tests that compare with it.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use golden::socket::{Client, major_version};
use golden::{Reference, Value};

/// A Redis of its own on a free port of the loopback, stopped when it is dropped.
pub(crate) struct Redis {
    /// Where it answers.
    pub(crate) address: SocketAddr,
    /// Its major version.
    pub(crate) major: u8,
    pub(crate) reference: Reference,
    child: Child,
    _folder: tempfile::TempDir,
}

impl Redis {
    /// Starts Redis 7.0. None, with a line that says so, where it is not available.
    pub(crate) fn start() -> Option<Redis> {
        Redis::named_by(Reference::Redis7, "PICCOLO_ORACLE")
    }

    /// The same for Redis 8.8.
    pub(crate) fn start_8() -> Option<Redis> {
        Redis::named_by(Reference::Redis8, "PICCOLO_ORACLE_8")
    }

    /// The same for Valkey 9.1.
    pub(crate) fn start_valkey() -> Option<Redis> {
        Redis::named_by(Reference::Valkey, "PICCOLO_VALKEY")
    }

    /// The same for Redis 8.8 with its modules. The test's name must contain `with_modules`, by which `cargo xtask test` selects it.
    pub(crate) fn start_with_modules() -> Option<Redis> {
        Redis::named_by(Reference::Modules, "PICCOLO_ORACLE_MODULES")
    }

    fn named_by(reference: Reference, variable: &str) -> Option<Redis> {
        let Some(binary) = std::env::var_os(variable) else {
            println!("SKIPPED {reference:?}: {variable} is not set");
            return None;
        };
        // Another process may take the port between the question and its use: then ask again.
        for _ in 0..10 {
            let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            let address = free.local_addr().unwrap();
            drop(free);
            let folder = tempfile::tempdir().unwrap();
            let mut child = Command::new(&binary)
                .args(["--port", &address.port().to_string(), "--bind", "127.0.0.1"])
                .args(["--save", "", "--appendonly", "no"])
                .args(["--enable-debug-command", "local"])
                .current_dir(folder.path())
                .stdout(Stdio::null())
                .spawn()
                .unwrap_or_else(|error| panic!("{} does not start: {error}", binary.display()));
            let start = Instant::now();
            while start.elapsed() < Duration::from_secs(10) && child.try_wait().unwrap().is_none() {
                let pong = Client::connect(address).and_then(|mut client| client.call(&["PING"]));
                if pong.is_ok_and(|pong| pong == Value::Simple("PONG".to_owned())) {
                    return Some(Redis {
                        address,
                        major: major_version(address).unwrap(),
                        reference,
                        child,
                        _folder: folder,
                    });
                }
                std::thread::yield_now();
            }
            // It may have ended by itself already.
            child.kill().ok();
            child.wait().unwrap();
        }
        panic!("{} does not answer", binary.display());
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // It may have ended by itself already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
