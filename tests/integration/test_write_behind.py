"""Write-behind as operators use it: the commands, a node, a worker process, and an SQLite file."""

from __future__ import annotations

import asyncio
import json
import math
import sqlite3
import sys
from contextlib import aclosing, asynccontextmanager, closing, contextmanager, suppress

import holdfast
import pytest
from click.testing import CliRunner
from holdfast import HoldfastError, Reason, Step
from holdfast._admin.clients import call_devices
from holdfast._admin.jobs import Jobs
from holdfast.changes import Change
from holdfast.groups import Group
from holdfast.patterns import BlockingCached, NotStoredError
from holdfast.patterns._caching import caching
from holdfast.v1.devices_pb2 import DevicesDeleteRequest
from holdfast_cli.app import root
from holdfast_worker.destinations import Database
from holdfast_worker.run import RetryError, Run, StoppedError
from holdfast_worker.write_behind import job as write_behind

from tests import warm
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.integration.workers import EAGER_WORKER

pytestmark = pytest.mark.slow

ERROR, USAGE, REFUSED = 1, 2, 3


class Site:
    """Each test uses its own name for a namespace, a job and a table."""

    def __init__(self, cluster, path):
        self.cluster, self.path, self.url = cluster, path, f"sqlite:///{path}"
        self.sql("PRAGMA journal_mode = WAL")

    def sql(self, statement):
        with closing(sqlite3.connect(self.path, timeout=60, isolation_level=None)) as database:
            return database.execute(statement).fetchall()

    def run(self, line, status=0):
        return command(self.cluster, line, status)

    def client(self, namespace, options=""):
        self.run(f"namespace create {namespace} {options}")
        return holdfast.connect_blocking(self.cluster.endpoints, namespace=namespace, timeout_s=60)

    def await_problem(self, name, phase, text):
        def is_shown():
            shown = self.run(f"job show {name}")
            return shown["phase"] == phase and text in shown["problem"]

        eventually(is_shown, f"job {name} is {phase} with {text!r}")


@contextmanager
def started(home, path):
    """Yields a site with its own node and worker. path: of the database."""
    with closing(ProcessCluster(home, nodes=1)) as cluster:
        cluster.start(init=True)
        made = Site(cluster, path)
        words = ["worker", "--endpoints", cluster.endpoints, "--database", made.url, "-n", "*"]
        with warm.Popen([sys.executable, "-c", EAGER_WORKER, *words], imports=warm.WORKER) as worker:
            try:
                yield made
            finally:
                worker.terminate()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    home = tmp_path_factory.mktemp("write-behind")
    with started(home, home / "rows.db") as made:
        yield made


def stored(client, key, value):
    client.put(key, value if isinstance(value, str) else json.dumps(value))
    client.changes.wait(key)


def test_a_copy_writes_and_removals_reach_the_table_but_no_invalidation(site):
    """The copy adds a fill of `Cached` only where it has no row."""
    site.sql("CREATE TABLE users (id INTEGER PRIMARY KEY, city TEXT)")
    site.sql("INSERT INTO users VALUES (1, 'old'), (2, 'newer than its fill'), (3, 'only here')")
    with site.client("users") as client:
        cached = BlockingCached(
            client, prefix="user/", load=lambda _: {"address": {"city": "fill"}}, ttl=600, cache_timeout=30
        )
        cached.get("2")
        client.put_many({"user/1": '{"address": {"city": "copied"}}', "other": "x"})
        site.run(
            "write-behind create users -n users --prefix user/ --table users --copy"
            " --column city=address.city"
        )
        assert site.sql("SELECT city FROM users") == [("copied",), ("newer than its fill",), ("only here",)]

        cached.invalidate_all()
        client.remove("user/3")
        client.changes.wait("user/3")
        stored(client, "user/4", {})
    assert site.sql("SELECT * FROM users") == [(1, "copied"), (2, "newer than its fill"), (4, None)]


def test_a_stored_job_runs_with_options_that_the_command_no_longer_takes(site):
    site.sql("CREATE TABLE former (key TEXT PRIMARY KEY, value INTEGER)")
    create = "write-behind create former -n former --table former"
    risks = ["changing-triggers", "converted-values", "old-level"]

    async def store_as_0_7_0_did():
        async with holdfast.connect(site.cluster.endpoints, timeout_s=60) as client:
            jobs = Jobs(client)
            job = (await jobs.get("former", "former")).job
            mapping = job.settings["mapping"] | {"accepts": risks, "rounds": True}
            await jobs.change(job, settings=job.settings | {"mapping": mapping, "copy_number": 1})

    with site.client("former") as client:
        for risk in risks:
            assert "is not one of" in site.run(f"{create} --accept {risk}", USAGE)["error"]
        site.run(create)
        site.run("job pause former/former")
        asyncio.run(store_as_0_7_0_did())
        site.run("job resume former/former")
        stored(client, "k", "2.75")
    assert site.sql("SELECT * FROM former") == [("k", 3)]


def test_devices_have_rows_until_they_are_deleted(site):
    """The schema of the namespace is no device."""
    with site.client("fleet", "--eviction noevict") as client:
        columns = "desired:json,fw=reported.firmware,heard:timestamp"
        site.run(
            f"write-behind create fleet -n fleet --devices --table fleet --column {columns} --create-table"
        )
        client.devices.set_schema({"type": "object"})
        for name in ("lamp", "gone"):
            client.devices.update(name, desired={"on": True}, reported={"firmware": "1.2"})
            client.changes.wait(name)
        client.devices.delete("gone")
        client.changes.wait("gone")
    assert site.sql("SELECT name, desired, fw FROM fleet") == [("lamp", '{"on":true}', "1.2")]
    assert site.run("write-behind refused fleet") == []


def test_a_device_changes_only_what_was_written_in_its_row(site: Site) -> None:
    """None of these devices is cached at first."""
    site.sql("CREATE TABLE known (name TEXT PRIMARY KEY, a INT, b INT)")
    names = ["deleted", "emptied", "evicted", "reported", "synced"]
    site.sql("INSERT INTO known VALUES " + ", ".join(f"('{name}', 1, 1)" for name in names))
    site.run("namespace create known --eviction noevict")
    site.run("write-behind create known -n known --devices --table known --column a=desired.a,b=desired.b")

    async def act() -> None:
        async with holdfast.connect(site.cluster.endpoints, namespace="known", timeout_s=60) as client:
            await client.devices.update("reported", {"a": 2})
            await client.changes.wait("reported")
            site.sql("UPDATE known SET a = 3 WHERE name = 'reported'")
            await client.devices.sync("reported", reported={"heat": 20})
            await client.devices.sync("synced")
            await client.devices.update("emptied", {"a": None})
            await call_devices(client, DevicesDeleteRequest(device="deleted"))
            await client.devices.update("evicted", {"a": 2})
            await client.delete("evicted")
            await client.devices.sync("evicted")
            await asyncio.gather(*map(client.changes.wait, names))

    asyncio.run(act())
    rows = [("emptied", None, 1), ("evicted", 2, 1), ("reported", 3, 1), ("synced", 1, 1)]
    assert site.sql("SELECT * FROM known ORDER BY name") == rows


def test_a_row_has_only_the_own_values_of_a_member(site: Site) -> None:
    """Only the table knows the 1s. Every member has the defaults 5."""
    site.sql("CREATE TABLE heirs (name TEXT PRIMARY KEY, a INT, b INT)")
    names = ["leaves", "pins", "resets", "stays"]
    site.sql("INSERT INTO heirs VALUES " + ", ".join(f"('{name}', 1, 1)" for name in names))
    site.run("namespace create heirs --eviction noevict")
    site.run("write-behind create heirs -n heirs --devices --table heirs --column a=desired.a,b=desired.b")

    with holdfast.connect_blocking(site.cluster.endpoints, namespace="heirs", timeout_s=60) as client:

        def stored_after(name, *desired, **labels):
            client.devices.update(name, *desired, **labels)
            client.changes.wait(name)

        client.groups.apply([Group("oslo", {"a": 5, "b": 5}, labels={"site": "oslo"})])
        for name in (*names, "new"):
            stored_after(name, labels={"site": "oslo"})
        stored_after("leaves", labels={"site": "bergen"})
        stored_after("pins", {"a": 5})
        stored_after("resets", {"a": 5, "b": 2})
        client.devices.reset("resets", "a")
        client.changes.wait("resets")
        assert client.devices.get_desired("resets") == {"a": 5, "b": 2}

    rows = [("leaves", 1, 1), ("new", None, None), ("pins", 5, 1), ("resets", None, 2), ("stays", 1, 1)]
    assert site.sql("SELECT * FROM heirs ORDER BY name") == rows


def test_refused_writes_are_listed_tried_again_and_discarded(site):
    """A later write replaces one, and whoever waits for one gets the reason."""
    site.sql("CREATE TABLE parents (name TEXT PRIMARY KEY)")
    site.sql("CREATE TABLE orphans (key TEXT PRIMARY KEY, value TEXT REFERENCES parents)")
    with site.client("orphans") as client:
        site.run("write-behind create orphans -n orphans --table orphans")
        client.put_many({key: f"parent of {key}" for key in "abcd"})
        for key in "abcd":
            with pytest.raises(HoldfastError, match="FOREIGN KEY") as raised:
                client.changes.wait(key)
            assert raised.value.reason is Reason.NOT_STORED
        listed = site.run("write-behind refused orphans")
        assert sorted((each["key"], each["value"]) for each in listed) == [
            (k, f"parent of {k}") for k in "abcd"
        ]

        assert site.run("write-behind discard orphans/orphans a") == {"discarded": 1}
        site.sql(
            "INSERT INTO parents VALUES ('parent of a'), ('parent of b'), ('parent of c'), ('parent of d')"
        )
        stored(client, "b", "parent of a")
        assert site.run("write-behind retry orphans/orphans")["refused"] == 0
    assert site.sql("SELECT * FROM orphans ORDER BY key") == [
        ("b", "parent of a"), ("c", "parent of c"), ("d", "parent of d"),
    ]  # fmt: skip


def test_a_deferred_write_is_not_discarded(site):
    """Whoever waits for it would take it for stored."""
    with site.client("soon") as client:
        site.run("write-behind create soon -n soon --to nowhere --table soon --no-wait")
        client.put_many({"a": "v", "b": "v"})
        client.changes.confirm(
            client.changes.take("write-behind.soon"), {b"a": "no", b"b": "not yet: locked"}
        )
        assert site.run("write-behind discard soon/soon --all") == {"discarded": 1}


def test_a_command_that_fails_leaves_no_job_and_a_table_has_one(site):
    """A job that was deleted frees its table."""
    with site.client("single") as client:
        create = "write-behind create {} -n single --table single --prefix {}/"
        assert "has no table single" in site.run(create.format("a", "a"), ERROR)["error"]
        site.run(create.format("a", "a") + " --create-table")
        assert "job single/a writes table" in site.run(create.format("b", "b"), ERROR)["error"]
        assert [each.name for each in client.changes.list()] == ["write-behind.a"]

        site.run("job delete single/a")
        site.run(create.format("a", "b"))
        stored(client, "b/k", "v")
    assert site.sql("SELECT * FROM single") == [("k", "v")]


def test_a_new_job_skips_existing_keys_only_if_it_is_told_to(site):
    """Also if the command does not wait for the worker."""
    with site.client("filled") as client:
        client.put_many({f"{name}/old": "1" for name in ("copied", "skipped", "later")})
        create = "write-behind create {0} -n filled --prefix {0}/ --table filled_{0} --create-table"
        assert "--no-copy" in str(site.run(create.format("copied"), ERROR))
        assert client.changes.list() == []

        site.run(create.format("copied") + " --copy")
        site.run(create.format("skipped") + " --no-copy")
        site.run(create.format("later") + " --no-wait")
        site.await_problem("filled/later", "stopped", "resolve filled/later --trust cache")
        site.run("write-behind resolve filled/later --trust cache")
        for name in ("copied", "skipped", "later"):
            stored(client, f"{name}/new", "2")
    rows = {
        name: sorted(site.sql(f"SELECT key FROM filled_{name}")) for name in ("copied", "skipped", "later")
    }
    assert rows == {"copied": [("new",), ("old",)], "skipped": [("new",)], "later": [("new",), ("old",)]}


def test_a_queue_that_an_interrupted_command_has_left_decides_nothing_about_existing_keys(site):
    with site.client("interrupted") as client:
        client.put("old", "1")
        client.changes.create("write-behind.interrupted", stores=True)
        create = "write-behind create interrupted -n interrupted --table interrupted --create-table"
        assert "--no-copy" in str(site.run(create, ERROR))
        site.run(create + " --copy")
    assert site.sql("SELECT key FROM interrupted") == [("old",)]


def test_a_job_whose_key_or_queue_is_deleted_loses_nothing_without_a_word(site):
    """Its successor continues from the queue. For another table, the copy that it has had does not count."""

    def lose_job():
        site.run("job pause raw/raw")
        site.run("del v1/jobs/raw/raw -n holdfast.jobs")

    create = "write-behind create raw -n raw --create-table --table"
    with site.client("raw") as client:
        client.put("old", "1")
        site.run(f"{create} raw --copy")
        lose_job()
        client.put("queued", "2")
        site.run(f"{create} raw")
        client.changes.wait("queued")
        assert site.sql("SELECT key FROM raw ORDER BY key") == [("old",), ("queued",)]

        lose_job()
        assert "--no-copy" in str(site.run(f"{create} raw_other", ERROR))
        site.run(f"{create} raw_other --copy")
        assert site.sql("SELECT key FROM raw_other ORDER BY key") == [("old",), ("queued",)]

        site.run("consumer drop write-behind.raw -n raw --discard")
        site.await_problem("raw/raw", "stopped", "its queue is gone")
        client.put("unqueued", "3")
        with pytest.raises(HoldfastError):
            client.changes.wait("unqueued")
        site.run("write-behind resolve raw/raw --trust cache")
        eventually(lambda: len(site.sql("SELECT key FROM raw_other")) == 3, "the last key is stored")


def test_a_command_that_fails_keeps_a_queue_that_it_has_found(site):
    """As after a recovery that has lost the job. The next one stores those writes."""
    with site.client("kept") as client:
        client.changes.create("write-behind.kept", stores=True, copies=True)
        client.put("k", "v")
        site.run("write-behind create kept -n kept --table kept --copy", ERROR)
        site.run("write-behind create kept -n kept --table kept --create-table --no-copy")
        client.changes.wait("k")
    assert site.sql("SELECT * FROM kept") == [("k", "v")]


def test_the_job_waits_for_a_table_that_has_changed_and_keeps_what_expires(site):
    """It names the cause, refuses no row, and does not create the table again."""
    with site.client("moved") as client:
        site.run("write-behind create moved -n moved --table moved --create-table")
        site.sql("ALTER TABLE moved RENAME TO aside")
        client.put("k", "v", ttl_ms=10)
        site.await_problem("moved", "retrying", "has no table moved")
        eventually(lambda: client.get("k").value is None, "the key expires")
        site.sql("ALTER TABLE aside RENAME TO moved")
        client.changes.wait("k")
    assert site.sql("SELECT * FROM moved") == [("k", "v")]


def test_a_job_gets_other_columns_and_keeps_its_queue(site):
    """Deleting it and creating another would lose the removal."""
    site.sql("CREATE TABLE renamed (key TEXT PRIMARY KEY, value TEXT)")
    create = "write-behind create renamed -n renamed --table renamed"
    with site.client("renamed") as client:
        site.run(create)
        stored(client, "gone", "v")
        site.sql("ALTER TABLE renamed RENAME value TO body")
        client.remove("gone")
        client.put("k", "v")
        assert "--replace" in site.run(f"{create} --value body", REFUSED)["error"]
        assert "prefix" in site.run(f"{create} --value body --replace --prefix k", USAGE)["error"]
        site.run(f"{create} --value body --replace --queue-size 2MiB")
        client.changes.wait("gone")
        client.changes.wait("k")
        assert client.changes.list()[0].bytes_max == 2 << 20
    assert site.sql("SELECT key, body FROM renamed") == [("k", "v")]


def test_a_database_that_has_lost_transactions_stops_the_job_until_the_cache_is_trusted(site):
    """The new copy replaces rows, and the queue is kept."""
    with site.client("lost") as client:
        site.run("write-behind create lost -n lost --table lost --create-table")
        stored(client, "removed", "v")
        client.put("k", "new", ttl_ms=600_000)
        client.changes.wait("k")
        site.sql("UPDATE lost SET value = 'old'")
        site.sql("UPDATE holdfast_positions SET position = position - 1 WHERE table_name = 'lost'")
        client.remove("removed")
        site.await_problem("lost", "stopped", "the database has lost transactions")
        site.run("write-behind resolve lost/lost --trust cache")
    assert site.sql("SELECT * FROM lost") == [("k", "new")]


def test_a_queue_that_is_gone_stops_the_job_until_the_database_is_trusted(site):
    """That deletes the keys of the prefix, so it needs a confirmation."""
    with site.client("gap") as client:
        site.run("write-behind create gap -n gap --prefix p/ --table gap --create-table")
        stored(client, "p/k", "row")
        client.changes.drop("write-behind.gap", discard=True)
        client.put_many({"p/k": "older", "other": "stays"})
        site.await_problem("gap", "stopped", "its queue is gone")
        site.run("write-behind resolve gap/gap --trust database", USAGE)
        site.run("write-behind resolve gap/gap --trust database --confirm gap")
        assert [item.key for item in client.scan(prefix="")] == [b"other"]
        stored(client, "p/next", "v")
    assert site.sql("SELECT * FROM gap ORDER BY key") == [("k", "row"), ("next", "v")]


def reasons_of(client, job):
    return [each.refusal for each in client.changes.take(f"write-behind.{job}", refused=True).changes]


def test_rows_wait_for_the_jobs_that_they_need_while_those_exist(site):
    """A child for its parent, and a removal for the earlier writes of children."""
    site.sql("CREATE TABLE teams (key TEXT PRIMARY KEY, value TEXT)")
    site.sql("CREATE TABLE members (key TEXT PRIMARY KEY, value TEXT REFERENCES teams ON DELETE CASCADE)")
    with site.client("club") as client:
        for name in ("teams", "members"):
            site.run(f"write-behind create {name} -n club --table {name} --prefix {name}/")
        site.run("job pause club/teams")
        client.put_many({"teams/a": "", "teams/b": "", "members/ann": "a"})
        eventually(lambda: reasons_of(client, "members"), "the child is put off")
        site.run("job resume club/teams")
        client.changes.wait("members/ann")

        site.run("job pause club/members")
        client.put_many({"members/ann": "b", "members/orphan": "none"})
        client.remove("teams/a")
        client.remove("teams/b")
        waiting = ["not yet: the removal waits for earlier changes of club/members"] * 2
        eventually(lambda: reasons_of(client, "teams") == waiting, "the removals are put off")
        site.run("job resume club/members")
        client.changes.wait("teams/a")
        for key, why in (("teams/b", "also delete rows of table members"), ("members/orphan", "FOREIGN KEY")):
            with pytest.raises(HoldfastError, match=why) as raised:
                client.changes.wait(key)
            assert raised.value.reason is Reason.NOT_STORED
        assert site.sql("SELECT * FROM members") == [("ann", "b")]

        site.run("write-behind discard club/members --all")
        site.run("job delete club/members --confirm members")
        site.run("write-behind retry club/teams")
        eventually(lambda: not site.sql("SELECT * FROM members"), "the removal cascades")


def family(site, name):
    """Returns the command that creates the job for the table NAME_p, or for its children in NAME_c."""
    link = f"REFERENCES {name}_p ON DELETE CASCADE"
    for table in "pc":
        site.sql(f"CREATE TABLE {name}_{table} (key TEXT PRIMARY KEY, value TEXT {link})")
    return f"write-behind create {{0}} -n {name} --table {name}_{{0}} --prefix {{0}}/ --accept late-removals"


@pytest.mark.parametrize("jobs", ["pc", "cp"])
def test_jobs_are_refused_if_a_child_could_escape_a_cascade(site, jobs):
    """It would keep `is_admin`. The second job is refused, until it accepts that or the first is deleted."""
    site.sql(f"CREATE TABLE {jobs}_p (key TEXT PRIMARY KEY, value TEXT)")
    link = f"REFERENCES {jobs}_p ON DELETE CASCADE"
    site.sql(f"CREATE TABLE {jobs}_c (key TEXT PRIMARY KEY, value TEXT {link}, is_admin INT DEFAULT 0)")
    first, second = (f"write-behind create {it} -n {jobs} --table {jobs}_{it} --prefix {it}/" for it in jobs)
    with site.client(jobs):
        site.run(first)
        refused = CliRunner().invoke(root, f"--endpoints {site.cluster.endpoints} {second}")
        assert (refused.exit_code, "--accept late-removals" in " ".join(refused.output.split())) == (1, True)
        site.run(f"{second} --accept late-removals")
        for name in jobs:
            site.run(f"job delete {jobs}/{name} --confirm {name}")
        site.run(second)


def test_a_child_that_its_job_fills_whole_is_as_in_sql_after_a_late_removal(site):
    """So such tables are not refused."""
    site.sql("CREATE TABLE whole_p (key TEXT PRIMARY KEY, value TEXT)")
    site.sql("CREATE TABLE whole_c (key TEXT PRIMARY KEY, value TEXT REFERENCES whole_p ON DELETE CASCADE)")
    with site.client("whole") as client:
        for name in "pc":
            site.run(f"write-behind create {name} -n whole --table whole_{name} --prefix {name}/")
        for key, value in (("p/a", ""), ("p/b", ""), ("c/child", "a")):
            stored(client, key, value)
        site.run("job pause whole/p")
        client.remove("p/a")
        stored(client, "c/child", "b")
        site.run("job resume whole/p")
        client.changes.wait("p/a")
    assert site.sql("SELECT * FROM whole_p, whole_c") == [("b", "", "child", "b")]


@pytest.mark.parametrize("name", ["merged", "awaited"])
def test_a_new_parent_gets_no_child_of_a_removed_one_that_was_never_stored(site, name):
    """In the same job and in another. In SQL the cascade takes them. A later write of the child is stored."""
    create, children = family(site, name), ("p/child", "c/child")
    with site.client(name) as client:
        for job in "pc":
            site.run(create.format(job))
        site.run(f"job pause {name}/p")
        client.put_many(dict.fromkeys(("p/a", *children), "a"))
        client.remove("p/a")
        if name == "merged":
            client.put("p/a", "a")
        site.run(f"job resume {name}/p")
        client.changes.wait("p/a")
        stored(client, "p/a", "a")
        for key in children:
            retry = f"--endpoints {site.cluster.endpoints} -o json write-behind retry {name}/{key[0]}"
            assert json.loads(CliRunner().invoke(root, retry).stdout) == {"stored": 0, "refused": 1}
            assert site.sql(f"SELECT * FROM {name}_{key[0]} WHERE key = 'child'") == []
            with pytest.raises(HoldfastError, match="write the key again"):
                client.changes.wait(key)
            stored(client, key, "a")


def test_the_removal_of_a_parent_that_never_existed_costs_no_child(site):
    """As in a program that cleans up before it begins."""
    create = family(site, "tidy")
    with site.client("tidy") as client:
        site.run(create.format("p"))
        client.txn([], [Step.remove("p/a"), Step.put("p/a", "a"), Step.put("p/child", "a")])
        client.changes.wait("p/child")
    assert site.sql("SELECT * FROM tidy_p ORDER BY key") == [("a", "a"), ("child", "a")]


def tree(site, name, action):
    """Makes a paused job for a table that refers to itself. Its row `a` has something in the column `old`."""
    link = f"REFERENCES {name} ON DELETE {action}"
    site.sql(f"CREATE TABLE {name} (key TEXT PRIMARY KEY, value TEXT {link}, old INT)")
    site.sql(f"INSERT INTO {name} VALUES ('root', NULL, NULL), ('a', 'root', 1)")
    site.run(f"write-behind create {name} -n {name} --table {name} --accept late-removals")
    site.run(f"job pause {name}/{name} --wait 30s")


@pytest.mark.parametrize("action", ["CASCADE", "RESTRICT"])
def test_a_child_that_is_written_after_its_parent_was_renewed_gets_the_new_row(site, action):
    """The revisions of one shard show the order. The child's own earlier removal keeps its place too."""
    with site.client(name := f"renewed_{action.lower()}") as client:
        tree(site, name, action)
        for key, parent in (("child", None), ("a", None), ("a", "root"), ("child", "a")):
            client.put(key, parent) if parent else client.remove(key)
        site.run(f"job resume {name}/{name}")
        for key in ("a", "child"):
            client.changes.wait(key)
    rows = site.sql(f"SELECT * FROM {name} WHERE key <> 'root' ORDER BY key")
    assert rows == [("a", "root", None), ("child", "a", None)]


@pytest.mark.parametrize("name", ["queued", "other_shard"])
def test_a_child_that_is_written_before_the_removal_protects_its_parent(site, name):
    """Also if it has a higher revision from a shard that was merged since."""
    with site.client(name) as client:
        tree(site, name, "RESTRICT")
        if name == "other_shard":
            site.run(f"shard split {site.run(f'shard locate a -n {name}')['group']} --at b --wait")
        for _ in range(9):
            client.put("child", "a")
        client.remove("a")
        client.put("a", "root")
        if name == "other_shard":
            groups = (site.run(f"shard locate {key} -n {name}")["group"] for key in ("a", "child"))
            site.run("shard merge {} {} --wait".format(*groups))
        site.run(f"job resume {name}/{name}")
        client.changes.wait("child")
        with pytest.raises(HoldfastError, match="earlier removal"):
            client.changes.wait("a")
    assert site.sql(f"SELECT old FROM {name} WHERE key = 'a'") == [(1,)]


def test_a_removal_waits_for_a_job_that_has_never_run_or_is_of_another_cluster(site):
    """The first has no position yet, but its queue has the move of a child. Each wait names its way out."""
    create = family(site, "early")
    site.sql("INSERT INTO early_p VALUES ('a', 'a'), ('b', 'b')")
    site.sql("INSERT INTO early_c VALUES ('child', 'a')")
    with site.client("early") as client:

        def await_reason(text):
            eventually(lambda: any(text in each for each in reasons_of(client, "p")), text)

        site.run(create.format("p"))
        site.run(create.format("c") + " --value later --no-wait")
        client.put("c/child", "b")
        client.remove("p/a")
        await_reason("job early/c must run")
        assert site.sql("SELECT * FROM early_c") == [("child", "a")]
        site.sql("ALTER TABLE early_c RENAME value TO later")
        client.changes.wait("p/a")
        assert site.sql("SELECT * FROM early_c") == [("child", "b")]

        site.run("job delete early/c --confirm c")
        notes, row = '[{"cluster": "lost", "incarnation": 1}, []]', "WHERE table_name = 'early_c'"
        site.sql(f"UPDATE holdfast_positions SET term = 'x', writer = 'x {notes}' {row}")
        client.remove("p/b")
        await_reason("delete its row in holdfast_positions")
        site.sql(f"DELETE FROM holdfast_positions {row}")
        client.changes.wait("p/b")


def test_a_counter_that_the_cache_has_lost_is_added_to_its_row(site):
    """And the key gets the sum, from which the next increment continues. A condition is refused."""
    with site.client("likes") as client:
        site.run("write-behind create likes -n likes --table likes --value n:integer --create-table")
        stored(client, "k", "500")
        client.delete("k")
        client.increment("k", 2, ttl_ms=600_000)
        client.changes.wait("k")
        assert (site.sql("SELECT n FROM likes"), client.get("k").ttl_ms > 0) == ([(502,)], True)
        assert client.increment("k").value == 503
        site.sql("INSERT INTO likes VALUES ('full', 10), ('taken', 10)")
        client.increment("full", maximum=10)
        client.put("taken", "1", if_absent=True)
        for key, reason in ("full", "started from a number"), ("taken", "it has a row"):
            with pytest.raises(HoldfastError, match=reason):
                client.changes.wait(key)


def test_a_counter_is_stored_though_an_increment_always_comes_between(site: Site) -> None:
    site.sql("CREATE TABLE busy (key TEXT PRIMARY KEY, value INT)")
    site.sql("INSERT INTO busy VALUES ('k', 500)")

    async def act(run: Run) -> None:
        client, job = run.client, write_behind.WriteBehind(run)
        add = job._delivery._add_to_counter

        async def increment_and_add(change: Change, number: int) -> bool:
            await client.increment("k")
            return await add(change, number)

        job._delivery._add_to_counter = increment_and_add
        await client.increment("k")
        async with running(job):
            await client.changes.wait("k")

    in_this_process(site, "busy", act)
    assert site.sql("SELECT value FROM busy") == [(502,)]


def test_increments_are_added_also_if_their_key_has_left_the_cache_again(site):
    """But a removal just before the job brings the key back wins."""
    site.sql("CREATE TABLE twice (key TEXT PRIMARY KEY, value INT)")
    site.sql("INSERT INTO twice VALUES ('kept', 500), ('removed', 500)")

    async def act(run):
        client, job = run.client, write_behind.WriteBehind(run)
        add = job._delivery._add_to_counter

        async def remove_and_add(change, number):
            await client.remove("removed")
            return await add(change, number)

        job._delivery._add_to_counter = remove_and_add
        for key in ("kept", "removed"):
            await client.increment(key)
            await client.delete(key)
        async with running(job):
            for key in ("kept", "removed"):
                await client.changes.wait(key)
        assert (await client.get("removed")).value is None

    in_this_process(site, "twice", act)
    assert site.sql("SELECT * FROM twice") == [("kept", 501)]


def test_a_counter_that_began_at_a_number_of_its_own_never_overwrites_its_row(site):
    """Nor does a later increment bring the refused one back, once the row has that number."""
    with site.client("views") as client:
        site.run("write-behind create views -n views --table views --value n:integer --create-table")
        stored(client, "k", "500")
        client.delete("k")
        for number in (500, 7):
            site.sql(f"UPDATE views SET n = {number}")
            client.increment("k", initial=7)
            with pytest.raises(HoldfastError, match="put the right sum"):
                client.changes.wait("k")
            assert site.sql("SELECT n FROM views") == [(number,)]
        client.put("k", "502")
        client.increment("k")
        client.changes.wait("k")
    assert site.sql("SELECT n FROM views") == [(503,)]


@pytest.mark.parametrize("ttl_ms", [None, 600_000], ids=["lasting", "invalidated"])
def test_a_refused_increment_does_not_come_back_with_the_next_one(site, ttl_ms):
    """In SQL the row would have 40. The key has 20, which includes the refused increment."""
    name = f"stock{ttl_ms or 0}"
    site.sql(f"CREATE TABLE {name} (key TEXT PRIMARY KEY, value INT CHECK (value >= 0))")
    with site.client(name) as client:
        site.run(f"write-behind create {name} -n {name} --table {name}")
        client.changes.wait("k", client.put("k", "10", ttl_ms=ttl_ms).revision)
        for amount, reason in ((-20, "CHECK"), (30, "put the right sum")):
            client.increment("k", amount, ttl_ms=ttl_ms)
            with pytest.raises(HoldfastError, match=reason):
                client.changes.wait("k")
        assert site.sql(f"SELECT value FROM {name}") == [(10,)]
        stored(client, "k", "40")
        client.increment("k")
        client.changes.wait("k")
    assert site.sql(f"SELECT value FROM {name}") == [(41,)]


def restart(site, client, name, key):
    """Returns when the job has started again, and has gone through all that is set aside."""
    site.run(f"job pause {name}/{name} --wait 30s")
    site.run(f"job resume {name}/{name}")
    eventually(lambda: "retried" in (site.run(f"job show {name}")["progress"] or {}).get("details", ()), name)
    stored(client, key, "later")


def test_a_refused_write_is_invalidated_and_comes_back_only_on_request(site):
    """Readers get the row, which the application has changed meanwhile."""
    site.sql("CREATE TABLE final (key TEXT PRIMARY KEY, value TEXT UNIQUE)")
    site.sql("INSERT INTO final VALUES ('a', 'taken'), ('b', 'old')")

    def load(key) -> str:
        return site.sql(f"SELECT value FROM final WHERE key = '{key}'")[0][0]

    with site.client("final") as client:
        site.run("write-behind create final -n final --prefix p/ --table final")
        cache = BlockingCached(client, prefix="p/", load=load, ttl=600, write_behind=True, cache_timeout=30)
        with pytest.raises(NotStoredError) as refused:
            cache.set("b", "taken", wait=True)
        assert "UNIQUE" in str(refused.value.__cause__)
        assert "UNIQUE" not in str(refused.value)
        assert cache.get("b") == "old"
        site.sql("UPDATE final SET value = 'newer ' || key")
        restart(site, client, "final", "p/c")
        assert cache.get("b") == "newer b"
        assert site.run("write-behind retry final/final") == {"stored": 1, "refused": 0}
        assert cache.get("b") == "taken"


def test_a_comparison_does_not_store_a_refused_write(site):
    """Its key is newer than the restored table, and the cause of the refusal is gone."""
    site.sql("CREATE TABLE again (key TEXT PRIMARY KEY, value TEXT CHECK (value <= most), most TEXT)")
    site.sql("INSERT INTO again VALUES ('k', 'a', 'b')")
    with site.client("again") as client:
        site.run("write-behind create again -n again --table again --update-only")
        query = "SELECT writer FROM holdfast_positions WHERE table_name = 'again' AND writer LIKE '%parts%'"
        eventually(lambda: site.sql(query), "the job has noted how far the table is")
        [(writer,)] = site.sql(query)
        with pytest.raises(HoldfastError, match="CHECK"):
            stored(client, "k", "refused")
        site.run("job pause again/again --wait 30s")
        site.sql(f"UPDATE holdfast_positions SET writer = '{writer}' WHERE table_name = 'again'")
        site.sql("UPDATE again SET value = 'direct', most = 'z'")
        site.run("write-behind resolve again/again")
    assert site.sql("SELECT value FROM again") == [("direct",)]


def test_a_refused_removal_does_not_come_back_with_a_later_write(site):
    """That write inherits it, also while the job does not run."""
    site.sql("CREATE TABLE stays (key TEXT PRIMARY KEY, value TEXT, other INT)")
    site.sql("CREATE TABLE needs (key TEXT REFERENCES stays)")
    site.sql("INSERT INTO stays VALUES ('k', 'old', 1)")
    site.sql("INSERT INTO needs VALUES ('k')")
    with site.client("stays") as client:
        site.run("write-behind create stays -n stays --table stays")
        with pytest.raises(HoldfastError, match="FOREIGN KEY"):
            client.changes.wait("k", client.remove("k").revision)
        site.run("job pause stays/stays --wait 30s")
        site.sql("DELETE FROM needs")
        client.put("k", "new")
        site.run("job resume stays/stays")
        with pytest.raises(HoldfastError, match="earlier removal"):
            client.changes.wait("k")
        assert site.sql("SELECT * FROM stays") == [("k", "old", 1)]
        assert site.run("write-behind retry stays/stays") == {"stored": 1, "refused": 0}
    assert site.sql("SELECT * FROM stays") == [("k", "new", None)]


def test_a_key_that_differs_from_its_row_is_invalidated_only_if_it_can_be_loaded_whole(site):
    """The others stay, and `job show` names them beside the options of the job."""
    site.sql("CREATE TABLE lower (key TEXT PRIMARY KEY, name TEXT)")
    body = "UPDATE lower SET name = lower(name) WHERE key = new.key"
    site.sql(f"CREATE TRIGGER lowers AFTER INSERT ON lower BEGIN {body}; END")
    with site.client("lower") as client:
        site.run("write-behind create lower -n lower --table lower --column name")
        client.put("lasting", '{"name": "A"}')
        values = {"same": {"name": "a"}, "whole": {"name": "A"}, "wider": {"name": "A", "age": 7}}
        for key, value in values.items():
            client.put(key, json.dumps(value), ttl_ms=600_000)
        for key in ("lasting", *values):
            client.changes.wait(key)
        assert [item.key for item in client.scan()] == [b"lasting", b"same", b"wider"]

    def shown():
        return CliRunner().invoke(root, f"--endpoints {site.cluster.endpoints} job show lower").output

    eventually(lambda: "wider from its row in column name" in shown(), "the job reports the difference")
    assert "lasting from its row" in shown()
    assert shown().partition("settings")[2].split() == ["table", "=", '"lower"', "column", "=", '["name"]']


def test_a_wait_does_not_vouch_for_a_write_that_left_the_cache_before_the_job(site):
    """A later write or removal of the key is vouched for."""
    with site.client("before") as client:
        for key in "abc":
            client.put(key, "early")
            client.delete(key)
        site.run("write-behind create before -n before --table before --create-table")
        with pytest.raises(HoldfastError, match="began later"):
            client.changes.wait("a")
        client.changes.wait("b", client.remove("b").revision)
        stored(client, "c", "late")
        client.delete("c")
        for key in "bc":
            client.changes.wait(key)


def test_a_removal_does_not_wait_for_an_idle_job(site):
    """An idle job writes no notes, and neither does a paused one."""
    create = family(site, "quiet")
    with site.client("quiet") as client:
        for job in "pc":
            site.run(create.format(job))
        stored(client, "p/a", "a")
        site.run("job pause quiet/c --wait 30s")
        client.changes.wait("p/a", client.remove("p/a").revision)
    assert site.sql("SELECT * FROM quiet_p") == []


def in_this_process(site, name, act):
    """Calls `act` with the Run of a job whose destination no worker has."""
    site.client(name).close()
    site.run(f"write-behind create {name} -n {name} --to nowhere --table {name} --create-table --no-wait")

    async def run():
        async with asyncio.timeout(60), holdfast.connect(site.cluster.endpoints, namespace=name) as client:
            await act(Run((await Jobs(client).get(name, name)).job, client, Database(site.url)))

    asyncio.run(run())


@asynccontextmanager
async def running(job):
    async with aclosing(job):
        task = asyncio.create_task(job.run())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                task.result()  # a job that has failed is the cause of any timeout


def test_a_recovered_cluster_stops_the_job(site):
    """Its rows may be newer than the keys."""

    async def act(run):
        run.job.settings["incarnation"] -= 1
        with pytest.raises(
            StoppedError, match=r"restored or recovered.* resolve recovered/recovered --trust"
        ):
            await write_behind.work(run)

    in_this_process(site, "recovered", act)


def test_a_failure_leaves_no_cancellation_behind_in_the_task_that_retries(site):
    """A failed TaskGroup must not turn a later timeout of the task into a CancelledError."""

    async def act(run):
        async def save(state):
            if state["position"]:
                raise RetryError("lost lease")

        await run.client.put("k", "v")
        with pytest.raises(RetryError, match="lost lease"):
            await write_behind.work(Run(run.job, run.client, run.destination, {}, save))
        assert not asyncio.current_task().cancelling()

    in_this_process(site, "failing", act)


def test_an_idle_job_leaves_the_database_alone(site):
    """Also with a refused write, and while its shard has other writes. The next change wakes it."""

    async def act(run):
        client, job, calls, rounds = run.client, write_behind.WriteBehind(run), [], asyncio.Queue()
        call, on_round = job._storing.call, job._on_round
        job._storing.call = lambda function: calls.append(function) or call(function)
        job._on_round = lambda ended: rounds.put_nowait(ended) or on_round(ended)
        await client.put("refused", "\0")
        async with running(job):
            while not job._delivery._is_idle:
                await rounds.get()
            calls.clear()
            for _ in range(8):
                await caching(client).put("other", "v")
                await rounds.get()
            assert calls == []
            await client.changes.wait("k", (await client.put("k", "v")).revision)

    in_this_process(site, "idle", act)


@pytest.mark.parametrize("name", ["child", "grandchild"])
def test_a_job_without_changes_does_not_hold_up_a_job_of_another_cluster(site, tmp_path, name):
    """That one cannot read its queue, and needs it even if a table without a job lies between them."""
    top, cascade = f"above_{name}", "ON DELETE CASCADE"
    site.sql(f"CREATE TABLE {top} (key TEXT PRIMARY KEY, value TEXT)")
    site.sql(f"CREATE TABLE {top}_2 (key TEXT PRIMARY KEY, value TEXT REFERENCES {top} {cascade})")
    parent = top if name == "child" else f"{top}_2"
    site.sql(f"CREATE TABLE {name} (key TEXT PRIMARY KEY, value TEXT REFERENCES {parent} {cascade})")
    site.sql(f"INSERT INTO {top} VALUES ('a', '')")

    async def act(run):
        job, rounds = write_behind.WriteBehind(run), asyncio.Queue()
        on_round = job._on_round
        job._on_round = lambda ended: rounds.put_nowait(ended) or on_round(ended)
        async with running(job):
            for _ in range(8):  # enough to become idle
                await rounds.get()
            await asyncio.to_thread(client.remove, "a")
            await asyncio.to_thread(client.changes.wait, "a", timeout_s=20)

    with started(tmp_path, site.path) as other, other.client(top) as client:
        other.run(f"write-behind create {top} -n {top} --table {top}")
        in_this_process(site, name, act)
    assert site.sql(f"SELECT * FROM {top}") == []


def test_a_wait_outlasts_a_parent_that_comes_in_a_later_page(site):
    """The parent is written only when the child is set aside."""
    site.sql("CREATE TABLE late (key TEXT PRIMARY KEY, value TEXT REFERENCES late)")

    async def act(run):
        client, job = run.client, write_behind.WriteBehind(run)
        submit = job._submit

        async def submit_and_write(page):
            reasons = await submit(page)
            if reasons:
                await client.put("parent", "parent")
            return reasons

        job._submit = submit_and_write
        await client.put("child", "parent")
        async with running(job):
            await client.changes.wait("child", timeout_s=20)

    in_this_process(site, "late", act)


def test_a_child_that_is_postponed_protects_its_parent_from_a_later_removal(site):
    """The job has just started, and gets the removal before it has looked at the rows that are put off."""
    site.sql("CREATE TABLE unseen (key TEXT PRIMARY KEY, value TEXT REFERENCES unseen, old INT)")
    site.sql("INSERT INTO unseen VALUES ('root', NULL, NULL), ('a', 'root', 1)")

    async def act(run):
        client, job, has_page = run.client, write_behind.WriteBehind(run), asyncio.Event()
        submit, retry_postponed = job._submit, job._delivery.retry_postponed

        async def submit_first(page):
            reasons = await submit(page)
            has_page.set()
            return reasons

        async def retry_later():
            await has_page.wait()
            await retry_postponed()

        job._submit, job._delivery.retry_postponed = submit_first, retry_later
        await client.put("child", "a")
        await client.changes.confirm(await client.changes.take(run.job.consumer), {b"child": "not yet: busy"})
        await client.remove("a")
        await client.put("a", "root")
        async with running(job):
            with pytest.raises(HoldfastError, match="earlier removal"):
                await client.changes.wait("a", timeout_s=20)

    in_this_process(site, "unseen", act)
    assert site.sql("SELECT old FROM unseen WHERE key = 'a'") == [(1,)]


def test_a_rate_limit_does_not_hold_up_the_removals_of_a_tree(site):
    """The job reads a key to learn whether it may trust the revisions, and can do without the answer."""
    site.sql("CREATE TABLE slowed (key TEXT PRIMARY KEY, value TEXT REFERENCES slowed)")
    site.sql("INSERT INTO slowed VALUES ('a', NULL)")

    async def act(run):
        await run.client.remove("a")
        await asyncio.to_thread(site.run, "namespace set slowed --max-bandwidth 1KiB")
        with suppress(HoldfastError):
            while True:  # one large request uses up the rate for minutes
                await run.client.put("orphan", "v" * 200_000, timeout_s=1)
        async with (
            holdfast.connect(site.cluster.endpoints, namespace="slowed", timeout_s=600) as patient,
            running(write_behind.WriteBehind(Run(run.job, patient, run.destination))),
        ):
            await run.client.changes.wait("a", timeout_s=20)

    in_this_process(site, "slowed", act)
    assert site.sql("SELECT * FROM slowed") == []


def test_a_retried_refused_write_never_overwrites_a_later_write(site):
    """The later one is made just after the refused one was taken."""

    async def act(run):
        client, handed_in = run.client, asyncio.Event()
        await client.put("k", "older")
        job = write_behind.WriteBehind(run)
        take, submit = job._changes.take, job._submit
        await client.changes.confirm(await take(run.job.consumer), {b"k": "not yet: refused once"})

        async def take_and_write(*arguments, **options):
            page = await take(*arguments, **options)
            if page.changes and options.get("refused") and math.isfinite(job._works_at):  # after the claim
                await client.put("k", "newer")
                await handed_in.wait()
                if not job._delivery.lock.locked():
                    await client.changes.wait("k")
            return page

        job._delivery._changes.take = take_and_write
        job._submit = lambda page: handed_in.set() or submit(page)
        job._claim.record_round = lambda _: False  # a checkpoint needs the turn, and would hold up the page
        async with running(job):
            # A run does not announce its count, so this polls.
            while run.items < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    in_this_process(site, "race", act)
    assert site.sql("SELECT * FROM race") == [("k", "newer")]
