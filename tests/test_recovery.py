"""Disasters and operators' slips: copied and stopped data directories, lost passwords, changed secrets, shared names."""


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
