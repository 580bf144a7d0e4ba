//! The estimated time of reads.

use base::Db;
use engine::{Meter, WriteContext, apply, by_name, effort};
use keyspace::ShardState;

const LIMIT: usize = 64 << 10;

fn is_long(keyspace: &ShardState, call: &str, limit: usize) -> bool {
    let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
    let command = by_name(args[0]).expect("the command is known");
    effort(&command.spec, &args, keyspace, Db::default()) > limit
}

fn filled() -> ShardState {
    let mut keyspace = ShardState::new(1);
    let mut run = |args: &[&[u8]]| {
        let meter = Meter::default();
        let context = WriteContext::new(Db::default(), keyspace.stamp(), 0, &meter);
        let command = by_name(args[0]).expect("the command is known");
        apply(&mut keyspace, command, args, context);
    };
    for member in 0..10_100 {
        let member = format!("member:{member}");
        run(&[b"zadd", b"zset", b"1", member.as_bytes()]);
        run(&[b"hset", b"hash", member.as_bytes(), b"1"]);
    }
    for place in 0..10_100 {
        let member = format!("member:{place}");
        let longitude = format!("13.{place}");
        run(&[
            b"geoadd",
            b"places",
            longitude.as_bytes(),
            b"52",
            member.as_bytes(),
        ]);
    }
    run(&[b"xgroup", b"create", b"stream", b"g", b"0", b"mkstream"]);
    for _ in 0..10_000 {
        run(&[b"xadd", b"stream", b"*", b"field", b"a value of a stream"]);
    }
    run(&[b"sadd", b"small", b"a", b"b"]);
    for _ in 0..10_000 {
        run(&[b"rpush", b"limit", b"an element of a list"]);
    }
    run(&[b"set", b"string", &[b'x'; 4_000]]);
    keyspace
}

#[test]
fn what_looks_at_much_is_long() {
    let keyspace = filled();
    let long = |call: &str, limit: usize| is_long(&keyspace, call, limit);
    for call in [
        "keys *",
        "hgetall hash",
        "scan 0 count 1000000",
        "zrange zset 0 -1",
        "zrange zset (0 5 byscore",
        "zrangebyscore zset 0 +inf withscores",
        "zrangebyscore zset -inf +inf limit 0 -20000",
        "hrandfield hash -100000",
        "zunion 2 small zset",
        "sort_ro zset alpha limit 0 1",
        "zintercard 2 small zset limit 1",
        "geosearch places fromlonlat 13 52 byradius 1000 km",
        "lcs string string",
        // Keys that have the names of options.
        "sintercard 2 zset limit 5",
        "lrange limit 0 -1",
        "xrange stream - +",
        "lpos limit a",
        "lpos limit a maxlen 0",
        "xread streams stream 0",
        "xread streams count stream 5 0",
        "xread count 0 streams stream 0",
        "xpending stream g idle 5 - + 10",
        "xinfo stream stream full count 0",
    ] {
        assert!(long(call, LIMIT), "{call}");
        assert!(!long(call, 64 << 20), "{call}");
    }
    for call in [
        "hget hash a",
        "dbsize",
        "scan 0",
        "hscan hash 0 count 100",
        "randomkey",
        "zrange zset 0 99 withscores",
        "zrevrange zset -10 -1",
        "zrangebyscore zset -inf +inf limit 0 10",
        "zrange zset (1 5 byscore",
        "zrangebyscore zset 2 +inf withscores",
        "xrange stream 5-1 5-1",
        "lpos limit a maxlen 10",
        "hrandfield hash",
        "srandmember small -3",
        "smembers small",
        "geopos places member:1",
        "geosearch places frommember member:1 byradius 1 m",
        "object encoding hash",
        "lcs absent absent",
        "xlen stream",
        "xrange stream - + count 10",
        "xread count 10 streams stream 0",
        "xpending stream g",
        "xpending stream g - + 10",
        "xinfo stream stream full",
    ] {
        assert!(!long(call, 0), "{call}");
    }
}
