//! Tests of [`Vectors`] against a scan, and of the graph's invariants.

use std::collections::BTreeSet;

use super::*;
use crate::{Metric, VectorId, Vectors};

const DIMENSIONS: usize = 16;
const DEFAULT: Option<Graph> = Some(Graph {
    links: 16,
    ef_construction: 200,
});
const SPARSE: Option<Graph> = Some(Graph {
    links: 2,
    ef_construction: 4,
});

/// Vectors with distinct owners, and a source of points in 20 clusters.
struct Fixture {
    vectors: Vectors,
    live: Vec<(VectorId, u32)>,
    inserted: u32,
    rng: Rng,
}

impl Fixture {
    fn new(metric: Metric, graph: Option<Graph>, seed: u64) -> Fixture {
        let vectors = Vectors::new(DIMENSIONS, metric, graph, seed);
        Fixture {
            vectors,
            live: Vec::new(),
            inserted: 0,
            rng: Rng::new(!seed),
        }
    }

    fn point(&mut self) -> [f32; DIMENSIONS] {
        let unit = |rng: &mut Rng| rng.below(2001) as f32 / 1000.0 - 1.0;
        let mut centre = Rng::new(self.rng.below(20));
        [(); DIMENSIONS].map(|()| unit(&mut centre) + 0.4 * unit(&mut self.rng))
    }

    fn insert(&mut self, vector: &[f32]) -> VectorId {
        let id = self.vectors.insert(self.inserted, vector);
        self.live.push((id, self.inserted));
        self.inserted += 1;
        id
    }

    fn add(&mut self, count: usize) {
        for _ in 0..count {
            let point = self.point();
            self.insert(&point);
        }
    }

    fn remove(&mut self, count: usize) {
        for _ in 0..count.min(self.live.len()) {
            let (id, _) = self.live.swap_remove(self.rng.index(self.live.len()));
            self.vectors.remove(id);
        }
    }

    fn settle(&mut self) {
        while self.vectors.backlog() > 0 {
            assert!((1..20_000).contains(&self.vectors.link(1000)));
        }
        assert_eq!(self.vectors.link(1000), 0);
        self.check();
    }

    /// The candidates in ascending order, and the distances computed.
    fn query(
        &self,
        vector: &[f32],
        ef: usize,
        accepted: fn(u32) -> bool,
    ) -> (Vec<(f32, u32)>, usize) {
        let (probe, mut found) = (self.vectors.probe(vector), Vec::new());
        let mut visit = |owner| {
            let (id, _) = self.live.iter().find(|it| it.1 == owner).unwrap();
            found.push((self.vectors.distance(&probe, *id) as f32, owner));
        };
        let spent = self
            .vectors
            .candidates(&probe, ef, usize::MAX, &accepted, &mut visit);
        found.sort_by(|a, b| a.partial_cmp(b).unwrap());
        (found, spent.unwrap())
    }

    fn scan(&self, vector: &[f32], accepted: fn(u32) -> bool) -> Vec<(f32, u32)> {
        let probe = self.vectors.probe(vector);
        let live = self.live.iter().filter(|&&(_, owner)| accepted(owner));
        let mut all: Vec<_> = live
            .map(|&(id, owner)| (self.vectors.distance(&probe, id) as f32, owner))
            .collect();
        all.sort_unstable_by(|a, b| a.partial_cmp(b).unwrap());
        all
    }

    /// Demands a recall@10 of 0.95 at an ef of 20, with a fraction of the distances of a scan.
    #[track_caller]
    fn assert_recall(&mut self, accepted: fn(u32) -> bool, most_distances: usize) {
        let (mut hits, mut distances) = (0, 0);
        for _ in 0..50 {
            let point = self.point();
            let tenth = self.scan(&point, accepted)[9].0;
            let (found, spent) = self.query(&point, 20, accepted);
            assert_eq!(found.len(), 20);
            hits += found[..10].iter().filter(|hit| hit.0 <= tenth).count();
            distances += spent;
        }
        assert!(hits >= 475, "{hits} of 500 found");
        assert!(distances / 50 <= most_distances, "{distances} distances");
    }

    fn check(&self) {
        let Vectors {
            store,
            unlinked,
            graph: Some(graph),
            ..
        } = &self.vectors
        else {
            return;
        };
        let mut ring = BTreeSet::new();
        let mut cursor = graph.entry;
        while let Some(node) = cursor.filter(|&node| ring.insert(node)) {
            assert_eq!(graph.slot(graph.slot(node).next).previous, node);
            assert!(graph.slot(node).level <= graph.slot(graph.entry.unwrap()).level);
            cursor = Some(graph.slot(node).next);
        }
        assert_eq!(
            (ring.len(), graph.by_content.len()),
            (graph.nodes, graph.nodes)
        );
        let may_route = matches!(graph.sweep, Some(Sweep::Condemn | Sweep::Repair { .. }));
        let mut owned = unlinked.len();
        for id in 0..graph.slots.len() as u32 {
            let slot = graph.slot(id);
            assert_eq!(ring.contains(&id), slot.role == Role::Node);
            assert_eq!(graph.condemned.contains(&id), slot.role == Role::Condemned);
            if slot.role != Role::Node {
                continue;
            }
            let owners = graph.owners(store, id).flatten().count();
            assert_eq!(graph.vacant.contains(&id), owners == 0);
            owned += owners;
            for level in 0..=slot.level {
                let targets = graph.links.get(id, level);
                for (index, &target) in targets.iter().enumerate() {
                    assert!(target != id && !targets[..index].contains(&target));
                    assert!(graph.slot(target).level >= level);
                    assert!(
                        graph.is_node(target) || may_route && graph.condemned.contains(&target)
                    );
                }
            }
        }
        assert_eq!(owned, self.live.len());
    }
}

#[test]
fn recall_holds_for_each_metric_and_with_a_filter() {
    for metric in [Metric::L2, Metric::InnerProduct, Metric::Cosine] {
        let mut fixture = Fixture::new(metric, DEFAULT, 1);
        fixture.add(1500);
        fixture.settle();
        fixture.assert_recall(|_| true, 250);
        fixture.assert_recall(|owner| owner % 10 == 0, 900);
    }
}

#[test]
fn sketches_cost_no_recall() {
    // Clusters; ones that are tighter than the errors of sketches, also from afar; and a large common offset.
    for (metric, spread, distance, offset) in [
        (Metric::Cosine, 0.4, 0.0, 0.0),
        (Metric::InnerProduct, 0.4, 0.0, 0.0),
        (Metric::Cosine, 0.003, 0.0, 0.0),
        (Metric::L2, 0.003, 0.3, 0.0),
        (Metric::L2, 0.4, 0.0, 1000.0),
    ] {
        let point = |rng: &mut Rng, spread: f32| {
            let unit = |rng: &mut Rng| rng.below(20_001) as f32 / 10_000.0 - 1.0;
            let mut centre = Rng::new(rng.below(3));
            let own = [(); 12].map(|()| spread * unit(rng));
            Vec::from_iter((0..96).map(|at| offset + unit(&mut centre) + own[at % 12]))
        };
        let graph = Some(Graph {
            links: 8,
            ef_construction: 40,
        });
        let mut all = [(); 2].map(|()| Vectors::new(96, metric, graph, 1));
        all[1].store = all[1].store.without_estimates();
        let [sketched, exact] = all.map(|vectors| {
            let (mut fixture, rng) = (Fixture::new(metric, None, 1), &mut Rng::new(2));
            fixture.vectors = vectors;
            (0..900).for_each(|_| _ = fixture.insert(&point(rng, spread)));
            fixture.settle();
            let hits = |_| {
                let point = point(rng, spread + distance);
                let tenth = fixture.scan(&point, |_| true)[9].0;
                let found = fixture.query(&point, 20, |_| true).0;
                found[..10].iter().filter(|hit| hit.0 <= tenth).count()
            };
            (0..100).map(hits).sum::<usize>()
        });
        assert!(
            sketched + 10 >= exact,
            "{metric:?} {spread}: {sketched} against {exact}"
        );
    }
}

#[test]
fn a_saved_graph_names_vectors_by_their_elements() {
    let vector = Vec::from_iter((0..100).map(|at| at as f32 / 7.0));
    let mut store = Store::new(100, Metric::L2);
    let id = store.insert_prepared(0, &store.prepare(&vector));
    let bytes = Vec::from_iter(vector.iter().flat_map(|it| it.to_le_bytes()));
    assert_eq!(Hnsw::hash_with(5, &store, id), xxh3_64_with_seed(&bytes, 5));
}

#[test]
fn recall_holds_through_churn() {
    let mut fixture = Fixture::new(Metric::L2, DEFAULT, 2);
    fixture.add(2000);
    fixture.settle();
    for _ in 0..20 {
        fixture.remove(70);
        fixture.add(70);
        fixture.settle();
    }
    fixture.assert_recall(|_| true, 250);
    assert!(
        fixture.live.iter().all(|(id, _)| id.0 < 2400),
        "ids are reused"
    );
    for (removed, added) in [(1000, 1000), (2000, 2000), (1800, 0)] {
        fixture.remove(removed);
        fixture.add(added);
        fixture.settle();
        fixture.assert_recall(|_| true, 250);
    }
    fixture.remove(200);
    fixture.settle();
    assert_eq!(fixture.vectors.memory_bytes(), 0);
}

fn saved(vectors: &Vectors, damage: impl Fn(&mut Vec<u8>)) -> SavedGraph {
    let (mut saved, mut next) = (SavedGraph::default(), Some(0));
    while let Some(from) = next {
        let mut chunk = Vec::new();
        next = vectors.save(from, 1000, &mut chunk);
        damage(&mut chunk);
        saved.push(&chunk);
    }
    saved
}

#[test]
fn a_saved_graph_is_adopted_whatever_has_changed_since() {
    let mut fixture = Fixture::new(Metric::L2, DEFAULT, 6);
    let points = Vec::from_iter((0..1500).map(|_| fixture.point()));
    for point in &points {
        fixture.insert(point);
    }
    let built = fixture.vectors.link(usize::MAX);
    for (gone, new, most) in [
        (0, 0, 0.03),
        (150, 150, 0.3),
        (700, 0, 1.0),
        (1200, 1200, 1.1),
    ] {
        let mut restarted = Fixture::new(Metric::L2, DEFAULT, 7);
        restarted.vectors.adopt(saved(&fixture.vectors, |_| {}));
        restarted.add(new);
        for point in points[gone..].iter().rev().chain(&points[1490..]) {
            restarted.insert(point);
        }
        let mut spent = 0;
        while restarted.vectors.adopted().is_some() {
            let probe = restarted.vectors.probe(&points[0]);
            let found =
                (restarted.vectors).candidates(&probe, 9, usize::MAX, &|_| true, &mut |_| {});
            assert_eq!(found, None);
            spent += restarted.vectors.link(2000);
            restarted.remove(usize::from(gone == 150));
        }
        spent += restarted.vectors.link(usize::MAX);
        assert!(
            spent as f64 <= most * built as f64,
            "{gone}: {spent} of {built}"
        );
        restarted.settle();
        restarted.assert_recall(|_| true, 250);
    }
}

#[test]
fn a_damaged_graph_leads_to_a_valid_one() {
    let mut fixture = Fixture::new(Metric::L2, SPARSE, 8);
    let points = Vec::from_iter((0..60).map(|_| fixture.point()));
    for point in &points {
        fixture.insert(point);
    }
    fixture.settle();
    for seed in 0..2000 {
        let damage = |chunk: &mut Vec<u8>| {
            let mut rng = Rng::new(seed);
            let at = rng.index(chunk.len());
            chunk[at] = rng.below(if seed % 2 == 0 { 256 } else { 9 }) as u8;
        };
        let mut restarted = Fixture::new(Metric::L2, SPARSE, seed);
        restarted.vectors.adopt(saved(&fixture.vectors, damage));
        for point in &points {
            restarted.insert(point);
        }
        restarted.settle();
    }
}

#[test]
fn equidistant_vectors_take_a_bounded_number_of_distances() {
    let graph = Graph {
        links: 80,
        ef_construction: 80,
    };
    let mut vectors = Vectors::new(170, Metric::L2, Some(graph), 1);
    for owner in 0..170 {
        let vector = Vec::from_iter((0..170).map(|at| f32::from(at == owner)));
        vectors.insert(owner, &vector);
        assert!(vectors.link(usize::MAX) < 400_000);
    }
}

#[test]
fn duplicates_neither_trap_a_walk_nor_get_lost() {
    let mut fixture = Fixture::new(Metric::Cosine, DEFAULT, 3);
    let mut repeated = [(); 10].map(|()| fixture.point());
    repeated[0] = [0.0; DIMENSIONS];
    for round in 0..200 {
        for vector in &repeated {
            fixture.insert(vector);
        }
        fixture.add(if round < 100 { 0 } else { 10 });
    }
    for removed in [0, 1500] {
        fixture.remove(removed);
        fixture.settle();
        fixture.assert_recall(|_| true, 250);
        let mut equal = fixture.scan(&repeated[1], |_| true);
        equal.retain(|hit| hit.0 == 0.0);
        assert_eq!(fixture.query(&repeated[1], equal.len(), |_| true).0, equal);
    }
}

#[test]
fn a_node_rises_with_its_twins() {
    let mut fixture = Fixture::new(Metric::L2, DEFAULT, 4);
    fixture.add(20);
    let point = fixture.point();
    let node = fixture.insert(&point).0;
    (0..2000).for_each(|_| _ = fixture.insert(&point));
    fixture.settle();
    let graph = fixture.vectors.graph.as_ref().unwrap();
    assert!(graph.top_level() >= 2 && graph.entry == Some(node));
}

#[test]
fn a_vector_that_returns_takes_its_vacant_node() {
    let mut fixture = Fixture::new(Metric::L2, DEFAULT, 4);
    fixture.add(100);
    let point = fixture.point();
    fixture.insert(&point);
    fixture.settle();
    for _ in 0..20 {
        fixture.vectors.remove(fixture.live.pop().unwrap().0);
        assert_eq!(fixture.insert(&point), VectorId(101));
        assert_eq!(fixture.vectors.link(usize::MAX), 1);
    }
    assert_eq!(fixture.query(&point, 1, |_| true).0, [(0.0, 120)]);
}

#[test]
fn every_live_vector_is_reachable_after_every_step() {
    for seed in 0..24 {
        let metric = [Metric::L2, Metric::InnerProduct, Metric::Cosine][seed as usize % 3];
        let mut fixture = Fixture::new(metric, SPARSE.filter(|_| seed > 0), seed);
        for step in 0..600 {
            let count = fixture.rng.index(6);
            match fixture.rng.below(8) {
                0 | 1 => fixture.add(count),
                2 => _ = fixture.insert(&[count as f32; DIMENSIONS]),
                3 => fixture.remove(if step % 200 > 170 { 10 * count } else { count }),
                _ => {
                    let is_idle = fixture.vectors.backlog() == 0;
                    assert_eq!(
                        fixture.vectors.link(1 + count * count * count) == 0,
                        is_idle
                    );
                }
            }
            fixture.check();
            let point = fixture.point();
            let found = fixture.query(&point, usize::MAX, |owner| owner % 7 > 0).0;
            assert_eq!(
                found,
                fixture.scan(&point, |owner| owner % 7 > 0),
                "seed {seed}"
            );
        }
        fixture.settle();
    }
}

#[test]
fn queries_and_changes_go_on_while_a_task_links() {
    for seed in 0..12 {
        let (mut fixture, mut task) = (Fixture::new(Metric::L2, SPARSE, seed), None);
        for step in 0..600 {
            let count = fixture.rng.index(6);
            match fixture.rng.below(9) {
                0 | 1 => fixture.add(count),
                2 => _ = fixture.insert(&[count as f32; DIMENSIONS]),
                3 => fixture.remove(if step % 200 > 170 { 10 * count } else { count }),
                4 | 5 => {
                    let new = fixture.vectors.link_by_task(count, 100 * count, count).1;
                    assert!(task.is_none() || new.is_none());
                    task = task.or(new);
                }
                // Some tasks are dropped, and some end early.
                _ => {
                    if let Some(task) = task.take().filter(|_| count > 0) {
                        task.run(&|| count == 1);
                    }
                }
            }
            if !fixture.vectors.has_task() {
                fixture.check();
            }
            let point = fixture.point();
            let found = fixture.query(&point, usize::MAX, |_| true).0;
            assert_eq!(found, fixture.scan(&point, |_| true), "seed {seed}");
        }
        drop(task);
        fixture.remove(usize::MAX);
        while fixture.vectors.backlog() > 0 {
            fixture.vectors.link_by_task(100, 100, 0);
        }
        assert_eq!(fixture.vectors.memory_bytes(), 0);
    }
}

#[test]
fn a_small_backlog_needs_no_task_and_a_task_that_yields_links_a_slice() {
    let mut fixture = Fixture::new(Metric::L2, SPARSE, 1);
    fixture.add(9);
    assert!(fixture.vectors.link_by_task(100_000, 1, 10).1.is_none());
    assert_eq!(fixture.vectors.backlog(), 0);
    fixture.add(500);
    let task = fixture.vectors.link_by_task(1000, 100_000, 10).1;
    task.unwrap().run(&|| true);
    let spent = fixture.vectors.link_by_task(0, 0, 0).0;
    assert!((1000..2000).contains(&spent), "{spent}");
}

#[test]
fn marks_of_diverse_links_change_neither_links_nor_costs() {
    for (metric, links) in [
        (Metric::L2, 2),
        (Metric::InnerProduct, 4),
        (Metric::Cosine, 17),
    ] {
        let graph = Some(Graph {
            links,
            ef_construction: 40,
        });
        let [mut marked, mut plain] = [(); 2].map(|()| Vectors::new(48, metric, graph, 1));
        let (mut rng, mut live, mut marks) = (Rng::new(2), Vec::new(), 0);
        for owner in 0..260 {
            // Few values, so that some distances tie.
            let point = [(); 48].map(|()| rng.below(3) as f32 - 1.0);
            live.push(marked.insert(owner, &point));
            plain.insert(owner, &point);
            if owner > 100 && owner % 2 == 0 {
                let id = live.swap_remove(rng.index(live.len()));
                marked.remove(id);
                plain.remove(id);
            }
            while marked.backlog() > 0 {
                let graph = plain.graph.as_mut().unwrap();
                for node in 0..graph.slots.len() as u32 {
                    for level in 0..=graph.slot(node).level {
                        if graph.is_node(node) && !graph.links.diverse(node, level).is_empty() {
                            let targets = graph.links.get(node, level).to_vec();
                            graph.links.set(node, level, &targets);
                            marks += 1;
                        }
                    }
                }
                assert_eq!(marked.link(500), plain.link(500));
            }
        }
        assert!(marks > 100);
        assert_eq!(
            saved(&marked, |_| {}).chunks(),
            saved(&plain, |_| {}).chunks()
        );
    }
}

#[test]
fn a_query_beyond_its_limit_visits_nothing() {
    for (graph, unlinked) in [(None, 0), (DEFAULT, 0), (DEFAULT, 30)] {
        let mut fixture = Fixture::new(Metric::L2, graph, 5);
        fixture.add(200);
        fixture.settle();
        fixture.add(unlinked);
        let point = fixture.point();
        let (found, spent) = fixture.query(&point, 10, |owner| owner % 2 == 0);
        assert_eq!(found.len(), graph.map_or(100, |_| 10 + unlinked / 2));
        let (vectors, even) = (&fixture.vectors, |owner| owner % 2 == 0);
        let probe = vectors.probe(&point);
        assert_eq!(
            vectors.candidates(&probe, 10, spent, &even, &mut |_| ()),
            Some(spent)
        );
        for limit in [0, spent - 1] {
            assert_eq!(
                vectors.candidates(&probe, 10, limit, &even, &mut |_| panic!()),
                None
            );
        }
    }
}

#[test]
fn only_a_live_vector_is_compared_or_changes_its_owner() {
    let mut fixture = Fixture::new(Metric::Cosine, DEFAULT, 6);
    let [id, removed] = [[2.0, 0.0], [0.0, 2.0]].map(|vector| fixture.insert(&vector));
    fixture.settle();
    let vectors = &mut fixture.vectors;
    assert!(vectors.equals(id, &[5.0, 0.0]) && !vectors.equals(id, &[5.0, 1.0]));
    vectors.set_owner(id, 7);
    fixture.live[0].1 = 7;
    assert_eq!(vectors.backlog(), 0);
    for gone in [removed, removed, VectorId(u32::MAX)] {
        vectors.remove(gone);
        vectors.set_owner(gone, 8);
        assert!(!vectors.equals(gone, &[0.0, 2.0]));
    }
    assert_eq!(fixture.query(&[0.0, 1.0], 10, |_| true).0, [(1.0, 7)]);
}

#[test]
fn memory_is_close_to_the_raw_size() {
    const RAW_BYTES: usize = 384 * 4;
    let graph = Graph {
        links: 16,
        ef_construction: 16,
    };
    let mut vectors = Vectors::new(384, Metric::L2, Some(graph), 7);
    for count in 1..=1100 {
        vectors.insert(count, &[count as f32; 384]);
        vectors.link(usize::MAX);
        let tenths = if count < 200 { 23 } else { 14 };
        assert!(vectors.memory_bytes() <= 500 + count as usize * RAW_BYTES * tenths / 10);
    }
}

#[test]
fn memory_is_counted_before_linking_and_follows_removals() {
    for graph in [None, SPARSE] {
        let mut vectors = Vectors::new(384, Metric::L2, graph, 7);
        let ids = Vec::from_iter((0..640).map(|at| vectors.insert(at, &[at as f32; 384])));
        let full = vectors.memory_bytes();
        vectors.link(usize::MAX);
        assert!(vectors.memory_bytes() < full + full / 20);
        let (kept, removed): (Vec<_>, Vec<_>) = ids.iter().partition(|id| id.0 % 20 == 0);
        removed.into_iter().for_each(|id| vectors.remove(id));
        assert!(vectors.memory_bytes() - vectors.removed_bytes() < full / 5);
        vectors.link(usize::MAX);
        assert!(vectors.memory_bytes() < full / 5);
        let is_whole = |id: VectorId| vectors.equals(id, &[id.0 as f32; 384]);
        assert!(kept.into_iter().all(is_whole));
    }
}

#[test]
fn a_clone_is_not_affected_by_later_changes() {
    let mut fixture = Fixture::new(Metric::L2, SPARSE, 8);
    fixture.add(300);
    fixture.settle();
    let point = fixture.point();
    let expected = fixture.query(&point, 20, |_| true);
    let shared = (fixture.vectors.clone(), fixture.live.clone());
    fixture.remove(200);
    fixture.add(200);
    fixture.settle();
    assert_ne!(fixture.query(&point, 20, |_| true), expected);
    (fixture.vectors, fixture.live) = shared;
    fixture.check();
    assert_eq!(fixture.query(&point, 20, |_| true), expected);
}
