"""The error replies of an outage."""

from redis.exceptions import ClusterDownError, TryAgainError

from .resp import ReplyError
from .waiting import wait_until


def is_outage(error):
    """Whether it is CLUSTERDOWN, TRYAGAIN or UNCERTAIN. redis-py strips the first two codes from the message."""
    codes = ("CLUSTERDOWN ", "TRYAGAIN ", "UNCERTAIN ")
    return isinstance(error, ClusterDownError | TryAgainError) or str(error).startswith(codes)


def call_when_led(node, *words):
    """The first reply to an idempotent command that reports no outage. Any other error is raised."""

    def attempt():
        with node.connect() as connection:
            try:
                return [connection.call(*words)]
            except ReplyError as error:
                if not is_outage(error):
                    raise
                print(error)
                return None

    return wait_until(attempt, f"{words[0]} succeeds", 60)[0]
