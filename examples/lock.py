"""A lock with a fencing token.

A holder can stall until its lease has expired, and then act as if it still had the lock. So each holder gets a higher
token than the one before, and the protected resource refuses tokens below the highest that it has seen.

Usage:
    python examples/lock.py
"""

import os
import time
import uuid

import redis

# One script takes the lock and the token, so that the tokens are in the order of the holders.
ACQUIRE = """
if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then
    return redis.call('INCR', KEYS[2])
end
"""
RELEASE = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])"


class FencedLock:
    def __init__(self, client: redis.Redis, name: str) -> None:
        self._acquire = client.register_script(ACQUIRE)
        self._release = client.register_script(RELEASE)
        self._owner = uuid.uuid4().hex
        # The hash tag keeps both keys on one shard.
        self._key = f"{{{name}}}:lock"
        self._counter = f"{{{name}}}:token"

    def acquire(self, lease_ms: int) -> int:
        """Waits for the lock, and returns its fencing token."""
        while (token := self._acquire(keys=[self._key, self._counter], args=[self._owner, lease_ms])) is None:
            time.sleep(0.05)
        return int(token)

    def release(self) -> bool:
        """Returns False if the lease has expired. The lock of a later holder stays."""
        return bool(self._release(keys=[self._key], args=[self._owner]))


class Resource:
    """Stands for a system outside Piccolo, such as a database row with a column for the token."""

    def __init__(self) -> None:
        self.value = ""
        self._token = 0

    def write(self, token: int, value: str) -> bool:
        """Returns False if a later holder has written."""
        if token < self._token:
            return False
        self._token, self.value = token, value
        return True


def main() -> None:
    client = redis.Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost:6379"))
    report = Resource()
    first, second = FencedLock(client, "example:report"), FencedLock(client, "example:report")

    # The first holder stalls, so the second gets the lock when that lease expires.
    stale = first.acquire(lease_ms=300)
    current = second.acquire(lease_ms=30_000)

    print(f"token {current} writes: {report.write(current, 'new')}")
    print(f"token {stale} writes: {report.write(stale, 'old')}")
    print(f"token {stale} releases: {first.release()}")
    print(f"token {current} releases: {second.release()}")
    print(f"the report is {report.value}")


if __name__ == "__main__":
    main()
