"""Clients that send multi-key requests over keys without hash tags, and record them for the strict serializability checker.

The workloads are those of the simulator (`crates/sim/src/workload.rs`): appends to lists, bank transfers, tokens that move between
keys, blocking pops, and pipelined jobs.
`crates/sim/src/serializability.rs` defines the recorded lines.
"""

import itertools
import threading
import time
from collections import Counter

from .history import NOT_TAKEN, UNKNOWN, Client, Load
from .resp import Closed, ReplyError, command
from .waiting import wait_until

WIDTH = 4
"""The number of keys in a bank or pool."""
FLOOR = -10
TOKENS = 12
LISTS = 6
VALUES_PER_GENERATION = 600
"""Then new lists are used, which keeps reads short."""

LISTS_SCRIPT = """
local replies = {}
for i = 1, #ARGV / 2 do
    local key, value = KEYS[i] or ARGV[2 * i - 1], ARGV[2 * i]
    replies[i] = value == '' and redis.call('lrange', key, 0, -1) or redis.call('rpush', key, value)
end
return replies
"""
TRANSFER_SCRIPT = """
if (redis.call('get', KEYS[1]) or 0) - ARGV[1] < tonumber(ARGV[2]) then return 0 end
redis.call('decrby', KEYS[1], ARGV[1])
return redis.call('incrby', KEYS[2], ARGV[1])
"""
LOST = ReplyError("UNCERTAIN the connection was lost")


def now_us():
    return time.monotonic_ns() // 1000


def keys_of(kind):
    return [f"{kind}:{number}" for number in range(WIDTH)]


def multi(commands):
    return [("MULTI",), *commands, ("EXEC",)]


def code_of(reply):
    return str(reply).split(" ")[0] if isinstance(reply, ReplyError) else None


def ran(reply):
    """Whether a command ran. Raises on an error that is not one of the cluster."""
    for part in reply if isinstance(reply, list) else [reply]:
        assert code_of(part) in (None, "EXECABORT", *NOT_TAKEN, *UNKNOWN), reply
    return code_of(reply) is None


def list_command(key, value):
    return ("LRANGE", key, 0, -1) if value is None else ("RPUSH", key, value)


def list_ops(ops, replies):
    """The recorded form of `(key, value)` pairs; a value of `None` reads. `replies` is `None` if they are not known."""
    if replies is None:
        return [{"append": {"key": key, "value": value}} for key, value in ops if value is not None]
    return [
        {"read": {"key": key, "values": [int(element) for element in reply]}}
        if value is None
        else {"append": {"key": key, "value": value, "length": reply}}
        for (key, value), reply in zip(ops, replies, strict=True)
    ]


class TransactionLoad(Load):
    """A `Load` of multi-key requests."""

    def __init__(self, addresses, **options):
        self.numbers, self.tokens = itertools.count(1), itertools.count(1)
        self.lists = set()
        super().__init__(addresses, name="transactions", **options)

    def make_client(self, number):
        return TransactionClient(self, number)

    def note(self, call):
        with self.lock:
            self.calls.append(call)
            if isinstance(call["outcome"], dict) and any("append" in op for op in call["ops"]):
                self.writes.append((call["called_us"] / 1e6, call["outcome"]["committed"] / 1e6))

    def finish(self):
        """Ends the clients and reads every key once more."""
        self.stop_clients()
        reader = self.make_client(len(self.clients))
        reads = [(reader.in_multi, [(key, None)]) for key in self.lists]
        reads += [(reader.audit, "open"), (reader.audit, "guarded")]
        reads += [(reader.census, pool) for pool in ("lists", "sets", "queues")]
        for read, argument in reads:
            wait_until(lambda read=read, argument=argument: read(argument), f"{argument} is read at the end", 30)
        reader.close()
        outcomes = Counter("committed" if isinstance(call["outcome"], dict) else call["outcome"] for call in self.calls)
        print(f"load {self.name}: {dict(outcomes)}, refusals {self.refusals}")
        return self


class TransactionClient(Client):
    """Each method sends one kind of request and records it."""

    def step(self):
        self.chance.choice([self.lists, self.lists, self.lists, self.bank, self.pool, self.queues, self.jobs])()

    def exchange(self, commands):
        """Sends the commands at once. Those without a reply get `LOST`."""
        while self.connection is None:
            self.connection = self.connect()
            if self.connection is None and self.load.stopping.is_set() and threading.current_thread() is self:
                return [ReplyError("CLUSTERDOWN not sent")] * len(commands)
        replies = []
        try:
            self.connection.send(b"".join(command(*words) for words in commands))
            while len(replies) < len(commands):
                replies.append(self.connection.reply())
        except (Closed, OSError):
            self.close()
        replies += [LOST] * (len(commands) - len(replies))
        for code in set(map(code_of, replies)) - {None, "ERR"}:
            self.load.note_refusal(code)
        return replies

    def record(self, called, reply, ops, pipeline=None):
        """Returns whether the transaction is known to have committed."""
        committed = reply is not None and ran(reply)
        failure = "unknown" if code_of(reply) in UNKNOWN else "aborted"
        outcome = {"committed": now_us() + 1} if committed else failure
        call = {"client": self.number, "called_us": called, "outcome": outcome, "ops": ops}
        self.load.note(call if pipeline is None else call | {"pipeline": pipeline})
        return committed

    def read(self, commands, observe):
        """Records what `observe` makes of the last reply, if there is one."""
        called, reply = now_us(), self.exchange(commands)[-1]
        return ran(reply) and self.record(called, reply, [observe(reply)])

    def write(self, *commands):
        """A write whose outcome the checker does not need."""
        for reply in self.exchange(commands):
            if str(reply) != "ERR no such key":
                ran(reply)

    def lists(self):
        share, ops = self.chance.choice([0.0, 0.5, 0.5, 1.0]), []
        for _ in range(self.chance.randint(1, 4)):
            value = next(self.load.numbers)
            key = f"list:{value // VALUES_PER_GENERATION}:{self.chance.randrange(LISTS)}"
            self.load.lists.add(key)
            ops.append((key, value if self.chance.random() < share else None))
        self.chance.choice([self.in_pipeline, self.in_multi, self.in_script, self.with_watch])(ops)

    def in_pipeline(self, ops, before=()):
        """Returns the recorded operations, or `None` if a command failed."""
        called, pipeline, recorded = now_us(), next(self.load.numbers), []
        replies = self.exchange([*before, *(list_command(*op) for op in ops)])
        for op, reply in zip(ops, replies[len(before) :], strict=True):
            observed = list_ops([op], [reply] if ran(reply) else None)
            self.record(called, reply, observed, pipeline)
            recorded += observed
        return recorded if all(map(ran, replies)) else None

    def atomically(self, commands, ops, watched=()):
        called, reply = now_us(), self.exchange(commands)[-1]
        return self.record(called, reply, [*watched, *list_ops(ops, reply if isinstance(reply, list) else None)])

    def in_multi(self, ops, watched=()):
        return self.atomically(multi(list_command(*op) for op in ops), ops, watched)

    def in_script(self, ops):
        declared = [key for key, _ in ops][: self.chance.choice([1, len(ops)])]
        arguments = [word for key, value in ops for word in (key, value or "")]
        self.atomically([("EVAL", LISTS_SCRIPT, len(declared), *declared, *arguments)], ops)

    def with_watch(self, ops):
        """EXEC succeeds only if the watched reads are still current, so they are also a part of it."""
        reads = [(ops[0][0], None), *(op for op in ops[1:] if op[1] is None)]
        watched = self.in_pipeline(reads, before=[("WATCH", *(key for key, _ in reads))])
        if watched is None:
            self.close()
        else:
            self.in_multi([op for op in ops if op[1] is not None], watched)

    def bank(self):
        bank, amount = self.chance.choice(["open", "guarded"]), self.chance.randint(1, -FLOOR)
        keys, draw = self.chance.sample(keys_of(bank), WIDTH), self.chance.randrange(10)
        if draw < 4 and bank == "open":
            self.write(*multi([("DECRBY", keys[0], amount), ("INCRBY", keys[1], amount)]))
        elif draw < 4:
            self.write(("EVAL", TRANSFER_SCRIPT, 2, *keys[:2], amount, FLOOR))
        elif draw == 4:
            self.write(("MSET", *itertools.chain(*zip(keys, itertools.cycle([amount, -amount])))))
        elif draw == 5:
            self.write(("DEL", *keys))
        else:
            self.audit(bank)

    def audit(self, bank):
        floor = {"floor": FLOOR} if bank == "guarded" else {}
        return self.read(
            [("MGET", *keys_of(bank))],
            lambda reply: {"audit": {"balances": [int(balance or 0) for balance in reply], **floor}},
        )

    def pool(self):
        pool, draw = self.chance.choice(["lists", "sets"]), self.chance.randrange(10)
        a, b = self.chance.sample(keys_of(pool), 2)
        if draw < 3 and (token := next(self.load.tokens)) <= TOKENS:
            self.mint(pool, a, token)
        elif draw >= 6:
            self.census(pool)
        elif pool == "sets":
            self.write(("SMOVE", a, b, self.chance.randint(1, TOKENS)))
        elif draw == 5:
            self.write(("RENAMENX", a, b))
        elif draw == 4:
            # The padding makes both keys exist.
            swap = [("RENAME", a, "spare"), ("RENAME", b, a), ("RENAME", "spare", b)]
            self.write(*multi([("RPUSH", a, 0), ("RPUSH", b, 0), *swap, ("RPOP", a), ("RPOP", b)]))
        else:
            self.write(self.chance.choice([("LMOVE", a, b, "LEFT", "RIGHT"), ("BLMOVE", a, b, "LEFT", "RIGHT", 0.05)]))

    def queues(self):
        keys, draw = self.chance.sample(keys_of("queues"), WIDTH), self.chance.randrange(10)
        if draw < 4:
            self.mint("queues", keys[0], next(self.load.numbers))
        elif draw == 4:
            self.census("queues")
        else:
            called, [reply] = now_us(), self.exchange([("BLPOP", *keys, 0.05)])
            if reply is None:
                # A timeout shows that all queues were empty at one moment.
                self.record(called, [], [{"census": {"pool": "queues", "tokens": []}}])
            else:
                self.record(
                    called, reply, [{"take": {"pool": "queues", "token": int(reply[1]) if ran(reply) else None}}]
                )

    def mint(self, pool, key, token):
        called, [reply] = now_us(), self.exchange([("SADD" if pool == "sets" else "RPUSH", key, token)])
        self.record(called, reply, [{"mint": {"pool": pool, "token": token}}])

    def census(self, pool):
        return self.read(
            multi(("SMEMBERS", key) if pool == "sets" else list_command(key, None) for key in keys_of(pool)),
            lambda reply: {"census": {"pool": pool, "tokens": [int(token) for key in reply for token in key]}},
        )

    def jobs(self):
        if self.chance.random() < 0.3:
            number = next(self.load.numbers)
            self.write(("SET", f"job:{number}", 1), ("SET", "latest", number))
            return
        [latest] = self.exchange([("GET", "latest")])
        if ran(latest) and latest is not None:
            number = int(latest)
            self.read([("EXISTS", f"job:{number}")], lambda found: {"job": {"number": number, "exists": found == 1}})
