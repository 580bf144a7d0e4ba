//! The embeddings, their true neighbours and faiss, through the scripts in `benches/vectors`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tempfile::TempDir;

use crate::run::{output, program, streamed_quietly};
use crate::tools::Tools;
use crate::workspace::Workspace;

pub(super) const DIMENSIONS: usize = 384;
pub(super) const RAW_BYTES: usize = 4 * DIMENSIONS;
pub(super) const NEIGHBOURS: usize = 10;
pub(super) const QUERIES: usize = 1000;

/// The result of running all queries.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Round {
    /// The numbers of the vectors that each query found.
    pub(super) neighbours: Vec<Vec<i64>>,
    /// Queries per CPU second.
    pub(super) rate: f64,
}

impl Round {
    /// The share of the true neighbours that it found.
    fn recall(&self, exact: &Round) -> f64 {
        let queries = exact.neighbours.iter().zip(&self.neighbours);
        let found = queries.map(|(exact, found)| {
            let first = &found[..found.len().min(NEIGHBOURS)];
            exact.iter().filter(|it| first.contains(it)).count()
        });
        found.sum::<usize>() as f64 / (NEIGHBOURS * exact.neighbours.len()) as f64
    }
}

/// Three disjoint sets of embeddings: the queries, the stored vectors, and replacements for half of those.
pub(super) struct Corpus {
    pub(super) queries: Vec<u8>,
    pub(super) vectors: Vec<u8>,
    spare: Vec<u8>,
    exact: Round,
    python: PathBuf,
    scripts: PathBuf,
    directory: TempDir,
}

impl Corpus {
    /// Embeds what the cache lacks for `count` stored vectors.
    pub(super) fn load(count: usize, directory: TempDir) -> Result<Corpus> {
        let workspace = Workspace::load()?;
        let python = Tools::python_for_vectors(&workspace)?;
        let scripts = workspace.root.join("benches/vectors");
        let rows = QUERIES + count + count / 2;
        let (mut embed, mut cache) = (program(&python), String::new());
        embed.arg(scripts.join("embeddings.py"));
        let status = streamed_quietly(embed.arg(rows.to_string()), |line| {
            line.clone_into(&mut cache);
        })?;
        ensure!(status.success(), "embeddings.py ended with {status}");
        let all = fs::read(&cache).with_context(|| format!("cannot read {cache}"))?;
        let part = |from: usize, to: usize| all[from * RAW_BYTES..to * RAW_BYTES].to_vec();
        let mut corpus = Corpus {
            queries: part(0, QUERIES),
            vectors: part(QUERIES, QUERIES + count),
            spare: part(QUERIES + count, rows),
            exact: Round::default(),
            python,
            scripts,
            directory,
        };
        corpus.find_exact()?;
        Ok(corpus)
    }

    /// The stored vectors with their numbers.
    pub(super) fn numbered(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.vectors.chunks(RAW_BYTES).enumerate()
    }

    /// Replaces the vectors with odd numbers.
    pub(super) fn replace_half(&mut self) -> Result<()> {
        let odd = self.vectors.chunks_mut(RAW_BYTES).skip(1).step_by(2);
        for (old, new) in odd.zip(self.spare.chunks(RAW_BYTES)) {
            old.copy_from_slice(new);
        }
        self.find_exact()
    }

    fn find_exact(&mut self) -> Result<()> {
        fs::write(self.directory.path().join("queries"), &self.queries)?;
        fs::write(self.directory.path().join("vectors"), &self.vectors)?;
        self.exact = self.faiss("exact")?;
        Ok(())
    }

    /// Runs `peer.py`. The arguments are separated by spaces.
    pub(super) fn faiss(&self, arguments: &str) -> Result<Round> {
        let mut peer = program(&self.python);
        peer.arg(self.scripts.join("peer.py"))
            .arg(self.directory.path())
            .args(arguments.split(' '));
        Ok(serde_json::from_str(&output(&mut peer)?)?)
    }

    pub(super) fn recall(&self, round: &Round) -> f64 {
        round.recall(&self.exact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_surplus_and_missing_results_add_no_recall() {
        let round = |neighbours| Round {
            neighbours,
            rate: 0.0,
        };
        let exact = round(vec![Vec::from_iter(0..10); 4]);
        let found = vec![
            (0..10).rev().collect(),
            vec![3; 10],
            (0..19).rev().collect(),
        ];
        assert_eq!(round(found).recall(&exact), 12.0 / 40.0);
    }
}
