"""Keeps a forked process away from the clients of its parent.

A client serves only the process that created it. In a forked child it would write under its parent's session,
on its parent's connections. So `OwnerProcess.check` refuses every call there.

The child must not finalize such a client either: its tasks would write to the parent's sockets as they end,
and remove them from the selector, which the two processes share. So the child keeps the clients' event loops,
and with them all that waits there.

A fork without Python's hooks copies the GIL as it is. If another thread holds it or waits for it, the child
hangs before any of our code runs. So no client starts in a process that is known to fork in this way.
"""

from __future__ import annotations

import asyncio
import os
import sys
import weakref
from typing import Any, Final

from holdfast.errors import ClientUnusableError, InvalidTypeError, Reason

_INSTEAD = "connect after the fork, or use `connect_blocking(wait=False)`, which connects in each process"

# uWSGI runs Python's hooks only for workers, and only on request. These options make it fork other processes.
_UWSGI_FORKS_OTHERS: Final = frozenset({"mule", "mules", "spooler", "daemonize2"})
_UWSGI_FALSE: Final = (b"false", b"off", b"no", b"0")

# The process id and the fork count are one value, because several threads may notice a fork at once.
_process = os.getpid(), 0
_loops: Final[weakref.WeakSet[asyncio.AbstractEventLoop]] = weakref.WeakSet()
_inherited: Final[set[asyncio.AbstractEventLoop]] = set()


class OwnerProcess:
    """Records the process that creates a client or a part of one, to detect its use after a fork."""

    __slots__ = ("forks",)

    def __init__(self) -> None:
        self.forks: Final = count()
        if (loop := asyncio._get_running_loop()) is not None:
            _loops.add(loop)

    @property
    def is_inherited(self) -> bool:
        """Whether the current process is a fork of the one that created this object."""
        return self.forks != count()

    def check(self) -> None:
        """Raises ClientUnusableError in a forked process."""
        if self.is_inherited:
            message = f"the client belongs to the process that forked this one; {_INSTEAD}"
            raise ClientUnusableError(Reason.STOPPED, message)

    def __reduce__(self) -> tuple[Any, ...]:
        # Every part of a client holds an OwnerProcess, so pickling or copying any of them ends here.
        message = "a client cannot be pickled or copied: connect where you need it and pass on `client.token`"
        raise InvalidTypeError(Reason.INVALID, message)

    def __repr__(self) -> str:
        return f"<OwnerProcess after {self.forks} forks, now {count()}>"


def count() -> int:
    """Returns how many forks led to this process, including forks without hooks (uWSGI's default)."""
    pid, forks = _process
    return forks if pid == os.getpid() else _forked(forks)


def _forked(earlier: int) -> int:
    global _process  # noqa: PLW0603 - one for the process
    _inherited.update(_loops)
    _process = os.getpid(), earlier + 1
    return earlier + 1


def check_threads_allowed() -> None:
    """Raises ClientUnusableError if this process will fork without hooks. Call it before starting threads."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is not None and hasattr(uwsgi, "opt") and _will_fork_without_hooks(uwsgi):
        message = (
            "a client is used before uWSGI forks, so its workers could hang:"
            " start uWSGI with --lazy-apps, or make no calls while the program is loaded"
        )
        raise ClientUnusableError(Reason.STOPPED, message)


def _will_fork_without_hooks(uwsgi: Any) -> bool:
    """Returns whether uWSGI will fork this process without running Python's fork hooks.

    Without a master, the process that loads the application forks the other workers and then becomes the
    first worker.
    """
    master = uwsgi.masterpid()
    is_parent = os.getpid() == master if master else uwsgi.worker_id() == 0
    forks_workers = bool(master) or uwsgi.numproc > 1
    hooks = uwsgi.opt.get("py-call-uwsgi-fork-hooks", b"false")
    lacks_hooks = isinstance(hooks, bytes) and hooks.lower() in _UWSGI_FALSE
    return is_parent and ((forks_workers and lacks_hooks) or not _UWSGI_FORKS_OTHERS.isdisjoint(uwsgi.opt))


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _forked(_process[1]))
