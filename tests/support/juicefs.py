"""A model of the requests with which JuiceFS creates a file. Its keys have no common prefix."""

from .resp import ReplyError, command

ATTRIBUTES = b"a" * 71


def create_file(connection, directory, inode):
    """Watches and reads the directory, and writes it, the inode and two global counters in one transaction."""
    writes = [
        ("HSET", f"d{directory}", f"file-{inode}", inode),
        ("SET", f"i{directory}", ATTRIBUTES),
        ("SET", f"i{inode}", ATTRIBUTES),
        ("INCRBY", "usedSpace", 4096),
        ("INCR", "totalInodes"),
    ]
    replies = None
    while replies is None:
        connection.call("WATCH", f"i{directory}", f"d{directory}")
        connection.call("GET", f"i{directory}")
        assert connection.call("HGET", f"d{directory}", f"file-{inode}") is None
        connection.send(b"".join(command(*words) for words in [("MULTI",), *writes, ("EXEC",)]))
        *_, replies = (connection.reply() for _ in range(len(writes) + 2))
        assert not isinstance(replies, ReplyError), replies
    assert not any(isinstance(reply, ReplyError) for reply in replies), replies
