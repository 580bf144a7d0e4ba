//! LMOVE between shards costs the same for short and long lists.

use base::{Db, ShardId, Slot, Timestamp};
use engine::cross::step::{Mode, Progress, STEP, Step, Stop};
use engine::{Handler, Meter, ReadContext, Reply, by_name, effort, log};

use crate::in_process::InProcess;

const NOW: Timestamp = Timestamp::from_millis(1_000_000);
const LISTS: [&[u8]; 2] = [b"b", b"a"];

/// The cost of speculating a command.
#[derive(Debug, Default, PartialEq)]
struct Cost {
    steps: usize,
    /// The bytes of data that the shards expect to visit.
    effort: usize,
    /// The bytes that travel between the shards.
    recorded_bytes: usize,
    /// The commands that the commit runs.
    staged: Vec<u8>,
}

fn shard_with_list(shard: u32, length: usize) -> InProcess {
    let key = LISTS[shard as usize];
    assert_eq!(Slot::of_key(key).shard(2), ShardId(shard));
    let mut store = InProcess::new(NOW);
    store.keyspace.slots.set_initial(ShardId(shard), 2);
    let push = [&[&b"RPUSH"[..], key][..], &[&b"element"[..]; 1000]].concat();
    for _ in 0..length / 1000 {
        store.call(&push);
    }
    store
}

fn encoded(name: &[u8], args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    log::encode(&mut bytes, by_name(name).unwrap().id, Db::default(), args);
    bytes
}

fn cost_of_lmove(length: usize) -> Cost {
    let shards = [0, 1].map(|shard| shard_with_list(shard, length));
    let call = encoded(b"lmove", &[LISTS[0], LISTS[1], b"LEFT", b"RIGHT"]);
    let Handler::Read(run) = STEP.handler else {
        panic!("a step is a read")
    };
    let (mut cost, mut record, mut shard) = (Cost::default(), Vec::new(), ShardId(0));
    loop {
        let step = Step {
            position: 0,
            time: Some(NOW),
            not_before: NOW,
            seed: 1,
            ops: &[],
            call: &call,
            record: &record,
            script: &[],
            shows_calls: false,
            copies_claim_order: false,
            copies_parts: false,
            has_extensions: false,
            slots: &[],
            mode: Mode::Alone,
        };
        let (keyspace, step) = (&shards[shard.0 as usize].keyspace, step.encode());
        let (args, db) = ([&b"step"[..], &step], Db::default());
        let reply = run(
            keyspace,
            &args,
            ReadContext::new(db, NOW, 1, &Meter::default()),
        );
        let progress = Progress::of(reply.into_owned()).unwrap();
        cost.steps += 1;
        cost.effort += effort(&STEP.spec, &args, keyspace, db);
        cost.recorded_bytes += progress.record.len();
        cost.staged
            .extend(progress.work.values().flat_map(|work| work.ops()));
        record.extend(progress.record);
        match progress.outcome {
            Err(Stop::Next(next)) => shard = next,
            outcome => {
                assert_eq!(outcome, Ok(Reply::bulk(b"element")));
                return cost;
            }
        }
    }
}

#[test]
fn lmove_between_shards_moves_one_element_of_a_list_of_any_length() {
    let (short, long) = (cost_of_lmove(1000), cost_of_lmove(1_000_000));
    let staged = [
        encoded(b"lpop", &[LISTS[0]]),
        encoded(b"rpush", &[LISTS[1], b"element"]),
    ];
    for cost in [&short, &long] {
        assert_eq!((cost.steps, &cost.staged), (2, &staged.concat()));
    }
    // The record has the length of the destination, as a number.
    assert!(
        long.recorded_bytes <= short.recorded_bytes + 8,
        "{short:?} {long:?}"
    );
    assert_eq!(long.effort, short.effort);
}
