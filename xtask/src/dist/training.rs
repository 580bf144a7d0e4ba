//! The load from which the optimizer learns which code is hot.
//!
//! The compiler optimizes code that never ran here for size, so breadth matters more than duration. Every process must exit
//! in order, because it writes its counts only then.

use std::fs;
use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::thread;

use anyhow::{Context, Result, bail};

use crate::ask::{Answer, Connection};
use crate::bench::load::{must_be_served, script};
use crate::bench::sides::{TIMEOUT, cluster};
use crate::run::{output, program};
use crate::servers::{Fsync, Recipe, Server, Stop};

const KEYS: &str = "100000";

/// Templates for `piccolo bench --command`. Those that read follow those that write.
const COMMON: &[&str] = &[
    "SET {key} {value}",
    "GET {key}",
    "INCR counter:{key}",
    "HSET hash {key} {value}",
    "HGET hash {key}",
    "GET {key} ; MGET {key} {key} ; SET {key} {value} EX 3600 ; GET {key} ; TTL {key} ; EXISTS {key}",
    "MULTI ; INCR counter:{key} ; SET {key} {value} ; EXEC",
];
const OTHERS: &[&str] = &[
    "SET short:{key} {digits} NX PX 20 ; SETEX session:{key} 3600 {value} ; EXPIRE session:{key} 1800 ; DEL session:{key} ; PING",
    "HSET user:{key} name {key} visits 1 ; HINCRBY user:{key} visits 1 ; HGET user:{key} name ; HMGET user:{key} name visits \
     ; HGETALL user:{key} ; HDEL user:{key} name",
    "LPUSH list:{key} {value} ; RPOP list:{key} ; RPUSH queue {value} {key} ; LRANGE queue 0 9 ; LMOVE queue done LEFT RIGHT \
     ; BLPOP done 1 ; LLEN queue",
    "SADD set {key} ; SISMEMBER set {key} ; SADD tags:{key} a {digits} ; SMEMBERS tags:{key} ; SREM set {key}",
    "ZADD zset {digits} {key} ; ZSCORE zset {key} ; ZRANGE zset 0 9 ; ZINCRBY scores:{key} 1.5 a ; ZRANK zset {key} \
     ; ZRANGEBYSCORE zset {digits} +inf WITHSCORES LIMIT 0 5 ; ZREM zset {key}",
    "XADD stream MAXLEN ~ 1000 * field {value} ; XRANGE stream - + COUNT 5 ; XLEN stream",
    "MSET a:{key} {value} b:{key} {digits} ; SETBIT bits:{key} 77 1 ; PFADD unique {key} ; SCAN 0 COUNT 10",
];
/// Each gets one key.
const SCRIPTS: &[&str] = &[
    "return redis.call('INCR', 'counter:' .. KEYS[1])",
    "local sum, t = 0, {}
     local function clamp(x) if x > 100 or x < -100 then return x % 97 end return x end
     for i = 1, 300 do sum = (sum * 31 + i) % 1000003; t[i] = clamp(sum - i / 2) end
     local n = #t
     while n > 0 and t[n] ~= nil do sum = sum + math.floor(t[n]) * 2; n = n - 1 end
     for _, x in ipairs(t) do if x <= 50 and not (x == 0) then sum = math.max(sum, x) end end
     return sum",
    "local key = 'job:' .. KEYS[1]
     local job = { id = string.sub(KEYS[1], 5), attempts = tonumber(redis.call('HGET', key, 'attempts') or 0) + 1 }
     local fields = {}
     for name, value in pairs(cjson.decode(cjson.encode(cmsgpack.unpack(cmsgpack.pack(job))))) do
       table.insert(fields, name); fields[#fields + 1] = tostring(value)
     end
     redis.call('HSET', key, unpack(fields))
     return { string.format('%s:%d', key, job.attempts), table.concat(fields, ','), string.match(key, '%d+'), type(job) }",
];

/// Runs the load on one node and on clusters of `binary`, in a directory under `parent`.
pub(super) fn run(binary: &Path, parent: &Path) -> Result<()> {
    fs::create_dir_all(parent)?;
    let directory = tempfile::tempdir_in(parent)?;
    eprintln!("training on one node");
    single(binary, &directory.path().join("single"))?;
    for shards in [1, 16] {
        eprintln!("training on three nodes with cluster.shards = {shards}");
        let nodes = cluster(
            binary,
            &directory.path().join(shards.to_string()),
            shards,
            "",
        )?;
        // With one shard, this covers the leader and the followers.
        for node in &nodes[..if shards == 1 { nodes.len() } else { 1 }] {
            for template in COMMON {
                load(binary, node, template, 1, 64)?;
                load(binary, node, template, 16, 64)?;
            }
        }
        publish(binary, &nodes[0], &nodes[1])?;
        for node in nodes {
            node.stop(Stop::Term)?;
        }
    }
    Ok(())
}

fn single(binary: &Path, directory: &Path) -> Result<()> {
    let recipe = Recipe::piccolo(binary, directory.to_owned(), Fsync::EverySecond)?
        .with_arguments("--set storage.snapshot_every=16MiB");
    let node = recipe.start(0)?;
    for template in COMMON {
        for pipeline in [1, 16, 64] {
            load(binary, &node, template, pipeline, 64)?;
        }
    }
    for template in OTHERS {
        load(binary, &node, template, 4, 64)?;
    }
    for source in SCRIPTS {
        let template = format!("EVALSHA {} 1 {{key}}", script(&node, source)?);
        load(binary, &node, &template, 4, 64)?;
    }
    for (pipeline, value_bytes) in [(16, 1000), (1, 100_000)] {
        load(
            binary,
            &node,
            "SET large {value} ; GET large",
            pipeline,
            value_bytes,
        )?;
    }
    publish(binary, &node, &node)?;
    // A restart loads a snapshot and replays the log.
    let keys = match Connection::open(node.port, TIMEOUT)?.ask("DBSIZE")? {
        Answer::Integer(keys) => keys,
        other => bail!("DBSIZE was answered with {other:?}"),
    };
    node.stop(Stop::Term)?;
    recipe.start(keys)?.stop(Stop::Term)
}

fn publish(binary: &Path, publisher: &Server, subscribed: &Server) -> Result<()> {
    let mut subscriber = TcpStream::connect(subscribed.address())?;
    subscriber.write_all(b"SUBSCRIBE news\r\n")?;
    thread::scope(|scope| {
        // How it ends does not matter.
        scope.spawn(|| io::copy(&mut &subscriber, &mut io::sink()));
        let sent = [1, 16].map(|depth| load(binary, publisher, "PUBLISH news {value}", depth, 64));
        subscriber.shutdown(Shutdown::Both)?;
        sent.into_iter().collect()
    })
}

/// A short round. An error reply fails it, because that would train the wrong code.
fn load(
    binary: &Path,
    node: &Server,
    template: &str,
    pipeline: u32,
    value_bytes: u32,
) -> Result<()> {
    let round = |seconds| {
        let mut bench = program(binary);
        bench
            .args(["bench", "--json", "--seconds", seconds, "--keys", KEYS])
            .args(["--address", &node.address(), "--command", template])
            .args(["--pipeline", &pipeline.to_string()])
            .args(["--value-size", &value_bytes.to_string()]);
        must_be_served(&serde_json::from_str(&output(&mut bench)?)?)
    };
    // On a busy machine, one slow sync or an election can take the whole round.
    round("0.25")
        .or_else(|error| {
            eprintln!("repeating a round: {error:#}");
            round("3")
        })
        .with_context(|| format!("running {template}"))
}
