//! The Piccolo cluster that a suite runs against, and copies of the suites whose keys have no hash tags.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::PATIENCE;
use crate::ask::Connection;
use crate::run::{output, program};
use crate::servers::{Fsync, Recipe, Server};

/// How long running nodes may take to report a healthy cluster.
const FORMING: Duration = Duration::from_secs(60);

/// The hash tags with which the suites keep the keys of a test in one slot. Their other tags are the subject of a test.
const TAGS: &[&str] = &["t", "foo", "42", "45", "maxcount", "grpmaxcount"];

/// The size of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Topology {
    pub(super) nodes: u32,
    pub(super) shards: u32,
}

impl Default for Topology {
    fn default() -> Topology {
        Topology {
            nodes: 1,
            shards: 1,
        }
    }
}

impl Topology {
    /// Starts the nodes and waits until the cluster is healthy. The suite is to use the first one.
    pub(super) fn start(
        self,
        binary: &Path,
        directory: &Path,
        is_cold: bool,
    ) -> Result<Vec<Server>> {
        let settings = format!(
            "--set http.enabled=false --set cluster.shards={}",
            self.shards
        );
        let recipes = Recipe::piccolo_nodes(binary, directory, Fsync::Never, self.nodes)?;
        // No node serves before the others run.
        let nodes = thread::scope(|scope| {
            let starts = recipes
                .into_iter()
                .map(|recipe| if is_cold { recipe.all_cold() } else { recipe })
                .map(|recipe| scope.spawn(|| recipe.with_arguments(&settings).start(0)));
            let starts: Vec<_> = starts.collect();
            let nodes = starts
                .into_iter()
                .map(|start| start.join().expect("a start panicked"));
            nodes.collect::<Result<Vec<_>>>()
        })?;
        let deadline = Instant::now() + FORMING;
        let mut first = Connection::open(nodes[0].port, PATIENCE)?;
        while first.info("piccolo", "cluster_state")? != "ok" {
            ensure!(
                Instant::now() < deadline,
                "the cluster is not healthy after {FORMING:?}"
            );
            thread::sleep(Duration::from_millis(20));
        }
        // The suites start endless scripts, which only the budget ends. One test needs 10^8 steps.
        first.ask("CONFIG SET script-max-steps 110000000")?;
        Ok(nodes)
    }

    /// The directory of the suite to run: with several shards, a fresh copy without hash tags.
    pub(super) fn adapt(self, suite: PathBuf) -> Result<PathBuf> {
        if self.shards == 1 {
            return Ok(suite);
        }
        // In a directory of its own, beside which its baseline is cached.
        let home = suite.with_file_name("without-tags");
        let copy = home.join("suite");
        if copy.exists() {
            fs::remove_dir_all(&copy)?;
        }
        fs::create_dir_all(&home)?;
        output(program("cp").arg("-R").arg(&suite).arg(&copy))?;
        remove_tags(&copy.join("tests"))?;
        Ok(copy)
    }
}

/// How many values the nodes have loaded from disk. One that has crashed, or that a test has locked, counts as 0.
pub(super) fn loads(nodes: &[Server]) -> usize {
    let of = |node: &Server| -> Result<usize> {
        Ok(Connection::open(node.port, PATIENCE)?
            .info("tiering", "tiering_loads")?
            .parse()?)
    };
    nodes.iter().flat_map(of).sum()
}

fn remove_tags(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_tags(&path)?;
        } else if path.extension().is_some_and(|it| it == "tcl" || it == "py") {
            let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
            fs::write(&path, without_tags(&text))?;
        }
    }
    Ok(())
}

/// Turns `key{t}` into `key<t>`, so that keys keep their length and stay distinct. Braces that stand alone or follow a `$` are Tcl.
fn without_tags(source: &str) -> String {
    let mut text = source.to_owned();
    for tag in TAGS {
        let braced = format!("{{{tag}}}");
        let places: Vec<usize> = text.match_indices(&braced).map(|(at, _)| at).collect();
        for at in places {
            if !text[..at].ends_with([' ', '\t', '\n', '$']) {
                text.replace_range(at..at + braced.len(), &format!("<{tag}>"));
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_leave_keys_but_not_the_syntax() {
        assert_eq!(
            without_tags(r#"r mset a{t} {foo} $b{t} ${t} "{foo}c" d{other}"#),
            r#"r mset a<t> {foo} $b<t> ${t} "<foo>c" d{other}"#
        );
    }
}
