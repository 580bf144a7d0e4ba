//! HNSW on real embeddings: recall, memory and restarts, and speed at equal recall against Redis's vector sets and faiss.

mod corpus;
mod engine;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use self::corpus::{Corpus, DIMENSIONS, NEIGHBOURS};
use self::engine::{EF_CONSTRUCTION, Engine, LINKING, LINKS, store, wait_until_idle};
use super::comparison::order;
use super::sides::TIMEOUT;
use super::table::{Target, spread, thousands};
use super::{Bench, load};
use crate::ask::Connection;
use crate::servers::{Fsync, Recipe, Server, Stop};

const VECTORS: u64 = 100_000;
const RECALL: f64 = 0.95;
/// No peer has to reach more, because the last neighbours cost out of proportion.
const COMPARED_RECALL_MAX: f64 = 0.995;
const MEMORY: Target = Target::AtMost(1.4);
const AGAINST_REDIS: Target = Target::AtLeast(1.5);
const AGAINST_FAISS: Target = Target::AtLeast(0.8);
const HEAD: &str = "| value | target | reached |\n| --- | --: | --- | --- |";

/// Prints the tables.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    if bench.options.only.is_empty() {
        eprintln!("SKIPPED vectors: it downloads a model and takes long; name it with --only");
        return Ok(());
    }
    let count = bench.keys(VECTORS);
    ensure!(count >= 100, "--keys must be at least 100");
    let mut corpus = Corpus::load(count.try_into()?, bench.folder()?)?;
    let directory = bench.folder()?;
    let recipe = Recipe::piccolo(&bench.piccolo, directory.path().join("index"), Fsync::Never)?;
    let mut node = recipe.start(0)?;

    println!("| {} vectors {HEAD}", thousands(count));
    let hashes = grown(&node, &corpus, || store(&node, None, corpus.numbered()))?;
    let index = grown(&node, &corpus, || create_index(&node))?;
    println!(
        "| memory per raw size: index | {} |",
        MEMORY.cells(&[index])
    );
    let both = MEMORY.cells(&[index + hashes]);
    println!("| memory per raw size: index and hashes | {both} |");
    print_recall("after the build", &node, &corpus)?;
    compare(bench, &node, &corpus)?;

    corpus.replace_half()?;
    store(&node, None, corpus.numbered().skip(1).step_by(2))?;
    wait_until_linked(&node)?;
    println!("\n| changes to the index {HEAD}");
    print_recall("after half are replaced", &node, &corpus)?;
    for (signal, how) in [("SIGTERM", Stop::Term), ("SIGKILL", Stop::Kill)] {
        wait_until_idle(&node)?;
        node.stop(how)?;
        let start = Instant::now();
        node = recipe.start(count)?;
        let unlinked = thousands(wait_until_linked(&node)?);
        let seconds = start.elapsed().as_secs_f64();
        println!("| most `unlinked_vectors` after {signal} | {unlinked} | | |");
        println!("| seconds from that start until all are linked | {seconds:.1} | | |");
        print_recall(&format!("after {signal}"), &node, &corpus)?;
    }
    Ok(())
}

/// How much the work adds to `used_memory`, relative to the raw size of the vectors.
fn grown(node: &Server, corpus: &Corpus, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let used = || -> Result<f64> {
        let mut connection = Connection::open(node.port, TIMEOUT)?;
        Ok(connection.info("memory", "used_memory")?.parse()?)
    };
    let before = used()?;
    work()?;
    Ok((used()? - before) / corpus.vectors.len() as f64)
}

fn create_index(node: &Server) -> Result<()> {
    let create = format!(
        "FT.CREATE near SCHEMA v VECTOR HNSW 10 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE \
         M {LINKS} EF_CONSTRUCTION {EF_CONSTRUCTION}"
    );
    let start = Instant::now();
    load::send(node, [create].into_iter())?;
    wait_until_linked(node)?;
    let seconds = start.elapsed().as_secs_f64();
    println!("| seconds to build the index | {seconds:.1} | | |");
    wait_until_idle(node)
}

/// Waits until the graph has all vectors; before that, an exact scan raises the recall. Returns the most that were unlinked.
fn wait_until_linked(node: &Server) -> Result<u64> {
    const POLL: Duration = Duration::from_millis(50);
    let mut connection = Connection::open(node.port, TIMEOUT)?;
    let (start, mut most) = (Instant::now(), 0);
    while start.elapsed() < LINKING {
        let info = connection.ask("FT.INFO near")?;
        let unlinked = info.integer_named("unlinked_vectors")?;
        most = most.max(unlinked);
        if unlinked == 0 && info.integer_named("indexing")? == 0 {
            return Ok(most);
        }
        thread::sleep(POLL);
    }
    bail!("the index is not complete after {LINKING:?}")
}

fn print_recall(when: &str, node: &Server, corpus: &Corpus) -> Result<()> {
    let recall = Engine::Index(node).recall(corpus, None)?;
    let cells = Target::AtLeast(RECALL).cells_of(&[recall], 3);
    println!("| recall@{NEIGHBOURS} {when} | {cells} |");
    Ok(())
}

/// Fills the other engines, prints the memory of their vector sets, and compares the speeds.
fn compare(bench: &Bench<'_>, indexed: &Server, corpus: &Corpus) -> Result<()> {
    let directory = bench.folder()?;
    let path = |name| directory.path().join(name);
    let node = Recipe::piccolo(&bench.piccolo, path("set"), Fsync::Never)?.start(0)?;
    let redis = Recipe::redis(bench.redis()?, path("redis"), Fsync::Never).start(0)?;
    let fill = |node, set| grown(node, corpus, || store(node, Some(set), corpus.numbered()));
    let mut engines = vec![("FT.SEARCH", Engine::Index(indexed), None)];
    for (name, set) in [("VSIM, NOQUANT", "NOQUANT"), ("VSIM, Q8", "Q8")] {
        let cells = MEMORY.cells(&[fill(&node, set)?]);
        println!("| memory per raw size: {name} | {cells} |");
        engines.push((name, Engine::Set(&node, set), None));
    }
    for (name, set) in [("Redis, NOQUANT", "NOQUANT"), ("Redis, Q8", "Q8")] {
        let memory = fill(&redis, set)?;
        println!("| memory per raw size: {name} | {memory:.2} | | |");
        engines.push((name, Engine::Set(&redis, set), Some(AGAINST_REDIS)));
    }
    corpus.faiss(&format!("build {LINKS} {EF_CONSTRUCTION}"))?;
    engines.push(("faiss", Engine::Faiss, Some(AGAINST_FAISS)));
    speeds(bench, corpus, &engines)
}

/// Each engine has a name, and a peer has the target for Piccolo's ratios to it.
fn speeds(
    bench: &Bench<'_>,
    corpus: &Corpus,
    engines: &[(&str, Engine<'_>, Option<Target>)],
) -> Result<()> {
    // Piccolo keeps a minimum of candidates, so it may be unable to go as low as `RECALL`.
    let mut goal = RECALL;
    for (_, engine, _) in engines {
        goal = goal.max(engine.recall(corpus, Some(NEIGHBOURS))?);
    }
    let goal = goal.min(COMPARED_RECALL_MAX);
    let tuned = engines.iter().map(|it| it.1.tune(corpus, goal));
    let efs: Vec<usize> = tuned.collect::<Result<_>>()?;
    let (mut rates, mut recalls) = (vec![Vec::new(); efs.len()], vec![0.0; efs.len()]);
    for at in order(bench.options.rounds, engines.len()) {
        let round = (engines[at].1).round(corpus, Some(efs[at]), bench.options.seconds)?;
        recalls[at] = corpus.recall(&round);
        rates[at].push(round.rate);
    }
    println!("\n| at a recall of {goal:.3} | EF | recall | queries per CPU second |");
    println!("| --- | --: | --: | --: |");
    for (at, (name, ..)) in engines.iter().enumerate() {
        let rate = spread(&rates[at], 0).unwrap_or_default();
        println!("| {name} | {} | {:.3} | {rate} |", efs[at], recalls[at]);
    }
    println!("\n| ratio of queries per CPU second {HEAD}");
    for (own, (name, ..)) in engines.iter().enumerate().filter(|it| it.1.2.is_none()) {
        for (at, (peer, _, target)) in engines.iter().enumerate() {
            let Some(target) = target else { continue };
            // An engine that cannot reach the recall has no speed at it.
            let ratios = rates[own].iter().zip(&rates[at]).map(|(a, b)| a / b);
            let ratios = Vec::from_iter(ratios.filter(|_| recalls[own].min(recalls[at]) >= goal));
            println!("| {name} against {peer} | {} |", target.cells(&ratios));
        }
    }
    Ok(())
}
