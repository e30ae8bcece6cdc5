"""The contract of caches (docs/guide/caching-packages.md#loading-caches), in every language and adapter.

A driver compares each result with that of an uncached call, by its language's own equality.
"""

from __future__ import annotations

import hashlib
import itertools
import random
import signal
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial

import holdfast
import pytest
from holdfast._shared.cached_values import LOADING

from tests.clients import leaks
from tests.clients.database import BROKEN, confirm_all
from tests.clients.driving import Driver, commands, frozen
from tests.clients.subjects import ADAPTERS, ALL_SUBJECTS, HOUR, IMPATIENT, LANGUAGES, SUBJECTS, Subject
from tests.integration.process_cluster import eventually, running

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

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
SAMPLES = {
    "python": ["secret", "None", "empty", "numbers", "ordered"],
    "go": ["secret", "secret field", "nil", "ErrNotFound", "wrapped ErrNotFound", "empty", "numbers"],
    "node": ["secret", "secret field", "null", "undefined", "empty", "numbers", "ordered"],
    "java": ["secret", "Optional.empty", "empty", "numbers", "ordered"],
    "spring": ["secret", "null", "Optional.empty", "empty", "numbers", "ordered"],
}
"""The loaders in each driver's `samples`. An adapter without an entry has those of its language."""
DELETES = {"key": {"key": "1"}, "clear": {}}
CAN_OPT_OUT = ["python", *ADAPTERS]
"""Those with a setting for deletes that return unconfirmed."""
HANG_UPS_MS = [1.2**step / 10 for step in range(36)] + [300]
"""They grow from 0.1 ms, so that callers hang up in each phase of a miss."""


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
def everyone(installed):
    """The subjects that this machine can run."""
    languages = commands(installed, LANGUAGES)
    return [name for name in ALL_SUBJECTS if ADAPTERS.get(name, name) in languages]


@pytest.fixture
def present(everyone):
    """Those of them that share keys and values."""
    return [name for name in everyone if name in SUBJECTS]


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
    # Python also warns through its module `warnings`, which adds a line of source.
    assert len([line for line in warnings if "Warning:" not in line and not line.startswith(" ")]) == 1, (
        warnings
    )
    assert any(remedy in str(warnings) for remedy in ("serializer", "Marshal", "codec", "Codec")), warnings


@pytest.mark.parametrize("name", ALL_SUBJECTS)
def test_a_miss_and_a_hit_keep_secrets_kinds_of_nothing_numbers_and_order(name, connect):
    subject, samples = connect(name), SAMPLES.get(name) or SAMPLES[ADAPTERS[name]]
    changed = [sample for sample in samples for _ in range(2) if not subject.call(sample)["is_equal"]]
    assert changed == []


def test_absence_is_cached_and_shared(connect, present, database):
    clients = {name: connect(name).before(database, absent_ttl_ms=HOUR) for name in present}
    for writer, client in clients.items():
        assert [each("get_or_load", keys=[writer]) for each in (client, *clients.values())] == [[None]] * (
            len(clients) + 1
        )
    assert database.reads == dict.fromkeys(present, 1)


@pytest.mark.parametrize("name", ALL_SUBJECTS)
def test_an_error_keeps_its_type_and_cause_and_is_not_cached(name, connect):
    subject = connect(name)
    assert [subject.call("error") for _ in range(2)] == [{"is_equal": True, "has_loaded": True}] * 2


# ---- sets ----


@pytest.mark.parametrize("name", [name for name in ALL_SUBJECTS if name == "python" or name in ADAPTERS])
def test_an_instance_reads_what_another_has_set(name, connect, database):
    """The packages' own caches have a `set` only with write-behind."""
    options = {"store_puts": True} if name == "spring" else {}
    writer, reader = (connect(name).before(database, **options) for _ in range(2))
    writer("cache_set", key="1", version=7)
    assert [each("get_or_load", keys=["1"]) for each in (reader, writer)] == [[7], [7]]
    assert database.reads == {}


@pytest.mark.parametrize("name", LANGUAGES)
def test_a_set_under_write_behind_reaches_the_queue_or_is_refused(name, connect, database, stored, key):
    stored.changes.create(job := f"contract-{name}", prefix=key, stores=True)
    aware, unaware = connect(name).before(database, write_behind=True), connect(name).before(database)
    aware("cache_set", key="aware", version=1)
    assert unaware("get_or_load", keys=["aware"]) == [1]
    refusal = unaware.send("cache_set", key="unaware", version=2).exception(60)
    accepted = ["aware"] if refusal else ["aware", "unaware"]
    assert confirm_all(stored, job) == {f"{key}{row}".encode() for row in accepted}
    assert not refusal or "behind" in str(refusal).lower()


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


def claim_endings(changes, last_key):
    """Counts how claims end, until a watch has shown `last_key` and no claim is left."""
    claimed, endings, is_complete = set(), Counter(), False
    while claimed or not is_complete:
        change = next(changes)
        is_complete |= change.key == last_key
        if change.kind.name == "PUT" and change.value == LOADING:
            claimed.add(change.key)
        elif change.kind.name != "TOUCHED" and change.key in claimed:
            claimed.remove(change.key)
            endings[change.kind.name] += 1
    return endings


@pytest.mark.parametrize("name", ALL_SUBJECTS)
def test_a_caller_that_hangs_up_leaves_no_claim(name, connect, cluster):
    """A claim that nobody gives up expires. The namespace has one shard, so its watch keeps the order."""
    subject = connect(name, namespace="fleet")
    subject.call("plain")  # It has connected.
    with (
        cluster.connect(cluster.token, namespace="fleet") as judge,
        judge.watch(prefix=subject.stored_prefix, or_snapshot=True) as watch,
    ):
        changes = iter(watch)
        next(change for change in changes if change.kind.name == "CAUGHT_UP")
        for after_ms in HANG_UPS_MS:
            subject.hang_up(f"{after_ms}", after_ms)
        judge.put(last_key := subject.stored_key("last").encode(), "")
        assert set(claim_endings(changes, last_key)) <= {"DELETED"}


# ---- invalidations ----


@pytest.mark.parametrize("path", [*ALL_SUBJECTS, *(f"plain {name}" for name in SUBJECTS if name in ADAPTERS)])
def test_an_invalidation_wins_over_a_running_load(path, connect, database):
    """The plain paths are cache-manager's `wrap`, and Spring's `@Cacheable` without `sync`."""
    options = {"is_plain": True} if path.startswith("plain") else {}
    reader, writer = (connect(path.split()[-1]).before(database, **options) for _ in range(2))
    database.rows = {"alone": 1, "joined": 1}
    with database.held():
        earlier = reader.send("get_or_load", keys=["alone", "joined"])
        database.await_reads(2)
        database.rows = {"alone": 2, "joined": 2}
        writer("invalidate", key="alone")
        writer("invalidate", key="joined")
        later = reader.send("get_or_load", keys=["joined"] * 20)
        for _ in range(5):  # The later callers reach the running load meanwhile.
            reader("put", key="other", value="")
    assert (earlier.result(60), later.result(60)) == ([1, 1], [2] * 20)
    assert writer("get_or_load", keys=["alone", "joined"]) == [2, 2]


def test_a_delete_that_may_be_lost_fails_unless_the_user_has_chosen(
    connect, everyone, cluster, database, stored, key
):
    """Each cell has a client of its own, so that its delete is the first call to meet the outage."""
    subjects, expected, database.rows["1"] = {}, {}, 1
    for cell in itertools.product(everyone, DELETES, ("default", "unconfirmed")):
        name, _, choice = cell
        if choice == "default" or name in CAN_OPT_OUT:
            subjects[cell] = subject = connect(name, f"{key}{len(subjects)}/", **IMPATIENT)
            subject.before(database, **({} if choice == "default" else {"confirm_invalidations": False}))
            subject.warm("1", stored)
            expected[cell] = "PENDING" if choice == "default" else None
    database.rows["1"] = 2

    with frozen(cluster):
        deletes = {
            cell: each.client.send("invalidate", **DELETES[cell[1]]) for cell, each in subjects.items()
        }
        reads = {cell: each.client.send("get_or_load", keys=["1"]) for cell, each in subjects.items()}
        assert {cell: read.result(60) for cell, read in reads.items()} == {cell: [2] for cell in subjects}
        errors = {cell: delete.exception(60) for cell, delete in deletes.items()}

    assert {cell: error and (error.reason or error) for cell, error in errors.items()} == expected
    for cell, subject in subjects.items():
        eventually(partial(subject.lacks, "1", stored), f"the retry of {cell}")


def test_a_delete_waits_for_an_election(everyone, start, database, tmp_path):
    database.rows["1"] = 1
    with ExitStack() as stack:
        cluster = stack.enter_context(running(tmp_path, nodes=3))
        judge = stack.enter_context(holdfast.connect_blocking(cluster.endpoints, timeout_s=30))
        drivers = {name: start(ADAPTERS.get(name, name), cluster.endpoints) for name in everyone}
        subjects = [
            Subject(name, drivers[name], f"{name}/", namespace="default", **IMPATIENT) for name in everyone
        ]
        for subject in subjects:
            stack.callback(subject.before(database), "close")
            subject.warm("1", judge)

        cluster.leader().signal(signal.SIGSTOP)  # The death of its process would be noticed sooner.
        deletes = {subject.name: subject.client.send("invalidate", key="1") for subject in subjects}

        assert {name: delete.exception(60) for name, delete in deletes.items()} == dict.fromkeys(everyone)
        assert all(subject.lacks("1", judge) for subject in subjects)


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


# ---- logs ----


@pytest.fixture
def witnesses(everyone, installed, cluster, database, tmp_path, key):
    database.rows = {leaks.KEY: leaks.MARK, leaks.BROKEN_KEY: BROKEN}
    with ExitStack() as stack:

        def witness(name):
            log, command = tmp_path / f"{name}.log", installed(ADAPTERS.get(name, name)).driver
            file = stack.enter_context(log.open("wb"))
            driver = stack.enter_context(Driver(command, cluster.endpoints, file, **cluster.tenant))
            return leaks.Witness(name, driver, log, database, f"{key}{name}/")

        yield [witness(name) for name in everyone]


@pytest.fixture
def refusing(cluster):
    """Namespaces in which the tenant may do nothing, may only read, and finds no space."""
    cluster.run("namespace create archive --replicas 1")
    cluster.run("namespace create full --replicas 1 --noevict --max-keys 1")
    cluster.run("role grant tenant read -n archive")
    cluster.run("role grant tenant read write -n full")
    cluster.settle()
    with cluster.connect(cluster.token, namespace="full") as filler, pytest.raises(holdfast.OutOfSpaceError):
        eventually(lambda: not filler.put(uuid.uuid4().hex, ""), "the quota is reached")
    return ["default", "archive", "full"]


def test_warnings_need_no_setup_and_no_log_or_error_has_a_key_or_value(witnesses, refusing, cluster, stored):
    with ThreadPoolExecutor(len(witnesses)) as pool:
        unnamed = dict(
            zip(witnesses, pool.map(lambda each: each.fail_values(stored), witnesses), strict=True)
        )
    refused = [(each, each.client(namespace=name)) for each in witnesses for name in ("shop", *refusing)]
    for call in leaks.CALLS:
        wait([witness.send(client, *call) for witness, client in refused], 60)
    cut_off = [(each, each.client(**IMPATIENT), call) for each in witnesses for call in leaks.CALLS]
    wait([witness.send(client, *leaks.CALLS[0]) for witness, client, _ in cut_off], 60)
    with frozen(cluster):
        wait([witness.send(client, *call) for witness, client, call in cut_off], 60)
    wait([answer for witness in witnesses for answer in witness.close()], 60)

    verdicts = {each.name: {"leaks": each.leaks(), "unnamed": unnamed[each]} for each in witnesses}
    assert verdicts == {name: {"leaks": [], "unnamed": []} for name in verdicts}
