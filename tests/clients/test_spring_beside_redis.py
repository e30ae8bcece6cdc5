"""One Spring program with two instances gives the same results on Holdfast and on Redis, through failovers.

The program is spring_program/Instance.java. It avoids two intended differences. A transaction never reads
what it has written, because Redis would answer with the old row. And one that evicts a value which no
database has is never rolled back, because Holdfast evicts all the same.
"""

from __future__ import annotations

import random
import sqlite3
import subprocess
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from bench import redis_side
from tests.clients.driving import chosen
from tests.clients.languages import java, readme_program
from tests.integration.example_programs import QUICK
from tests.integration.process_cluster import running

pytestmark = [
    pytest.mark.extended,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not redis_side.is_installed(), reason="needs redis-server"),
]

PROGRAM = Path(__file__).parent / "spring_program"
STEPS = 250
READS = ["find", "findOnce", "findOptional", "report"]
WRITES = ["rename", "save", "delete", "put", "evict"]
OF_NOTES = ["get", "getAs", "getOrLoad", "put", "putIfAbsent"]
OPERATIONS = (
    6 * READS + 2 * WRITES + 5 * OF_NOTES + ["evictIfPresent", "evictIfPresent", "renameAll", "clear"]
)
KEYS = ["text", "date", "map", "optional", "users", "tags"]
VALUES = ["null", "text", "int", "long", "decimal", "date", "day", "map", "user", "users"]
DURING_ELECTIONS = [
    "get 1 text null 0",
    "rename 1 text null 7",
    "put 1 text long 7",
    "findOnce 1 text null 0",
]
"""Each is the first step after one kill of the leader."""
HOLDFAST = [
    "--holdfast.cache-defaults.ttl=1h",
    "--holdfast.cache-defaults.absent-ttl=1h",
    "--holdfast.caches.notes.store-puts=true",
    "--holdfast.caches.notes.value-classes=program.Instance$User",
]


def build(home):
    """Returns the command that starts an instance."""
    dependency = readme_program(java.PACKAGE / "README.md", "xml")
    project = (PROGRAM / "pom.xml").read_text().replace("<dependencies>", f"<dependencies>{dependency}")
    (home / "pom.xml").write_text(project)
    java.maven(home, java.COPY_LIBRARIES)
    path = f"{home}/target:{home}/target/dependency/*"
    java.javac(home, "-cp", path, PROGRAM / "Instance.java")
    quiet = ["--logging.level.root=warn", "--spring.main.banner-mode=off"]
    return ["java", *QUICK, "-cp", path, "program.Instance", *quiet]


class Service:
    """Two instances with one database."""

    def __init__(self, stack, command, database):
        with closing(sqlite3.connect(database)) as connection:
            connection.execute("create table users (id integer primary key, name text)")
        command = [*command, f"--spring.datasource.url=jdbc:sqlite:{database}?synchronous=off"]
        self.loads, self._instances = 0, []
        for _ in range(2):
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            self._instances.append(stack.enter_context(process))
            stack.callback(process.kill)

    def run(self, instance, step):
        process = self._instances[instance]
        print(step, file=process.stdin, flush=True)
        loads, result = process.stdout.readline().rstrip().split(" ", 1)
        self.loads += int(loads)
        return result


def random_call(rng, operations):
    words = rng.choice(operations), rng.randrange(3), rng.choice(KEYS), rng.choice(VALUES), rng.randrange(100)
    return " ".join(map(str, words))


def random_step(rng):
    if rng.random() > 0.1:
        return random_call(rng, OPERATIONS)
    write = random_call(rng, WRITES)
    end = "commit" if write.startswith("evict") else rng.choice(["commit", "rollback"])
    return ";".join([random_call(rng, READS), write, end])


@pytest.mark.parametrize("language", chosen("java"))
def test_two_instances_give_the_results_of_redis_through_failovers(language, installed, tmp_path):
    installed(language)
    command, rng, seen = build(tmp_path), random.Random(1), Counter()
    with ExitStack() as stack:
        cluster = stack.enter_context(running(tmp_path / "cluster"))
        port = stack.enter_context(redis_side.running(tmp_path / "redis")).port
        on_redis = ["--spring.cache.type=redis", f"--spring.data.redis.url=redis://127.0.0.1:{port}"]
        on_holdfast = [*HOLDFAST, f"--holdfast.endpoints={cluster.endpoints}"]
        ours = Service(stack, command + on_holdfast, tmp_path / "ours.db")
        peer = Service(stack, command + on_redis, tmp_path / "peer.db")

        def compare(instance, step):
            result = ours.run(instance, step)
            assert result == peer.run(instance, step), f"step {seen.total()} on instance {instance}: {step}"
            seen[result.split()[0]] += 1

        for instance in (0, 1):
            for kind in KEYS:
                compare(instance, f"report 9 {kind} null 0")
        assert ours.loads == peer.loads == len(KEYS)

        for first in DURING_ELECTIONS:
            cluster.start()
            for step in ("put 1 text user 1", "save 1 text null 1", "find 1 text null 0"):
                compare(0, step)
            cluster.leader().kill()
            compare(1, first)
            compare(0, "get 1 text null 0")
            compare(0, "find 1 text null 0")
            for _ in range(STEPS):
                compare(rng.randrange(2), random_step(rng))

        for instance in (0, 1):
            loads = ours.loads
            compare(instance, "findOnce 9 text null 0")
        assert ours.loads == loads, "the second instance has a hit"
    assert seen["found"] > STEPS / 4 > seen["throws"] > 0, seen
