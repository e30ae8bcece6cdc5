"""One client: invokes and replies, retired processes, crashes, and tokens."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast_chaos.history.operation import pair
from holdfast_chaos.history.record import Event, Type
from holdfast_chaos.plan.generator import SEEN, Request

from tests.unit.holdfast_chaos.runs import Desk

pytestmark = pytest.mark.extended


def test_an_operation_has_an_invoke_and_a_reply(tmp_path: Path) -> None:
    """The invoke has the request and the session, the reply the result and the node."""

    async def act() -> None:
        process = await desk.process()
        assert await process.execute(Request("put", "k", "v"))
        assert await process.execute(Request("get", "k", level="LINEARIZABLE"))

    desk = Desk(tmp_path)
    asyncio.run(act())
    asked, told, _, read = desk.events()

    assert (asked.type, asked.f, asked.value, asked.session) == (Type.INVOKE, "put", "v", "s1")
    assert (told.type, told.revision) == (Type.OK, 1)
    assert (read.value, read.revision, read.node, read.level) == ("v", 1, 1, "LINEARIZABLE")
    assert read.group == 2


def test_an_unknown_outcome_retires_the_process(tmp_path: Path) -> None:
    """The client continues with a new process in the same session."""

    async def act() -> None:
        process = await desk.process()
        desk.client.fail_next("put", Outcome.UNKNOWN)
        assert not await process.execute(Request("put", "k", "v"))
        assert await process.execute(Request("put", "k", "w"))

    desk = Desk(tmp_path)
    asyncio.run(act())
    events = desk.events()

    assert [event.process for event in events] == [1, 1, 100, 100]
    assert events[1].type is Type.INFO
    assert events[2].session == "s1"
    assert len(pair(events)) == 2


@pytest.mark.parametrize(("f", "told"), [("get", Type.FAIL), ("put", Type.FAIL)])
def test_a_refusal_is_a_failure(tmp_path: Path, f: str, told: Type) -> None:
    """A refused write and a failed read are closed, and the process continues."""

    async def act() -> None:
        process = await desk.process()
        desk.client.fail_next(f, Reason.NO_QUORUM)
        await process.execute(Request(f, "k", "v" if f == "put" else None))

    desk = Desk(tmp_path)
    asyncio.run(act())

    assert [(e.process, e.type, e.error) for e in desk.events()][1] == (1, told, "NO_QUORUM")


def test_a_condition_uses_the_last_known_revision(tmp_path: Path) -> None:
    """SEEN becomes a number. A failed condition returns the current revision."""

    async def act() -> None:
        process, other = await desk.process(), await desk.process(2)
        await process.execute(Request("put", "k", "a", expect=SEEN))
        await other.execute(Request("put", "k", "b"))
        await process.execute(Request("put", "k", "c", expect=SEEN))

    desk = Desk(tmp_path)
    asyncio.run(act())
    events = desk.events()

    assert events[0].expect == 0
    assert events[4].expect == 1
    assert (events[5].type, events[5].error, events[5].revision) == (Type.FAIL, "CONDITION_FAILED", 2)


def test_a_crash_leaves_an_unknown_outcome(tmp_path: Path) -> None:
    """The next session starts with the token of the old one."""

    async def act() -> None:
        process = await desk.process()
        release = asyncio.Event()

        async def never(*_: object) -> dict[str, object]:
            await release.wait()
            return {}

        assert process._calls is not None
        process._calls.do = never  # type: ignore[method-assign]
        asking = asyncio.ensure_future(process.execute(Request("put", "k", "v")))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        desk.client.aclose = nothing  # type: ignore[method-assign]
        assert await process.crash()
        assert not await asking
        assert await process.execute(Request("put", "k", "w"))

    async def nothing() -> None:
        """Both sessions share the fake."""

    desk = Desk(tmp_path)
    asyncio.run(act())
    events = desk.events()

    assert sorted(e.type for e in events) == ["info", "invoke", "invoke", "note", "ok"]
    assert [e.session for e in events if e.type is Type.INVOKE] == ["s1", "s1.1"]
    assert {"from": "s1", "to": "s1.1"} in [e.value for e in events]
    assert len(pair(events)) == 2


def test_concurrent_workers_of_a_client_share_a_session(tmp_path: Path) -> None:
    """Each is a process of its own. A crash interrupts the operations of all."""

    async def act() -> None:
        process = await desk.process(hands=2)
        assert process._calls is not None
        do, release = process._calls.do, asyncio.Event()

        async def later(request: Event) -> dict[str, object]:
            await release.wait()
            return await do(request)

        process._calls.do = later  # type: ignore[method-assign]
        both = [
            asyncio.ensure_future(process.execute(Request("put", f"k{hand}", "v"), hand)) for hand in (0, 1)
        ]
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        desk.client.aclose = nothing  # type: ignore[method-assign]
        assert await process.crash()
        assert await asyncio.gather(*both) == [False, False]
        assert await process.execute(Request("put", "k1", "w"), 1)

    async def nothing() -> None:
        """Both sessions share the fake."""

    desk = Desk(tmp_path)
    asyncio.run(act())
    events = desk.events()
    asked = [(e.process, e.session) for e in events if e.type is Type.INVOKE]

    assert asked == [(1, "s1"), (100, "s1"), (102, "s1.1")]
    assert [e.process for e in events if e.type is Type.INFO] == [1, 100]
    assert len(pair(events)) == 3


def test_a_received_token_is_noted(tmp_path: Path) -> None:
    """The checkers need to know what the session has seen through it."""

    async def act() -> None:
        process, other = await desk.process(), await desk.process(2)
        await process.execute(Request("put", "k", "a"))
        other.merge_token(process)

    desk = Desk(tmp_path)
    asyncio.run(act())

    assert desk.events()[-1].value == {"from": "s1", "to": "s2"}
