"""Runs random programs on the backend for Django and on Redis, and compares every result. Needs redis-server.

    python -m tests.integration.django_programs --seeds 4000

Two processes take turns. Each calls plain and async methods, and begins and ends transactions and savepoints.
The seed chooses the peer, Django's RedisCache or django-redis, and the setting of FOLLOW_TRANSACTIONS. With
False the peer is called as it is. By default `Protected` adds the two protections to it. The peer always gets
the plain method: Django's own `aincr` is not atomic, and forgets the timeout.

In every thirteenth program, the leader is killed. The next call meets the election, and reads wait for it
because CACHE_TIMEOUT is long.
"""

# ruff: noqa: T201 - a program

from __future__ import annotations

import argparse
import contextlib
import random
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from django.conf import settings
from django.core.cache.backends.redis import RedisCache
from django_redis.cache import RedisCache as DjangoRedis
from holdfast.django import HoldfastCache
from holdfast_chaos.cluster.layout import free_ports

from bench import redis_side
from tests.integration.django_instance import Function, Instance, outcome
from tests.integration.process_cluster import eventually, running

STEPS = 40
FAILOVER_EVERY = 13  # odd, so that it meets each peer and setting
KEYS = ["a", "b", "ab", "a*", "é", "!"]
VALUES = [0, 7, -1, "text", None, 1.5, [1, {"x": 2}], b""]
TIMEOUTS = [{}, {}, {"timeout": None}, {"timeout": 5000}, {"timeout": 0}]
PATTERNS = ["*", "a*", "?", "??", "[^a]", "[!a]", "a\\*", "[b-a]*", "*b", "[ab", "a[]", "*a*b*"]
COMMON = ["get", "has_key", "get_many", "set", "set", "add", "set_many", "touch", "incr", "decr", "delete"]
COMMON += ["delete", "delete_many", "get_or_set", "load", "load", "load", "clear"]
EXTRAS = ["ttl", "persist", "expire", "keys", "delete_pattern", "incr_version"]
WITHOUT_RESULT = {"set", "set_many", "clear"}  # the two peers differ in what these return


@contextlib.contextmanager
def servers(nodes=1):
    """A folder, a cluster and the URL of a Redis."""
    with tempfile.TemporaryDirectory() as folder, running(Path(folder), nodes=nodes) as cluster:
        (port,) = free_ports(1)
        server, url = redis_side.start(Path(folder, "redis"), port), f"redis://127.0.0.1:{port}"
        try:
            eventually(lambda: outcome(RedisCache(url, {}).has_key, "a") is False, "Redis answers")
            yield folder, cluster, url
        finally:
            server.kill()
            server.wait()


@dataclass
class Open:
    """What `Protected` knows of a transaction. `loaded` has a list for it and for each savepoint."""

    loaded: list = field(default_factory=lambda: [[]])
    has_written: bool = False
    deleted: set = field(default_factory=set)
    patterns: dict = field(default_factory=dict)  # each with the keys that were stored after it
    locks: set = field(default_factory=set)


class Protected:
    """The two protections, as docs/guide/django.md states them, on top of Redis."""

    def __init__(self, peer):
        self.peer, self.open, self.writes = peer, {}, Counter()

    def stored(self, instance, keys, *, is_lock=False):
        self.writes.update(keys)
        if own := self.open.get(instance):
            own.deleted -= set(keys)
            own.locks |= set(keys) if is_lock else set()
            for spared in own.patterns.values():
                spared.update(keys)

    def deleted(self, instance, keys):
        if own := self.open.get(instance):
            own.deleted |= set(keys) - own.locks
            for spared in own.patterns.values():
                spared.difference_update(keys)

    def matching(self, pattern):
        return KEYS if pattern is None else self.peer.keys(pattern)

    def call(self, instance, name, args, kwargs):
        own, is_zero = self.open.get(instance), kwargs.get("timeout", 1) == 0
        was_missing = name == "get_or_set" and args[0] not in self.peer
        if name in {"clear", "delete_pattern"}:
            pattern = args[0] if args else None
            self.deleted(instance, self.matching(pattern) if args else [])
            if own:
                for spared in own.patterns.values():
                    spared.difference_update(self.matching(pattern))
                own.patterns[pattern] = set()
        writes = self.writes[args[0]] if was_missing else 0
        result = outcome(getattr(self.peer, name), *args, **kwargs)
        keys = list(args[0]) if name.endswith("_many") else args[:1]
        if name in {"delete", "delete_many"} or (is_zero and name in {"set", "set_many", "touch", "expire"}):
            self.deleted(instance, keys)
        elif name in {"set", "set_many"} or (name == "add" and result and not is_zero):
            self.stored(instance, keys, is_lock=name == "add")
        elif name in {"incr", "decr"} and not isinstance(result, str):
            self.writes.update(keys)
        elif was_missing and not is_zero and writes == self.writes[args[0]]:
            if not callable(args[1]):
                self.stored(instance, keys)
                return result
            self.writes.update(keys)
            if own and own.has_written:
                own.loaded[-1].append((args[0], self.writes[args[0]]))
        return result

    def begin(self, instance):
        if instance in self.open:
            self.open[instance].loaded.append([])
        else:
            self.open[instance] = Open()

    def end(self, instance, *, commits):
        own = self.open[instance]
        loaded = own.loaded.pop()
        if not commits:
            gone = {key for key, writes in loaded if self.writes[key] == writes}
        elif own.loaded:
            gone = set()
            own.loaded[-1] += loaded
        else:
            gone = own.deleted
            for pattern, spared in own.patterns.items() if own.has_written else ():
                gone |= set(self.matching(pattern)) - spared - own.locks
        self.peer.delete_many(gone)
        if not own.loaded:
            del self.open[instance]


class Program:
    def __init__(self, seed, instances, cluster, url):
        self.random, self.instances, self.log = random.Random(seed), instances, []
        self.has_extras, self.is_protected = bool(seed & 1), bool(seed & 2)
        options = {"CACHE_TIMEOUT": 30} | ({} if self.is_protected else {"FOLLOW_TRANSACTIONS": False})
        self.cluster, self.ours = cluster, HoldfastCache(cluster.endpoints, {"OPTIONS": options})
        for instance in instances.values():
            instance.run("connect", cluster.endpoints, options)
        self.peer = (DjangoRedis if self.has_extras else RedisCache)(url, {})
        self.model, self.depths = Protected(self.peer), dict.fromkeys(instances, 0)

    def run(self, *, fails_over):
        """Raises AssertionError at the first difference."""
        self.ours.clear()
        self.peer.clear()
        killed = None
        try:
            for number in range(STEPS):
                if fails_over and number == STEPS // 2:
                    self.log.append("the leader is killed")
                    killed = self.cluster.leader()
                    killed.kill()
                self.step(self.random.choice(list(self.instances)))
        finally:
            for instance in self.instances:
                while self.depths[instance]:
                    self.end(instance, commits=self.random.random() < 0.5)
            if killed:
                killed.start()
                self.cluster.wait_ready()
        self.compare_all()

    def step(self, instance):
        draw, depth = self.random.random(), self.depths[instance]
        if draw < 0.14:
            self.log.append(f"{instance}: begin")
            self.depths[instance] += 1
            self.instances[instance].run("begin")
            if self.is_protected:
                self.model.begin(instance)
        elif draw < 0.26 and depth:
            self.end(instance, commits=self.random.random() < 0.5)
            self.compare_all()
        elif draw < 0.4 and depth:
            writes = self.random.random() < 0.75
            self.log.append(f"{instance}: {'write' if writes else 'read'}")
            statement = "UPDATE rows SET n = n + 1" if writes else "SELECT n FROM rows"
            self.instances[instance].run("execute", statement)
            if self.is_protected:
                self.model.open[instance].has_written |= writes
        else:
            self.call(instance, self.random.choice(COMMON + EXTRAS * self.has_extras))

    def end(self, instance, *, commits):
        self.log.append(f"{instance}: {'commit' if commits else 'roll back'}")
        self.depths[instance] -= 1
        self.instances[instance].run("end", commits)
        if self.is_protected:
            self.model.end(instance, commits=commits)

    def arguments(self, name):
        choice, some = self.random.choice, self.random.sample(KEYS, self.random.randrange(4))
        key, value, timeout = choice(KEYS), choice(VALUES), choice(TIMEOUTS)
        return {
            **dict.fromkeys(["get", "has_key", "delete", "ttl", "persist", "incr_version"], ((key,), {})),
            **dict.fromkeys(["set", "add", "get_or_set", "load"], ((key, value), timeout)),
            **dict.fromkeys(["get_many", "delete_many"], ((some,), {})),
            **dict.fromkeys(["incr", "decr"], ((key, choice([1, 5])), {})),
            **dict.fromkeys(["keys", "delete_pattern"], ((choice(PATTERNS),), {})),
            "set_many": ((dict.fromkeys(some, value),), timeout),
            "touch": ((key,), timeout),
            "expire": ((key,), {"timeout": choice([0, 2000])}),
            "clear": ((), {}),
        }[name]

    def call(self, instance, name):
        (args, kwargs), is_async = self.arguments(name), self.random.random() < 0.3
        if name in {"incr", "decr"} and not self.has_extras and type(self.peer.get(args[0], 0)) is not int:
            return  # Django's RedisCache passes on an error of Redis
        if name == "incr_version" and (self.is_protected or self.peer.get(args[0], 0) is None):
            return  # the model knows one version, and django-redis takes None for a missing key
        self.log.append(f"{instance}: {'a' * is_async}{name} {args} {kwargs}")
        our_args, peer_args, meanwhile = args, args, None
        if name == "load":
            meanwhile, theirs = self.functions(instance, *args)
            name, our_args, peer_args = "get_or_set", (args[0], Function(args[1])), (args[0], theirs)
        got = self.instances[instance].run("call", name, our_args, kwargs, is_async, meanwhile=meanwhile)
        expected = self.model.call(instance, name, peer_args, kwargs)
        if name in WITHOUT_RESULT or (name == "delete_many" and not self.has_extras):
            got, expected = (each if isinstance(each, str) else None for each in (got, expected))
        self.compare(name, got, expected)

    def functions(self, instance, key, value):
        """What the function does on each side. Sometimes the other instance uses the key meanwhile."""
        (other,) = self.instances.keys() - {instance}
        calls = [None, None, None, ("add", (key, "theirs")), ("set", (key, "theirs")), ("get", (key,))]
        meanwhile = self.random.choice(calls + [("delete", (key,))] * (not self.is_protected))
        self.log.append(f"  meanwhile {meanwhile}")

        def ours():
            if meanwhile:
                self.instances[other].run("call", *meanwhile, {})

        def theirs():
            if meanwhile:
                self.model.call(other, *meanwhile, {})
            return value

        return ours, theirs

    def compare(self, name, got, expected):
        tidy = {"keys": sorted, "get_many": lambda found: sorted(found.items())}
        tidy["ttl"] = lambda seconds: seconds and round(seconds, -2)
        if name in tidy and not isinstance(got, str):
            got, expected = tidy[name](got), tidy[name](expected)
        assert repr(got) == repr(expected), f"{name}: {got!r} here, {expected!r} on Redis"

    def compare_all(self):
        for version in (1, 2) if self.has_extras and not self.is_protected else (1,):
            self.compare("get_many", self.ours.get_many(KEYS, version), self.peer.get_many(KEYS, version))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000, help="how many programs")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    options, failed = parser.parse_args(), 0
    settings.configure()
    with servers(nodes=3) as (folder, cluster, url):
        # Each has a database of its own, as SQLite has one writer.
        instances = {name: Instance(f"{folder}/{name}.db") for name in ("first", "second")}
        for seed in range(options.first, options.first + options.seeds):
            program = Program(seed, instances, cluster, url)
            try:
                program.run(fails_over=seed % FAILOVER_EVERY == 0)
            except AssertionError as difference:
                failed += 1
                print(*program.log * (failed == 1), f"seed {seed}: {difference}", sep="\n", flush=True)
    print(f"{failed} of {options.seeds} programs differ")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
