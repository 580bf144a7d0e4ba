"""The subscribers of a slow node are counted, and never stay connected without their messages."""

import test_slow_machines
from test_slow_machines import SECONDS, choose, pipeline, wait_for_probes

start = test_slow_machines.start


def test_the_subscribers_of_a_distant_node_are_counted(start):
    cluster, slow = start("slow_links")
    victim, healthy = choose(cluster, "follower")
    with slow(victim), victim.connect(SECONDS) as subscriber, healthy[0].connect(SECONDS) as publisher:
        wait_for_probes(victim, 503)
        subscriber.call("PSUBSCRIBE", "f*")
        messages = [["PUBLISH", "far", 1], ["PUBLISH", "near", 2]]
        assert pipeline(publisher, messages) == [1, 0]
        assert pipeline(publisher, [["MULTI"], *messages, ["EXEC"]])[-1] == [1, 0]
        assert [subscriber.reply()[2] for _ in range(2)] == [b"far"] * 2


def test_a_replica_that_stops_applying_disconnects_its_subscribers(start):
    cluster, slow = start("hung_disk")
    victim, _ = choose(cluster, "follower")
    with victim.connect(SECONDS) as subscriber, cluster.leader().connect(SECONDS) as writer:
        subscriber.call("SUBSCRIBE", "news")
        with slow(victim):
            # More than a replica applies ahead of its disk.
            for _ in range(100):
                assert writer.call("SET", "key", bytes(1 << 20)) == "OK"
            assert subscriber.closed() == b""
            wait_for_probes(victim, 503)
            # A node that is only catching up would keep it waiting for 30 s.
            with victim.connect(20) as late:
                assert late.call("SUBSCRIBE", "news")[0] == b"subscribe"
                assert late.closed() == b""
