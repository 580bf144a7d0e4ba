"""Transactions across shards learn their outcome when a leader dies, also on a node without a replica of its shard."""

import threading
from concurrent.futures import ThreadPoolExecutor

import redis

from support.cluster import shard_of, voters
from support.resp import command
from support.waiting import wait_until

CLIENTS = 16
# Of two shards, `{b}` is in shard 0 and `{a}` in shard 1, which records the decision.
INCREMENT = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"


def test_transactions_across_shards_run_once_and_get_their_replies(make_cluster):
    cluster = make_cluster(5, cluster__shards=2, cluster__patience_ms=10_000).start().wait_until_balanced()
    holders = voters(shard_of(cluster.status(), 1), cluster.status())
    node = next(node for node in cluster.nodes if cluster.name(node) not in holders)
    victim = cluster.leader(1)
    counts, errors, done = [0] * CLIENTS, [], threading.Event()

    def work(number):
        client, keys = node.client(socket_timeout=60), [f"{{b}}{number}", f"{{a}}{number}"]
        while not done.is_set():
            try:
                assert client.eval(INCREMENT, 2, *keys) == counts[number] + 1
                counts[number] += 1
            except redis.ResponseError as error:
                errors.append(error)
                one, other = (int(value or 0) for value in client.mget(keys))
                assert one == other and one - counts[number] in (0, 1)
                counts[number] = one
        assert client.mget(keys) == [str(counts[number])] * 2

    def progress_since(before):
        return any(client.done() for client in clients) or min(map(int.__sub__, counts, before)) > 3

    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(work, number) for number in range(CLIENTS)]
        try:
            wait_until(lambda: progress_since([0] * CLIENTS), "the clients are under way")
            victim.pause()
            with node.connect(timeout=60) as connection, node.connect() as other:
                # This transaction's decision is lost for certain. The writes give it the time to get that far.
                connection.send(command("MSET", "{b}", 1, "{a}", 1))
                for _ in range(5):
                    other.call("SET", "{b}other", 1)
                victim.kill()
                if (reply := connection.reply()) != "OK":
                    errors.append(reply)
            before = list(counts)
            wait_until(lambda: progress_since(before), "the clients go on", 60)
        finally:
            done.set()
        for client in clients:
            client.result()
    values = node.client().mget("{b}", "{a}")
    assert values == ["1", "1"] or (reply != "OK" and values == [None, None])

    # After a slow election, recovery can end a transaction before its node asks. Only then is UNCERTAIN right.
    recoveries = sum(each.client().info("stats")["transaction_recoveries"] for each in cluster.running())
    print(f"{len(errors)} errors, {recoveries} recoveries")
    assert all(str(error).startswith("UNCERTAIN ") for error in errors), errors
    assert len(errors) <= recoveries, errors
