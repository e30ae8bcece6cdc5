"""Watches: each change arrives once, in order, complete, and progress marks are true.

The changes in the shards' logs are the reference. Promises to each watch:
- *true*: every event is a change that happened, of a watched key, with the right kind and value;
- *ordered*: revisions of a shard never decrease, nor do those of a key;
- *unique*: no change arrives twice;
- *gap*: no change is missing between the first and the last one shown; *resumable*: nor where the watch was
  interrupted;
- *ahead*: a progress mark comes after all changes that it covers;
- *atomic*: all changes of a revision arrive before the next revision of the shard;
- *snapshot*: a snapshot holds exactly the keys of its range, as they were at its point.

How it decides: shards split, merge and move during a watch, and the new group may deliver changes of the old
one. So the check does not use groups. It divides the keys into spans, at every key where a point of any watch
begins or ends; no shard border lies inside a span. Within a span revisions only grow, whichever group serves
it. So (revision, key) identifies a change, and a point at a revision covers everything below it in its span.

What it cannot see: changes before the start of a watch. The start is given by its points; without points the
watch is checked from the first revision that it showed. A caller that resumes at `points` receives the
changes of an unfinished revision again.

`watch_notes.py` extracts watches and the reference from a record.
Source: etcd tests/robustness/validate/watch.go, with one rule for each documented guarantee.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
from typing import Any, NamedTuple

from holdfast_chaos.verdict import CheckResult, Finding, conclude

Name = tuple[int, str]
"""The revision and key that together identify a change."""


class Change(NamedTuple):
    """A change to a key, either from the reference or as a watch delivered it.

    `kind` is the name of an `EventKind`.
    """

    revision: int
    key: str
    kind: str
    value: Any = None

    @property
    def name(self) -> Name:
        return self.revision, self.key


class Point(NamedTuple):
    """A claim that all changes in [start, end) up to a revision were delivered.

    An empty `end` means that the range has no upper bound.
    """

    revision: int
    start: str = ""
    end: str = ""


class Cut(Enum):
    """An interruption between the changes of a watch."""

    LOST = "lost"  # the connection was lost, and the watch continues by itself


class Resumed(NamedTuple):
    """A marker that the caller resumed the watch at the given points."""

    points: tuple[Point, ...]


class CaughtUp(NamedTuple):
    """Marks that a watch has finished the snapshot of the key range in `point`.

    Later changes to that range follow the marker.
    """

    point: Point


Item = Change | Point | Cut | Resumed | CaughtUp
"""Anything that a watch delivers. A plain `Point` is a progress mark."""


class Watched(NamedTuple):
    """A watch of [start, end), with everything that it delivered.

    `points` says where the watch began, and is empty if that is unknown.
    """

    name: str
    start: str
    end: str
    points: tuple[Point, ...]
    items: tuple[Item, ...]

    def all_points(self) -> Iterator[Point]:
        """Yields the watch's starting points and every point in its items."""
        yield from self.points
        for item in self.items:
            match item:
                case Point():
                    yield item
                case Resumed():
                    yield from item.points
                case CaughtUp():
                    yield item.point


class Reference:
    """The changes that really happened, by key range (span), against which watches are checked.

    Attributes:
        spans: the changes of each span, by revision and key; spans are in the order of their keys.
        by_key: the changes of each key.
    """

    def __init__(self, changes: Iterable[Change], cuts: Iterable[str]) -> None:
        """Indexes all `changes`, given in any order, by the spans that begin at the keys in `cuts`."""
        self._cuts = sorted({"", *cuts})
        self.spans: list[list[Change]] = [[] for _ in self._cuts]
        self.by_key: dict[str, list[Change]] = {}
        self._by_name: dict[Name, Change] = {}
        for change in sorted(changes, key=lambda change: change.name):
            self._by_name[change.name] = change
            self.spans[self.span_of(change.key)].append(change)
            self.by_key.setdefault(change.key, []).append(change)
        self._revisions = [[change.revision for change in span] for span in self.spans]

    def span_of(self, key: str) -> int:
        """Returns the index of the span that contains a key."""
        return bisect_right(self._cuts, key) - 1

    def spans_in(self, start: str, end: str) -> range:
        """Returns the indexes of the spans in [start, end).

        Both keys must be span boundaries. An empty `end` means that the range has no upper bound.
        """
        return range(self.span_of(start), bisect_left(self._cuts, end) if end else len(self._cuts))

    def find(self, name: Name) -> Change | None:
        """Returns the change with this revision and key, if there is one."""
        return self._by_name.get(name)

    def between(self, span: int, after: int, until: int) -> Sequence[Change]:
        """Returns the changes of a span with after < revision <= until."""
        revisions = self._revisions[span]
        return self.spans[span][bisect_right(revisions, after) : bisect_right(revisions, until)]

    def at(self, key: str, revision: int) -> Change | None:
        """Returns the last change to a key at or before a revision, if there is one."""
        own = self.by_key.get(key, [])
        at = bisect_right(own, revision, key=lambda change: change.revision)
        return own[at - 1] if at else None


class _Seen:
    """The changes that a watch has delivered for one span, and the progress that it claims.

    Attributes:
        shown: The position of each delivered change among the watch's items.
        reported: The missing changes that have already been reported.
        last: The last revision delivered, or -1 if there is none.
        until: The revision up to which the watch claims to have delivered everything, or -1.
        first: The first revision in any event or mark, or None if there is none yet.
        checked: The revision up to which progress marks have been checked.
        begun: The revision after which the watch starts, or None if that is unknown.
        of_key: The revisions delivered for each key, in order of arrival.
    """

    def __init__(self) -> None:
        self.shown: dict[Name, int] = {}
        self.reported: set[Name] = set()
        self.last = -1
        self.until = -1
        self.first: int | None = None
        self.checked = -1
        self.begun: int | None = None
        self.of_key: dict[str, list[int]] = {}

    def reach(self, revision: int) -> None:
        """Records that the watch claims to have delivered everything up to a revision."""
        self.until = max(self.until, revision)
        if self.first is None:
            self.first = revision

    def is_missing(self, change: Change) -> bool:
        """Returns whether the watch has skipped a change that has not been reported yet."""
        if change.name in self.shown or change.name in self.reported:
            return False
        # A watch whose start is unknown must deliver everything after the first revision that it showed.
        after = self.begun if self.begun is not None else self.first
        return after is not None and change.revision > after

    def rewind(self, revision: int) -> None:
        """Forgets the changes after a revision, because the resumed watch delivers them again."""
        for name in [name for name in self.shown if name[0] > revision]:
            del self.shown[name]
        for seen in self.of_key.values():
            while seen and seen[-1] > revision:
                seen.pop()
        self.last = min(self.last, revision)
        self.until = min(self.until, revision)
        self.checked = min(self.checked, revision)


class _WatchChecker:
    """Checks one watch, item by item."""

    def __init__(self, watched: Watched, reference: Reference) -> None:
        self._watched = watched
        self._reference = reference
        self._spans = reference.spans_in(watched.start, watched.end)
        self._seen = {span: _Seen() for span in self._spans}
        self._snapshot: dict[str, Change] = {}
        self._cuts: list[int] = []
        self.findings: list[Finding] = []
        for point in watched.points:
            for span in self._of(point):
                self._begin_behind(span, point.revision)

    def _of(self, point: Point) -> Iterator[int]:
        """Yields the indexes of the watched key ranges that a progress point covers."""
        return (span for span in self._reference.spans_in(point.start, point.end) if span in self._seen)

    def _begin_behind(self, span: int, revision: int) -> None:
        seen = self._seen[span]
        seen.begun = revision if seen.begun is None else max(seen.begun, revision)

    def check(self) -> list[Finding]:
        for at, item in enumerate(self._watched.items):
            match item:
                case Change(kind="SNAPSHOT"):
                    self._snapshot[item.key] = item
                case Change():
                    self._change(at, item)
                case Point():
                    self._mark(item)
                case CaughtUp():
                    self._caught_up(at, item.point)
                case Resumed():
                    self._resumed(at, item.points)
                case Cut():
                    self._cuts.append(at)
        self.findings += [finding for span in self._spans for finding in self._gaps(span)]
        return self.findings

    def _report(self, rule: str, message: str, key: str = "") -> None:
        self.findings.append(Finding(rule, f"watch {self._watched.name}: {message}", key))

    def _change(self, at: int, change: Change) -> None:
        real = self._reference.find(change.name)
        span = self._reference.span_of(change.key)
        if real is None or span not in self._seen:
            why = "which did not happen" if real is None else "whose key is not watched"
            self._report("true", f"showed {_text(change)}, {why}", change.key)
            return
        if (real.kind, real.value) != (change.kind, change.value):
            self._report("true", f"showed {_text(change)} instead of {_text(real)}", change.key)
        seen = self._seen[span]
        if change.name in seen.shown:
            self._report("unique", f"showed {_text(change)} twice", change.key)
            return
        revision = change.revision
        of_key = seen.of_key.setdefault(change.key, [])
        if revision < seen.last or (of_key and revision <= of_key[-1]):
            self._report("ordered", f"showed {_text(change)} after revision {seen.last}", change.key)
        if revision > seen.last >= 0:
            self._whole(span, seen.last)
        seen.shown[change.name] = at
        seen.last = max(seen.last, revision)
        seen.reach(revision)
        of_key.append(revision)

    def _whole(self, span: int, revision: int) -> None:
        """Checks that a watch delivered all of a revision's changes in a key range before later ones."""
        seen = self._seen[span]
        for change in self._reference.between(span, revision - 1, revision):
            if seen.is_missing(change):
                self._report(
                    "atomic", f"showed a part of revision {revision}, without {_text(change)}", change.key
                )
                seen.reported.add(change.name)

    def _mark(self, point: Point) -> None:
        for span in self._of(point):
            seen = self._seen[span]
            if seen.last >= 0:
                self._whole(span, seen.last)
            seen.reach(point.revision)
            for change in self._reference.between(span, seen.checked, point.revision):
                if seen.is_missing(change):
                    message = f"claims to have reached revision {point.revision}, without {_text(change)}"
                    self._report("ahead", message, change.key)
                    seen.reported.add(change.name)
            seen.checked = max(seen.checked, point.revision)

    def _resumed(self, at: int, points: Iterable[Point]) -> None:
        self._cuts.append(at)
        for point in points:
            for span in self._of(point):
                self._seen[span].rewind(point.revision)

    def _caught_up(self, at: int, point: Point) -> None:
        spans = set(self._of(point))
        wanted = {}
        for key in self._reference.by_key:
            last = self._last_put(key, point.revision) if self._reference.span_of(key) in spans else None
            if last is not None:
                wanted[key] = (last.revision, last.value)
        held = {
            key: (change.revision, change.value)
            for key, change in self._snapshot.items()
            if self._reference.span_of(key) in spans
        }
        for key in sorted(wanted.keys() | held.keys()):
            if wanted.get(key) != held.get(key):
                message = (
                    f"the snapshot at revision {point.revision} shows {held.get(key)} instead of"
                    f" {wanted.get(key)}"
                )
                self._report("snapshot", message, key)
        self._snapshot = {key: change for key, change in self._snapshot.items() if key not in held}
        for span in spans:
            self._begin_behind(span, point.revision)
            self._seen[span].reach(point.revision)
        self._cuts.append(at)

    def _last_put(self, key: str, revision: int) -> Change | None:
        """Returns the put that set the key's value as of a revision, or None if the key was absent.

        Touches are skipped, because they do not change the revision of the value.
        """
        at = self._reference.at(key, revision)
        while at is not None and at.kind == "TOUCHED":
            at = self._reference.at(key, at.revision - 1)
        return at if at is not None and at.kind == "PUT" else None

    def _gaps(self, span: int) -> Iterator[Finding]:
        seen = self._seen[span]
        names = sorted(seen.shown)
        for change in self._reference.between(span, -1, seen.until):
            # The watch may have ended in the middle of the last revision.
            if change.revision == seen.until == seen.last or not seen.is_missing(change):
                continue
            at = bisect_left(names, change.name)
            before = seen.shown[names[at - 1]] if at else -1
            after = seen.shown[names[at]] if at < len(names) else len(self._watched.items)
            is_cut_off = any(before < cut < after for cut in self._cuts)
            yield Finding(
                "resumable" if is_cut_off else "gap",
                f"watch {self._watched.name}: never showed {_text(change)}, but reached {seen.until}",
                change.key,
            )


def _text(change: Change) -> str:
    value = "" if change.value is None else f" {change.value!r}"
    return f"{change.kind} {change.key}{value} @{change.revision}"


def check(watches: Iterable[Watched], changes: Iterable[Change]) -> CheckResult:
    """Checks every watch against the real changes. Returns VOID if no watch delivered a change."""
    every = tuple(watches)
    ends = {end for watched in every for end in (watched.start, watched.end)}
    ends.update(
        end for watched in every for point in watched.all_points() for end in (point.start, point.end)
    )
    reference = Reference(changes, ends)
    violations: list[Finding] = []
    shown = cuts = 0
    for watched in every:
        shown += sum(isinstance(item, Change) for item in watched.items)
        cuts += sum(isinstance(item, Cut | Resumed) for item in watched.items)
        violations += _WatchChecker(watched, reference).check()
    missing = [] if shown else [Finding("nothing shown", "no watch showed any change")]
    stats = {
        "watches": len(every),
        "events": shown,
        "cut_off": cuts,
        "changes": sum(map(len, reference.spans)),
    }
    return conclude("watch", violations=violations, missing=missing, stats=stats)
