//! The HNSW graphs that are compared: how each is filled and queried.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::corpus::{Corpus, NEIGHBOURS, QUERIES, RAW_BYTES, Round};
use crate::ask::{Answer, Connection};
use crate::bench::machine;
use crate::bench::sides::TIMEOUT;
use crate::servers::Server;

/// `M` and `EF_CONSTRUCTION` of all graphs: the defaults of `FT.CREATE` and of `VADD`.
pub(super) const LINKS: u32 = 16;
pub(super) const EF_CONSTRUCTION: u32 = 200;
/// How long a node may work on a graph in the background.
pub(super) const LINKING: Duration = Duration::from_secs(1800);
const EF_MAX: usize = 1024;
const PIPELINE: usize = 16;

#[derive(Clone, Copy)]
pub(super) enum Engine<'a> {
    /// The index `near`, on the field `v` of hashes that are named by their numbers.
    Index(&'a Server),
    /// The vector set that is named after its quantization.
    Set(&'a Server, &'static str),
    Faiss,
}

/// A command with one binary argument, between words that are separated by spaces.
fn command(before: &str, binary: &[u8], after: &str) -> Vec<Vec<u8>> {
    let [before, after] = [before, after].map(|it| it.split_whitespace().map(Vec::from));
    before.chain([binary.to_vec()]).chain(after).collect()
}

fn pipelined(node: &Server, commands: &[Vec<Vec<u8>>]) -> Result<Vec<Answer>> {
    let mut connection = Connection::open(node.port, TIMEOUT)?;
    let mut answers = Vec::new();
    for pipeline in commands.chunks(PIPELINE) {
        answers.extend(connection.call_all(pipeline)?);
    }
    Ok(answers)
}

/// Writes vectors, and waits until the node is idle.
pub(super) fn store<'v>(
    node: &Server,
    set: Option<&str>,
    vectors: impl Iterator<Item = (usize, &'v [u8])>,
) -> Result<()> {
    let write = |(number, vector)| match set {
        None => command(&format!("HSET {number} v"), vector, ""),
        Some(set) => {
            let options = format!("{number} {set} EF {EF_CONSTRUCTION} M {LINKS}");
            command(&format!("VADD {set} FP32"), vector, &options)
        }
    };
    for answer in pipelined(node, &Vec::from_iter(vectors.map(write)))? {
        ensure!(
            matches!(answer, Answer::Integer(_)),
            "a write returned {answer:?}"
        );
    }
    wait_until_idle(node)
}

/// Background work, such as linking or a snapshot, would count as the CPU time and memory of what follows.
pub(super) fn wait_until_idle(node: &Server) -> Result<()> {
    const WINDOW: Duration = Duration::from_secs(2);
    const BUSY_SECONDS: f64 = 0.05;
    let start = Instant::now();
    while start.elapsed() < LINKING {
        let before = machine::cpu_seconds(node.pid())?;
        thread::sleep(WINDOW);
        if machine::cpu_seconds(node.pid())? - before < BUSY_SECONDS {
            return Ok(());
        }
    }
    bail!("the server is still busy after {LINKING:?}")
}

/// The numbers in a reply of `VSIM`, or of `FT.SEARCH`, which begins with a count.
fn neighbours(answer: Answer) -> Result<Vec<i64>> {
    let Answer::Array(parts) = answer else {
        bail!("a query returned {answer:?}");
    };
    let names = parts.iter().filter_map(|part| match part {
        Answer::Bulk(name) => Some(name.parse().context("a neighbour is no number")),
        _ => None,
    });
    names.collect()
}

impl Engine<'_> {
    /// Runs all queries at least once, and again until the time is over. Without `ef`, the engine uses its default.
    pub(super) fn round(self, corpus: &Corpus, ef: Option<usize>, seconds: f64) -> Result<Round> {
        let option = |name: &str| ef.map_or(String::new(), |ef| format!("{name} {ef}"));
        let queries = corpus.queries.chunks(RAW_BYTES);
        let (node, commands): (_, Vec<_>) = match self {
            Engine::Faiss => {
                let ef = ef.context("faiss needs an EF")?;
                return corpus.faiss(&format!("search {ef} {seconds}"));
            }
            Engine::Index(node) => {
                let knn = format!("*=>[KNN {NEIGHBOURS} @v $q {}]", option("EF_RUNTIME"));
                let search = command("FT.SEARCH near", knn.as_bytes(), "NOCONTENT DIALECT 2");
                let ask = |query| [search.clone(), command("PARAMS 2 q", query, "")].concat();
                (node, queries.map(ask).collect())
            }
            Engine::Set(node, set) => {
                // Redis otherwise pays for a thread per query.
                let options = format!("COUNT {NEIGHBOURS} {} NOTHREAD", option("EF"));
                let ask = |query| command(&format!("VSIM {set} FP32"), query, &options);
                (node, queries.map(ask).collect())
            }
        };
        let (start, before) = (Instant::now(), machine::cpu_seconds(node.pid())?);
        let (mut passes, mut found) = (0, Vec::new());
        while passes == 0 || start.elapsed().as_secs_f64() < seconds {
            let answers = pipelined(node, &commands)?.into_iter();
            found = answers.map(neighbours).collect::<Result<_>>()?;
            passes += 1;
        }
        Ok(Round {
            neighbours: found,
            rate: (passes * QUERIES) as f64 / (machine::cpu_seconds(node.pid())? - before),
        })
    }

    pub(super) fn recall(self, corpus: &Corpus, ef: Option<usize>) -> Result<f64> {
        Ok(corpus.recall(&self.round(corpus, ef, 0.0)?))
    }

    /// The smallest number of candidates that reaches the recall, or [`EF_MAX`].
    pub(super) fn tune(self, corpus: &Corpus, recall: f64) -> Result<usize> {
        let (mut least, mut most) = (NEIGHBOURS, EF_MAX);
        while least < most {
            // Large values are slow, so it approaches from below.
            let ef = least.midpoint(most).min(2 * least);
            match self.recall(corpus, Some(ef))? >= recall {
                true => most = ef,
                false => least = ef + 1,
            }
        }
        Ok(least)
    }
}
