"""Finds the open database transactions of the current caller.

Everything here runs in the caller's context. Times come from `elapsed_ms`, and `arguments` holds the cached
function followed by its arguments.

Hooks track the transactions of SQLAlchemy and Django. Plain drivers have no hooks, so `search.py` finds their
connections and `drivers.py` queries their state.
"""

from __future__ import annotations

import contextlib
import importlib
import sys
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator
from types import ModuleType

from holdfast._process import fork_guard
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.system import elapsed_ms
from holdfast.patterns._transactions import records, search, unconfirmed
from holdfast.patterns._transactions.failures import Failure
from holdfast.patterns._transactions.records import Invalidation, Reader, Record, View, leave, log

__all__ = [
    "View",
    "end_thread",
    "has_tenant",
    "invalidated",
    "leave",
    "observe",
    "repeat_at_commit",
    "report",
    "shares_connection",
    "tenant",
    "view",
]

# Maps a library's module to the module here that tracks its transactions.
_FOLLOWERS = {"sqlalchemy": "sqlalchemy_core", "sqlalchemy.orm": "sqlalchemy_orm", "django.db": "django_db"}
_unobserved = tuple(_FOLLOWERS)
_installed: dict[str, ModuleType] = {}
_installing: dict[int, threading.RLock] = {}  # by the count of forks: a parent's may be held for ever


def observe() -> None:
    """Installs transaction hooks in the database libraries that are imported. Repeated calls are cheap."""
    for library in _unobserved:
        if library in sys.modules:
            _install(library)


def _install(library: str) -> None:
    global _unobserved  # noqa: PLW0603 - the hooks are those of the process
    with _installing.setdefault(fork_guard.count(), threading.RLock()):
        if library not in _unobserved:
            return
        try:
            follower = importlib.import_module(f"{__name__}.{_FOLLOWERS[library]}")
            follower.install()
            _installed[library] = follower
        except Exception:  # noqa: BLE001 - logged
            log.exception(
                "The transactions of %s cannot be followed; is it older than SQLAlchemy 2.0 or Django 4.2? "
                "Do not call cached functions in its transactions, and invalidate after the commit.",
                library,
            )
        _unobserved = tuple(each for each in _unobserved if each != library)


def _search(arguments: Iterable[object]) -> tuple[list[Reader], bool]:
    """Finds the database sessions and connections that the cached function can reach.

    Returns them, and whether only the caller can run the function (`View.is_in_arguments`).
    """
    arguments, given = tuple(arguments), None
    readers: list[Reader] = []
    # Another thread may change an object meanwhile, and classes can be odd. The hooks work without a search.
    with contextlib.suppress(Exception):
        given = search.in_arguments(arguments[1:])
    with contextlib.suppress(Exception):
        readers.extend(search.in_reach(arguments))
    is_in_arguments = given is not None or any(isinstance(each, Record) for each in readers)
    with contextlib.suppress(Exception):
        is_in_arguments = is_in_arguments or search.is_in_context(readers)
    return [*(given or ()), *readers], is_in_arguments


@contextlib.contextmanager
def view(arguments: Iterable[object] = ()) -> Iterator[View]:
    """Yields a `View` of the database transactions that are open now or used inside the block.

    This includes transactions that the block's tasks and threads use.
    """
    readers, is_in_arguments = _search(arguments)
    with records.viewing(readers) as seen:
        seen.is_in_arguments = is_in_arguments or has_tenant()
        yield seen


def has_tenant() -> bool:
    """Returns whether a connection of this thread has selected a tenant, which other threads would lack."""
    django = _installed.get("django.db")
    return django is not None and django.has_tenant()


def shares_connection(arguments: Iterable[object]) -> bool:
    """Returns whether concurrent calls of a loader would share a database session or connection."""
    return any(_search(arguments))


async def tenant(*, is_async: bool) -> str:
    """Returns the tenant whose rows the caller would read, or an empty string without django-tenants."""
    observe()
    if (django := _installed.get("django.db")) is None:
        return ""
    return str(await django.tenant_schemas_of_request() if is_async else django.tenant_schemas())


def end_thread() -> None:
    """Closes the connections that are bound to this thread, which is about to end."""
    for library in _installed.keys() & {"sqlalchemy.orm", "django.db"}:
        try:
            _installed[library].end_thread()
        except Exception as error:  # noqa: BLE001 - logged
            log.error("The connections of %s were not closed after a load: %s", library, logged_error(error))


def repeat_at_commit(
    covers: Callable[[bytes], bool],
    invalidate: Callable[[], Awaitable[None] | None],
    arguments: Iterable[object] = (),
) -> None:
    """Arranges to call `invalidate` after each of the caller's open transactions commits. Never raises.

    The committing code may await the result of `invalidate` or drop it, because its work has already started.
    `covers` tells `invalidated` which keys are affected.
    """
    if _installed:
        _use_reachable(arguments)
        records.remember(Invalidation(covers, invalidate, elapsed_ms()))


def report(failure: Failure, arguments: Iterable[object] = ()) -> None:
    """Raises the error of an unconfirmed invalidation, unless that would roll back the caller's transaction.

    The commit raises it then. A plain driver's commit has no hook, so its transaction postpones nothing.
    """
    _use_reachable(arguments)
    if not unconfirmed.postpone(failure):
        raise failure.error


def _use_reachable(arguments: Iterable[object]) -> None:
    """Attaches the transactions that no hook has seen the caller use, such as those older than the hooks."""
    if django := _installed.get("django.db"):
        django.use_connections()
    readers, _ = _search(arguments)
    for reader in readers:
        if isinstance(reader, Record):
            records.use(reader)


def invalidated(key: bytes, arguments: Iterable[object] = ()) -> bool:
    """Returns whether an open transaction of the caller will invalidate the key. Runs on every hit."""
    for record in records.used.get():
        if record.invalidations and record.covers(key):
            return True
    if not records.invalidating:
        return False
    # A session among the arguments may have invalidated it in another context.
    with contextlib.suppress(Exception):  # as in `_search`
        given = search.in_arguments(tuple(arguments)[1:]) or ()
        return any(isinstance(each, Record) and each.covers(key) for each in given)
    return False
