//! Random doubles have the same text as in Redis 8.8, digit for digit, wherever commands and scripts show them.

use base::Timestamp;
use golden::socket::Client;

use crate::in_process::InProcess;
use crate::random_calls::Random;
use crate::redis::Redis;

const SCRIPT: &str = "local texts = {}
    for i, text in ipairs(ARGV) do
        local number = tonumber(text)
        redis.call('zadd', 'z', number, i)
        redis.call('geoadd', 'g', math.fmod(number, 180), math.fmod(number, 85), i)
        texts[i] = {redis.call('echo', number), redis.call('zscore', 'z', i), redis.call('geopos', 'g', i),
            {double = number}, tostring(number), cjson.encode(number)}
    end
    return texts";

fn number(random: &mut Random) -> String {
    let sign = random.pick(&["", "-"]);
    let digits = (random.next() >> random.below(64)).max(1);
    match random.below(4) {
        0 => format!(
            "{sign}{:e}",
            f64::from_bits(random.next() % f64::MAX.to_bits())
        ),
        1 => format!(
            "{sign}{:e}",
            f64::from_bits((1 + random.next() % 2046) << 52)
        ),
        2 => format!("{sign}{digits}e{}", random.below(12)),
        _ => format!("{sign}{digits}e-{}", random.below(24)),
    }
}

#[test]
fn doubles_have_the_digits_of_redis_8() {
    let Some(redis) = Redis::start_8() else {
        return;
    };
    let mut client = Client::connect(redis.address).unwrap();
    let mut ours = InProcess::new(Timestamp::ZERO);
    let mut random = Random::new(1);
    for _ in 0..200 {
        ours.protocol = random.pick(&[2, 3]);
        client.hello(ours.protocol).unwrap();
        // Both encodings of a sorted set.
        let numbers: Vec<String> = (0..random.pick(&[100, 150]))
            .map(|_| number(&mut random))
            .collect();
        let mut eval = vec!["EVAL", SCRIPT, "0"];
        eval.extend(numbers.iter().map(String::as_str));
        let others = [
            "ZRANGE z 0 -1 WITHSCORES",
            "ZSCAN z 0 COUNT 1000",
            "GEOPOS g 1 2 3",
            "ZINCRBY z 0.1 1",
            "DEL z g",
        ];
        for call in [eval]
            .into_iter()
            .chain(others.map(|call| call.split(' ').collect()))
        {
            let [found, expected] = [ours.call(&call), client.call(&call).unwrap()].map(|reply| {
                if call[0] == "ZSCAN" {
                    reply.sorted()
                } else {
                    reply
                }
            });
            assert!(!matches!(expected, golden::Value::Error(_)), "{expected}");
            if found != expected {
                let (found, expected) = (found.to_string(), expected.to_string());
                let first = found
                    .lines()
                    .zip(expected.lines())
                    .find(|(found, expected)| found != expected);
                panic!("{}: (ours, Redis) = {first:?}", call[0]);
            }
        }
    }
}
