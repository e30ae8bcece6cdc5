"""Merges the event lists of several nodes into the cluster's events, without any I/O.

- What several nodes have seen of one subject at the same time is one event.
- A lost connection is left out if the node itself reports why: it had stopped or crashed. The others know the
  time of a crash better than it does. If it stays away after its start, that is a lost connection again.
- If two nodes have lost each other, both ran. The one that has lost more nodes was cut off.
- An outage is left out if only the smaller side of a network partition saw it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from holdfast._shared.status.problems import UNAVAILABLE

from holdfast_node.status.events import event_list as kinds
from holdfast_node.status.events.event_list import END_UNKNOWN, ENDED, ONGOING, Event, Subject, subject_of

SAME_MS: Final = 3000
"""The gap within which two nodes' events count as one. Nodes poll once a second, and clocks differ."""
START_MS: Final = 15_000
"""How long a restarted node may take to connect."""
_SAME_MS_BY_KIND: Final = {
    kinds.FINDING: 15_000,
    kinds.UPGRADE: 60_000,
    kinds.JOINED: 1 << 62,
    kinds.REMOVED: 1 << 62,
}
"""Longer gaps than `SAME_MS` for certain kinds of event.

Nodes check for findings at different times, and a node that was down learns of cluster changes late.
"""

Seen = tuple[int, Event]


class _Loss(NamedTuple):
    """A period during which the node `witness` had lost its connection to a peer."""

    witness: int
    time_ms: int
    last_ms: int


def merged(lists: Mapping[int, Sequence[Event]]) -> list[Event]:
    """Merges the nodes' event lists into one, latest first.

    `lists` is keyed by the node that recorded the events. The events are modified and reused.
    """
    by_subject = defaultdict[Subject, list[Seen]](list)
    losses = defaultdict[int, list[_Loss]](list)  # by the node that was lost
    for node, own in lists.items():
        for event in own:
            by_subject[subject_of(event)].append((node, event))
            if event.kind == kinds.LOST:
                losses[event.node].append(_Loss(node, event.time_ms, event.last_ms))
    events = [_joined(same) for seen in by_subject.values() for same in _overlapping(seen)]
    lost, down = _by_node(events, kinds.LOST), _by_node(events, kinds.STOPPED, kinds.CRASHED)
    unexplained = [
        part for node in lost for each in lost[node] for part in _unexplained(each, down[node], losses[node])
    ]
    others = [event for event in events if event.kind != kinds.LOST and not _is_illusion(event, losses, down)]
    return sorted([*others, *_named(unexplained)], key=recency, reverse=True)


def recency(event: Event) -> tuple[int, bool]:
    """Returns the sort key of an event.

    A repeating event stays on top. If a stop and a start share a millisecond, the start counts as later.
    """
    return event.last_ms if event.count > 1 else event.time_ms, event.kind == kinds.STARTED


def _overlapping(seen: list[Seen]) -> Iterable[list[Seen]]:
    """Groups the events of one subject that different nodes recorded at about the same time.

    Two consecutive events from one node stay apart, unless another node's event spans both.
    """
    first = seen[0][1]
    is_level = first.kind == kinds.UPGRADE and not first.node
    gap_ms = _SAME_MS_BY_KIND.get(kinds.JOINED if is_level else first.kind, SAME_MS)
    same: list[Seen] = []
    until: dict[int, int] = {}  # by node
    for node, event in sorted(seen, key=lambda each: each[1].time_ms):
        # A node that has a second event continues the group only if another node's event spans both.
        reach = max((ms for other, ms in until.items() if other != node), default=None)
        if same and (reach is None or event.time_ms > reach + (0 if node in until else gap_ms)):
            yield same
            same, until = [], {}
        same.append((node, event))
        until[node] = max(event.last_ms, until.get(node, 0))
    yield same


def _joined(same: list[Seen]) -> Event:
    counts, event = Counter[int](), same[0][1]
    for node, each in same:
        counts[node] += each.count
    if len(same) > 1:
        last = max((each for _, each in same), key=lambda each: (each.state == ONGOING, each.last_ms))
        most = max((each for _, each in same), key=lambda each: each.count)
        ends = [each.last_ms for _, each in same if each.state == ENDED]
        is_over = last.state == END_UNKNOWN and ends and max(ends) + SAME_MS >= last.last_ms
        if last.state or most.count > 1:
            event.last_ms = last.last_ms
        event.state, event.text, event.group = ENDED if is_over else last.state, most.text, most.group
        event.count = max(counts.values())
    event.seen_by[:] = sorted(counts)
    return event


def _by_node(events: Iterable[Event], *wanted: str) -> defaultdict[int, list[Event]]:
    by_node = defaultdict[int, list[Event]](list)
    for event in events:
        if event.kind in wanted:
            by_node[event.node].append(event)
    return by_node


def _unexplained(lost: Event, downs: list[Event], losses: list[_Loss]) -> list[Event]:
    """Returns the periods of a lost-connection event that no stop or crash of the node explains.

    It also corrects the time of a crash.
    """
    causes = [down for down in downs if _overlap(lost, down, START_MS) and down.time_ms <= lost.last_ms]
    causes = [down for down in causes if lost.time_ms <= down.last_ms + SAME_MS]
    if not causes or lost.count > sum(down.count for down in causes):
        return [lost]
    first = min(causes, key=lambda down: abs(down.time_ms - lost.time_ms))
    if lost.time_ms < min(down.time_ms for down in causes) - START_MS:
        return [lost]  # it was cut off long before it ended
    if first.kind == kinds.CRASHED and first.seen_by == [first.node]:
        first.time_ms = max(first.time_ms, min(lost.time_ms, first.last_ms - 1))
    first.seen_by[:] = sorted({*first.seen_by, *lost.seen_by})
    causes.sort(key=lambda down: down.time_ms)
    runs = [*zip(causes, [*(down.time_ms for down in causes[1:]), lost.last_ms], strict=True)]
    parts: list[Event] = []
    for down, until_ms in runs if lost.count == 1 else runs[-1:]:  # between several losses it was connected
        due_ms = down.last_ms + START_MS
        witnesses = {each.witness for each in losses if each.time_ms <= due_ms < each.last_ms}
        if witnesses and until_ms > due_ms and down.state != ONGOING:
            part = Event(kind=lost.kind, node=lost.node, severity=lost.severity, seen_by=sorted(witnesses))
            part.time_ms, part.last_ms, part.count = down.last_ms, until_ms, 1
            part.state = lost.state if down is causes[-1] else ENDED
            parts.append(part)
    return parts


def _is_illusion(event: Event, losses: Mapping[int, list[_Loss]], downs: Mapping[int, list[Event]]) -> bool:
    """Returns whether the event is an outage that only the smaller side of a partition has seen."""
    if event.kind != kinds.FINDING or event.topic not in UNAVAILABLE:
        return False
    at_ms = event.time_ms
    sides = [
        {
            each.witness
            for each in losses.get(node, ())
            if each.time_ms - SAME_MS <= at_ms <= each.last_ms + SAME_MS
        }
        for node in event.seen_by
    ]
    others = sides[0].intersection(*sides)
    ran = [node for node in others if not any(_overlap(event, down, 0) for down in downs.get(node, ()))]
    return len(ran) > len(event.seen_by)


def _overlap(one: Event, other: Event, ms: int) -> bool:
    return one.time_ms <= other.last_ms + ms and other.time_ms <= one.last_ms + ms


def _named(lost: list[Event]) -> list[Event]:
    """Sets the text of lost-connection events, and keeps only one if two nodes report each other."""
    by_node, named = _by_node(lost, kinds.LOST), []
    for event in lost:
        others = list(event.seen_by)
        reverse = [
            each
            for other in others
            for each in by_node.get(other, ())
            if _overlap(each, event, SAME_MS) and event.node in each.seen_by
        ]
        if len(others) == 1 and any((len(each.seen_by), each.node) > (1, event.node) for each in reverse):
            continue
        noun = "nodes" if len(others) > 1 else "node"
        nodes = f"{noun} {', '.join(map(str, others))}"
        if reverse:
            event.kind, event.text = kinds.CUT_OFF, f"node {event.node} was cut off from {nodes}"
        else:
            event.text = f"node {event.node} went down or was cut off: {nodes} lost contact with it"
        named.append(event)
    return named
