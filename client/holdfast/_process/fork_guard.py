"""Keeps a forked process away from the clients of its parent, and from the parent's grpcio.

A client serves only the process that created it. In a forked child it would write under its parent's session,
on its parent's connections. So `OwnerProcess.check` refuses every call there.

grpcio that was used before a fork sometimes connects to nothing, hangs or crashes after it, even if all its
channels were closed. So new clients of such a child never call it: they use `python_channel.py`.

A child that does not use the client must survive. By default gRPC's fork handlers restart its threads in
every child, next to state that the parent's threads were changing, and some children abort, even those that
only start another program. So `start_grpc` starts gRPC without these handlers. This has no effect if another
library has used gRPC before: gRPC reads the setting once per process.

The fork hook releases nothing. It runs in every child, also before another program starts, and some event
loops (uvloop) wait for it. Objects of gRPC that are released in a child wait for locks that threads of the
parent held at the fork, or shut down the parent's sockets. So the hook also hides the parent's objects from
the child's garbage collector.
"""

from __future__ import annotations

import gc
import os
from typing import Any, Final

from holdfast.errors import ClientUnusableError, InvalidTypeError, Reason

SETTING: Final = "GRPC_ENABLE_FORK_SUPPORT"
_INSTEAD = "connect after the fork, or use `connect_blocking(wait=False)`, which connects in each process"

count = 0
_used_at: int | None = None


class OwnerProcess:
    """The process that created a client or a part of one. Create it together with its owner."""

    __slots__ = ("forks",)

    def __init__(self) -> None:
        self.forks: Final = count

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked from the owner's process since."""
        return self.forks != count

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
        return f"<OwnerProcess after {self.forks} forks, now {count}>"


def start_grpc() -> None:
    """Call this before using grpcio."""
    global _used_at  # noqa: PLW0603 - one for the process
    if _used_at is None:
        _used_at = count  # first, because another thread may fork at any moment
        _start_without_fork_handlers()


def has_inherited_grpc() -> bool:
    """Whether this process was forked after grpcio's first use, and so must not use it."""
    return _used_at is not None and _used_at != count


def _start_without_fork_handlers() -> None:
    """Starts gRPC without its fork handlers, unless the environment sets them explicitly."""
    if SETTING in os.environ:
        return
    import grpc  # imported here because most users of this module only read the fork count

    os.environ[SETTING] = "0"
    try:
        grpc.insecure_channel("127.0.0.1:1").close()  # starts gRPC; a channel without calls never connects
    finally:
        os.environ.pop(SETTING, None)  # programs started from here choose for themselves


def _forked() -> None:
    global count  # noqa: PLW0603 - one for the process
    count += 1
    if _used_at is not None:
        gc.freeze()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)
