"""The blocking client does what the asyncio client does."""

import _thread
import asyncio
import gc
import inspect
import signal
import sys
import threading
import warnings

import holdfast
import holdfast.admin
import pytest
from holdfast import BlockingClient, Client, Level, RefusedError
from holdfast._blocking.loop_thread import LoopThread

from tests.unit.holdfast.scripted_node import served


def test_every_method_of_the_client_is_there():
    """The facade offers the client's public names; closing is spelled without the a."""
    wanted = {name for name, _ in inspect.getmembers(Client) if not name.startswith("_")} - {"aclose"}

    assert wanted - set(dir(BlockingClient)) == set()


def test_signatures_match_those_of_the_async_client():
    """Signatures are those of the asyncio client, for people and type checkers."""
    for name in ("get", "put", "delete_range", "scan", "watch", "txn"):
        assert inspect.signature(getattr(BlockingClient, name)) == inspect.signature(getattr(Client, name))


def test_one_program_without_an_event_loop():
    """Put, get, scan and watch from an ordinary thread."""
    with served() as cluster, holdfast.connect_blocking(cluster.endpoints) as client:
        client.put("a", "1")
        client.increment("n", 2)
        with client.watch(or_snapshot=True) as watch:
            assert [watch.next() for _ in range(4)]
            client.put("b", "2")
            assert next(iter(watch)).value == b"2"
            with pytest.raises(TimeoutError):
                watch.next(timeout_s=0.01)
            assert watch.points
        assert client.get("a", level=Level.SESSION).value == b"1"
        assert [item.key for item in client.scan()] == [b"a", b"b", b"n"]
        client.merge_token(client.token)


def test_many_threads_share_a_client():
    """Calls from several threads are carried out, and packed, by the one loop."""
    with served() as cluster, holdfast.connect_blocking(cluster.endpoints) as client:
        threads = [
            threading.Thread(target=lambda: [client.increment("n") for _ in range(20)]) for _ in range(8)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert client.get("n").value == b"160"


def test_errors_are_raised_unchanged_in_the_calling_thread():
    with served() as cluster, holdfast.connect_blocking(cluster.endpoints) as client:
        client.put("k", "v")
        with pytest.raises(RefusedError):
            client.put("k", "v", if_absent=True)


def test_an_interrupted_call_is_cancelled():
    """Ctrl-C while waiting cancels the operation on the loop; nothing of it is left there."""
    with served() as cluster, holdfast.connect_blocking(cluster.endpoints) as client:
        ended = threading.Event()

        class Interrupted(BaseException):
            pass

        async def endless(_):
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                ended.set()

        def interrupt(*_):
            raise Interrupted

        before = signal.signal(signal.SIGALRM, interrupt)
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.05)
            with pytest.raises(Interrupted):
                client.run(endless)
        finally:
            signal.signal(signal.SIGALRM, before)
        assert ended.wait(10)


def test_closing_twice_is_fine_and_ends_the_thread():
    """close is idempotent; afterwards calls raise instead of hanging."""
    with served() as cluster:
        client = holdfast.connect_blocking(cluster.endpoints)
        client.close()
        client.close()
        with pytest.raises(RuntimeError, match="the client is closed") as caught:
            client.get("k")
        assert isinstance(caught.value, RefusedError)
    assert not [thread for thread in threading.enumerate() if thread.name == "holdfast"]


def test_failing_to_connect_leaves_no_thread():
    with pytest.raises(RefusedError):
        holdfast.connect_blocking("127.0.0.1:1", timeout_s=0.3)

    assert not [thread for thread in threading.enumerate() if thread.name == "holdfast"]


@pytest.mark.slow
def test_no_call_waits_for_a_client_that_is_closed_meanwhile():
    """Each of many threads gets an answer or a refusal."""
    with served() as cluster:
        for _ in range(20):
            client = holdfast.connect_blocking(cluster.endpoints)
            ended = []

            def use(client=client, ended=ended):
                try:
                    while True:
                        client.increment("n")
                except holdfast.HoldfastError as refusal:
                    ended.append(refusal)

            threads = [threading.Thread(target=use, daemon=True) for _ in range(4)]
            for thread in threads:
                thread.start()
            client.close()
            for thread in threads:
                thread.join(10)
            assert len(ended) == len(threads)


def test_a_call_from_the_clients_own_loop_is_refused():
    """It would wait for itself for ever."""
    with served() as cluster, holdfast.connect_blocking(cluster.endpoints) as client:

        async def wrong(_):
            client.get("k")

        with pytest.raises(RefusedError, match="would wait for itself"):
            client.run(wrong)


def test_async_with_is_not_for_a_blocking_client():
    """The refusal names both ways, and leaves no thread."""

    async def run(endpoints):
        async with holdfast.connect_blocking(endpoints):
            pass

    with served() as cluster, pytest.raises(TypeError, match=r"`with holdfast\.connect_blocking"):
        asyncio.run(run(cluster.endpoints))
    assert not [thread for thread in threading.enumerate() if thread.name == "holdfast"]


def test_a_dropped_client_ends_its_thread(monkeypatch):
    """Also if a watch was held longer than the client."""
    monkeypatch.setattr("holdfast._blocking.loop_thread.UNCLOSED_GRACE_S", 0.1)
    with served() as cluster:
        watch = holdfast.connect_blocking(cluster.endpoints).watch(or_snapshot=True)
        assert watch.next() is not None
        (thread,) = [thread for thread in threading.enumerate() if thread.name == "holdfast"]
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            with watch._thread.turn:  # or the loop could end before the collector has warned
                del watch
                gc.collect()
            thread.join(10)
        assert not thread.is_alive()
        assert {warning.category for warning in caught} == {ResourceWarning}


@pytest.mark.parametrize("connect", [holdfast.connect_blocking, holdfast.admin.connect_blocking])
def test_a_dropped_client_closes_its_sockets_however_soon_its_loop_ends(connect, monkeypatch):
    """After a stall, the loop finds all its timers due at once."""
    monkeypatch.setattr("holdfast._blocking.loop_thread.UNCLOSED_GRACE_S", 0)
    with served() as cluster, warnings.catch_warnings(action="ignore", category=ResourceWarning):
        client = connect(cluster.endpoints)
        if connect is holdfast.admin.connect_blocking:
            client._thread.run(client._inner._connection._connect(cluster.endpoints[0], 30))
        thread, transports = client._thread._thread, client._thread._loop._transports.values()
        sockets = [each.get_extra_info("socket") for each in transports]
        with client._thread.turn:
            del client
            gc.collect()
        thread.join(60)

        assert {each.fileno() for each in sockets} == {-1}


def test_a_dropped_client_is_closed_before_its_loop_ends(monkeypatch):
    """Also while something still refers to its inner client, as a cycle does until it is collected."""
    monkeypatch.setattr("holdfast._blocking.loop_thread.UNCLOSED_GRACE_S", 0.1)
    with served() as cluster:
        client = holdfast.connect_blocking(cluster.endpoints, timeout_s=30)
        inner = client.run(lambda inner: asyncio.sleep(0, inner))
        (thread,) = [thread for thread in threading.enumerate() if thread.name == "holdfast"]
        del client
        thread.join(60)

        with pytest.raises(holdfast.ClientUnusableError, match="is closed"):
            asyncio.run(inner.get("k"))


def test_ctrl_c_ends_a_wait_on_windows(monkeypatch):
    """There a signal wakes no thread that waits for a lock, and neither does `interrupt_main` here."""
    has_ended = threading.Event()

    async def wait_for_ever():
        await asyncio.sleep(0.05)  # if the caller does not wait yet, the test proves less
        _thread.interrupt_main()
        await asyncio.sleep(20)
        has_ended.set()

    thread = LoopThread()
    monkeypatch.setattr(sys, "platform", "win32")
    with pytest.raises(KeyboardInterrupt):
        thread.run(wait_for_ever())
    thread.stop()

    assert not has_ended.is_set()
