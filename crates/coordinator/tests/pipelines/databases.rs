//! Transactions stay atomic while the shards learn of more databases one by one.

use std::collections::BTreeSet;

use base::Db;

use super::*;

/// Runs `calls` once for each moment at which the shards can get 64 databases. Returns the last reply and each shard's keys in database 62.
fn outcomes(calls: &str) -> BTreeSet<(String, [usize; 2])> {
    let moments = (0..10).flat_map(|first| (first..first + 10).map(move |second| [first, second]));
    let outcome = |moments: [usize; 2]| {
        let mut cluster = Cluster::new();
        cluster.send("mset {a} 1 {b} 1");
        cluster.requests.take();
        let raise = move |cluster: &Cluster| {
            for (state, moment) in cluster.shards.borrow_mut().iter_mut().zip(moments) {
                if cluster.requests.borrow().len() >= moment {
                    state
                        .change_settings(&[("databases", Some(b"64"))])
                        .unwrap();
                }
            }
        };
        raise(&cluster);
        cluster.fault = Box::new(move |cluster, _, _, _| {
            raise(cluster);
            None
        });
        let reply = cluster.send(calls).pop().unwrap();
        (
            reply,
            cluster.shards.into_inner().map(|it| it.len(Db::new(62))),
        )
    };
    moments.map(outcome).collect()
}

#[test]
fn a_new_database_is_used_on_all_shards_or_none() {
    for (calls, success) in [
        ("swapdb 0 62", "Ok"),
        ("multi;swapdb 62 0;exec", "Ok"),
        ("eval redis.call('swapdb',0,62)~return~1 0", "1"),
        (
            "eval redis.call('move','{b}',62)~return~redis.call('move','{a}',62) 0",
            "1",
        ),
        (
            "eval redis.call('select',62)~redis.call('incr','{b}')~return~redis.call('incr','{a}') 0",
            "1",
        ),
    ] {
        let expected = [("ERR".to_owned(), [0, 0]), (success.to_owned(), [1, 1])];
        assert_eq!(outcomes(calls), expected.into(), "{calls}");
    }
}
