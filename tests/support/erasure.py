"""Erasing deleted data with BGREWRITEAOF."""

from .waiting import wait_until


def holders(nodes, content):
    """The files that have these bytes."""
    try:
        paths = [path for node in nodes for path in node.data.rglob("*") if path.is_file()]
        return [path for path in paths if content in path.read_bytes()]
    except FileNotFoundError:
        return holders(nodes, content)


def rewrite(client):
    """Runs BGREWRITEAOF as the manual says, and returns `INFO persistence`."""
    client.bgrewriteaof()

    def finished():
        info = client.info("persistence")
        return info if (info["aof_rewrite_in_progress"], info["aof_rewrite_scheduled"]) == (0, 0) else None

    return wait_until(finished, "the rewrite has finished", 90)
