"""The contract of caches (docs/guide/caching-packages.md#loading-caches), in every language and adapter.

A driver compares each result with that of an uncached call, by its language's own equality.
"""

from __future__ import annotations

import hashlib
import itertools
import random
from concurrent.futures import wait
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest
from holdfast._shared.cached_values import LOADING

from tests.clients.database import BROKEN
from tests.clients.driving import PACKAGES, PATIENT_MS, Driver, chosen, commands, frozen
from tests.integration.process_cluster import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

ADAPTERS = {"keyv": "node", "spring": "java"}
LANGUAGES = chosen("python", *PACKAGES)
SUBJECTS = [*LANGUAGES, *(adapter for adapter, language in ADAPTERS.items() if language in LANGUAGES)]
HOUR = 3_600_000
VALUES = 60
TEXTS = [
    "",
    "a",
    "é☃𝄞",
    '"\\/\n\r\r\n\t',
    "<&>\u2028",
    ":base64:YQ==",
    "2026-01-02T03:04:05Z",
    "\0holdfast:absent",
]
IDS = [0, -1, 17, 2**31, 2**53 + 1, -(2**63), 2**63 - 1]
SCORES = [0.0, -1.5, 0.1, 1 / 3, 1e21, 2.0**60, 5e-324, 1.7976931348623157e308]
ODD_EXTRAS = ["long", "infinity", "instance", "hidden"]
"""What a driver turns into something that JSON lacks."""
ODD_HITS = {"python": 60, "spring": 60, "node": 16, "keyv": 16, "java": 12, "go": 0}
"""How many of the seeded odd values each subject can cache. Raise a number when a codec learns more."""
SHARED_HITS = 168
"""How many seeded values are hits in another type or language, if all six subjects take part."""
ROWS = {"named": {"name": "a"}, "leveled": {"name": "a", "level": 5}, "graded": {"name": "a", "level": "5"}}


class Subject:
    """A client of one language or adapter."""

    def __init__(self, name, driver, prefix, **settings):
        self.name, self.prefix = name, prefix
        self.client = driver.connect(**{"namespace": "shop", "outage_timeout_ms": PATIENT_MS} | settings)
        self._adapter = {"adapter": True} if name in ADAPTERS else {}

    def is_hit(self, key, kind, row):
        """Makes a cached call, which must return what the uncached one would."""
        result = self.client("cached_call", prefix=self.prefix, name=key, type=kind, row=row, **self._adapter)
        assert result["is_equal"], f"{self.name} has read a wrong {kind} for {row}"
        return not result["has_loaded"]

    def before(self, database, ttl_ms=HOUR):
        """Returns the client, with a cache in front of the database."""
        self.client("cache", prefix=self.prefix, ttl_ms=ttl_ms, url=database.url, **self._adapter)
        return self.client


@pytest.fixture
def connect(start, cluster, key):
    with ExitStack() as stack:

        def connected(name, prefix=key, **settings):
            driver = start(ADAPTERS.get(name, name), cluster.endpoints, **cluster.tenant)
            subject = Subject(name, driver, prefix, **settings)
            stack.callback(subject.client, "close")
            return subject

        yield connected


@pytest.fixture(params=SUBJECTS)
def subject(request, connect):
    return connect(request.param)


@pytest.fixture
def present(installed):
    """The subjects that this machine can run."""
    languages = commands(installed, LANGUAGES)
    return [name for name in SUBJECTS if ADAPTERS.get(name, name) in languages]


def profile(rng, extras=(None, "text")):
    born = datetime.fromtimestamp(rng.randrange(2**32), UTC).replace(microsecond=1000 * rng.randrange(1000))
    return {
        "name": rng.choice(TEXTS),
        "id": str(rng.choice([*IDS, rng.getrandbits(63)])),
        "score": rng.choice([*SCORES, rng.random()]),
        "tags": rng.choices(TEXTS, k=rng.randrange(4)),
        "limits": {text: rng.randrange(-(2**31), 2**31) for text in rng.sample(TEXTS, rng.randrange(3))},
        "born": born.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
        "friend": rng.choice([None, {"name": rng.choice(TEXTS)}]),
        "extra": rng.choice(extras),
    }


def let_pass(stored, key, ms):
    """Waits by the cluster's clock, which is the one that claims go by."""
    stored.put(alarm := f"alarm/{key}", "", ttl_ms=ms)
    eventually(lambda: not stored.get(alarm).found, "the alarm expires")


# ---- values ----


@pytest.mark.parametrize("extras", [(None, "text"), ODD_EXTRAS], ids=["ordinary", "odd"])
def test_a_value_comes_back_equal_and_an_ordinary_one_is_cached(subject, extras):
    rng, hits = random.Random(1), 0
    for number in range(VALUES):
        row = profile(rng, extras)
        assert not subject.is_hit(str(number), "profile", row)
        hits += subject.is_hit(str(number), "profile", row)
    assert hits >= (ODD_HITS[subject.name] if extras is ODD_EXTRAS else VALUES)


def test_a_value_of_another_type_or_language_is_right_or_a_miss(connect, present):
    subjects, rng, hits = [connect(name) for name in present], random.Random(2), []
    for number, (writer, reader) in enumerate(itertools.product(subjects, repeat=2)):
        for old, new in itertools.product(ROWS, repeat=2):
            key = f"{number}/{old}/{new}"
            writer.is_hit(key, old, ROWS[old])
            hits.append(reader.is_hit(key, new, ROWS[new]))
            assert hits[-1] or old != new, f"{reader.name} does not use the {old} of {writer.name}"
            assert reader.is_hit(key, new, ROWS[new])
        row = profile(rng)
        writer.is_hit(f"{number}", "profile", row)
        hits.append(reader.is_hit(f"{number}", "profile", row))
    if len(present) == len(ODD_HITS):
        assert sum(hits) >= SHARED_HITS


@pytest.mark.parametrize("name", SUBJECTS)
def test_values_that_are_not_cached_cause_one_warning_with_a_remedy(name, installed, cluster, key, capfd):
    with Driver(installed(ADAPTERS.get(name, name)).driver, cluster.endpoints, **cluster.tenant) as driver:
        subject, row = Subject(name, driver, key), profile(random.Random(3), ["unserializable"])
        assert [subject.is_hit(each, "profile", row) for each in "112"] == [False] * 3
    warnings = {line for line in capfd.readouterr().err.splitlines() if "not cached" in line}
    assert len([line for line in warnings if "Warning:" not in line]) == 1, (
        warnings
    )  # Python warns in two ways
    assert any(remedy in str(warnings) for remedy in ("serializer", "Marshal", "codec", "Codec")), warnings


# ---- keys ----


def test_keys_of_any_length_stay_apart_and_are_the_same_in_all_languages(connect, present, stored, key):
    fitting = "é" * 400 + "k" * (1024 - len(key) - 800)
    names = [fitting, fitting + "a", fitting + "b", "k" * 100_000, "k" * 99_999]
    for number, subject in enumerate(map(connect, present)):
        hits = [subject.is_hit(name, "leveled", {"name": "a", "level": at}) for at, name in enumerate(names)]
        assert hits == [number > 0] * len(names), subject.name

    whole = [(key + name).encode() for name in names]
    shortened = {each[:959] + b"\xff" + hashlib.sha256(each).hexdigest().encode() for each in whole[1:]}
    assert {item.key for item in stored.scan(prefix=key)} == {whole[0], *shortened}


def test_a_long_key_is_invalidated(subject, database):
    client, name = subject.before(database), "k" * 2000
    for version, invalidated in enumerate([{"key": name}, {}, {}], start=1):
        database.rows[name] = version
        assert client("get_or_load", keys=[name]) == [version]
        client("invalidate", **invalidated)


# ---- time ----


def test_values_expire_apart_but_never_after_their_ttl(subject, database, stored, key):
    database.rows = dict.fromkeys(map(str, range(30)), 1)
    subject.before(database)("get_or_load", keys=[*database.rows])
    left = [stored.get(key + row).ttl_ms / HOUR for row in database.rows]
    assert 0.88 < min(left) < max(left) - 0.03 < 0.97


@pytest.mark.parametrize("name", SUBJECTS)
def test_callers_do_not_take_turns_with_a_loader_that_fails(name, connect, database, stored, key):
    clients, database.rows["1"] = [connect(name).before(database) for _ in range(5)], BROKEN
    with database.held():
        answers = [client.send("get_or_load", keys=["1"]) for client in clients]
        for reads in (1, 2):
            database.await_reads(reads)
            let_pass(stored, key, 700)  # The others meet this claim meanwhile.
            assert database.reads["1"] == reads
            database.answer_one()
        stored.put(f"{key}alarm", "", ttl_ms=20_000)
        database.await_reads(len(clients))
        assert stored.get(f"{key}alarm").found, "they have waited until the third claim was overdue"
    assert all(answer.exception(60) for answer in answers)


@pytest.mark.extended
def test_a_loader_that_hangs_holds_up_others_only_for_a_time(connect, present, database, stored, key):
    rows, holders, others = range(len(present)), [], []
    database.rows = {f"{number}": 1 for number in rows}
    with database.held():
        for number, name in enumerate(present):
            holders.append(connect(name).before(database).send("get_or_load", keys=[f"{number}"]))
        database.await_reads(len(present))
        let_pass(stored, key, 25_000)
        stored.put(f"{key}alarm", "", ttl_ms=20_000)  # Left to themselves, they would wait for 30 s.
        for number, name in enumerate(present):
            others.append(connect(name).before(database).send("get_or_load", keys=[f"{number}"]))
        database.await_reads(2 * len(present))
        assert stored.get(f"{key}alarm").found
        assert {stored.get(f"{key}{number}").value for number in rows} == {LOADING}
    assert [answer.result(60) for answer in holders + others] == [[1]] * 2 * len(present)


# ---- invalidations ----


@pytest.mark.parametrize("is_connected", [False, True], ids=["first call", "before close"])
@pytest.mark.parametrize("name", SUBJECTS)
def test_a_short_program_loses_no_invalidation(name, is_connected, installed, cluster, database, stored, key):
    """The node is slower than the outage timeout, and the process is killed right after its last call."""
    stored.put(f"{key}1", '{"version": 1}')
    with Driver(installed(ADAPTERS.get(name, name)).driver, cluster.endpoints, **cluster.tenant) as driver:
        driver.connect()("close")  # It has started.
        with ExitStack() as slowness:
            if not is_connected:
                slowness.enter_context(frozen(cluster))
            client = Subject(name, driver, key, outage_timeout_ms=50).before(database)
            if is_connected:
                client("get", key=key)
                slowness.enter_context(frozen(cluster))
            last = client.send("invalidate", key="1")
            wait([last], 0.5)
            if is_connected:
                wait([last := client.send("close")], 0.2)
        last.result(60)
    assert not stored.get(f"{key}1").found
