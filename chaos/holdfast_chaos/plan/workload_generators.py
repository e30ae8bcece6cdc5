"""The generators of all workloads.

`generator.py` has what they share. `record_check.py` lists the checkers of each workload.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any, Final

from holdfast_chaos.plan.generator import SEEN, Generator, Request
from holdfast_chaos.plan.key_rotation import KeyRotation
from holdfast_chaos.plan.keyspace import PARTS, QUIET_PART, named

ACCOUNTS: Final = ("a", "b", "c", "d", "e")
BALANCE: Final = 100
UNIT_KEYS: Final = ("x", "y", "z")
TTLS_MS: Final = (50, 200, 500, 1000)
DEVICES: Final = 200
READERS: Final = 3
"""Every third client of the register workload only reads. A client that writes soon finds the new leader. A
client that only reads may keep using a leader that was cut off, and would notice if it served old values."""
SETTINGS: Final = ("interval", "brightness", "firmware", "zone")


class Register(Generator):
    """Generates register operations: writes with every kind of condition, and reads at every level."""

    _ACTS: Final = (
        ("get", 45),
        ("put", 20),
        ("cas", 15),
        ("absent", 6),
        ("present", 3),
        ("delete", 5),
        ("swap", 4),
        ("remove", 2),
    )

    def next(self, client: int, part: int) -> Request:
        key, act = self.keys.pick(self.rng, part), self.pick(self._ACTS)
        if act == "get" or client % READERS == 0:
            return self.read("get", key)
        if act in ("delete", "remove"):
            return Request("delete", key, expect=SEEN if act == "remove" else None)
        expect = {"cas": SEEN, "absent": "absent", "present": "present"}.get(act)
        swap = True if act == "swap" else None
        return Request("put", key, self.value(client), expect=expect, want_previous=swap)


class Append(Generator):
    """Generates reads of lists, and appends that use compare-and-set."""

    final_f = "read"

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        super().__init__(rng, clients, at_once)
        self.keys = KeyRotation(2 * at_once, operations_max=120, open_max=120, prefix="list/")

    def next(self, client: int, part: int) -> Request:
        key = self.keys.pick(self.rng, part)
        return (
            Request("append", key, self.value(client)) if self.rng.random() < 0.5 else self.read("read", key)
        )


class Counter(Generator):
    """Generates increments and reads of counters."""

    final_f = "read"

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        super().__init__(rng, clients, at_once)
        self.keys = KeyRotation(PARTS, operations_max=5000, open_max=200, prefix="counter/")

    def next(self, client: int, part: int) -> Request:  # noqa: ARG002 - amounts need not be unique
        key = self.keys.pick(self.rng, part)
        return (
            Request("add", key, self.rng.randint(1, 5)) if self.rng.random() < 0.6 else self.read("read", key)
        )


class Set(Generator):
    """Generates additions to sets, and reads of whole sets."""

    final_f = "read"

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        super().__init__(rng, clients, at_once)
        # With fewer sets, most additions would conflict and be retried.
        self.keys = KeyRotation(6 * at_once, operations_max=120, open_max=120, prefix="set/")

    def next(self, client: int, part: int) -> Request:
        key = self.keys.pick(self.rng, part)
        return Request("add", key, self.value(client)) if self.rng.random() < 0.65 else self.read("read", key)


class Bank(Generator):
    """Generates transfers between accounts in one shard, and reads of all balances."""

    final_f = "read"

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        super().__init__(rng, clients, at_once)
        # With fewer banks, most transfers would conflict and be retried.
        self.keys = KeyRotation(3 * at_once, operations_max=1000, open_max=500, prefix="bank/")

    def next(self, client: int, part: int) -> Request:  # noqa: ARG002 - transfers need not be unique
        key = self.keys.pick(self.rng, part)
        if self.rng.random() < 0.4:
            return self.read("read", key)
        source, target = self.rng.sample(ACCOUNTS, 2)
        return Request("transfer", key, {"from": source, "to": target, "amount": self.rng.randint(1, 20)})


class Session(Generator):
    """Generates writes and mostly SESSION reads, and sometimes passes a token between sessions."""

    def next(self, client: int, part: int) -> Request:
        if self.clients > 1 and self.rng.random() < 0.02:
            return Request("token", "", {"from": 1 + self.rng.randrange(self.clients), "to": client})
        key, at = self.keys.pick(self.rng, part), self.rng.random()
        if at < 0.35:
            return Request("put", key, self.value(client))
        if at < 0.4:
            return Request("delete", key)
        return Request("get", key, level="SESSION") if at < 0.85 else self.read("get", key)


class Watching(Generator):
    """Generates changes for watchers: puts, deletes, and transactions on several keys."""

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        super().__init__(rng, clients, at_once)
        self.keys = KeyRotation(4 * PARTS, prefix="w/")

    def next(self, client: int, part: int) -> Request:
        key, at = self.keys.pick(self.rng, part), self.rng.random()
        if at < 0.55:
            return Request("put", key, self.value(client))
        if at < 0.7:
            return Request("delete", key)
        if at < 0.85:
            keys = sorted(self.rng.sample(self.keys.in_use(part), 3))
            return Request("txn", "w/", {"then": [["put", name, self.value(client)] for name in keys]})
        return self.read("get", key)


class Ttl(Generator):
    """Generates keys that are written once with a TTL, then read and touched by all clients."""

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        super().__init__(rng, clients, at_once)
        self.keys = KeyRotation(at_once, operations_max=25, prefix="ttl/")
        self._written: set[str] = set()

    def next(self, client: int, part: int) -> Request:
        key = self.keys.pick(self.rng, part + (part == QUIET_PART))
        if key not in self._written:
            self._written.add(key)
            return Request("put", key, self.value(client), ttl_ms=self.rng.choice(TTLS_MS))
        if self.rng.random() < 0.1:
            return Request("touch", key, ttl_ms=self.rng.choice(TTLS_MS))
        return self.current_read(key)


class Txn(Generator):
    """Generates scans and conditional transactions on units of three keys."""

    final_f = "scan"

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        super().__init__(rng, clients, at_once)
        self.keys = KeyRotation(at_once // 3, operations_max=200, open_max=6, prefix="u", suffix="/")

    def next(self, client: int, part: int) -> Request:
        unit = self.keys.pick(self.rng, part)
        if self.rng.random() < 0.3:
            return Request("scan", unit, level="LINEARIZABLE")
        names = [unit + name for name in UNIT_KEYS]
        compares: list[list[Any]] = []
        if self.rng.random() < 0.6:
            compares = [[self.rng.choice(names), self.rng.choice(["exists", "absent", SEEN])]]
        return Request(
            "txn",
            unit,
            {
                "compares": compares,
                "then": self._steps(names, client),
                "otherwise": self._steps(names, client),
            },
        )

    def _steps(self, names: Sequence[str], client: int) -> list[list[Any]]:
        """Generates the steps of one transaction branch.

        Each key is used at most once, so that a revision of a key has only one value.
        """
        steps: list[list[Any]] = []
        for name in self.rng.sample(names, self.rng.randint(1, len(names))):
            f = self.pick((("put", 5), ("get", 3), ("delete", 1)))
            steps.append([f, name, self.value(client)] if f == "put" else [f, name])
        return steps


class Device(Generator):
    """Generates mostly reads of device settings, skewed towards a few devices and partly in bursts."""

    def __init__(self, rng: random.Random, clients: int, at_once: int) -> None:
        super().__init__(rng, clients, at_once)
        self._bursts: dict[tuple[int, int], list[Request]] = {}
        self._used: dict[str, None] = {}

    def next(self, client: int, part: int) -> Request:
        left = self._bursts.get((client, part))
        if left:
            return left.pop(0)
        # The n-th device is requested about 1/n as often as the first.
        device = PARTS * int((DEVICES // PARTS) ** self.rng.random()) + part
        keys = [f"{named('device/', part, device)}/{setting}" for setting in SETTINGS]
        is_burst = self.rng.random() < 0.15
        if is_burst:
            requests = [self._one(client, key) for key in keys for _ in range(self.rng.randint(1, 3))]
            self._bursts[client, part] = [request._replace(in_burst=True) for request in requests[1:]]
            return requests[0]
        return self._one(client, self.rng.choice(keys))

    def _one(self, client: int, key: str) -> Request:
        self._used[key] = None
        at = self.rng.random()
        if at < 0.8:
            return self.read("get", key)
        if at < 0.95:
            return Request("put", key, self.value(client))
        return Request("put", key, self.value(client), expect=SEEN)

    def ended_open(self, request: Request) -> None:
        """Does nothing, because device keys are never retired. Their revisions keep them checkable."""

    def final(self) -> Sequence[Request]:
        return [Request("get", key, level="LINEARIZABLE") for key in self._used]


GENERATORS: Final[dict[str, Callable[[random.Random, int, int], Generator]]] = {
    "register": Register,
    "append": Append,
    "counter": Counter,
    "set": Set,
    "bank": Bank,
    "session": Session,
    "watch": Watching,
    "ttl": Ttl,
    "txn": Txn,
    "device": Device,
    "cache": Session,
    "fleet": Session,
}
DESCRIPTIONS: Final = {
    "register": "Gets, puts, deletes and compare-and-sets on single keys.",
    "append": "Appends to lists, and reads them.",
    "counter": "Increments counters, and reads them.",
    "set": "Adds elements to sets, and reads them.",
    "bank": "Transfers money between accounts in transactions.",
    "session": "Writes, and reads at the level SESSION.",
    "watch": "Changes keys while others watch them.",
    "ttl": "Uses keys with short times to live, and locks.",
    "txn": "Runs transactions and scans on groups of three keys.",
    "device": "Mostly reads a few hot keys, in bursts.",
    "cache": "Caches the rows of a simulated database, and invalidates them.",
    "fleet": "Syncs devices with groups, a schema and queries; then restores them and fills a node.",
}
"""What the clients of each workload do."""


def make_generator(workload: str, rng: random.Random, clients: int, at_once: int) -> Generator:
    """Creates the generator for a workload. Raises KeyError if there is no such workload."""
    return GENERATORS[workload](rng, clients, at_once)
