//! What tests need beyond Rust: Python packages, the programs of Redis as oracle and as clients, and, where there is a
//! Node.js, packages of its.
//!
//! All of it but the [`releases`] is kept under `target/test-tools` and nothing is installed into the machine. A tool is
//! made under another name first, so that one whose making broke off is never taken for whole.

mod conda;
mod node;
mod prometheus;
mod python;
mod redis;
mod redis_rs;
pub(crate) mod releases;
pub(crate) mod suites;

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::workspace::Workspace;

/// The environment by which tests find their programs.
pub(crate) type Variables = Vec<(&'static str, OsString)>;

/// The optional variable that names a program which starts Redis 8.8 with RedisJSON and RedisBloom.
pub(crate) const MODULES_ORACLE: &str = "PICCOLO_ORACLE_MODULES";

/// Finds each tool, or fetches it when it is first needed.
pub(crate) struct Tools;

impl Tools {
    /// All but Python, and but the Kubernetes control plane unless `is_full`. Tests report a missing one as a skip.
    pub(crate) fn bring(workspace: &Workspace, is_full: bool) -> Variables {
        let folder = workspace.target.join("test-tools");
        let mut others = match redis::bring(&folder) {
            Ok(programs) => programs,
            Err(error) => {
                println!("redis-server: not to be had: {error:#}");
                Vec::new()
            }
        };
        let mut packages = vec![
            ("PICCOLO_ORACLE_8", "redis-server", "8.8"),
            ("PICCOLO_VALKEY", "valkey-server", "9.1"),
            ("PICCOLO_RCLONE", "rclone", "1.73"),
            ("PICCOLO_HELM", "helm", "4.2"),
        ];
        if is_full {
            packages.extend([
                ("PICCOLO_KUBECTL", "kubectl", "1.34"),
                ("PICCOLO_KUBE_APISERVER", "kube-apiserver", "1.34"),
                ("PICCOLO_ETCD", "etcd", "3.4"),
            ]);
        }
        for (variable, name, version) in packages {
            match conda::bring(&folder, name, version) {
                Ok(path) => others.push((variable, path)),
                Err(error) => println!("{name} {version}: not available: {error:#}"),
            }
        }
        match redis::stock_configuration(&folder) {
            Ok(path) => others.push(("PICCOLO_DEBIAN_CONF", path)),
            Err(error) => println!("Debian's redis.conf: not available: {error:#}"),
        }
        match node::bring(workspace, &folder) {
            Ok(modules) => others.push(("PICCOLO_NODE_MODULES", modules)),
            Err(error) => println!("packages of Node.js: not to be had: {error:#}"),
        }
        match redis_rs::bring(workspace, &folder) {
            Ok(program) => others.push(("PICCOLO_REDIS_RS", program)),
            Err(error) => println!("redis-rs client: not available: {error:#}"),
        }
        for (variable, name) in [
            ("PICCOLO_PROMETHEUS", "prometheus"),
            ("PICCOLO_PROMTOOL", "promtool"),
        ] {
            match prometheus::bring(&folder, name) {
                Ok(path) => others.push((variable, path)),
                Err(error) => println!("{name}: not available: {error:#}"),
            }
        }
        // The first has no user interface, and takes half the CPU time.
        let browser = ["chromium-headless-shell", "chromium", "google-chrome"]
            .into_iter()
            .find_map(redis::in_path);
        others.extend(browser.map(|path| ("PICCOLO_CHROMIUM", path)));
        for (variable, path) in &others {
            println!("{variable}: {}", path.display());
        }
        others.into_iter().map(|it| (it.0, it.1.into())).collect()
    }

    /// The Python interpreter alone, with the packages of `tests/requirements.txt`.
    pub(crate) fn python(workspace: &Workspace) -> Result<PathBuf> {
        python::bring(workspace, &workspace.target.join("test-tools"))
    }

    /// A Python interpreter with the packages of the vector benchmark.
    pub(crate) fn python_for_vectors(workspace: &Workspace) -> Result<PathBuf> {
        let requirements = workspace.root.join("benches/vectors/requirements.txt");
        python::environment(&requirements, "faiss", &workspace.target.join("test-tools"))
    }

    /// The Node.js packages alone.
    pub(crate) fn node_modules(workspace: &Workspace) -> Result<PathBuf> {
        node::bring(workspace, &workspace.target.join("test-tools"))
    }

    /// Redis 8.8, for the conformance suites and benchmarks.
    pub(crate) fn redis_server_8(workspace: &Workspace) -> Result<PathBuf> {
        conda::bring(&workspace.target.join("test-tools"), "redis-server", "8.8")
            .context("redis-server 8.8 is not available")
    }

    /// Kvrocks 2.14, for benchmarks.
    pub(crate) fn kvrocks(workspace: &Workspace) -> Result<PathBuf> {
        conda::bring(&workspace.target.join("test-tools"), "kvrocks", "2.14")
            .context("kvrocks 2.14 is not available")
    }

    /// Valkey 9.1, for benchmarks.
    pub(crate) fn valkey_server(workspace: &Workspace) -> Result<PathBuf> {
        conda::bring(&workspace.target.join("test-tools"), "valkey-server", "9.1")
            .context("valkey-server 9.1 is not available")
    }
}
