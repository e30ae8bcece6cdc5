"""`resolve` and `discard` in a restored cluster, also when they are interrupted or meet the job's work."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, closing
from itertools import product

import holdfast
import pytest
from holdfast._admin.jobs import Jobs
from holdfast_worker.procedures import Tracker, UnfinishedError
from holdfast_worker.write_behind import refusals
from holdfast_worker.write_behind.order import RETRIED

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.write_behind_region import Region

pytestmark = pytest.mark.slow

STEPS = ("claim", "compare", "delete", "copy", "end")
REPETITIONS = {"worker": "job resume", "operator": "write-behind resolve"}
"""The first keeps the term, as a worker that is started again does."""
INTERRUPTED = list(product(STEPS, REPETITIONS))
SIDES = ("ahead", "behind")
"""Where the table is, compared with the backup."""
TRUSTED = ("cache", "database", "both")

# A job whose name begins with a step stops there once. A try of the key `raced` goes on only when that key is
# discarded, which is the worst moment.
FAULTS = """
import asyncio, pathlib
from holdfast_worker.run import StoppedError
from holdfast_worker.write_behind.copies.claim import Claim
from holdfast_worker.write_behind.copies.comparing import Comparison
from holdfast_worker.write_behind.delivery import Delivery
from holdfast_worker.write_behind.order import RETRIED

stopped = set()

def stop(step, owner, method, when):
    original = getattr(owner, method)
    async def wrapper(self, *arguments):
        name = self._consumer.name
        if name.startswith(f"write-behind.{step}_") and name not in stopped:
            if await when(self, lambda: original(self, *arguments), *arguments):
                stopped.add(name)
                raise StoppedError("interrupted")
        return await original(self, *arguments)
    setattr(owner, method, wrapper)

async def before(self, call, *_):
    return True

async def after(self, call, *_):
    await call()
    return True

async def after_one_deletion(self, call):
    self._deletions = dict(list(self._deletions.items())[:1])
    return await after(self, call)

async def before_confirmation(self, call, store, page):
    return page.is_copy and await after(self, call)

async def after_last_notes(self, call):
    return self._run.state.get("compares") and not self.state.compares

stop("claim", Claim, "_begin_term", before)
stop("compare", Comparison, "compare_keys", after)
stop("delete", Comparison, "delete_older", after_one_deletion)
stop("copy", Claim, "handle", before_confirmation)
stop("end", Claim, "save", after_last_notes)

async def try_late(self, changes, *more, original=Delivery._try):
    if any(each.key == b"raced" and each.refusal == RETRIED for each in changes):
        pathlib.Path(HOME, "trying").touch()
        while (await self._changes.take(self._consumer, refused=True)).changes:
            await asyncio.sleep(0.01)
    return await original(self, changes, *more)

Delivery._try = try_late
"""


@pytest.fixture(scope="module")
def restored(tmp_path_factory):
    """Each job has its own namespace and table, and is paused."""
    home = tmp_path_factory.mktemp("operators")
    names = [f"{step}_{who}_{side}" for (step, who), side in product(INTERRUPTED, SIDES)]
    names += [f"trust_{side}_ahead" for side in TRUSTED] + ["queueless_ahead"]
    with ExitStack() as stack:
        old, new = (
            Region(name, stack.enter_context(closing(ProcessCluster(home / name, nodes=1))), home)
            for name in ("old", "new")
        )
        old.sql("PRAGMA journal_mode = WAL")
        old.cluster.start(init=True)
        new.cluster.start(init=True)
        old.start_worker(new)
        stack.callback(old.stop_worker)
        for name in names:
            old(f"namespace create {name}")
            old.create(name)
            old.write(name, changed="v1", other="v1", kept="v1")
            if name.endswith("behind"):
                old(f"job pause {name}/{name}")
                old.write(name, waits=False, changed="v2", added="v2")
        old(f"backup create {home}/backups")
        for name in names:
            if name.endswith("ahead"):
                old.write(name, changed="v2", other=None, added="v2")
        old.stop_worker()
        new(f"backup restore {home}/backups --other-cluster")
        new.start_worker(old, f"HOME = {str(home)!r}{FAULTS}")
        stack.callback(new.stop_worker)
        yield new


@pytest.mark.parametrize("side", SIDES)
@pytest.mark.parametrize(("step", "who"), INTERRUPTED)
def test_a_comparison_that_is_interrupted_and_repeated_ends_as_one_that_is_not(restored, step, who, side):
    """At each of its steps, whoever repeats it."""
    name = f"{step}_{who}_{side}"
    assert "interrupted" in restored(f"write-behind resolve {name}/{name} --take-over", fails=True)
    if (step, who, side) == ("end", "operator", "ahead"):  # the notes that have dated these rows are gone
        assert "2 keys (added, changed)" in restored(f"write-behind resolve {name}/{name}", fails=True)
        restored(f"write-behind resolve {name}/{name} --unclear database")
    else:
        restored(f"{REPETITIONS[who]} {name}/{name}")
    eventually(lambda: "storing in" in restored(f"job show {name}"), "the copy has ended")
    restored.write(name, last="v3")

    rows = {"changed": "v2", "added": "v2", "kept": "v1", "last": "v3"}
    if side == "ahead":
        assert (restored.rows(name), restored.keys(name)) == (rows, {"kept": "v1", "last": "v3"})
    else:
        assert restored.rows(name) == restored.keys(name) == rows | {"other": "v1"}


def test_a_repeated_resolve_knows_that_the_queue_of_the_interrupted_one_is_new(restored, monkeypatch):
    """It lacks a write after the restore, which must not be deleted as a key of the backup."""
    name, change = "queueless_ahead", Jobs.change
    restored(f"consumer drop write-behind.{name} -n {name} --discard")
    restored.write(name, waits=False, changed="v3")

    async def interrupt(self, job, **fields):
        if "paused" in fields:
            raise KeyboardInterrupt
        return await change(self, job, **fields)

    with monkeypatch.context() as patch:
        patch.setattr(Jobs, "change", interrupt)
        assert "interrupted" in restored(f"write-behind resolve {name}/{name} --take-over", fails=True)
    assert "changed: it differs" in restored(f"write-behind resolve {name}/{name} --take-over", fails=True)
    assert restored.keys(name)["changed"] == "v3"


OF_BACKUP = {"changed": "v1", "other": "v1", "kept": "v1"}
OF_TABLE = {"changed": "v2", "added": "v2", "kept": "v1"}
QUEUED = {"queued": "v3"}


@pytest.mark.parametrize(
    ("side", "rows", "keys"),
    [
        ("cache", OF_TABLE | OF_BACKUP | QUEUED, OF_BACKUP | QUEUED),
        ("database", OF_TABLE, {}),
        ("both", OF_TABLE | QUEUED, OF_BACKUP | QUEUED),
    ],
    ids=TRUSTED,
)
def test_a_side_that_is_trusted_after_a_restore_decides_for_all_keys(restored, side, rows, keys):
    """It needs no --take-over."""
    name = f"trust_{side}_ahead"
    restored.write(name, waits=False, **QUEUED)
    restored(f"write-behind resolve {name}/{name} --trust {side} --confirm {name}")
    restored.write(name, last="v4")
    assert (restored.rows(name), restored.keys(name)) == (rows | {"last": "v4"}, keys | {"last": "v4"})


def refuse(region, name, key):
    """Makes a job that refuses this key, until the table NAME_parents has the row `later`."""
    region(f"namespace create {name}")
    region.sql(f"CREATE TABLE {name}_parents (name TEXT PRIMARY KEY)")
    region.sql(f"CREATE TABLE {name} (key TEXT PRIMARY KEY, value TEXT REFERENCES {name}_parents)")
    region.create(name)
    with pytest.raises(holdfast.HoldfastError, match="FOREIGN KEY"):
        region.write(name, **{key: "later"})


def test_a_try_that_is_under_way_does_not_store_a_discarded_write(restored):
    """The discard waits until the job has stopped. Here another worker has refused the write meanwhile."""
    refuse(restored, "race", "raced")
    with restored.client("race") as client:
        client.changes.confirm(client.changes.take("write-behind.race", refused=True), {b"raced": RETRIED})
        restored("job pause race/race --wait 30s")
        restored("job resume race/race")
        eventually((restored.home / "trying").exists, "the job has taken the write again")
        client.changes.confirm(client.changes.take("write-behind.race", refused=True), {b"raced": "no"})
    restored.sql("INSERT INTO race_parents VALUES ('later')")
    assert "discarded 1 write" in restored("write-behind discard race/race raced")
    restored.write("race", next="later")
    assert restored.rows("race") == {"next": "later"}


def discard(region, name):
    async def run():
        async with holdfast.connect(region.cluster.endpoints, timeout_s=60) as client:
            tracker = Tracker(client, print)
            return await refusals.discard(tracker, (await tracker.find(name)).job, None)

    return asyncio.run(run())


@pytest.mark.parametrize(("call", "is_sent"), list(product(("pause", "resume"), (False, True))))
def test_ctrl_c_during_a_discard_leaves_the_job_running(restored, monkeypatch, call, is_sent):
    """Whether or not the interrupted call has reached the cluster."""
    name, change, find, commands = f"ctrl_{call}_{is_sent:d}", Jobs.change, Tracker.find, []
    refuse(restored, name, "a")

    async def note_task(self, name):
        commands.append(asyncio.current_task())
        return await find(self, name)

    async def interrupt(self, job, *, paused):
        if paused == (call == "pause"):
            if is_sent:
                await change(self, job, paused=paused)
            commands[0].cancel()  # as `asyncio.run` does
        return await change(self, job, paused=paused)

    with monkeypatch.context() as patch:
        patch.setattr(Tracker, "find", note_task)
        patch.setattr(Jobs, "change", interrupt)
        with pytest.raises(asyncio.CancelledError):
            discard(restored, name)
    assert '"paused": false' in restored(f"job show {name} -o json")


def test_a_discard_does_not_succeed_if_the_job_is_resumed_meanwhile(restored, monkeypatch):
    """As by the end of a second discard."""
    refuse(restored, "resumed", "a")
    original = refusals._discard

    async def resume_first(tracker, job, keys):
        await tracker.jobs.change(job, paused=False)
        return await original(tracker, job, keys)

    monkeypatch.setattr(refusals, "_discard", resume_first)
    with pytest.raises(UnfinishedError, match="may have been stored"):
        discard(restored, "resumed")
