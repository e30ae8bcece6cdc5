"""A node's own list of events, free of any I/O.

Invariants:
- The list has at most EVENTS_MAX events. The kind with the most events gives up its oldest, so that a storm
  of one kind pushes out no other.
- Something that keeps happening to one subject becomes a single event with a count.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from holdfast.v1.cluster_pb2 import ClusterEvent

Event = ClusterEvent
EVENTS_MAX: Final = 1000
TEXT_CHARS_MAX: Final = 300
SEPARATE_MAX, REPEAT_MS = 3, 600_000
"""How many events of one subject within what time are listed separately.

Further events are coalesced until there is a pause of the same length.
"""
SEPARATE_OF_NODES_MAX: Final = 10
"""How many starts, stops and losses of a node are listed separately. Operators want to see each."""
BURST_MS: Final = 5000
"""The gap below which consecutive elections are always coalesced."""

ONGOING, ENDED, END_UNKNOWN = Event.STATE_ONGOING, Event.STATE_ENDED, Event.STATE_END_UNKNOWN
STARTED, STOPPED, CRASHED = "node-started", "node-stopped", "node-crashed"
LOST, CUT_OFF, JOINED, REMOVED = "node-lost", "node-cut-off", "node-joined", "node-removed"
ELECTION, PLAN, UPGRADE, FINDING, EVENTS_LOST = "election", "plan", "upgrade", "finding", "events-lost"
KINDS: Final = (
    STARTED, STOPPED, CRASHED, LOST, CUT_OFF, JOINED, REMOVED, ELECTION, PLAN, UPGRADE, FINDING, EVENTS_LOST,
)  # fmt: skip

Subject = tuple[str, str, int, str, str, int]


def subject_of(event: Event) -> Subject:
    """Returns the key that identifies what an event is about, which its repetitions share."""
    return event.kind, event.topic, event.node, event.namespace, event.job, event.home


def shortened(text: str, chars_max: int = TEXT_CHARS_MAX) -> str:
    """Truncates a text and marks the cut, because half of a piece of advice can mislead."""
    return text if len(text) <= chars_max else f"{text[: chars_max - 3]}..."


class EventList:
    """A bounded list of events that coalesces repetitions.

    Attributes:
        events: The events, in the order in which they were added.
        ongoing: The ongoing events, by subject. Their `last_ms` is not kept up to date.
        unobserved: The subjects whose end was not seen, and that have not been checked since.
        changes: A counter that grows with each change.
    """

    def __init__(self, stored: Iterable[Event] = ()) -> None:
        self.events: list[Event] = []
        self.ongoing: dict[Subject, Event] = {}
        self.unobserved: set[Subject] = set()
        self.changes = 0
        self._by_subject: defaultdict[Subject, list[Event]] = defaultdict(list)
        self._by_kind: defaultdict[tuple[str, str], list[Event]] = defaultdict(list)
        for event in stored:
            self._append(event)

    def add(self, event: Event, summary: str = "") -> Event:
        """Adds an event or coalesces it with an earlier one, and returns the listed event.

        `summary` is the text to use if the event is coalesced.
        """
        event.text, event.count = shortened(event.text), event.count or 1
        event.last_ms = max(event.last_ms, event.time_ms)
        self.changes += 1
        if (latest := self._repeated_by(event)) is None:
            self._append(event)
            return event
        latest.count += event.count
        latest.time_ms, latest.last_ms = (
            min(latest.time_ms, event.time_ms),
            max(latest.last_ms, event.last_ms),
        )
        latest.state, latest.text = event.state, shortened(summary) or event.text
        latest.group = event.group if event.group == latest.group else 0
        if latest.state == ONGOING:
            self.ongoing[subject_of(latest)] = latest
        return latest

    def begin(self, event: Event) -> None:
        """Adds an ongoing event, unless it is already known.

        It may resume an event whose end was not seen.
        """
        subject = subject_of(event)
        if subject in self.ongoing:
            return
        latest = self._latest(subject) if subject in self.unobserved else None
        self.unobserved.discard(subject)
        if latest is not None and latest.state == END_UNKNOWN and _is_near(latest, event, REPEAT_MS):
            latest.state, self.ongoing[subject] = ONGOING, latest
            self.changes += 1
        else:
            event.state = ONGOING
            self.add(event)

    def end(self, subject: Subject, now_ms: int, *, is_known: bool = True) -> None:
        """Ends the subject's ongoing event.

        If `is_known` is False, the event was still ongoing at `now_ms` but can no longer be observed.
        """
        if is_known:
            self.unobserved.discard(subject)
        elif subject in self.ongoing:
            self.unobserved.add(subject)
        if (event := self.ongoing.pop(subject, None)) is not None:
            event.state, event.last_ms = ENDED if is_known else END_UNKNOWN, max(event.time_ms, now_ms)
            self.changes += 1

    def _latest(self, subject: Subject) -> Event | None:
        return self._by_subject[subject][-1] if subject in self._by_subject else None

    def _repeated_by(self, event: Event) -> Event | None:
        """Returns the earlier event with which a new one should be coalesced, or None."""
        most = SEPARATE_OF_NODES_MAX if event.kind in (STARTED, STOPPED, CRASHED, LOST) else SEPARATE_MAX
        earlier = self._by_subject.get(subject_of(event), [])[-most:]
        if not earlier or not _is_near(latest := earlier[-1], event, REPEAT_MS):
            return None
        if event.kind == ELECTION and _is_near(latest, event, BURST_MS):
            return latest
        is_frequent = len(earlier) == most and _is_near(earlier[0], event, REPEAT_MS)
        return latest if is_frequent or _is_long(latest) else None

    def _append(self, event: Event) -> None:
        subject = subject_of(event)
        self.events.append(event)
        self._by_subject[subject].append(event)
        self._by_kind[_kind_of(event)].append(event)
        if event.state == ONGOING:
            self.ongoing[subject] = event
        if len(self.events) > EVENTS_MAX:
            self._drop_one()

    def _drop_one(self) -> None:
        most = max(self._by_kind.values(), key=len)
        event = next((each for each in most if each.state != ONGOING), most[0])
        subject = subject_of(event)
        for events in (self.events, most, self._by_subject[subject]):
            del events[next(at for at, each in enumerate(events) if each is event)]
        if not self._by_subject[subject]:
            del self._by_subject[subject]
            self.unobserved.discard(subject)
        if self.ongoing.get(subject) is event:
            del self.ongoing[subject]


def _kind_of(event: Event) -> tuple[str, str]:
    return event.kind, event.topic if event.kind == FINDING else ""


def _is_near(earlier: Event, later: Event, ms: int) -> bool:
    """Returns whether `later` begins during `earlier`, or at most `ms` before or after it."""
    return earlier.time_ms - ms <= later.time_ms <= earlier.last_ms + ms


def _is_long(event: Event) -> bool:
    """Returns whether the event already combines repeats, other than a single burst of elections."""
    return event.count > 1 and (event.kind != ELECTION or event.last_ms - event.time_ms > 6 * BURST_MS)
