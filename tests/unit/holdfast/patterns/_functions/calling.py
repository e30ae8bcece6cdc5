"""Calls the cached functions of generated services: `python calling.py STORE RUN...`.

The file STORE stands in for the cluster. A run is `FOLDER:NAME:SIDE`: it runs the folder's main.py under that
name, and calls each function with one side of many pairs of arguments. For each run it prints the numbers of
calls, of hits, and of results that differ from those of the function without the cache.

It imports no helper of the tests, so any Python can run it.
"""

from __future__ import annotations

import ast
import builtins
import dataclasses
import enum
import json
import random
import runpy
import sys
from collections import Counter, OrderedDict, defaultdict, namedtuple
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any

from holdfast.testing import FakeBlockingClient

SEED = 1
PAIRS = 30  # for each function


def twins(base: type) -> list[Any]:
    """Returns two subclasses that have one name, in two modules."""
    return [type("Own", (base,), {"__module__": module}) for module in ("users", "orders")]


def labelled(label: str) -> Any:
    text = twins(str)[0]("1")
    text.label = label
    return text


NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)
LEVELS = [enum.IntEnum("Level", "LOW", module=module).LOW for module in ("users", "orders")]
# The values of each group are equal, or have the same text.
SCALARS: list[list[Any]] = [
    [1, True, 1.0, "1", b"1", Decimal(1), *LEVELS, *(kind(1) for kind in twins(int))],
    ["1", *(kind("1") for kind in twins(str)), labelled("de"), labelled("en")],
    [b"1", *(kind(b"1") for kind in twins(bytes))],
    [0.0, -0.0, 0, False, None],
    [Decimal("1.0"), Decimal("1.00"), *(kind("1.0") for kind in twins(Decimal))],
    ["a/b", PurePosixPath("a/b"), PureWindowsPath("a/b"), Path("a/b")],
    [NOON, NOON.replace(fold=1), NOON.replace(tzinfo=timezone(timedelta(0), "WET"))],
    ["\U0001f600", "\ud83d\ude00"],
]
RECORDS = [dataclasses.make_dataclass("Pair", ["a", "b"]) for _ in range(2)]
RECORDS[0].__module__, RECORDS[1].__module__ = "users", "orders"
PAIR = namedtuple("Pair", "a b", module="users")  # noqa: PYI024


def alike(chance: random.Random, depth: int = 2) -> list[Any]:
    """Returns values that are easy to take for each other."""
    if not depth or chance.random() < 0.4:
        return chance.choice(SCALARS)
    first, second = chance.sample(alike(chance, depth - 1), 2)
    items = {"a": first, "b": second}
    return chance.choice([
        [[first, second], (first, second), [second, first], PAIR(first, second)],
        [kind(first, second) for kind in RECORDS] + [RECORDS[0](second, first)],
        [items, dict(reversed(items.items())), {"a": second, "b": first}, OrderedDict(items), Counter(items)],
        [defaultdict(list, items), defaultdict(int, items), *(kind(items) for kind in twins(dict))],
        [{1}, frozenset({1}), {True}, *(kind({1}) for kind in twins(frozenset)), {1: first}, {"1": first}],
    ])  # fmt: skip


def seen(value: Any) -> Any:
    """Describes all that a function can see of a value."""
    kind = type(value)
    described = [
        kind.__module__.partition(".")[0],
        kind.__name__,
        repr(getattr(value, "default_factory", "")),
    ]
    if isinstance(value, dict):
        return described + [[seen(key), seen(item)] for key, item in value.items()]
    if isinstance(value, list | tuple | set | frozenset):
        return described + [seen(item) for item in value]
    if dataclasses.is_dataclass(value):
        return [*described, seen(vars(value))]
    return [*described, ascii(value), getattr(value, "label", "")]


def arguments(chance: random.Random, side: int) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Returns one of two argument lists that are easy to take for each other."""
    values = chance.sample(alike(chance), 2)
    if chance.random() < 0.1:
        return (), dict.fromkeys(("ab", "ba")[side], values[0])
    return (values[side],), {}


def run(folder: str, name: str, side: int) -> Counter[str]:
    sys.modules.pop("db", None)
    sys.path[0] = folder
    module = runpy.run_path(f"{folder}/main.py", run_name=name)
    chance, counts = random.Random(SEED), Counter(calls=0, hits=0, wrong=0)
    for function in module["FUNCTIONS"]:
        for number in range(PAIRS):
            args, kwargs = arguments(chance, side)
            result = function(number, *args, **kwargs)
            counts.update(calls=1, wrong=int(result != function.__wrapped__(number, *args, **kwargs)))
        counts["hits"] += function.counts["cluster"]
    return counts


def main() -> None:
    store, runs = Path(sys.argv[1]), [each.split(":") for each in sys.argv[2:]]
    with FakeBlockingClient() as client:
        vars(builtins).update(client=client, seen=seen)
        for key, value in ast.literal_eval(store.read_text()) if store.exists() else ():
            client.put(key, value, ttl=60)
        sys.stdout.write(json.dumps([run(folder, name, int(side)) for folder, name, side in runs]))
        store.write_text(repr([(item.key, item.value) for item in client.scan()]))


if __name__ == "__main__":
    main()
