use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base::{NodeId, Rng, ShardId, Slot, SlotMap, SlotRange, Timestamp};
use engine::Reply;
use keyspace::Keyspace;

use super::scope::{Scope, Share};
use super::*;
use crate::acl::{Catalog, Users};
use crate::message::Message;
use crate::sentinel::{Announcement, Discovery, Endpoints, Health, Observation};
use crate::session::transaction::Transaction;
use crate::{Session, refusals};

/// Shard, term, and whether it leads.
type Replicas<'r> = &'r [(u32, u64, bool)];

/// Of three shards, the key `b` is in the first, `c` in the second and `a` in the third.
fn map() -> SlotMap {
    SlotMap::even(3)
}

fn node(id: u64, replicas: Replicas<'_>) -> Announcement {
    let roles = replicas
        .iter()
        .map(|&(shard, term, leads)| (ShardId(shard), Role { term, leads }));
    Announcement {
        node: NodeId(id),
        run_id: format!("id{id}"),
        endpoints: Endpoints {
            host: format!("n{id}"),
            cluster: [Some(7000), None],
            ..Endpoints::default()
        },
        was_named: false,
        health: Health::Serving,
        roles: Roles::new(&map(), roles),
    }
}

/// Node 1 leads shards 0 and 2, node 2 leads shard 1, and nodes 3 and 4 lead nothing.
fn nodes() -> Vec<Announcement> {
    vec![
        node(1, &[(0, 2, true), (1, 2, false), (2, 2, true)]),
        node(2, &[(0, 2, false), (1, 2, true), (2, 2, false)]),
        node(3, &[(0, 2, false), (2, 2, false)]),
        node(4, &[(1, 2, false)]),
    ]
}

/// The topology of `nodes[own]`, which reaches these nodes of four.
fn view_of(nodes: &[Announcement], own: usize, map: &SlotMap) -> Topology {
    view_after(&Topology::new(&nodes[own]).unwrap(), nodes, own, map)
}

fn view_after(old: &Topology, nodes: &[Announcement], own: usize, map: &SlotMap) -> Topology {
    let it = nodes[own].clone();
    let mut discovery = Discovery::new(it.node, it.run_id, it.endpoints, Duration::ZERO);
    discovery.set_roles(it.roles);
    nodes.iter().for_each(|it| discovery.receive(it.clone()));
    let leads = |it: &&Announcement| it.roles.replicas.values().any(|role| role.leads);
    let seen = Observation {
        is_sick: false,
        is_running: true,
        has_quorum: true,
        leaders: vec![nodes.iter().find(leads).map(|it| it.node)],
        reachable: nodes.iter().map(|it| it.node).collect(),
        members: 4,
    };
    discovery.observe(Duration::ZERO, &seen);
    old.next(&discovery, &seen, map)
}

fn view(nodes: &[Announcement], own: usize) -> Topology {
    view_of(nodes, own, &map())
}

fn lines(topology: &Topology) -> String {
    match topology.nodes(Timestamp::ZERO) {
        Reply::Verbatim { text, .. } => text.replace("myself,", ""),
        other => panic!("{other:?}"),
    }
}

struct Client {
    router: Router,
    session: Session,
    now: Duration,
}

impl Client {
    fn new(topology: Topology) -> Client {
        static CATALOG: LazyLock<Catalog> = LazyLock::new(|| Catalog::new(std::iter::empty()));
        Client {
            router: Router::new(Arc::new(topology)),
            session: Session::new(&Users::new(&CATALOG)),
            now: Duration::from_secs(100),
        }
    }

    fn route(&mut self, call: &str) -> String {
        let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        let command = engine::by_name(args[0]).unwrap();
        match (self.router).route(&self.session, command, &args, || self.now) {
            Routing::Execute => "runs".into(),
            Routing::FanOut(_) => "fans out".into(),
            Routing::Moved(Reply::Error(text)) => text.into(),
            Routing::Moved(other) => panic!("{other:?}"),
        }
    }

    fn multi(&mut self) {
        self.session.transaction = Some(Transaction::new(self.session.db));
    }
}

#[test]
fn each_node_has_one_role_and_all_agree() {
    for own in 0..4 {
        assert_eq!(
            lines(&view(&nodes(), own)),
            "id1 n1:7000@0 master - 0 0 2 connected 0-5461 10923-16383\n\
             id2 n2:7000@0 master - 0 0 2 connected 5462-10922\n\
             id3 n3:7000@0 slave id1 0 0 2 connected\n\
             id4 n4:7000@0 slave id2 0 0 2 connected\n"
        );
    }
    let shards = |own| Vec::from_iter(view(&nodes(), own).own_shards().iter().map(|it| it.0));
    assert_eq!([0, 1, 2, 3].map(shards), [&[0, 2][..], &[1], &[0, 2], &[1]]);
}

#[test]
fn a_leader_that_clients_cannot_use_gets_a_stand_in_that_forwards() {
    let changes: [fn(&mut Announcement); 4] = [
        |it| it.endpoints.cluster = [None, None],
        |it| it.endpoints.cluster = [None, Some(7000)],
        |it| it.health = Health::Down,
        |it| it.roles.replicas.clear(),
    ];
    for change in changes {
        let mut nodes = nodes();
        change(&mut nodes[1]);
        for own in [0, 2, 3] {
            let topology = view(&nodes, own);
            assert!(
                lines(&topology).starts_with("id1 n1:7000@0 master - 0 0 2 connected 0-16383\n")
            );
            assert_eq!(Client::new(topology).route("get c"), "runs");
        }
    }
}

#[test]
fn an_isolated_node_lists_no_slots() {
    let topology = view(&nodes()[2..], 0);
    assert!(topology.slots(false).is_error() && topology.shards().is_error());
    assert_eq!(topology.nodes(Timestamp::ZERO), topology.slots(false));
    assert_eq!(Client::new(topology).route("dbsize"), "runs");
}

#[test]
fn the_first_key_decides() {
    let mut client = Client::new(view(&nodes(), 0));
    for (call, expected) in [
        ("get b", "runs"),
        ("get c", "MOVED 7365 n2:7000"),
        ("mset b 1 c 2", "runs"),
        ("eval script 2 c b", "MOVED 7365 n2:7000"),
        ("eval script 0", "runs"),
        ("flushall", "runs"),
        ("function list", "runs"),
        ("function delete lib", "fans out"),
        ("dbsize", "fans out"),
        ("scan 0", "fans out"),
        ("scan nonsense", "runs"),
    ] {
        assert_eq!(client.route(call), expected, "{call}");
    }
}

#[test]
fn readonly_reads_stay_at_a_replica() {
    let mut client = Client::new(view(&nodes(), 2));
    client.session.read_only = true;
    assert_eq!(client.route("get b"), "runs");
    assert_eq!(client.route("get c"), "MOVED 7365 n2:7000");
    assert_eq!(client.route("set b 1"), "MOVED 3300 n1:7000");
}

#[test]
fn transactions_and_refused_pipelines_are_not_redirected() {
    let mut client = Client::new(view(&nodes(), 0));
    client.multi();
    assert_eq!(client.route("incr c"), "runs");
    assert_eq!(client.route("dbsize"), "runs");
    client.session.discard();
    client.session.fence.raise(refusals::CUT_OFF);
    assert_eq!(client.route("incr c"), "runs");
}

#[test]
fn no_command_overtakes_one_that_was_redirected() {
    let mut client = Client::new(view(&nodes(), 2));
    assert!(client.route("set c 1").starts_with("MOVED"));
    client.multi();
    assert!(client.route("set c 2").starts_with("MOVED"));
    client.session.discard();
    let mut electing = nodes();
    electing[1].roles.replicas.clear();
    client.router.topology = Arc::new(view(&electing, 2));
    assert_eq!(client.route("set c 3"), "MOVED 7365 n1:7000");
    client.now += Duration::from_secs(1);
    assert_eq!(client.route("set c 4"), "runs");
}

#[test]
fn the_deputy_of_a_lost_primary_sends_anonymous_clients_to_the_stand_in() {
    let (map, nodes) = (
        SlotMap::even(1),
        [1, 2, 3, 4].map(|id| node(id, &[(0, 2, id == 1)])),
    );
    let mut topology = view_of(&nodes, 3, &map);
    for _ in 0..2 {
        topology = view_after(&topology, &nodes[1..], 2, &map);
        let mut client = Client::new(topology.clone());
        assert_eq!(client.route("get b"), "runs");
        client.router.is_anonymous = true;
        assert_eq!(client.route("get b"), "MOVED 3300 n2:7000");
    }
}

#[test]
fn only_a_client_that_loops_on_one_command_is_forwarded() {
    for (commands, pause_ms, loops) in [
        (1, 20, true),
        (2, 20, false),
        (1, 0, false),
        (1, 1000, false),
    ] {
        let mut client = Client::new(view(&nodes(), 2));
        client.router.is_anonymous = true;
        for number in 0..100 {
            client.now += Duration::from_millis(pause_ms);
            client.route(&format!("set c {}", number % commands));
        }
        assert_eq!(client.route("get c") == "runs", loops);
        assert_eq!(client.route("get b"), "MOVED 3300 n1:7000");
    }
}

#[test]
fn a_node_with_another_slot_map_is_no_target() {
    let moved = map().with_owner(SlotRange::new(3300, 3300).unwrap(), ShardId(1));
    let mut nodes = nodes();
    let expected = ["runs", "MOVED 3300 n2:7000"];
    for (updated, expected) in expected.into_iter().enumerate() {
        nodes[updated].roles.map_epoch = moved.epoch();
        let mut client = Client::new(view_of(&nodes, 0, &moved));
        assert_eq!(client.route("get b"), expected);
    }
}

/// Leaders change at random, and each node knows an arbitrary earlier announcement of each other one.
#[test]
fn outdated_announcements_cause_no_redirect_loop() {
    let mut redirects = 0;
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let mut history = [1, 2, 3].map(|id| vec![node(id, &[(0, 0, false)])]);
        for term in 1..6 {
            let leader = rng.index(3);
            for (index, announced) in history.iter_mut().enumerate() {
                if index == leader || rng.per_mille(600) {
                    announced.push(node(index as u64 + 1, &[(0, term, index == leader)]));
                }
            }
        }
        let target = [0, 1, 2].map(|own| {
            let mut known = history.each_ref().map(|it| rng.pick(it).clone());
            known[own] = history[own].last().unwrap().clone();
            let routed = Client::new(view(&known, own)).route("get b");
            (0..3).find(|other| routed.ends_with(&format!("n{}:7000", other + 1)))
        });
        redirects += target.iter().flatten().count();
        for start in 0..3 {
            let path = std::iter::successors(Some(start), |at| target[*at]);
            assert!(path.take(4).count() <= 3, "seed {seed}: {target:?}");
        }
    }
    assert!(redirects > 100, "{redirects}");
}

fn at(slot: u16) -> u64 {
    Keyspace::cursor_at(Slot::new(slot))
}

/// A scope of one slot, under an assignment of its own.
fn share(slot: u16) -> Share {
    Share {
        scope: Scope::new(std::iter::once(slot..=slot)),
        assignment: slot.into(),
    }
}

#[test]
fn a_scan_keeps_the_scope_in_which_it_began() {
    let first = Share {
        scope: Scope::new([10..=19, 20..=29, 50..=59]),
        assignment: 1,
    };
    let (mut scans, now) = (Scans::default(), Duration::ZERO);
    let scan = scans.scan(0, first.clone(), now);
    assert_eq!(scan.scope.seek(0), Some(at(10)));
    assert_eq!(scan.scope.seek(at(29) + 7), Some(at(29) + 7));
    assert_eq!(scan.scope.seek(at(30) + 7), Some(at(50)));
    assert_eq!(scan.scope.seek(at(60)), None);
    let cursor = scan.cursor(at(12) + (5 << 20) + 1).unwrap();

    for slot in 100..10_000 {
        let scan = scans.scan(cursor, share(slot), now);
        assert_eq!(
            (&scan.scope, scan.start),
            (&first.scope, at(12) + (5 << 20))
        );
        assert_eq!(scan.cursor(scan.start + 2), None, "it would never advance");
    }
}

#[test]
fn a_scan_whose_scope_is_forgotten_covers_all_further_slots() {
    let hours = |count: u16| Duration::from_secs(3600) * count.into();
    let mut scans = Scans::default();
    let cursor = scans.scan(0, share(1), hours(0)).cursor(at(1)).unwrap();
    // Other clients begin scans throughout a long resize.
    for slot in 2..10_000 {
        assert_eq!(
            scans.scan(0, share(slot), hours(slot)).scope,
            share(slot).scope
        );
        let after_restart = Scans::default().scan(cursor, share(slot), hours(0));
        assert_eq!(after_restart.scope, Scope::all());
    }
    let scan = scans.scan(cursor, share(2), hours(10_000));
    assert_eq!((scan.scope, scan.start), (Scope::all(), at(1)));
}

#[test]
fn a_scan_covers_all_slots_soon_after_one_under_another_assignment() {
    let mut after = nodes();
    after[1] = node(2, &[(0, 2, false), (1, 2, true), (2, 3, true)]);
    let (old, new) = (view(&nodes(), 1).share, view(&after, 0).share);
    assert_eq!(old.assignment, view(&nodes(), 0).share.assignment);
    let message = Message::Scan(old.assignment);
    assert_eq!(Message::decode(&message.encode()), Some(message));

    // The client has scanned node 2, which then takes a shard from node 1.
    let (mut scans, minutes) = (Scans::default(), |count| Duration::from_secs(60) * count);
    assert!(!scans.note(old.assignment, minutes(0)));
    let scan = scans.scan(0, new.clone(), minutes(4));
    assert_eq!(scan.scope, Scope::all());
    let cursor = scan.cursor(at(1)).unwrap();
    assert_eq!(
        scans.scan(cursor, new.clone(), minutes(9)).scope,
        Scope::all()
    );
    assert_eq!(scans.scan(0, new.clone(), minutes(9)).scope, new.scope);
}

#[test]
fn sharded_subscriptions_end_only_at_a_node_that_stays_a_primary() {
    let mut after = nodes();
    after[3] = node(4, &[(1, 3, true), (2, 3, true)]);
    let ends = |own, key: &str| {
        view(&after, own).ends_subscriptions(&view(&nodes(), own), Slot::of_key(key.as_bytes()))
    };
    assert!(ends(0, "a"));
    assert!(!ends(0, "b") && !ends(0, "c") && !ends(1, "c"));
}

#[test]
fn roles_travel_in_the_announcement() {
    let message = Message::Announce(nodes().remove(0));
    let bytes = message.encode();
    assert_eq!(Message::decode(&bytes[..bytes.len() - 1]), None);
    assert_eq!(Message::decode(&bytes), Some(message));
}
