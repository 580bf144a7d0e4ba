//! The cluster client of redis-rs with default settings. See `Programs` in test_cluster_port.py for the arguments and the output.
//!
//! It uses the async connection: the blocking one does not reload its slot map when a node is down.

use std::time::Duration;

use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::{Cmd, FromRedisValue, RedisResult, cmd, pipe};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('get', function(keys) return redis.call('GET', keys[1]) end)";

fn main() -> RedisResult<()> {
    let args: Vec<String> = std::env::args().collect();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let client = ClusterClient::new([format!("redis://{}", args[3])])?;
        let mut client = client.get_async_connection().await?;
        if args[2] == "check" {
            return check(&mut client).await;
        }
        let mut pace = tokio::time::interval(Duration::from_millis(20));
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for number in 0_u64.. {
            let set = Cmd::set(format!("{}:{number}", args[1]), number);
            match set.exec_async(&mut client).await {
                Ok(()) => println!("ok {number}"),
                Err(error) => println!("error {number} {error}"),
            }
            pace.tick().await;
        }
        Ok(())
    })
}

async fn call<T: FromRedisValue>(client: &mut ClusterConnection, words: &[&str]) -> RedisResult<T> {
    cmd(words[0]).arg(&words[1..]).query_async(client).await
}

async fn check(client: &mut ClusterConnection) -> RedisResult<()> {
    let keys: Vec<String> = (0..50).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        call::<()>(client, &["SET", key, key]).await?;
    }
    let values: Vec<String> = Cmd::mget(&keys).query_async(client).await?;
    assert_eq!(values, keys);
    assert_eq!(call::<usize>(client, &["DBSIZE"]).await?, keys.len());
    let listed: Vec<String> = call(client, &["KEYS", "*"]).await?;
    assert_eq!(listed.len(), keys.len());
    let mut transaction = pipe();
    transaction.atomic().incr("{n}a", 1).incr("{n}b", 2);
    assert_eq!(transaction.query_async::<(i64, i64)>(client).await?, (1, 2));

    let script = "return redis.call('GET', KEYS[1])";
    let digest: String = call(client, &["SCRIPT", "LOAD", script]).await?;
    call::<()>(client, &["FUNCTION", "LOAD", LIBRARY]).await?;
    for key in &keys[..10] {
        for (command, name) in [("EVALSHA", digest.as_str()), ("FCALL", "get")] {
            let value: String = call(client, &[command, name, "1", key]).await?;
            assert_eq!(&value, key);
        }
    }
    call::<()>(client, &["FUNCTION", "DELETE", "lib"]).await?;
    assert_eq!(call::<usize>(client, &["WAIT", "2", "0"]).await?, 2);
    call::<()>(client, &["FLUSHALL"]).await?;
    assert_eq!(call::<usize>(client, &["DBSIZE"]).await?, 0);
    Ok(())
}
