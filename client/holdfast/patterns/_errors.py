"""The exceptions of the patterns. Cluster errors and argument errors are in `holdfast.errors`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


class PatternError(Exception):
    """The base class of the errors that caches, locks and rate limits add to `holdfast.errors`."""


class LoadError(PatternError):
    """No value is cached, and none could be loaded. `__cause__` is the loader's exception, if it raised."""


class LoadTimeoutError(LoadError, TimeoutError):
    """The load took longer than `load_timeout`, or waited too long for other loads."""


class CircuitOpenError(LoadError):
    """The loader was not called, because its database has just failed several times in a row."""


class BadValueError(LoadError):
    """A value that is written to the cache cannot be serialized."""


class NotStoredError(LoadError):
    """A write-behind change is not known to have reached the database. `__cause__` says why."""


class ChangedValueWarning(UserWarning):
    """A value does not survive serialization unchanged. The message says whether it was cached anyway."""


class StoreError(PatternError):
    """`store` failed (see `__cause__`) or timed out. The database may have the old or the new value."""


class InvalidationError(PatternError):
    """The cluster did not confirm an invalidation, so it may serve the old value. The client retries it.

    Inside a transaction of SQLAlchemy or Django, the commit raises it, after the rows are committed.
    """


class NamespaceEvictsError(PatternError):
    """The namespace evicts keys, so it could lose a lock or a count."""


class LockTimeoutError(PatternError, TimeoutError):
    """The lock or a permit did not become free in time."""


class LeaseLostError(PatternError):
    """The lock or permit was not renewed in time, or its cluster was replaced. Another may hold it now."""


@contextmanager
def noted_on(first: BaseException) -> Iterator[None]:
    """Adds an InvalidationError to `first` as a note, so that it does not hide the failure of the write."""
    try:
        yield
    except InvalidationError as second:
        first.add_note(str(second))
