"""What the backend objects of an alias share. Django makes one of those for each thread and async context."""

from __future__ import annotations

from typing import Final

from holdfast._process import fork_guard
from holdfast.django._operations import CopyOperations, Operations, SessionOperations
from holdfast.django._options import Options, misconfigured
from holdfast.django._sessions import COPY, SESSION, SessionCopies, Sessions
from holdfast.django._store import Store
from holdfast.django._values import prefix_of
from holdfast.errors import InvalidError
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._outages.callers import Caller, caller_of

THROTTLE: Final = (
    "throttle_"  # the keys of Django REST framework's throttles, which count failed requests too
)
_SPECIAL: Final = (SESSION, THROTTLE)


class Alias:
    """See the module docstring.

    Sessions have a prefix of their own. So the near cache does not follow them, and they stay when a long
    outage drops all values.
    """

    def __init__(self, options: Options, key_prefix: str) -> None:
        options.check()
        prefix, of_sessions = prefix_of("django", key_prefix), prefix_of("django-session", key_prefix)
        follows = options.follow_transactions
        self.options, self.client = options, options.connect(options.namespace, prefix)
        self.values = Operations(Store(prefix, options, options.near_cache_ms), follows=follows)
        self.throttles = Operations(Store(prefix, options), follows=False)
        self.sessions = SessionOperations(Sessions(of_sessions, options))
        self.copies = CopyOperations(SessionCopies(of_sessions, options), follows=follows)
        self._callers: dict[tuple[int, bool], Caller] = {}
        transactions.observe()

    def operations_for(self, key: object) -> Operations:
        if not (isinstance(key, str) and key.startswith(_SPECIAL)):
            return self.values
        if key.startswith(THROTTLE):
            return self.throttles
        return self.copies if key.startswith(COPY) else self.sessions

    def caller(self, *, blocks: bool) -> Caller:
        """That of this process: for its threads (blocks), or for its tasks."""
        found = self._callers.get((fork_guard.count, blocks))
        if found is None:
            found = caller_of(self.client, blocks=blocks)
            found.cluster.invalidations.note_bound(self.options.near_cache_ms)
            self._callers[fork_guard.count, blocks] = found
        return found


_known: dict[tuple[Options, str], Alias] = {}


def alias_of(options: Options, key_prefix: str) -> Alias:
    """Raises ImproperlyConfigured."""
    try:
        known = (options, key_prefix)
        return _known.get(known) or _known.setdefault(known, Alias(options, key_prefix))
    except InvalidError as problem:
        raise misconfigured(problem.message) from problem
