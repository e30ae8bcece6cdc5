"""Keeps the invalidations that the cluster has not confirmed, for `unconfirmed.py` to report."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from holdfast.patterns._errors import InvalidationError

KEPT_MAX: Final = 100  # in one transaction or block


class Failure(NamedTuple):
    """An unconfirmed invalidation. `is_pending` returns False once a retry has succeeded."""

    error: InvalidationError
    is_pending: Callable[[], bool] = lambda: True


class Failures:
    """The failures that a transaction or a `raising` block keeps."""

    def __init__(self) -> None:
        self.is_open = True  # a task may outlive the block whose context it has copied
        self._kept: list[Failure] = []

    def add(self, failure: Failure) -> None:
        if len(self._kept) < KEPT_MAX:
            self._kept.append(failure)
        else:
            self._kept[-1] = Failure(failure.error)  # it stands for all further ones

    def take(self) -> list[Failure]:
        """Removes all failures, and returns those that are still pending."""
        kept, self._kept = self._kept, []
        return [each for each in kept if each.is_pending()]
