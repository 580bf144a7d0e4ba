//! The predicted growth of the data.

use base::{Db, Timestamp};
use engine::growth::predict;
use engine::{Meter, WriteContext, apply, by_name};
use keyspace::ShardState;

/// Format 2 logs replay differently if one of these numbers changes.
#[test]
fn format_2_sizes_and_predictions_are_fixed() {
    let mut keyspace = ShardState::new(1);
    let db = Db::default();
    let calls = [
        ("set a 1", 0, 40),
        ("expire a 9", 0, 8),
        ("append a LONG", 10_000, 10_208),
        ("setbit b 79999 1", 10_000, 10_248),
        ("setbit b 7 1", 0, 0),
        ("setbit b 4294967296 1", 0, 0),
        ("setrange b 19999 x", 10_000, 10_240),
        ("bitfield c set u8 #9999 1", 10_000, 10_248),
        ("bitop or c a b", 10_240, 10_240),
        ("copy b d", 20_488, 20_488),
        ("copy b d replace", 0, 0),
        ("copy b b db 1", 20_488, 20_488),
        ("hset h f LONG", 0, 10_288),
        ("sadd s LONG", 0, 10_288),
        ("sdiffstore t s none", 10_288, 10_288),
        ("sinterstore u s none", 0, 0),
        ("zadd z 1 LONG", 0, 10_304),
        ("zunionstore y 2 z s", 20_592, 10_304),
        ("rpush l LONG LONG", 0, 20_134),
        ("xadd x 1 f LONG", 0, 10_244),
        ("xgroup create x g 0", 0, 65),
        ("xreadgroup group g c streams x >", 0, 128),
    ];
    let found = calls.map(|(call, ..)| {
        let line = call.replace("LONG", &"x".repeat(10_000));
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let command = by_name(args[0]).unwrap();
        let (predicted, before) = (
            predict(&keyspace, command, db, &args),
            keyspace.data_bytes(),
        );
        let meter = Meter::default();
        let context = WriteContext::new(db, Timestamp::ZERO, 1, &meter);
        apply(&mut keyspace, command, &args, context);
        (call, predicted, keyspace.data_bytes() - before)
    });
    assert_eq!(found, calls);
}
