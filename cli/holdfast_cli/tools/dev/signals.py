"""The signals that end `holdfast dev`. Whenever one comes, processes and temporary files are cleaned up."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager


def _stop_signals() -> list[signal.Signals]:
    """Returns the signals that stop the cluster. SIGHUP is left out under nohup."""
    survives_hangup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    return [signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, *([] if survives_hangup else [signal.SIGHUP])]


@contextmanager
def raising_exit() -> Iterator[None]:
    """Turns stop signals into SystemExit, so that `with` blocks clean up before the nodes start."""
    before = {
        number: signal.signal(number, lambda received, _frame: sys.exit(128 + received))
        for number in _stop_signals()
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


@contextmanager
def handled_by(handler: Callable[[int], None]) -> Iterator[None]:
    """Passes stop signals to `handler` while the nodes run.

    Afterwards they are ignored, because only the cleanup is left.
    """
    loop, numbers = asyncio.get_running_loop(), _stop_signals()
    for number in numbers:
        loop.add_signal_handler(number, handler, number)
    try:
        yield
    finally:
        for number in numbers:
            loop.remove_signal_handler(number)
            signal.signal(number, signal.SIG_IGN)


def die_of_ctrl_c() -> None:
    """Ends this process by SIGINT. Only then does a shell also end the loop or script around it."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.raise_signal(signal.SIGINT)
