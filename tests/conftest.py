"""What every test shares: its environment, the order of files, and the plugins of this folder.

Fixtures live beside the tests that use them. tiers.py says which tests run when.

Property tests run without a per-example deadline, because a test asserts no times. HYPOTHESIS_PROFILE=deep
runs twenty times the examples.
"""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import warnings
from functools import cache
from pathlib import Path

import grpc
import pytest
from hypothesis import HealthCheck, settings

from tests import cpu_times, resuming, tiers, warm
from tests.waiting import waiting_tasks

TESTS = Path(__file__).parent
# The tests of "rpc", "requests" and "transport" mostly wait, and would leave the cores idle at the end.
FIRST_FOLDERS = (
    *("clients", "release", "sim", "console", "integration", "virtual"),
    *("rpc", "requests", "transport", "property"),
)
GC_OBJECTS = 10_000  # as in a node: with Python's 700, collections take a tenth of a simulation

os.environ["HOLDFAST_CONFIG"] = os.devnull  # the contexts of whoever runs the tests
# Before any test uses grpcio: its fork handlers crash some children, such as PostgreSQL's.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
grpc.insecure_channel("127.0.0.1:1").close()  # reads the setting; without calls it never connects
del os.environ["GRPC_ENABLE_FORK_SUPPORT"]  # the programs that tests start choose for themselves
# A shell ignores SIGINT in its background jobs. Children would inherit that, and no Ctrl-C would reach them.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

settings.register_profile(
    "default", deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("deep", parent=settings.get_profile("default"), max_examples=2000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "default"))


def close_and_report_leaks(loop, close=asyncio.SelectorEventLoop.close):
    """Fails the test that has left a connection open. The garbage collector would blame a later one."""
    leaked = [each for each in loop._transports.values() if getattr(each, "_sock", None)]
    leaks = [f"{each!r} of {each.get_protocol()!r}" for each in leaked]
    close(loop)
    if leaks:
        warnings.warn(f"the loop has ended with open connections: {leaks}", ResourceWarning, stacklevel=2)


asyncio.SelectorEventLoop.close = close_and_report_leaks


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    for plugin in (tiers, cpu_times, resuming):
        pluginmanager.register(plugin)
    parser.addoption("--cold", action="store_true", help="start each program in a new interpreter (warm.py)")


def pytest_configure(config: pytest.Config) -> None:
    warm.is_enabled = not config.getoption("--cold")


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Keeps bytes out of ids. They may hold a time or a random part, and all workers must see equal ids."""
    return argname if isinstance(val, bytes) else None


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keeps the garbage collector from scanning all modules and tests again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(GC_OBJECTS)
        gc.enable()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Puts the long files first and the short ones last, so that all workers end at about the same time."""
    items.sort(key=lambda item: rank_of(item.path))


@cache
def rank_of(path: Path) -> int:
    folders = Path(os.path.relpath(path, TESTS)).parts
    return next((rank for rank, name in enumerate(FIRST_FOLDERS) if name in folders), len(FIRST_FOLDERS))


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(item: pytest.Item):
    """Makes the report of a test that has hung show where its asyncio tasks were waiting."""
    result = yield
    fail = signal.getsignal(signal.SIGALRM)

    def report_and_fail(number, frame):
        item.add_report_section("call", "asyncio tasks", waiting_tasks())
        fail(number, frame)

    if callable(fail):
        signal.signal(signal.SIGALRM, report_and_fail)
    return result
