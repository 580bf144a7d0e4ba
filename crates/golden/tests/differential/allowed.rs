//! Where replies may differ, and why: all that a run overlooks stands here, or is not called at all ([`is_comparable`]).

use base::Format;
use engine::{Flags, Spec};
use golden::Value;

use super::steps::{Call, Thresholds};

/// Whether both replies to a call are as equal as its command allows.
fn alike(call: &Call, ours: &Value, redis: &Value) -> bool {
    let args = called(call);
    let name = args[0].to_ascii_uppercase();
    let near = |most: u64| match (ours, redis) {
        (Value::Integer(ours), Value::Integer(redis)) => ours.abs_diff(*redis) <= most,
        _ => ours == redis,
    };
    match name.as_slice() {
        // Time goes on between the two.
        b"TTL" | b"EXPIRETIME" => near(2),
        b"PTTL" | b"PEXPIRETIME" => near(5000),
        b"HTTL" | b"HEXPIRETIME" => each_near(ours, redis, 2),
        b"HPTTL" | b"HPEXPIRETIME" => each_near(ours, redis, 5000),
        b"XPENDING" | b"XINFO" => without_times(ours.clone()) == without_times(redis.clone()),
        b"XREADGROUP" => without_idle_times(ours.clone()) == without_idle_times(redis.clone()),
        // What is picked is left to chance, how much is not.
        b"RANDOMKEY" | b"SRANDMEMBER" | b"HRANDFIELD" | b"ZRANDMEMBER" => {
            shape(ours) == shape(redis)
        }
        // Redis has large scores as whole numbers where a sorted set is packed.
        b"ZSCAN" => with_numbers(ours.clone()).sorted() == with_numbers(redis.clone()).sorted(),
        // Elements as they stand may be those of a set, and a part of them any.
        b"SORT" | b"SORT_RO" if sorts_nothing(args) => count(ours) == count(redis),
        _ if is_unordered(&name) => ours.clone().sorted() == redis.clone().sorted(),
        // There are several ways to write a value; steps of their own have each side read that of the other.
        b"DUMP" => shape(ours) == shape(redis),
        // Redis 7.0 takes the least number for another one, 7.2 refuses it.
        b"LPOS" if args.iter().any(|arg| arg == b"-9223372036854775808") => true,
        b"OBJECT" => {
            let subcommand = args.get(1).map(|name| name.to_ascii_uppercase());
            let name = |name| Value::bulk(name);
            ours == redis
                || match subcommand.as_deref() {
                    // Each replica would have another answer for a script.
                    Some(b"IDLETIME" | b"FREQ") if args.len() < call.len() => {
                        matches!(ours, Value::Error(_))
                    }
                    Some(b"IDLETIME") => near(10),
                    // A whole number that INCRBYFLOAT wrote is text in Redis, until it is replicated.
                    Some(b"ENCODING") if *redis == name("embstr") => *ours == name("int"),
                    // What PFADD, BITOP and their kin put together stays as they made it, however short it is.
                    Some(b"ENCODING") if *redis == name("raw") => {
                        [name("embstr"), name("int")].contains(ours)
                    }
                    // SORT leaves a sorted set in its large form in Redis, however small it is.
                    Some(b"ENCODING") if *redis == name("skiplist") => *ours == name("listpack"),
                    // COPY makes a number of its own even where Redis has a shared one.
                    // So does MULTI: in Redis what is queued points to the value that it has stored.
                    Some(b"REFCOUNT") => [(i64::from(i32::MAX), 1), (1, 2)]
                        .map(|(ours, redis)| (Value::Integer(ours), Value::Integer(redis)))
                        .contains(&(ours.clone(), redis.clone())),
                    _ => false,
                }
        }
        _ => match (ours, redis) {
            // Texts of C end at the first zero byte.
            (Value::Error(_), Value::Error(_)) => {
                ours == redis || args.iter().any(|arg| arg.contains(&0))
            }
            _ => ours == redis || nearly(ours, redis),
        },
    }
}

/// Whether a script got an idle time that would be accepted outside a script. That needs a cluster: replicas apply the writes of
/// a cross-shard script without running it, so it gets no error.
pub(crate) fn is_idle_time_in_script(call: &Call, ours: &Value, redis: &Value) -> bool {
    let args = called(call).to_vec();
    matches!(&args[..], [name, subcommand, ..]
        if name.eq_ignore_ascii_case(b"OBJECT") && subcommand.eq_ignore_ascii_case(b"IDLETIME"))
        && alike(&args, ours, redis)
}

/// Whether arrays of times differ by at most so much at each place. The negative codes must be equal.
fn each_near(ours: &Value, redis: &Value, most: u64) -> bool {
    match (ours, redis) {
        (Value::Integer(ours @ 0..), Value::Integer(redis @ 0..)) => ours.abs_diff(*redis) <= most,
        (Value::Array(ours), Value::Array(redis)) if ours.len() == redis.len() => {
            let mut pairs = ours.iter().zip(redis);
            pairs.all(|(ours, redis)| each_near(ours, redis, most))
        }
        _ => ours == redis,
    }
}

/// Whether replies are equal but for the last digits of distances: those hang on the mathematical functions of the system.
fn nearly(ours: &Value, redis: &Value) -> bool {
    let all = |ours: &[Value], redis: &[Value]| {
        ours.len() == redis.len()
            && ours
                .iter()
                .zip(redis)
                .all(|(ours, redis)| nearly(ours, redis))
    };
    let close = |ours: &str, redis: &str| match (ours.parse::<f64>(), redis.parse::<f64>()) {
        (Ok(number), Ok(other)) => ours.len() > 15 && (number - other).abs() <= other.abs() * 1e-14,
        _ => false,
    };
    match (ours, redis) {
        (Value::Bulk(ours), Value::Bulk(redis)) if ours != redis => {
            match (std::str::from_utf8(ours), std::str::from_utf8(redis)) {
                (Ok(ours), Ok(redis)) => ours.contains('.') && close(ours, redis),
                _ => false,
            }
        }
        (Value::Double(ours), Value::Double(redis)) => ours == redis || close(ours, redis),
        (Value::Array(ours), Value::Array(redis)) => all(ours, redis),
        _ => ours == redis,
    }
}

/// Whether a reply ends what can be compared: a damaged HyperLogLog is refused as a whole, while Redis goes on until it comes to
/// the damage. And SORT takes an empty string for 0, as Redis 7 does; the run in format 1 compares what it refuses.
pub(crate) fn ends_round(format: Format, ours: &Value, redis: &Value) -> bool {
    match (ours, redis) {
        (Value::Error(text), _) => text.starts_with("INVALIDOBJ"),
        (_, Value::Error(text)) => {
            format > Format::V1 && text.starts_with("ERR One or more scores can't be converted")
        }
        _ => false,
    }
}

/// What a call is about: that of a script which calls its arguments is about those.
pub(crate) fn called(call: &[Vec<u8>]) -> &[Vec<u8>] {
    match call {
        [eval, _, _, called @ ..] if eval.eq_ignore_ascii_case(b"EVAL") && !called.is_empty() => {
            called
        }
        _ => call,
    }
}

/// Whether a command is called at all, as its record says. Those that wait do so nowhere but in transactions.
pub(crate) fn is_comparable(format: Format, spec: &Spec) -> bool {
    const GROUPS: &[&str] = &[
        "generic",
        "string",
        "hash",
        "set",
        "sorted-set",
        "list",
        "bitmap",
        "stream",
        "geo",
        "hyperloglog",
    ];
    const LEFT_OUT: &[&str] = &[
        // It keeps a Redis busy for seconds.
        "pfselftest",
        // Called with other keys, beside these.
        "object",
        // Only Valkey has it.
        "delifeq",
    ];
    let command = engine::by_name(spec.name.as_bytes()).unwrap();
    let is_on_data = GROUPS.contains(&spec.group) || spec.name == "swapdb";
    command.format() <= format && is_on_data && !LEFT_OUT.contains(&spec.name)
}

/// Whether a command would have the client wait.
pub(crate) fn waits(call: &Call) -> bool {
    let name = call[0].to_ascii_uppercase();
    let command = engine::by_name(&name);
    command.is_some_and(|command| command.spec.flags.contains(Flags::BLOCKING))
        && (!name.starts_with(b"XREAD")
            || call.iter().any(|arg| arg.eq_ignore_ascii_case(b"BLOCK")))
}

/// The same call, if need be changed so that Redis leaves nothing open; none if it has words of its own to say.
pub(crate) fn definite(mut call: Call) -> Option<Call> {
    let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    let name = call[0].to_ascii_uppercase();
    match name.as_slice() {
        // The clock's id would be another one.
        b"XADD"
            if !(has_future_ids(call.get(1))
                && call.get(2).is_some_and(|arg| is(arg, "NOMKSTREAM"))) =>
        {
            if let Some(id) = call.iter_mut().find(|arg| *arg == b"*") {
                *id = b"7-*".to_vec();
            }
        }
        // What is popped by chance is all there is.
        b"SPOP" if call.len() > 1 => {
            call.truncate(2);
            call.push(b"1000000".to_vec());
        }
        // Of one key alone it notes the count in the value, though it is a read.
        b"PFCOUNT" if call.len() == 2 => call.push(call[1].clone()),
        // Only Valkey takes a start without an end.
        b"BITCOUNT" if call.len() == 3 => call.push(b"-1".to_vec()),
        // Where texts that others give are equal, any order is right; of numbers, the elements themselves decide.
        b"SORT" | b"SORT_RO"
            if call
                .windows(2)
                .any(|pair| is(&pair[0], "BY") && pair[1].contains(&b'*')) =>
        {
            call.retain(|arg| !is(arg, "ALPHA"));
        }
        _ => {}
    }
    let left_out = match name.as_slice() {
        // With GET and a malformed digest, Redis 8.8 sends two replies.
        b"SET" if call.iter().any(|arg| is(arg, "GET")) => call
            .windows(2)
            .any(|pair| (is(&pair[0], "IFDEQ") || is(&pair[0], "IFDNE")) && pair[1].len() != 16),
        // Redis is busy with so many until it has no memory left.
        b"SRANDMEMBER" | b"HRANDFIELD" | b"ZRANDMEMBER" => call
            .get(2)
            .is_some_and(|count| count.starts_with(b"-") && count.len() > 6),
        // The claim order of other streams follows delivery times that were exchanged, and those differ.
        b"XREADGROUP" => {
            let key = call.iter().skip_while(|arg| !is(arg, "STREAMS")).nth(1);
            call.iter().any(|arg| is(arg, "CLAIM")) && !has_future_ids(key)
        }
        // Its check for overflow overflows with the least numbers.
        b"BITFIELD" => call
            .iter()
            .any(|arg| arg.starts_with(b"-922337203685477580")),
        // Redis 8.8 refuses the least number in LREM. In a small list, an index near either end of the range overflows.
        b"LREM" => call
            .get(2)
            .is_some_and(|arg| arg == b"-9223372036854775808"),
        b"LSET" | b"LINDEX" => call.get(2).is_some_and(|arg| arg.len() > 18),
        // Values come from the other side; those made here may have a member twice, which Redis does not always see.
        b"RESTORE" => call
            .get(3)
            .is_some_and(|payload| payload.first() != Some(&0)),
        _ => false,
    };
    /// Options that only Valkey has, by command.
    const OF_VALKEY: &[(&str, &str)] = &[
        ("ZSCAN", "NOSCORES"),
        ("GEOSEARCH", "BYPOLYGON"),
        ("GEOSEARCHSTORE", "BYPOLYGON"),
        ("HSETEX", "NX"),
        ("HSETEX", "XX"),
    ];
    let is_of_valkey = OF_VALKEY
        .iter()
        .any(|(command, option)| is(&name, command) && call.iter().any(|arg| is(arg, option)));
    let helps = call.get(1).is_some_and(|arg| is(arg, "HELP"));
    (!helps && !left_out && !is_of_valkey).then_some(call)
}

/// Whether the key is one of `random_calls/streams.rs`.
fn has_future_ids(key: Option<&Vec<u8>>) -> bool {
    key.is_some_and(|key| key.starts_with(b"queue:"))
}

/// A reply to `XREADGROUP CLAIM` in which each idle time only shows whether it exceeds a day.
fn without_idle_times(value: Value) -> Value {
    match value {
        Value::Array(mut values) => {
            if let [Value::Bulk(_), Value::Array(_), Value::Integer(idle), _] = &mut values[..] {
                *idle = i64::from(*idle > 86_400_000);
            }
            Value::Array(values.into_iter().map(without_idle_times).collect())
        }
        Value::Map(pairs) => {
            let pairs = pairs.into_iter();
            Value::Map(
                pairs
                    .map(|(key, value)| (key, without_idle_times(value)))
                    .collect(),
            )
        }
        other => other,
    }
}

/// Whether a call of SORT answers with the elements as they stand.
fn sorts_nothing(args: &[Vec<u8>]) -> bool {
    let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    let by_constant = |pair: &[Vec<u8>]| is(&pair[0], "BY") && !pair[1].contains(&b'*');
    args.windows(2).any(by_constant)
}

/// Whether a command has no order of its own to answer in.
fn is_unordered(name: &[u8]) -> bool {
    let tips = engine::by_name(name).map_or(&[][..], |command| command.spec.tips);
    tips.contains(&"nondeterministic_output_order") || name.ends_with(b"SCAN") || name == b"SPOP"
}

/// The same with all numbers in one form.
fn with_numbers(value: Value) -> Value {
    match value {
        Value::Bulk(bytes) => match std::str::from_utf8(&bytes).map(str::parse::<f64>) {
            Ok(Ok(number)) => Value::bulk(number.to_string()),
            _ => Value::Bulk(bytes),
        },
        Value::Array(values) => Value::Array(values.into_iter().map(with_numbers).collect()),
        other => other,
    }
}

/// How many elements there are, if it is an array.
fn count(value: &Value) -> Result<usize, &Value> {
    match value {
        Value::Array(values) => Ok(values.len()),
        other => Err(other),
    }
}

/// How much there is of what, without what it says.
fn shape(value: &Value) -> Value {
    match value {
        Value::Bulk(_) => Value::bulk(""),
        // A score.
        Value::Double(_) => Value::Double(String::new()),
        Value::Array(values) => Value::Array(values.iter().map(shape).collect()),
        other => other.clone(),
    }
}

/// What XPENDING and XINFO tell, without what hangs on the moment or on how Redis keeps streams, and without what Redis 7.2
/// added.
fn without_times(value: Value) -> Value {
    const NAMES: &[&str] = &[
        "idle",
        "inactive",
        "seen-time",
        "active-time",
        "radix-tree-nodes",
    ];
    let is_left_out = |value: &Value| NAMES.iter().any(|name| *value == Value::bulk(*name));
    match value {
        Value::Map(pairs) => Value::Map(
            pairs
                .into_iter()
                .filter(|(name, _)| !is_left_out(name))
                .map(|(name, value)| (name, without_times(value)))
                .collect(),
        ),
        Value::Array(mut values) => {
            // An entry that is pending: its id, its consumer in some places, a time, how often it was delivered.
            if matches!(values.len(), 3 | 4)
                && let [
                    Value::Bulk(_),
                    ..,
                    time @ Value::Integer(_),
                    Value::Integer(_),
                ] = &mut values[..]
            {
                *time = Value::Null;
            }
            // A script flattens a map in an order that depends on all of its fields.
            if values.contains(&Value::bulk("seen-time")) || values.contains(&Value::bulk("idle")) {
                let (pairs, _) = values.as_chunks_mut::<2>();
                pairs.sort_by_key(|[name, _]| name.to_string());
            }
            let mut left = Vec::new();
            let mut values = values.into_iter();
            while let Some(value) = values.next() {
                if is_left_out(&value) {
                    values.next();
                } else {
                    left.push(without_times(value));
                }
            }
            Value::Array(left)
        }
        other => other,
    }
}

/// [`alike`] for the Redis that a format is compared with.
pub(crate) fn alike_in(format: Format, call: &Call, ours: &Value, redis: &Value) -> bool {
    alike(call, ours, redis) || format == Format::V1 && alike_in_7(call, ours, redis)
}

/// Our DUMP lists the members of a small set, so that Redis 7.0 can read it. Redis restores that as a hash table if they are
/// more than `set-max-intset-entries`, which shows only where that limit is below the one for packed sets.
pub(crate) fn is_unpacked_set(
    thresholds: &Thresholds,
    call: &Call,
    ours: &Value,
    redis: &Value,
) -> bool {
    thresholds.contains(&("set-max-intset-entries", "5"))
        && matches!(called(call), [_, _, key] if key.starts_with(b"set:"))
        && (ours, redis) == (&Value::bulk("listpack"), &Value::bulk("hashtable"))
}

/// Redis 7.0 prints scores with 17 digits, and coordinates with 17 decimals.
fn alike_in_7(call: &Call, ours: &Value, redis: &Value) -> bool {
    // Only scripts keep its text for a timeout that overflows.
    if *ours == Value::Error("ERR timeout is out of range".to_owned())
        && called(call).len() == call.len()
    {
        return matches!(redis, Value::Error(_));
    }
    let print: fn(f64) -> String =
        match engine::by_name(&called(call)[0]).map(|command| command.spec.group) {
            Some("sorted-set") => |score| format!("{score:.16e}"),
            Some("geo") => |coordinate| format!("{coordinate:.17}"),
            _ => return false,
        };
    alike(call, &reprinted(ours, print), &reprinted(redis, print))
}

fn reprinted(value: &Value, print: fn(f64) -> String) -> Value {
    let text = |bytes: &[u8]| str::from_utf8(bytes).ok()?.parse().ok().map(print);
    let changed = match value {
        Value::Bulk(bytes) => text(bytes).map(Value::bulk),
        Value::Double(digits) => text(digits.as_bytes()).map(Value::Double),
        Value::Array(values) => Some(Value::Array(
            values.iter().map(|value| reprinted(value, print)).collect(),
        )),
        _ => None,
    };
    changed.unwrap_or_else(|| value.clone())
}

/// Whether a call can be compared in a format: Redis 7.0 lacks the WITHSCORE of ZRANK, which format 1 has.
pub(crate) fn is_known(format: Format, call: &Call) -> bool {
    let is_rank = matches!(&call[0].to_ascii_uppercase()[..], b"ZRANK" | b"ZREVRANK");
    !(format == Format::V1 && is_rank && call.len() > 3)
}
