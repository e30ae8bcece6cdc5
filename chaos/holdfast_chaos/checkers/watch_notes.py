"""Converts the notes about watches in a record to the input of `watches.py`.

Each note has the watch's name in `value["watch"]`, except the last three:
- `watch-open`: `{"start": key, "end": key, "points": [[group, revision, start, end]]}`;
- `watch-event`: key, group and revision of the event; `{"kind": text, "value": text}`;
- `watch-mark`: a progress mark with its revision; `{"start": key, "end": key}`: the keys that it covers, all
  keys if they are missing;
- `watch-lost`: the connection was lost; `watch-resume`: `{"points": [...]}`: the caller resumed the watch
  at these points;
- `watch-caught-up`: `{"points": [point]}`: the end of a snapshot;
- `change`: a change from a shard's log: key, group, revision; `{"kind": text, "value": text}`;
- `changes-gone`: `{"text": text}`: the log no longer has all changes, so watches cannot be checked;
- `changes-stuck`: `{"text": text}`: on the healed cluster, a watch from the beginning did not reach the end.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_chaos.checkers.watches import CaughtUp, Change, Cut, Item, Point, Resumed, Watched
from holdfast_chaos.history.record import Event, RecordError

PREFIX = "watch-"


def watches_of(notes: Iterable[Event]) -> tuple[Watched, ...]:
    """Rebuilds each watch and its items from the notes. Raises RecordError if a note is malformed."""
    opened: dict[str, Watched] = {}
    items: dict[str, list[Item]] = {}
    for note in notes:
        if not note.f.startswith(PREFIX):
            continue
        try:
            name = note.value["watch"]
            if note.f == "watch-open":
                start, end = note.value.get("start", ""), note.value.get("end", "")
                opened[name] = Watched(name, start, end, _points(note), ())
                items[name] = []
                continue
            item = _item(note)
            if item is not None:
                items[name].append(item)
        except (KeyError, TypeError, ValueError) as error:
            raise RecordError(note.line, f"invalid note {note.f}: {error!r}") from None
    return tuple(watched._replace(items=tuple(items[name])) for name, watched in opened.items())


def changes_of(notes: Iterable[Event]) -> tuple[Change, ...]:
    """Returns all changes from the shards' logs, which the watches are checked against."""
    return tuple(_change(note) for note in notes if note.f == "change")


def gone(notes: Iterable[Event]) -> str:
    """Returns why the reference changes are unavailable, or an empty string if they exist."""
    return _text(notes, "changes-gone")


def stuck(notes: Iterable[Event]) -> str:
    """Returns where the watch that collects all real changes got stuck, or "" if it did not."""
    return _text(notes, "changes-stuck")


def _text(notes: Iterable[Event], name: str) -> str:
    return next((note.value["text"] for note in notes if note.f == name), "")


def _item(note: Event) -> Item | None:
    match note.f:
        case "watch-event":
            return _change(note)
        case "watch-mark":
            return Point(note.revision or 0, note.value.get("start", ""), note.value.get("end", ""))
        case "watch-lost":
            return Cut.LOST
        case "watch-resume":
            return Resumed(_points(note))
        case "watch-caught-up":
            return CaughtUp(_points(note)[0])
    return None  # written by a newer version of the harness


def _change(note: Event) -> Change:
    return Change(note.revision or 0, note.key or "", note.value["kind"], note.value.get("value"))


def _points(note: Event) -> tuple[Point, ...]:
    """Returns a note's points without their groups, which do not matter to the check."""
    return tuple(Point(*point) for _, *point in note.value.get("points") or ())
