"""One job on one worker, against the fake cluster."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import types

import msgspec
import pytest
from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs import kinds
from holdfast._shared.jobs.entries import entry_of
from holdfast._shared.jobs.records import Job, Worker
from holdfast.testing import FakeClient
from holdfast_worker import holder
from holdfast_worker.run import RetryError, StoppedError

JOB = Job(namespace="default", name="a", kind="probe")
LEASE = "v1/leases/default/a"


@pytest.fixture
def hold(monkeypatch):
    """Holds a job of the given `work` to its end, with `beside` running. Returns the job and its state."""
    module = types.ModuleType("probe_kind")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    monkeypatch.setitem(kinds.KINDS, "probe", kinds.Kind(module.__name__))
    monkeypatch.setattr(holder, "PAUSE_LAST_S", 0.001)

    async def run(work, beside, starting):
        async with FakeClient(namespace="holdfast.jobs") as client:
            jobs, module.work = Jobs(client), work
            await client.put("v1/jobs/default/a", msgspec.json.encode(JOB))
            connect = lambda **_: contextlib.nullcontext(client)
            held = holder.Holder(
                jobs, await jobs.get("default", "a"), None, worker="w", connect=connect, hide=str, shared={}
            )
            holding = held.hold(0, starting or asyncio.Semaphore())
            await asyncio.gather(holding, beside(held, jobs) if beside else asyncio.sleep(0))
            return await jobs.get("default", "a"), await jobs.state(JOB)

    return lambda work, beside=None, starting=None: asyncio.run(run(work, beside, starting))


@pytest.mark.parametrize("reports", [True, False], ids=["by its first report", "by being slow"])
def test_a_job_keeps_others_from_starting_only_while_it_starts(hold, monkeypatch, reports):
    monkeypatch.setattr(holder, "START_S", 1000 if reports else 0.2)
    starting, was_locked = asyncio.Semaphore(), []

    async def work(run):
        was_locked.append(starting.locked() or not reports)
        if reports:
            run.report(doing="working")
        await asyncio.wait_for(starting.acquire(), 30)

    entry, _ = hold(work, starting=starting)

    assert (was_locked, entry.phase, starting.locked()) == ([True], "done", True)


def test_any_failure_is_followed_by_a_call_with_the_saved_state(hold):
    """Also a cancellation that the worker did not ask for. A task group does not hide a stop."""
    failures = [KeyError(), asyncio.CancelledError(), RetryError("later")]

    async def work(run):
        await run.save({"calls": run.state.get("calls", 0) + 1})
        raise failures.pop() if failures else ExceptionGroup("", [OSError(), StoppedError("ask somebody")])

    entry, state = hold(work)

    assert (entry.phase, entry.status.problem, entry.holder, state) == (
        "stopped",
        "ask somebody",
        "",
        {"calls": 4},
    )


def test_a_job_that_keeps_failing_is_released_only_if_another_worker_can_run_it(hold, monkeypatch):
    """That one may reach the destination."""
    monkeypatch.setattr(holder, "HAND_OVER_S", 0)
    workers = [
        Worker(name="w", kinds={"probe": 1}),
        Worker(name="old"),
        Worker(name="fit", kinds={"probe": 1}),
    ]

    async def work(run):
        if not workers:
            raise StoppedError("it was kept")
        await run.client.put(f"v1/workers/{len(workers)}", msgspec.json.encode(workers.pop(0)))
        raise RetryError("no route")

    entry, _ = hold(work)

    assert (entry.phase, entry.status.problem, workers) == ("waiting", "no route", [])


def test_a_worker_that_has_lost_its_lease_writes_nothing(hold):
    """Neither state nor status, and it leaves the lease of its successor."""

    async def work(run):
        await run.client.put(LEASE, '{"name": "successor"}')
        run.report(done=1)
        await run.save({"late": True})

    entry, state = hold(work)

    assert (entry.holder, state) == ("successor", {})
    assert entry.status is None or entry.status.progress.done is None


def test_the_lease_is_held_until_a_cancelled_job_has_ended(hold):
    """A job that returns because it was cancelled is not done."""
    began = asyncio.Event()

    async def work(run):
        began.set()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        for _ in range(100):
            await asyncio.sleep(0)
        await run.save({"has_ended": True})

    async def leave(held, _):
        await began.wait()
        held.leave("it was paused")

    entry, state = hold(work, leave)

    assert (entry.phase, state) == ("waiting", {"has_ended": True})


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("default/a", b"\xff"),
        ("default/a", b"[]"),
        ("default/a", b'{"settings": {"a": ' + b"[" * 100_000),
        ("default/a", b'{"namespace": "default", "name": "a", "kind": "probe"}'),
        ("default/a\n", msgspec.json.encode(msgspec.structs.replace(JOB, name="a\n"))),
        ("default/a", msgspec.json.encode(msgspec.structs.replace(JOB, kind="k" * 1000))),
        ("default/a", msgspec.json.encode(msgspec.structs.replace(JOB, settings={"a": "x" * 300_000}))),
    ],
    ids=["no text", "no object", "too deep", "no id", "bad name", "long kind", "large settings"],
)
def test_a_damaged_definition_affects_only_its_own_job(path, value):
    """Reading it raises nothing."""
    entry = entry_of(path, 1, value, value, value)

    assert entry.flaw
    assert entry.job.path == path


def test_a_status_with_an_impossible_time_is_ignored():
    """`job show` computes with it."""
    status = {"phase": "stopped", "generation": 1, "worker": "w", "since_ms": -(10**400), "updated_ms": 0}

    assert (
        entry_of("default/a", 1, msgspec.json.encode(JOB), msgspec.json.encode(status), None).status is None
    )


def test_a_job_does_not_start_under_a_lease_that_ended_before_its_answer_came(hold, monkeypatch):
    """Another worker may hold it by then."""
    monkeypatch.setattr(holder, "clock_ms", lambda client: client._backend.clock_ms() - holder.LEASE_MS)

    async def work(run):
        await run.save({"has_run": True})

    entry, state = hold(work)

    assert (entry.phase, entry.holder, bool(state)) == ("waiting", "", False)


def test_a_job_does_not_run_on_behind_a_status_that_is_no_longer_published(hold, monkeypatch):
    async def crash(_):
        raise KeyError("a defect")

    async def work(_):
        await asyncio.wait_for(asyncio.Event().wait(), 5)

    monkeypatch.setattr(holder.Holder, "_keep_publishing", crash)
    monkeypatch.setattr(holder.Holder, "_fail", lambda self, _: self.leave("it has run on"))

    with pytest.raises(KeyError, match="a defect"):
        hold(work)
