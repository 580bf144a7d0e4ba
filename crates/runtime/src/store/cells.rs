//! The shards of a node, as a list that only grows.
//!
//! A shard's cell is made when anything first names the shard, which may be before the node has the map that adds it. It
//! outlives the removal of its shard, without a replica or data, and serves the next shard with that id. So references to
//! cells stay valid, and finding one takes no lock.

use std::ops::Index;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use base::{Rng, ShardId, lock};
use keyspace::ShardState;
use meta::SHARDS_MAX;
use node::{NodeMemory, Turn, TurnConfig};

use crate::cell::{Cell, Share};

pub(crate) struct Cells {
    all: Box<[OnceLock<Box<Cell>>]>,
    len: AtomicUsize,
    /// Locked while cells are added.
    random: Mutex<Rng>,
    /// What the requests take that wait in all cells.
    waiting: Arc<AtomicUsize>,
}

impl Cells {
    pub(crate) fn new(shards: Vec<(Turn, ShardState)>, mut random: Rng) -> Cells {
        let (len, waiting) = (shards.len(), Arc::default());
        let cells = shards.into_iter().map(|(turn, keyspace)| {
            let cell = Cell::new(turn, keyspace, Rng::new(random.draw()), Share::of(&waiting));
            OnceLock::from(Box::new(cell))
        });
        let all = cells.chain(std::iter::repeat_with(OnceLock::new));
        Cells {
            all: all.take(SHARDS_MAX as usize).collect(),
            len: AtomicUsize::new(len),
            random: Mutex::new(random),
            waiting,
        }
    }

    #[inline]
    pub(crate) fn get(&self, shard: usize) -> Option<&Cell> {
        self.all.get(shard)?.get().map(|cell| &**cell)
    }

    /// In the order of the shards, with those that were removed.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Cell> {
        let made = &self.all[..self.len.load(Ordering::Acquire)];
        made.iter().filter_map(OnceLock::get).map(|cell| &**cell)
    }

    /// Makes cells without a replica until there are `count`, as far as there may be.
    pub(crate) fn grow(
        &self,
        count: u32,
        memory: &Arc<NodeMemory>,
        config: impl Fn(ShardId) -> TurnConfig,
    ) {
        let mut random = lock(&self.random);
        for (shard, place) in (0..count).map(ShardId).zip(&self.all) {
            place.get_or_init(|| {
                let mut turn = Turn::new(config(shard));
                turn.share_memory(Arc::clone(memory));
                let keyspace = ShardState::new(turn.config().hash_seed);
                let (random, waiting) = (Rng::new(random.draw()), Share::of(&self.waiting));
                Box::new(Cell::new(turn, keyspace, random, waiting))
            });
            self.len.fetch_max(shard.0 as usize + 1, Ordering::AcqRel);
        }
    }
}

impl Index<usize> for Cells {
    type Output = Cell;

    #[inline]
    fn index(&self, shard: usize) -> &Cell {
        self.get(shard).expect("the shard has had a cell made")
    }
}
