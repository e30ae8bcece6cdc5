"""Two clusters with a worker each, and one database: whose a table is, and which side is newer."""

from __future__ import annotations

import asyncio
import json
import shutil
from contextlib import ExitStack, closing, contextmanager, nullcontext

import holdfast
import pytest
from click.testing import CliRunner
from holdfast_chaos.regions import books
from holdfast_chaos.regions.judge import Observed
from holdfast_cli.app import root
from holdfast_worker import procedures

from examples.settings_service import postgres
from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.write_behind_region import Region
from tests.release.working import other_cluster, sql

pytestmark = pytest.mark.slow


@contextmanager
def two_regions(home, url=None):
    with ExitStack() as stack:
        eu = Region("eu", stack.enter_context(closing(ProcessCluster(home / "eu", nodes=1))), home, url)
        us = Region("us", stack.enter_context(closing(other_cluster(home / "us"))), home, url)
        for here, other in ((eu, us), (us, eu)):
            here.cluster.start(init=True)
            here(f"context add {here.name}")
            here.start_worker(other)
            stack.callback(here.stop_worker)
        yield eu, us


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    home = tmp_path_factory.mktemp("copies")
    sql(home / "rows.db", "PRAGMA journal_mode = WAL")
    with two_regions(home) as both:
        yield both


@pytest.fixture(scope="module")
def url():
    """Of PostgreSQL. Without that, the tests use SQLite."""
    with postgres.Postgres() if postgres.IS_INSTALLED else nullcontext() as server:
        yield server and server.url.replace("+psycopg", "")


def test_the_table_of_a_job_in_another_cluster_is_taken_only_on_request(regions):
    """Also while that job is paused. Nothing says which side is newer then, so a copy asks."""
    eu, us = regions
    for each in regions:
        each("namespace create owned")
    eu.create("owned")
    eu.write("owned", a="real")
    us.write("owned", waits=False, a="test")
    eu("job pause owned/owned --wait 30s")
    assert "job owned/owned of cluster test" in us.create("owned", "--copy", fails=True)
    assert "write-behind" not in us("consumer list -n owned")
    eu("job resume owned/owned")
    eu.write("owned", b="real")

    assert "a: it differs" in us.create("owned", "--copy --take-over", fails=True)
    us("write-behind resolve owned -n owned --unclear database")
    assert (us.rows("owned"), us.keys("owned")) == ({"a": "real", "b": "real"}, {})
    assert "--take-over" in eu("write-behind resolve owned/owned --trust cache", fails=True)


def test_after_a_promotion_the_newer_side_wins_and_writes_that_saw_older_keys_are_listed(regions):
    """The table is ahead of the mirror. Writes after the promotion come before the job."""
    eu, us = regions
    eu("namespace create shop")
    eu.create("shop")
    eu.write("shop", paid="open", removed="open", kept="open", later="open")
    us("mirror create shop --from eu")
    us("job pause shop/mirror --wait 30s")
    eu.write("shop", paid="paid", removed=None, count="500")
    us("mirror promote shop --force")
    with us.client("shop") as client:
        client.put("later", "sent")
        client.increment("count")
    assert "2 keys (count, later)" in us.create("shop", "--copy --take-over", fails=True)
    us.sql("UPDATE shop SET value = 'sent' WHERE key = 'later'")
    us.write("shop", waits=False, paid="open and packed")
    assert "1 key (paid)" in us("write-behind resolve shop/shop --unclear database", fails=True)
    us.write("shop", waits=False, paid="paid")
    us("write-behind resolve shop/shop --unclear database")
    assert us.rows("shop") == {"paid": "paid", "kept": "open", "later": "sent", "count": "500"}
    assert us.keys("shop") == {"paid": "paid", "kept": "open", "later": "sent"}


def test_a_destination_that_no_worker_has_leaves_no_queue(regions, monkeypatch):
    """It would fill up, and stop the writes."""
    eu, us = regions
    monkeypatch.setattr(procedures, "NOTICE_S", 0)
    eu("namespace create typo")
    assert "no destination 'bd'" in eu.create("typo", "--to bd", fails=True)
    assert "no destination 'ue'" in us("mirror create typo --from eu --destination ue", fails=True)
    with eu.client("typo") as client:
        assert client.changes.list() == []


def test_no_row_goes_back_and_no_mirrored_write_is_missing_on_the_way_there_and_back(regions):
    """The steps of `make example SCENARIO=regions`."""
    (eu, us), seen = regions, Observed()
    named = {"eu": eu, "us": us}

    async def perform():
        async def command(region, line, fails):
            await asyncio.to_thread(named[region], line.replace("--timeout 2s", ""), fails)

        async def connect(region):
            return await holdfast.connect(
                named[region].cluster.endpoints, namespace=books.NAMESPACE, timeout_s=60
            )

        steps = books.Books(eu.home / "rows.db", command, connect, seen)
        await steps.set_up()
        await steps.drift_apart()
        await asyncio.to_thread(eu.stop_worker)
        await steps.promote()
        await asyncio.to_thread(eu.start_worker, us)
        await steps.delete_old_jobs()
        await steps.go_back()

    asyncio.run(perform())
    assert list(seen.differences.values()) == [[]] * 4


def test_a_copy_beside_its_paused_source_does_not_take_the_table_and_knows_of_a_removal(regions):
    """Removals came after the promotion, and before the job. New rows must not inherit a column."""
    eu, us = regions
    eu("namespace create apart")
    sql(eu.home / "rows.db", "CREATE TABLE apart (key TEXT PRIMARY KEY, value TEXT, is_admin INT)")
    eu.create("apart")
    eu.write("apart", a="v1", b="v1", c="v1", d="v1")
    us("mirror create apart --from eu")
    us("mirror delete apart")
    us("mirror promote apart --force")
    us.write("apart", waits=False, a=None, b=None, c=None, d=None)
    us.write("apart", waits=False, b="v2", c="v1")
    eu("job pause apart/apart --wait 30s")
    assert "which may still exist" in us.create("apart", fails=True)
    assert "c: if it was removed" in us.create("apart", "--take-over", fails=True)
    us.write("apart", waits=False, a=None, b=None, c=None, d="v2")
    us.write("apart", waits=False, b="v2", c="v1")
    assert "1 key (d)" in us("write-behind resolve apart/apart", fails=True)


@pytest.mark.parametrize("winner", ["cache", "database"])
def test_without_notes_a_key_that_is_like_its_row_may_have_been_removed(regions, winner):
    """A worker of 0.3.0 leaves none. Either side keeps the other column; the message says what resets it."""
    eu, name = regions[0], f"alike_{winner}"
    eu(f"namespace create {name}")
    eu.sql(f"CREATE TABLE {name} (key TEXT PRIMARY KEY, value TEXT, is_admin INT DEFAULT 0)")
    eu.create(name)
    eu.write(name, kept="v1", renewed="v1")
    eu(f"job delete {name}/{name} --confirm {name}")
    eu.sql(f"UPDATE {name} SET is_admin = 1")
    eu.sql(f"UPDATE holdfast_positions SET writer = 'old' WHERE table_name = '{name}'")
    eu.write(name, waits=False, renewed=None)
    eu.write(name, waits=False, renewed="v1")

    said = eu.create(name, "--copy --take-over", fails=True)
    assert "2 keys (kept, renewed)" in said
    assert "remove the key and write it again" in said
    eu.write(name, waits=False, renewed=None)
    eu.write(name, waits=False, renewed="v1")
    assert "1 key (kept)" in eu(f"write-behind resolve {name}/{name}", fails=True)
    eu(f"write-behind resolve {name}/{name} --unclear {winner}")
    assert eu.sql(f"SELECT * FROM {name} ORDER BY key") == [("kept", "v1", 1), ("renewed", "v1", 0)]
    assert eu.keys(name) == {"kept": "v1", "renewed": "v1"}


def test_a_planned_promotion_leaves_no_key_unclear(regions):
    """Keys have left the cache after the job's last look. One is older than the job, and one discarded."""
    eu, us = regions
    eu("namespace create level")
    eu.sql("CREATE TABLE level (key TEXT PRIMARY KEY, value TEXT CHECK (value <> 'bad'), other INT)")
    eu.write("level", waits=False, early="v1")
    eu.create("level", "--no-copy")
    eu.write("level", waits=False, discarded="bad")
    eu.write("level", evicted="v1", kept="v1")
    eventually(lambda: "CHECK" in eu("write-behind refused level"), "the write is refused")
    eu("write-behind discard level/level --all")
    us("mirror create level --from eu")
    eu("job pause level/level --wait 30s")
    eu("del evicted -n level")
    us("mirror promote level --planned")
    us.create("level")
    assert us.rows("level") == {"evicted": "v1", "kept": "v1"}
    assert us.keys("level") == {"early": "v1", "discarded": "bad", "kept": "v1"}


def test_a_restored_database_gets_the_later_writes(regions):
    """A row that another program has changed stays, because its key has no later write."""
    eu, _ = regions
    file = eu.home / "rows.db"
    eu("namespace create older")
    eu.create("older")
    eu.write("older", edited="v1", changed="v1", removed="v1")
    [(writer, position)] = sql(
        file, "SELECT writer, position FROM holdfast_positions WHERE table_name = 'older'"
    )
    eu.write("older", changed="v2", removed=None)
    eu("job pause older/older --wait 30s")
    sql(file, "REPLACE INTO older VALUES ('edited', 'by hand'), ('changed', 'v1'), ('removed', 'v1')")
    sql(
        file,
        f"UPDATE holdfast_positions SET writer = '{writer}', position = {position}"
        " WHERE table_name = 'older'",
    )

    assert "removed: it has a row" in eu("write-behind resolve older/older", fails=True)
    eu.write("older", waits=False, removed=None)
    eu("write-behind resolve older/older")
    assert eu.rows("older") == {"edited": "by hand", "changed": "v2"}


@pytest.mark.parametrize(
    "line", ["mirror delete {name} --force", "consumer drop {queue} -n {name} --discard"]
)
def test_a_source_that_ends_its_mirror_accepts_writes_and_the_advice_to_the_copy_works(regions, line):
    """Its lease would run out."""
    eu, us = regions
    name = line.split()[0]
    eu(f"namespace create {name}")
    us(f"mirror create {name} --from eu --fence-after 1m")
    eventually(lambda: "mirrored to" in eu(f"namespace show {name}"), "the source has the lease")
    with eu.client(name) as client:
        eu(line.format(name=name, queue=client.changes.list()[0].name))
    eventually(lambda: "mirrored to" not in eu(f"namespace show {name}"), "the lease is lifted")
    us(f"mirror delete {name}")
    advice = us(f"mirror status {name}", fails=True).split("`holdfast ")[-1].split("`")[0]
    us(f"{advice.replace('SOURCE', 'eu')} --save {us.home}")
    us(f"mirror delete {name}")


def test_after_a_restore_each_table_keeps_what_is_newer(tmp_path, url):
    """One table is ahead of the backup, and one behind it. The original may only be paused."""
    with ExitStack() as stack:
        old, new = (
            Region(
                name, stack.enter_context(closing(ProcessCluster(tmp_path / name, nodes=1))), tmp_path, url
            )
            for name in ("old", "new")
        )
        old.cluster.start(init=True)
        new.cluster.start(init=True)
        old.start_worker(new)
        stack.callback(old.stop_worker)
        for name in books.TABLES:
            old(f"namespace create {name} --hashed --shards 2")
            old.create(name)
            old.write(name, changed="v1", other="v1", later="v1")
        old("job pause behind/behind --wait 30s")
        old.write("behind", waits=False, changed="v2", added="v2")
        old(f"backup create {tmp_path}/backups")
        old.write("ahead", changed="v2", other=None, later="v2")
        old.stop_worker()

        new(f"backup restore {tmp_path}/backups --other-cluster")
        new.start_worker(old)
        stack.callback(new.stop_worker)
        for name in books.TABLES:
            new.write(name, waits=False, later="v3")
        for _ in range(2):
            assert "which may still exist" in new("write-behind resolve behind/behind", fails=True)
        new("write-behind resolve behind/behind --take-over")
        assert "1 key (later)" in new("write-behind resolve ahead/ahead --take-over", fails=True)
        new("write-behind resolve ahead/ahead --unclear cache")
        assert (new.rows("ahead"), new.keys("ahead")) == ({"changed": "v2", "later": "v3"}, {"later": "v3"})
        assert new.rows("behind") == {"changed": "v2", "other": "v1", "added": "v2", "later": "v3"}


def test_after_a_recovery_an_old_queue_does_not_cover_newer_rows(tmp_path, url):
    """The survivor has the disk of a moment at which a write was queued. The table has a later one."""
    with closing(ProcessCluster(tmp_path / "nodes", nodes=3)) as cluster, ExitStack() as stack:
        here = Region("here", cluster, tmp_path, url)
        node, data = cluster.nodes[1], cluster.home / "node-1/data"
        cluster.start(init=True)
        here.start_worker(here)
        stack.callback(here.stop_worker)
        here("namespace create t")
        cluster.nodes[3].kill()  # so that the first has every write
        here.create("t")
        here.write("t", removed="v1", kept="v1", later="v1")
        here("job pause t/t --wait 30s")
        here.write("t", waits=False, queued="v1")
        for each in cluster.nodes.values():
            each.kill()
        shutil.copytree(data, tmp_path / "disk")
        cluster.start()
        here("job resume t/t")
        here.write("t", queued="v2", removed=None)
        here.stop_worker()
        for each in cluster.nodes.values():
            each.kill()
        shutil.rmtree(data)
        (tmp_path / "disk").rename(data)
        node.start()

        def plan():
            done = CliRunner().invoke(root, ["recover", "plan", "-o", "json", "--endpoints", node.address])
            return json.loads(done.stdout or "{}").get("plan")

        eventually(plan, "the survivor misses its majority")
        here(f"recover apply {plan()} --confirm-off 2,3")
        here.start_worker(here)
        assert here.keys("t") == dict.fromkeys(("removed", "kept", "later", "queued"), "v1")
        here.write("t", waits=False, later="v3")
        assert "1 key (later)" in here("write-behind resolve t/t", fails=True)
        here("write-behind resolve t/t --unclear cache")
        assert here.rows("t") == {"queued": "v2", "kept": "v1", "later": "v3"}
        assert here.keys("t") == {"kept": "v1", "later": "v3"}
