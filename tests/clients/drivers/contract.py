"""The Python driver's part for the contract of caches. See ../README.md."""

import dataclasses
import functools
import json
import math
import urllib.error
import urllib.request
from datetime import datetime
from typing import Any, TypedDict

from holdfast.patterns import Cached

PATIENT = {"cache_timeout": 60}


class Named(TypedDict):
    name: str


class Leveled(Named):
    level: int


class Graded(Named):
    level: str


class Instance:
    def __init__(self, name):
        self.name = name

    def __eq__(self, other):
        return type(other) is Instance and other.name == self.name

    __hash__ = None


@dataclasses.dataclass
class Profile:
    name: str
    id: int
    score: float
    tags: list[str]
    limits: dict[str, int]
    born: datetime
    friend: Named | None
    extra: Any


TYPES = {"named": Named, "leveled": Leveled, "graded": Graded, "profile": Profile}


def uncached(kind, row):
    row = json.loads(json.dumps(row))
    if kind is not Profile:
        return {field: row[field] for field in kind.__annotations__}
    extras = {"long": int(row["id"]), "infinity": math.inf, "instance": Instance(row["name"]), "hidden": (1,)}
    extras["unserializable"] = Ellipsis
    converted = {"id": int(row["id"]), "born": datetime.fromisoformat(row["born"])}
    return Profile(**row | converted | {"extra": extras.get(row["extra"], row["extra"])})


def django_cache(client, **options):
    from django_cache import DjangoCache

    return DjangoCache(client, **options)


@functools.cache
def typed_cache(client, prefix, kind, adapter=False):
    if adapter:
        return django_cache(client, prefix=prefix, ttl=3600, **PATIENT)
    return Cached(client, prefix=prefix, ttl=3600, serializer=kind, **PATIENT)


async def cached_call(client, prefix, name, type, row):  # noqa: A002 - a field of the protocol
    kind, loads = TYPES[type], []

    async def load():
        loads.append(name)
        return uncached(kind, row)

    value = await typed_cache(client, prefix, kind).get_or_set(name, load)
    return {"is_equal": value == uncached(kind, row), "has_loaded": bool(loads)}


def row_cache(client, url, adapter=False, **options):
    def load(key):
        try:
            with urllib.request.urlopen(url + key.decode()) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
            return None

    if "absent_ttl_ms" in options:
        options["negative_ttl"] = options.pop("absent_ttl_ms") / 1000
    return (django_cache if adapter else Cached)(client, load=load, **options)
