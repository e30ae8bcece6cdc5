"""Every way to apply a lock holds it, or is refused with the cure."""

# ruff: noqa: PLW0108 - a lambda hides what kind of function it calls
from __future__ import annotations

import asyncio
import contextlib
import functools

import fastapi
import flask
import httpx
import pytest
from fastapi.responses import StreamingResponse
from holdfast import InvalidError
from holdfast.patterns import BlockingLock, BlockingSemaphore, LeaseLostError, Lock, Semaphore
from holdfast.testing import FakeBlockingClient, FakeClient


@pytest.fixture
def client():
    with FakeBlockingClient() as client:
        yield client


@pytest.fixture
def is_held(client):
    return BlockingLock(client, "job").locked


def passing_on(function):
    return functools.wraps(function)(lambda: function())


def test_plain_code_holds_the_lock_while_it_runs(client, is_held):
    """Also code that runs after the call has returned."""
    hold = BlockingLock(lambda: client, "job").hold()

    def rows():
        assert (yield is_held()) == "sent"
        yield is_held()

    class Report:
        @hold
        def make(self):
            return is_held()

    assert Report().make()
    for function in (rows, lambda: rows()):
        items = hold(function)()
        assert not is_held()
        assert [next(items), items.send("sent"), *items] == [True, True]
    with hold(contextlib.contextmanager(lambda: (yield)))():
        assert is_held()
    response = hold(lambda: flask.Response(str(is_held()) for _ in range(2)))()
    assert response.get_data() == b"TrueTrue"
    assert not is_held()


@pytest.mark.parametrize("kind", [Lock, BlockingLock])
def test_async_code_holds_the_lock_while_it_runs(client, is_held, kind):
    """Generators get what is sent and thrown, and concurrent calls take turns."""
    hold = kind(client, "job").hold()

    async def work():
        await asyncio.sleep(0)
        return is_held()

    @hold
    async def rows():
        try:
            yield (yield is_held())
        except KeyError:
            yield is_held()

    async def run():
        for function in (hold(work), hold(passing_on(work))):
            assert await asyncio.gather(function(), function()) == [True, True]
        items = rows()
        assert [await anext(items), await items.asend(7), await items.athrow(KeyError())] == [True, 7, True]
        await items.aclose()
        assert not is_held()

    asyncio.run(run())


def test_a_plain_function_that_returns_a_coroutine_does_not_stop_the_holder(client, is_held):
    """Its second call would wait in the event loop that the first one needs."""

    async def run():
        inside, leave = asyncio.Event(), asyncio.Event()

        async def work():
            inside.set()
            await leave.wait()
            return is_held()

        function = BlockingLock(client, "job").hold(wait=5)(lambda: work())
        first = asyncio.create_task(function())
        await inside.wait()
        second = function()
        leave.set()
        assert [await first, await second] == [True, True]

    asyncio.run(run())


def test_a_generator_that_has_lost_its_lock_does_not_go_on():
    """Its consumer is not cancelled, but gets the error with the next item."""

    async def run():
        client = FakeClient()

        @Lock(client, "job").hold()
        async def rows():
            yield 1
            pytest.fail("it ran without the lock")

        items = rows()
        await anext(items)
        client.advance(20_000)
        with pytest.raises(LeaseLostError):
            await anext(items)

    asyncio.run(run())


def test_fastapi_holds_it_in_dependencies_and_downloads(client, is_held):
    """An aborted download releases it."""
    app, lock = fastapi.FastAPI(), Lock(client, "job", ttl=1000)

    @lock.hold()
    async def dependency():
        yield

    @BlockingLock(client, "job").hold()
    def plain_dependency():
        yield

    async def body():
        for _ in range(2):
            yield str(is_held())

    @app.get("/download")
    @lock.hold()
    async def download():
        return StreamingResponse(body())

    app.get("/async", dependencies=[fastapi.Depends(dependency)])(lambda: is_held())
    app.get("/plain", dependencies=[fastapi.Depends(plain_dependency)])(lambda: is_held())

    async def run():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app") as http:
            texts = [(await http.get(path)).text for path in ("/async", "/plain", "/download")]
        assert texts == ["true", "true", "TrueTrue"]
        has_begun, response = asyncio.Event(), await download()

        async def send(message):
            if message.get("body"):
                has_begun.set()
                await asyncio.Future()

        async def receive():
            await has_begun.wait()
            return {"type": "http.disconnect"}

        await response({"type": "http"}, receive, send)
        async with lock.hold(wait=5):
            pass

    asyncio.run(run())


@pytest.mark.parametrize(
    ("mistake", "cure"),
    [
        ("with lock: pass", r"async with lock\.hold\(\)"),
        ("with blocking: pass", r"`with lock\.hold\(\)"),
        ("lock(print)", r"@lock\.hold\(\)"),
        ("lock.hold(print)", r"@lock\.hold\(\)"),
        ("with lock.hold(): pass", "async with"),
        ("lock.hold()(lambda: 1)", "BlockingLock"),
        ("lock.hold()(lambda: (yield))", "BlockingLock"),
        ("blocking.hold()(staticmethod(print))", "directly above"),
        ("once = blocking.hold()\nwith once, once: pass", "for each block"),
        ("bool(lock.locked())", "`await` is missing"),
        ("type(lock)(client, 'job', ttl=None)", "for ever"),
    ],
)
def test_misuse_is_refused_with_advice(client, mistake, cure):
    """None of them runs code without the lock."""
    with pytest.raises(InvalidError, match=cure):
        exec(
            mistake, {"client": client, "lock": Lock(client, "job"), "blocking": BlockingLock(client, "job")}
        )


def test_a_semaphore_is_locked_when_all_permits_are_taken(client):
    """Both forms share them."""
    permits = BlockingSemaphore(client, "s", 2)
    with permits.hold():
        assert not permits.locked()
        with permits.hold():
            assert asyncio.run(Semaphore(client, "s", 2).locked())
