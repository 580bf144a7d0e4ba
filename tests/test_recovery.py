"""Disasters and operators' slips: copied and stopped data directories, lost passwords, changed secrets, shared names."""

import pytest

from support.resp import ReplyError
from support.web import wait_for_probe


def test_nodes_that_share_a_name_are_reported(make_cluster):
    cluster = make_cluster(3)
    for node in cluster.nodes[1:]:
        node.settings["node.name"] = "twin"
    addresses = ", ".join(sorted(map(cluster.peer_address, [1, 2])))
    warning = f"the nodes at {addresses} have the same name, twin,"
    for node in cluster.start().nodes:
        node.wait_for_text(warning)
        cluster.wait_for(lambda status: warning in str(status["warnings"]), "it warns", node=node)
    renamed = cluster.nodes[2]
    cluster.stop(renamed)
    renamed.settings["node.name"] = "n3"
    cluster.restart(renamed)
    assert cluster.wait_until_ok().status()["warnings"] == []


def test_the_secret_changes_without_an_outage(make_cluster):
    old, new = "the old secret of the cluster", "the new secret of the cluster"
    cluster = make_cluster(3, discovery__secret=old).start()
    for secrets in ({"secret": old, "other_secret": new}, {"secret": new, "other_secret": old}, {"secret": new}):
        for node in cluster.nodes:
            cluster.stop(node)
            node.settings.pop("discovery.other_secret", None)
            node.settings |= {f"discovery.{key}": value for key, value in secrets.items()}
            cluster.others(node)[0].client().incr("restarts")
            wait_for_probe(node.spawn())
            cluster.wait_until_ok()
            assert "discovery.secret" not in node.log_text(1000)
    assert cluster.nodes[0].client().get("restarts") == "9"
    cluster.add().spawn().wait_for_text("different values of discovery.secret")


@pytest.mark.parametrize("slip", [("CONFIG", "SET", "requirepass", "lost"), ("ACL", "SETUSER", "default", "off", "-@all")])
def test_a_lost_password_is_reset(make_cluster, slip):
    cluster = make_cluster(3).start()
    with cluster.nodes[0].connect() as connection:
        connection.call("SET", "key", "value")
        connection.call("ACL", "SETUSER", "app", "on", ">its own", "~*", "+get")
        connection.call(*slip)
    first = cluster.nodes[0]
    cluster.stop(first)
    first.settings |= {"redis.password": "the new one", "redis.reset_password": True}
    first.start()
    for node in cluster.nodes:
        with node.connect(authenticate=False) as connection:
            with pytest.raises(ReplyError, match="^NOAUTH"):
                connection.call("GET", "key")
            with pytest.raises(ReplyError, match="^WRONGPASS"):
                connection.call("AUTH", "lost")
            connection.call("AUTH", "the new one")
            assert connection.call("ACL", "USERS") == [b"app", b"default"]
            connection.call("AUTH", "app", "its own")
            assert connection.call("GET", "key") == b"value"
    assert "the new one" not in first.log_text(1000)
