"""What a client writes to the logger `holdfast`, for the operator of the program.

    WARNING  a node is lost or cannot be reached; operations wait longer than SLOW_S, and why
    INFO     connections, retries, new shard maps, watches that continue at another node
    DEBUG    repeated connection failures, new maps with the same shards

Invariants:

- A client writes nothing at WARNING while all nodes answer in time. Leaders that change, splits and moves are
  no reason for a warning.
- Operations that fail together share one line, and repeated lines become rare.
- No line contains a key or a value.
- An operation that succeeds at its first attempt never calls this module.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from holdfast._session.call import Call
from holdfast._shared.text import count_text
from holdfast.errors import HoldfastError, Reason
from holdfast.shardmap import Shard, ShardMap

SLOW_S: Final = 0.5  # an election of the default configuration takes less
CHECK_INTERVAL_S: Final = 0.5  # between two checks of the unfinished operations, while some of them fail
REPEAT_S_MIN: Final = 1.0  # before the same line is repeated; doubles up to the maximum
REPEAT_S_MAX: Final = 60.0
LISTED_MAX: Final = 3  # causes or shards in one line
WATCH_ATTEMPTS: Final = 10  # about 0.7 s: longer than an election

LOGGER: Final = logging.getLogger("holdfast")
"""It has no handler, not even a NullHandler, so Python prints its warnings if the program sets up none."""


class RepeatLimit:
    """Rate-limits a recurring log line, by repeating it after 1 s, 2 s, 4 s and so on.

    A line that has not come up for `REPEAT_S_MAX` counts as new again.
    """

    def __init__(self) -> None:
        self._next: dict[
            str, tuple[float, float]
        ] = {}  # what -> when it may be repeated, the pause after that

    def allows(self, what: str, now: float) -> bool:
        """Returns whether a recurring log line about the topic `what` is due to be logged again."""
        due, pause = self._next.get(what, (now, REPEAT_S_MIN))
        if now < due:
            return False
        if now > due + REPEAT_S_MAX:
            pause = REPEAT_S_MIN
        self._next[what] = (now + pause, min(2 * pause, REPEAT_S_MAX))
        return True


class SessionLog:
    """Logs a session's connections, retries and delays. `unfinished` returns its operations in progress."""

    def __init__(self, unfinished: Callable[[], Iterable[Call]]) -> None:
        self._unfinished = unfinished
        self._loop = asyncio.get_running_loop()
        self._limit = RepeatLimit()
        self._retries: Counter[str] = Counter()  # since the last check, by reason
        self._last_retry = ""
        self._slow_since: float | None = None
        self._has_warned = False  # whether the current delay has been logged
        self._epoch = 0  # the epoch of the latest logged map
        self._mistakes: set[Reason] = set()  # the mistakes that were already logged
        self._timer: asyncio.TimerHandle | None = None

    def _write(self, level: int, what: str, text: str, *arguments: object) -> None:
        """Logs a line, lowering it to DEBUG if there was a recent line about `what`."""
        if LOGGER.isEnabledFor(level):
            is_news = self._limit.allows(what, self._loop.time())
            LOGGER.log(level if is_news else logging.DEBUG, text, *arguments)

    # ---- nodes and shards ----

    def connected(self, node: int, address: str) -> None:
        """Logs that a node has accepted a stream."""
        self._write(logging.INFO, f"connected {address}", "connected to node %d at %s", node, address)

    def not_connected(self, address: str, why: str) -> None:
        """Logs a failed connection attempt."""
        self._write(logging.WARNING, f"failed {address}", "cannot connect to %s: %s", address, _line(why))

    def mistake(self, mistake: HoldfastError) -> None:
        """Logs a configuration error that prevents the first connection, once for each reason."""
        if mistake.reason not in self._mistakes:
            self._mistakes.add(mistake.reason)
            LOGGER.warning("calls fail until this is corrected: %s", _line(str(mistake)))

    def lost(self, node: int, address: str, why: str, operations: int) -> None:
        """Logs the loss of a connection that was in use."""
        text = "lost node %d at %s (%s); sending its %s to others"
        self._write(
            logging.WARNING,
            f"lost {address}",
            text,
            node,
            address,
            _line(why),
            count_text(operations, "operation"),
        )

    def new_session(self, why: str) -> None:
        """Logs that the session is starting over."""
        self._epoch = 0
        self._write(logging.WARNING, "new session", "%s; continuing with a new session", why)

    def leaving(self, node: int, address: str, operations: int) -> None:
        """Logs that a node has announced its shutdown."""
        text = "node %d at %s is shutting down; sending its %s to others"
        self._write(
            logging.INFO, f"leaving {address}", text, node, address, count_text(operations, "operation")
        )

    def new_map(self, known: ShardMap, fresh: Sequence[Shard]) -> None:
        """Logs a newer shard map. `fresh` holds its new shards, and is empty for the first map."""
        if known.epoch > self._epoch:
            level = logging.INFO if fresh or not self._epoch else logging.DEBUG
            self._epoch = known.epoch
            nodes = {replica.node for shard in known.shards for replica in shard.replicas}
            size = f"{count_text(len(known.shards), 'shard')} on {count_text(len(nodes), 'node')}"
            new = f"; new: {_list(shard.group for shard in fresh)}" if fresh else ""
            LOGGER.log(level, "shard map %d: %s%s", known.epoch, size, new)

    # ---- watches ----

    def near_cache_unwatched(self, prefix: bytes, why: str) -> None:
        """Logs that the watch of a near cache has failed."""
        text = "the near cache cannot follow the keys at %r (%s); it keeps them only briefly until it can"
        self._write(logging.WARNING, f"near {prefix!r}", text, prefix, _line(why))

    def watches_moved(self, node: int, why: str) -> None:
        """Logs that the watch stream to a node has ended."""
        text = "watch stream to node %d ended (%s); its watches continue at other nodes"
        self._write(logging.INFO, f"watches {node}", text, node, _line(why))

    def watch_waits(self, namespace: str, group: int, attempts: int, why: str) -> None:
        """Logs that no replica accepts a watch's subscription, after `WATCH_ATTEMPTS` attempts."""
        if attempts >= WATCH_ATTEMPTS:
            text = "a watch of namespace %s waits for shard %d, after %d attempts: %s"
            self._write(logging.WARNING, f"watch {group}", text, namespace, group, attempts, _line(why))

    # ---- operations ----

    def retried(self, failure: HoldfastError) -> None:
        """Counts a retry for the next summary line."""
        self._retries[failure.reason.name] += 1
        self._last_retry = failure.message
        self.check_later()

    def check_later(self) -> None:
        """Schedules a check that logs which operations still wait after `CHECK_INTERVAL_S`, and why."""
        if self._timer is None and LOGGER.isEnabledFor(logging.WARNING):
            self._timer = self._loop.call_later(CHECK_INTERVAL_S, self._check)

    def _check(self) -> None:
        self._timer = None
        now = self._loop.time()
        unfinished = [call for call in self._unfinished() if not call.done()]
        slow = [call for call in unfinished if now - call.started > SLOW_S]
        is_over = not slow and not any(call.attempts for call in unfinished)
        if self._retries and (is_over or self._limit.allows("retries", now)):
            count, reasons = count_text(self._retries.total(), "operation"), _counts(self._retries)
            LOGGER.info("retried %s: %s; last: %s", count, reasons, _line(self._last_retry))
            self._retries.clear()
        if slow:
            first = min(call.started for call in slow)
            self._slow_since = self._slow_since or first
            if self._limit.allows("slow", now):
                self._has_warned = True
                causes = _counts(Counter(map(_cause, slow)))
                LOGGER.warning(
                    "waiting for up to %.1f s: %s; %s",
                    now - first,
                    count_text(len(slow), "operation"),
                    causes,
                )
        if not is_over:
            self.check_later()
        elif self._has_warned and self._slow_since is not None:
            LOGGER.warning("no operation is waiting any longer, after %.1f s", now - self._slow_since)
        if is_over:
            self._slow_since, self._has_warned = None, False

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


def _cause(call: Call) -> str:
    if call.frame is not None:
        return f"no answer from node {call.node} for shard {call.group}"
    if call.failures is not None:
        return _line(str(call.failures.last))
    return f"not sent to node {call.node} yet"


def _counts(causes: Counter[str]) -> str:
    parts = [f"{cause} ({count})" for cause, count in causes.most_common(LISTED_MAX)]
    more = len(causes) - len(parts)
    return ", ".join(parts) + (f" and {more} more" if more > 0 else "")


def _list(groups: Iterable[int]) -> str:
    listed = [f"shard {group}" for group in groups]
    more = len(listed) - LISTED_MAX
    return ", ".join(listed[:LISTED_MAX]) + (f" and {more} more" if more > 0 else "")


def _line(text: str) -> str:
    """Collapses whitespace, so that a message from a node or library fits on one line."""
    return " ".join(text.split())
