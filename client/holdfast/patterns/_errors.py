"""The errors of the patterns. Those of the cluster and of wrong arguments are in `holdfast.errors`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


class PatternError(Exception):
    """Base class."""


class LoadError(PatternError):
    """No value is cached, and none could be loaded. `__cause__` is the loader's exception, if it raised."""


class LoadTimeoutError(LoadError, TimeoutError):
    """The load took longer than `load_timeout`, or waited too long for other loads."""


class CircuitOpenError(LoadError):
    """The loader was not called, because its database has just failed several times in a row."""


class BadValueError(LoadError):
    """The serializer refuses the loaded value."""


class NotStoredError(LoadError):
    """A change of the key is not in the database of write-behind, or may not be. `__cause__` says why."""


class ChangedValueWarning(UserWarning):
    """A serializer does not give a value back as it was. The message states whether the value is cached."""


class StoreError(PatternError):
    """`store` raised `__cause__`, or took too long. The database may have the new value or the old one."""


class InvalidationError(PatternError):
    """The cluster did not confirm an invalidation, so it may serve the old value. The client retries it."""


class NamespaceEvictsError(PatternError):
    """The namespace evicts keys, so it could lose a lock or a count."""


class LockTimeoutError(PatternError, TimeoutError):
    """Other holders kept the lock, or all permits, until the wait ended."""


class LeaseLostError(PatternError):
    """The lock or permit was not renewed in time, or its cluster was replaced. Another may hold it now."""


@contextmanager
def noted_on(first: BaseException) -> Iterator[None]:
    """Adds an InvalidationError to `first` as a note, so that it does not hide the failure of the write."""
    try:
        yield
    except InvalidationError as second:
        first.add_note(str(second))
