"""Error replies as redis-py raises them."""

from redis.exceptions import ClusterDownError, TryAgainError


def is_outage(error):
    """Whether it is CLUSTERDOWN, TRYAGAIN or UNCERTAIN. redis-py strips the first two codes from the message."""
    return isinstance(error, ClusterDownError | TryAgainError) or str(error).startswith("UNCERTAIN ")
