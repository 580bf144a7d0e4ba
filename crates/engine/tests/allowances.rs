//! A request that needs more work or memory than it may take is refused, and has no effect.

use base::{Db, Format, Timestamp};
use engine::exceeded::is_exceeded;
use engine::log::{self, BatchHeader};
use engine::transaction::{ReadBudget, run_sliced};
use engine::{Meter, Reply, WriteContext, apply, by_name, eviction};
use keyspace::{Budget, ShardState, TierBudget};

use crate::determinism::{load, snapshot};
use crate::random_calls::Random;

const MIB: usize = 1 << 20;

struct Shard {
    state: ShardState,
    header: BatchHeader,
}

impl Shard {
    /// `request-max-steps` is a thousandth of its default.
    fn new(script: &str) -> Shard {
        let mut shard = Shard {
            state: ShardState::new(1),
            header: BatchHeader::new(Timestamp::from_millis(1), 1),
        };
        assert_eq!(shard.run(&["eval", script, "0"]), Reply::Null);
        let limit = ("request-max-steps", Some(&b"1000000"[..]));
        shard.state.change_settings(&[limit]).unwrap();
        shard
    }

    fn begin(&mut self) {
        self.header.begin(&mut self.state);
        self.state.set_budget(self.header.budget);
    }

    fn run(&mut self, call: &[&str]) -> Reply<'static> {
        self.begin();
        let (args, meter) = (
            Vec::from_iter(call.iter().map(|it| it.as_bytes())),
            Meter::default(),
        );
        let context = WriteContext::new(Db::default(), self.header.stamp, 1, &meter);
        apply(&mut self.state, by_name(args[0]).unwrap(), &args, context).reply
    }

    fn call(&mut self, line: &str) -> Reply<'static> {
        self.run(&Vec::from_iter(line.split(' ')))
    }

    /// Runs a transaction as the replica that answers its client, or as another one.
    fn exec(&mut self, lines: &[&str], answers: bool) -> Reply<'static> {
        self.begin();
        let (mut queued, meter, mut reads) = (Vec::new(), Meter::default(), ReadBudget::default());
        for line in lines {
            let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
            log::encode(
                &mut queued,
                by_name(args[0]).unwrap().id,
                Db::default(),
                &args[1..],
            );
        }
        let args: [&[u8]; 3] = [b"exec", b"", &queued];
        let context = WriteContext::new(Db::default(), self.header.stamp, 1, &meter);
        eviction::admit(&mut self.state, &engine::transaction::EXEC, &args, context);
        let ran = run_sliced(
            &mut self.state,
            &args,
            context,
            answers.then_some(&mut reads),
            0,
        );
        ran.applied.reply
    }

    /// Runs a transaction that first increments `n` and then deletes `kept`. Returns its error, if it is refused without effect on any replica.
    fn refusal_of(&mut self, lines: &[&str]) -> Option<String> {
        let lines = [&["incr n"], lines, &["del kept"]].concat();
        let [reply, other] = [true, false].map(|answers| {
            self.call("mset n 0 kept 1");
            let before = self.state.data_bytes();
            let reply = self.exec(&lines, answers);
            let is_unchanged = self.call("mget n kept")
                == Reply::Array(vec![Reply::bulk(b"0"), Reply::bulk(b"1")]);
            assert_eq!(is_unchanged, is_exceeded(&reply), "{:.60}", lines[1]);
            assert!(!is_unchanged || self.state.data_bytes() == before);
            reply
        });
        assert_eq!(reply.is_error(), other.is_error());
        match reply {
            Reply::Error(text) => Some(text.into_owned()),
            _ => None,
        }
    }
}

fn is_too_much_work(reply: &Reply<'_>) -> bool {
    is_exceeded(reply) && format!("{reply:?}").contains("request-max-steps")
}

const WORK: &str = r#"
    local a = string.rep('a', 1000)
    redis.call('json.set', 'json', '$', '["' .. a .. '"]') redis.call('arset', 'array', 0, a)
    redis.call('set', a, 1) redis.call('hset', 'hash', a, 1) redis.call('bf.reserve', 'filter', '1e-300', 1000)
    redis.call('vadd', 'vectors', 'values', 1, 1, 'e', 'setattr', '{"b":"' .. a .. '","a":1}')"#;

/// Each call takes between a fifth and a half of the limit.
fn heavy_calls() -> Vec<String> {
    let pattern = format!("*{}b", "a".repeat(200));
    vec![
        "json.get json $[?(@=~\"a{100}b\")]".into(),
        "json.del json $[?(@=~\"a{100}b\")]".into(),
        "argrep array - + RE a{80}b".into(),
        format!("argrep array - + GLOB {pattern}"),
        format!("keys {pattern}"),
        format!("scan 0 count 99 match {pattern}"),
        format!("hscan hash 0 match {pattern}"),
        format!("vsim vectors values 1 1 filter {}<0", [".a"; 600].join("+")),
        format!("bf.insert new error 1e-300 items{}", " a".repeat(20)),
    ]
}

#[test]
fn the_commands_of_a_transaction_share_one_limit_on_work() {
    for call in heavy_calls() {
        let shard = &mut Shard::new(WORK);
        assert_eq!(shard.refusal_of(&[&call, "del new"]), None, "{call:.40}");
        let refusal = shard
            .refusal_of(&[&call, "del new"].repeat(8))
            .unwrap_or_default();
        assert!(
            refusal.contains("request-max-steps"),
            "{call:.40}: {refusal}"
        );
    }
}

#[test]
fn a_transaction_is_rolled_back_whatever_it_holds_and_wherever_it_fails() {
    let (shard, heavy) = (&mut Shard::new(WORK), heavy_calls().remove(0));
    let script = "eval_ro while(1)do(type)(1)end 0";
    shard
        .state
        .change_settings(&[("script-max-steps", Some(&b"1000000"[..]))])
        .unwrap();
    for last in [&[&*heavy; 8][..], &[script]] {
        for answers in [true, false] {
            let lines = [&["incr n", "script load return"], last].concat();
            let reply = shard.exec(&lines, answers);
            assert!(is_exceeded(&reply), "{reply:?}");
            assert_eq!(shard.call("get n"), Reply::Null);
            let exists = "script exists 63143b6f8007b98c53ca2149822777b3566f9241";
            assert_eq!(shard.call(exists), Reply::Array(vec![Reply::ZERO]));
        }
    }
    shard.exec(&["incr n", "script load return", &heavy], true);
    let exists = "script exists 63143b6f8007b98c53ca2149822777b3566f9241";
    assert_eq!(shard.call(exists), Reply::Array(vec![Reply::ONE]));
}

#[test]
fn arithmetic_on_documents_stops_at_the_hard_limit() {
    let shard =
        &mut Shard::new("redis.call('json.set', 'd', '$', '[' .. string.rep('1,', 99) .. '2]')");
    shard.header.budget.hard_bytes = shard.state.data_bytes();
    assert!(
        !shard
            .call("json.numincrby d $[*] 0.1234567890123456")
            .is_error()
    );
    assert!(is_exceeded(&shard.call("json.numincrby d $[*] 1e300")));
    assert_eq!(shard.call("json.del d $[0]"), Reply::ONE);
}

#[test]
fn a_read_of_streams_is_whole_or_refused() {
    let shard = &mut Shard::new("redis.call('xadd', 's', 1, 'f', string.rep('x', 2^20))");
    shard.header.budget.hard_bytes = shard.state.data_bytes();
    let mut read = |times| {
        shard.call(&format!(
            "xread streams{}{}",
            " s".repeat(times),
            " 0".repeat(times)
        ))
    };
    assert!(matches!(read(10), Reply::ByKey(streams) if streams.len() == 10));
    assert!(is_exceeded(&read(400)));
}

#[test]
fn a_script_is_rolled_back_at_the_limit_of_one_of_its_commands() {
    let shard = &mut Shard::new(WORK);
    let script = "redis.call('incr', 'n') for i = 1, 8 do redis.pcall('bf.madd', 'filter', unpack(ARGV)) end return 1";
    let numbers = Vec::from_iter((0..100).map(|it| it.to_string()));
    let mut run = |count| {
        let items = numbers[..count].iter().map(String::as_str);
        shard.run(&Vec::from_iter(
            ["eval", script, "0"].into_iter().chain(items),
        ))
    };
    assert_eq!(run(30), Reply::ONE);
    assert!(is_too_much_work(&run(100)));
    assert_eq!(shard.call("get n"), Reply::bulk(b"1"));
    assert_eq!(shard.call("bf.card filter"), Reply::Integer(30));
}

#[test]
fn a_script_cannot_catch_a_refusal_and_remove_what_it_could_not_read() {
    let shard = &mut Shard::new(&format!(
        "{WORK} for i = 1, 70 do redis.call('rpush', 'list', string.rep('x', 2^20)) end"
    ));
    shard.header.budget.hard_bytes = shard.state.data_bytes() + MIB;
    let mut run = |format, call: &str| {
        shard.header.format = format;
        shard.call("set kept 1");
        let script = format!("redis.pcall({call}) return redis.call('del', 'kept')");
        let reply = shard.run(&["eval", &script, "0"]);
        assert_eq!(shard.call("exists kept") == Reply::ONE, is_exceeded(&reply));
        is_exceeded(&reply)
    };
    let large = "'lrange', 'list', 0, -1";
    assert!(run(Format::LATEST, large));
    assert!(run(
        Format::LATEST,
        "'argrep', 'array', '-', '+', 'RE', 'a{250}a{250}b'"
    ));
    assert!(!run(Format::LATEST, "'incr', 'list'"));
    assert!(!run(Format::V4, large));
}

#[test]
fn scripts_that_ask_about_one_replica_share_the_limit_on_replies() {
    let shard = &mut Shard::new("redis.call('set', 'k', string.rep('x', 20 * 2^20))");
    shard.header.budget.hard_bytes = shard.state.data_bytes() + MIB;
    shard.state.measure_free_memory(MIB);
    let script = "eval_ro redis.call('object','idletime','k')return(redis.call('get','k')) 0";
    let reply = shard.exec(&[&["incr n"][..], &[script; 40]].concat(), true);
    assert!((20..300).contains(&(reply.memory_bytes() / MIB)));
}

#[test]
fn work_that_grows_only_with_the_data_is_not_limited() {
    let shard = &mut Shard::new(
        "redis.call('json.set', 'json', '$', '[' .. string.rep('10,', 300000) .. '1]')
        for i = 1, 30000 do redis.call('sadd', 's', i) redis.call('arset', 'array', i, string.rep('x', 100)) redis.call('set', 'key:' .. i, 1) end",
    );
    let calls = [
        "json.get json",
        "sunionstore u s s",
        "keys *y*9",
        "argrep array - + MATCH y",
    ];
    assert_eq!(shard.refusal_of(&calls.repeat(3)), None);
}

#[test]
fn entries_of_format_4_keep_the_limits_of_their_commands() {
    let shard = &mut Shard::new("redis.call('arset', 'a', 0, string.rep('1', 2^21))");
    shard.header.format = Format::V4;
    for (call, is_refused) in [
        (
            format!(
                "bf.insert k capacity 1 expansion 1 items{}",
                " a".repeat(2000)
            ),
            true,
        ),
        (
            format!(
                "bf.insert k capacity 1 expansion 1 items{}",
                " a".repeat(1000)
            ),
            false,
        ),
        (format!("bf.madd k{}", " a".repeat(2000)), true),
        ("argrep a - + RE 1{250}".into(), false),
        ("argrep a - + RE 1{250}{2}".into(), true),
    ] {
        assert_eq!(shard.call(&call).is_error(), is_refused, "{call:.40}");
    }
}

#[test]
fn a_transaction_is_rolled_back_whichever_command_lacks_the_memory() {
    let shard = &mut Shard::new(
        "local big = string.rep('x', 2^20) redis.call('hset', 'hash', 'f', big) redis.call('set', 'string', big)
        for i = 1, 70 do redis.call('rpush', 'list', big) end redis.call('sadd', 'one', 1) redis.call('set', 'short', 1)",
    );
    shard.header.budget = Budget {
        hard_bytes: shard.state.data_bytes() + MIB,
        ..Budget::UNLIMITED
    };
    let (fields, keys) = (" f".repeat(70), " short".repeat(70));
    for lines in [
        &["lrange list 0 -1"][..],
        &["lpop list 70"],
        &["srandmember one -2000000"],
        &[&format!("hmget hash{fields}")],
        &[&format!("hgetdel hash fields 70{fields}")],
        &["rename string short", &format!("mget{keys}")],
        &["get string"; 70],
        &["bf.reserve filter 0.01 100000000"],
    ] {
        let refusal = shard.refusal_of(lines).unwrap_or_default();
        assert!(
            refusal.starts_with("EXECABORT") && refusal.contains("OOM"),
            "{:.40}",
            lines[0]
        );
    }
    assert_eq!(shard.refusal_of(&["hget hash f", "llen list"]), None);
}

#[test]
fn with_tiering_each_changed_value_counts_unless_it_has_lately() {
    let shard =
        &mut Shard::new("for i = 1, 80 do redis.call('hset', i, 'f', string.rep('x', 2^20)) end");
    let tier = |rewrite_bytes| TierBudget {
        rewrite_ceiling: 3 * MIB + MIB / 2,
        rewrite_bytes,
        hot_bytes: 5 * MIB,
        ..TierBudget::UNLIMITED
    };
    shard.header.budget.tier = Some(tier(0));
    shard.exec(
        &[
            "hset 1 g 1",
            "hset 1 h 1",
            "hdel 2 g",
            "hget 3 f",
            "expire 3 99",
            "set 4 x",
        ],
        true,
    );
    assert_eq!(shard.state.rewrites.total_bytes / MIB, 2);
    assert!(!shard.state.has_rewritten_enough());
    shard.run(&[
        "eval",
        "redis.call('hset', 3, 'g', 2) redis.call('hset', 5, 'g', 2)",
        "0",
    ]);
    assert!(shard.state.has_rewritten_enough());
    shard.state = load(&snapshot(&mut shard.state), &mut Random::new(1));
    let mut counted_after = |millis, lines: &[&str]| {
        shard.header.stamp = Timestamp::from_millis(millis);
        shard.exec(lines, true);
        shard.state.rewrites.total_bytes / MIB
    };
    assert_eq!(counted_after(1, &["hset 1 g 3", "hset 5 g 3"]), 4);
    assert_eq!(
        counted_after(1, &["hset 6 g 3", "hset 1 g 4"]),
        6,
        "not all fit into memory"
    );
    assert_eq!(counted_after(3000, &["hset 1 g 5", "hset 1 g 6"]), 7);

    let all = Vec::from_iter((5..=80).map(|key| format!("hset {key} g 3")));
    let all = Vec::from_iter(all.iter().map(String::as_str));
    assert!(shard.refusal_of(&all).is_some_and(|it| it.contains("OOM")));
    shard.header.budget.tier = Some(tier(80 * MIB));
    assert_eq!(shard.refusal_of(&all), None);
}

#[test]
fn with_tiering_a_transaction_can_change_large_values_that_are_in_memory() {
    let shard = &mut Shard::new("for i = 1, 3 do redis.call('setrange', i, 60 * 2^20, 'x') end");
    for (hot_bytes, is_refused) in [(0, true), (130 * MIB, false)] {
        shard.header.budget = Budget {
            hard_bytes: shard.state.data_bytes() + MIB,
            tier: Some(TierBudget {
                hot_bytes,
                ..TierBudget::UNLIMITED
            }),
            ..Budget::UNLIMITED
        };
        assert_eq!(shard.refusal_of(&["setbit 1 0 1", "setbit 1 1 1"]), None);
        let refusal = shard.refusal_of(&["setbit 1 2 1", "setbit 2 2 1", "setbit 3 2 1"]);
        assert_eq!(refusal.is_some(), is_refused);
    }
}
