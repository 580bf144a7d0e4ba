"""The Dramatiq actor of test_programs.py. PICCOLO_URL names a node."""

import dramatiq
import jobs
from dramatiq.brokers.redis import RedisBroker

# The messages of a worker that has been silent for this long go back to the queue.
dramatiq.set_broker(RedisBroker(url=jobs.URL, heartbeat_timeout=5000))

note = dramatiq.actor(jobs.note, actor_name="note", min_backoff=100)
