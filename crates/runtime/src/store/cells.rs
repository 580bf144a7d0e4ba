//! The shards of a node, as a list of *cells* that only grows. A cell holds one shard's queues and its state on this node.
//!
//! A shard's cell is created when a message or request first names the shard, which may be before the node has the map that adds it. The
//! cell outlives the removal of its shard, without a replica or data, and is reused for the next shard with that id. So references to
//! cells stay valid, and a lookup takes no lock.

use std::ops::Index;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use base::{Rng, ShardId, lock};
use cluster_map::SHARDS_MAX;
use keyspace::ShardState;
use node::{NodeMemory, Turn, TurnConfig};

use crate::cell::{Cell, Share};

pub(crate) struct Cells {
    all: Box<[OnceLock<Box<Cell>>]>,
    len: AtomicUsize,
    /// Locked while cells are added.
    random: Mutex<Rng>,
    /// The memory of the waiting requests, summed over all cells.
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

    /// All cells in the order of their shard ids, including those of removed shards.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Cell> {
        let made = &self.all[..self.len.load(Ordering::Acquire)];
        made.iter().filter_map(OnceLock::get).map(|cell| &**cell)
    }

    /// Creates cells without a replica until there are `count`, up to the maximum number of shards.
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
