"""Asks what a cache would ask."""

from __future__ import annotations

import asyncio
import functools

from holdfast.patterns import _transactions as transactions


def in_loop(test):
    return functools.wraps(test)(lambda **arguments: asyncio.run(test(**arguments)))


def look(*arguments, load=lambda *_: None):
    """The view of a load."""
    with transactions.view((load, *arguments)) as seen:
        load(*arguments)
    return seen


def invalidate(read=lambda: "repeated", *arguments):
    """Invalidates b"key". Returns a list, which gets what `read` returns at each repetition."""
    repeated = []
    transactions.repeat_at_commit(b"key".__eq__, lambda: repeated.append(read()), (None, *arguments))
    return repeated
