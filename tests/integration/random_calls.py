"""Seeded random calls of a client. Few keys, so that calls meet; many arguments at or beyond a limit."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, NamedTuple

from holdfast import Compare, Level, Step

MIB = 1 << 20
HOUR_MS = 3_600_000
INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1

KEYS = (b"a", b"a/1", b"a/2", b"a\0", b"b", b"b/1", b"n", b"\0", b"\xff", b"\xff\xff", b"k" * 1024)
BOUNDS = (*KEYS, b"", b"a/", b"c", b"dev", b"\xff" * 1024)
NUMBERS = (0, 1, 1, -1, 7, -7, INT64_MAX, INT64_MAX - 1, INT64_MIN, INT64_MIN + 1)
ODD_NUMBERS = (b"007", b"-0", b"+1", b" 1", b"1\n", b"1_0", b"1.0", b"-", "٣".encode(), b"0" * 19, b"0" * 20)
VALUES = (b"", b"text", b"\xff\0", *ODD_NUMBERS, *(b"%d" % n for n in (*NUMBERS, 2**63, INT64_MIN - 1)))
# Whole hours: the comparison rounds times, because only the node's clock runs.
TTLS_MS = (HOUR_MS, 2 * HOUR_MS, 87_600 * HOUR_MS)
DEVICES = ("dev/1", "dev/1", "dev/2", "dev/ü", "d" * 128, "a")  # "a" is also a plain key
SCHEMA = {"properties": {"x": {"type": "integer"}}}


class Call(NamedTuple):
    """A method of the client, such as "devices.get", with its arguments."""

    method: str
    args: tuple[Any, ...]
    options: dict[str, Any]


def call(method: str, *args: Any, **options: Any) -> Call:
    return Call(method, args, options)


class RandomCalls:
    """Makes calls. The caller keeps `revisions` up to date, so that conditions often hold."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._pick = self._random.choice
        self.revisions: dict[bytes, int] = {}

    def next(self) -> Call:
        weights: dict[Callable[[], Call], int] = {
            self._single: 10,
            self._txn: 4,
            self._device: 4,
            self._scan: 2,
            self._many: 1,
            self._delete_range: 1,
            self._watch: 1,
        }
        return self._random.choices(list(weights), list(weights.values()))[0]()

    def _rarely(self, one_in: int) -> bool:
        return not self._random.randrange(one_in)

    def _some(self, **choices: Any) -> dict[str, Any]:
        """Each option in a third of the calls."""
        return {name: self._pick(values) for name, values in choices.items() if self._rarely(3)}

    def _value(self) -> bytes:
        return b"v" * self._pick((MIB // 2, MIB - 100, MIB)) if self._rarely(80) else self._pick(VALUES)

    def _revision(self, key: bytes) -> int:
        known = self.revisions.get(key, 0)
        return self._pick((known, known, known, known + 1, 0, 2**64 - 1))

    def _step(self) -> Call:
        """A call that is also a step of a transaction."""
        key, method = self._pick(KEYS), self._pick(("get", "put", "put", "delete", "increment", "touch"))
        if method == "put":
            conditions = ({"if_absent": True}, {"if_present": True}, {"if_revision": self._revision(key)})
            options = self._some(ttl_ms=TTLS_MS, return_previous=[True])
            return call(method, key, self._value(), **options, **self._pick(({}, {}, {}, *conditions)))
        if method == "touch":
            return call(method, key, ttl_ms=self._pick((0, *TTLS_MS)))
        choices: dict[str, dict[str, Any]] = {
            "get": {},
            "delete": {"if_revision": [self._revision(key)], "return_previous": [True]},
            "increment": dict.fromkeys(("by", "initial", "minimum", "maximum"), NUMBERS)
            | {"ttl_ms": TTLS_MS},
        }
        return call(method, key, **self._some(**choices[method]))

    def _level(self) -> dict[str, Any]:
        bounded = {"bound_ms": HOUR_MS, "or_linearizable": self._rarely(2)}
        return self._pick(({}, {"level": Level.SESSION}, {"level": Level.ANY}, bounded))

    def _single(self) -> Call:
        if self._rarely(8):
            key = self._pick(KEYS)
            return call(
                "compare_and_set", key, self._revision(key), self._value(), **self._some(ttl_ms=TTLS_MS)
            )
        step = self._step()
        return step._replace(options=self._level()) if step.method == "get" else step

    def _txn(self) -> Call:
        def compare() -> Compare:
            key = self._pick(KEYS)
            return self._pick(
                (Compare.exists(key), Compare.absent(key), Compare.revision(key, self._revision(key)))
            )

        def steps() -> list[Step]:
            calls = [self._step() for _ in range(self._random.randrange(5))]
            return [getattr(Step, method)(*args, **options) for method, args, options in calls]

        compares, then, otherwise = [compare() for _ in range(self._random.randrange(3))], steps(), steps()
        if self._rarely(10):
            compares = [compare()] * self._pick((100, 128, 129))
            then += [Step.get(b"none")] * (self._pick((100, 128, 129)) - len(then) - len(otherwise))
        return call("txn", compares, then, otherwise)

    def _range(self) -> dict[str, Any]:
        return {"prefix": self._pick(BOUNDS)} if self._rarely(2) else self._some(start=BOUNDS, end=BOUNDS)

    def _scan(self) -> Call:
        options = self._range() | self._level() | self._some(limit=(1, 2, 3, 1000), keys_only=[True])
        if self._rarely(3):
            return call("scan", **options)
        return call("scan_page", **options, **self._some(from_=(*BOUNDS, b"k" * 1025)))

    def _delete_range(self) -> Call:
        keys = {"all_keys": True} if self._rarely(6) else self._range()
        return call("delete_range", **keys, **self._some(atomic=[True]))

    def _many(self) -> Call:
        keys = self._random.sample(KEYS, self._random.randrange(6))
        if self._rarely(2):
            return call("get_many", keys * 2, **self._level())
        return call("put_many", [(key, self._pick(VALUES)) for key in keys], **self._some(ttl_ms=TTLS_MS))

    def _watch(self) -> Call:
        """back: how many revisions ago the watch resumes. None: it starts with a snapshot."""
        back = self._pick((None, 1, 3, 5, -5))
        options = self._some(with_previous=[True], keys_only=[True], or_snapshot=[True])
        return call("watch", self._pick((b"", b"a", b"b/")), back, **options)

    def _patch(self, levels: int = 2) -> dict[str, Any]:
        values = (1, 1.0, True, "1", None, None, [1, None], {}, self._patch(levels - 1) if levels else 2)
        return {name: self._pick(values) for name in self._random.sample("xyz/", self._random.randrange(3))}

    def _device(self) -> Call:
        device, replace = self._pick(DEVICES), self._some(replace=[True])
        condition = self._some(if_revision=[self._revision(device.encode())])
        sections = self._some(reported=[self._patch()], labels=({"site": "1"}, {"site": None}, {"site": 1}))
        filters = self._some(prefix=["dev"], labels=[{"site": "1"}], differs=[True], silent_for=[3600])
        if self._rarely(150):  # a node takes half a second for it
            return call("devices.set_schema", self._pick((SCHEMA, SCHEMA, None, {"typo": 1})))
        return self._pick(
            (
                call("devices.update", device, self._patch(), **sections, **replace, **condition),
                call("devices.update", device, self._patch()),
                call("devices.sync", device, reported=self._pick((None, self._patch())), **replace),
                call("devices.get", device),
                call("devices.list", **filters),
                call("devices.delete", device, **condition),
                call("devices.get_schema") if self._rarely(3) else call("devices.watch", "dev/1"),
            )
        )
