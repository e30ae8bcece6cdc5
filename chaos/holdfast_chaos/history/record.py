"""The record of a run: the history of all operations, and notes of the harness, one per line.

Line 1 is the header, which describes the run. Every other line is one event: a JSON object with the fields
of `Event`, without those that do not apply. Times are in ns, from the recorder's clock, and never decrease.

    {"record":1,"version":"0.8.0","seed":7,"workload":"register","nemeses":["kill-leader"],"nodes":3,"command":"..."}
    {"process":4,"type":"invoke","f":"put","time_ns":1200,"key":"k1","value":"v17","session":"s4"}
    {"process":4,"type":"ok","f":"put","time_ns":5100,"key":"k1","node":2,"revision":12,"applied_index":40}

The types are those of Jepsen, and `note`. `invoke` starts an operation of a process. Its reply is `ok` (it
took effect), `fail` (it did not and never will) or `info` (unknown). A `note` is not an operation: it records
a fault, a watch event, the digest of a replica, and so on.

Compatibility: a reader ignores unknown fields in the header and in events, and notes with an unknown `f`. It
refuses a file with an unknown type or another number in `record`, because these change the meaning of lines.

A recorder that was killed can leave a last line without a newline. The reader drops that line and sets
`torn`. This is safe: an invoke is flushed before its request is sent, so an incomplete one was never sent,
and without its reply an operation counts as unknown.

`operation.py` joins events to operations, and `record_file.py` reads and writes files.
Source: docs/internals/chaos.md#what-is-judged; Jepsen's histories; resources/errors.edn of Maelstrom.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Any, Final, NamedTuple

FORMAT: Final = 1
"""The version of the format, in `record`. It changes when the meaning of lines changes."""
LOAD_END: Final = "load-end"
"""The name of the note that separates the load from the final reads."""


class Type(StrEnum):
    INVOKE = "invoke"
    OK = "ok"
    FAIL = "fail"
    INFO = "info"
    NOTE = "note"


class RecordError(ValueError):
    """The file is not a valid record. The message begins with the number of the faulty line."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(f"line {line}: {reason}")
        self.line = line
        self.reason = reason


class Header(NamedTuple):
    """The first line of a record, which describes the run.

    Attributes:
        version: The version of the program under test.
        seed: The random seed, which reproduces the same requests and faults.
        workload: The name of the workload, which determines the checkers.
        nemeses: The kinds of faults that were injected, if any.
        nodes: The number of nodes in the cluster.
        command: The command line that repeats the run.
        namespace: The namespace of all keys.
        settings: Further parameters by name, such as bounds for the checkers.
    """

    version: str
    seed: int
    workload: str
    nemeses: tuple[str, ...]
    nodes: int
    command: str
    namespace: str = "default"
    settings: Mapping[str, Any] = {}


class Event(NamedTuple):
    """An invoke, a reply or a note, stored as one line of a record.

    Attributes:
        process: The logical client, which has at most one operation in flight. Process 0 is the harness
            itself.
        type: Whether the event is an invoke, a note, or one of the three kinds of reply.
        f: The name of the operation or note.
        time_ns: The time on the recorder's clock.
        key: The key, or the object that is checked as a whole, such as a list or a unit of keys.
        value: The argument of an invoke, the result of an `ok` reply, or the content of a note.
        level: The consistency level of a read, as requested in an invoke or as served in an `ok` reply.
        bound_ms: The maximum age, in the invoke of a BOUNDED read.
        or_linearizable: In an invoke, whether the read may be served at LINEARIZABLE instead.
        expect: The condition in the invoke of a write: the key's revision, "absent" or "present".
        ttl_ms: The time to live in an invoke, or the remaining time in an `ok` reply.
        want_previous: In an invoke, whether the write returns the previous value.
        node, group, applied_index, age_ms: The replica that responded, the index of its state, and the
            maximum age of that state.
        by_lease: In an `ok` reply, whether the read was served by a lease.
        revision: In an `ok` reply, the revision of the write (0 if nothing changed) or of the key that was
            read (0 if it does not exist). In a `fail` reply with CONDITION_FAILED, the key's current
            revision.
        error: The reason for a `fail` or `info` reply. In an `ok` reply, PREVIOUS_NOT_KEPT means that the
            write took effect but its result was lost.
        session: The session whose guarantees apply. By default, each process is its own session.
        line: The line number in the file. This field is not stored.
    """

    process: int
    type: Type
    f: str
    time_ns: int
    key: str | None = None
    value: Any = None
    level: str | None = None
    bound_ms: int | None = None
    or_linearizable: bool | None = None
    expect: int | str | None = None
    ttl_ms: int | None = None
    want_previous: bool | None = None
    node: int | None = None
    group: int | None = None
    revision: int | None = None
    applied_index: int | None = None
    age_ms: int | None = None
    by_lease: bool | None = None
    error: str | None = None
    session: str | None = None
    line: int = 0


class Record(NamedTuple):
    """The header and events of a run. `torn` is true if an incomplete last line was dropped."""

    header: Header
    events: tuple[Event, ...]
    torn: bool


_TEXT, _NUMBER = (str,), (int,)
_FIELDS: Final[dict[str, tuple[type, ...]]] = {
    "process": _NUMBER,
    "type": _TEXT,
    "f": _TEXT,
    "time_ns": _NUMBER,
    "key": _TEXT,
    "value": (object,),
    "level": _TEXT,
    "bound_ms": _NUMBER,
    "or_linearizable": (bool,),
    "expect": (int, str),
    "ttl_ms": _NUMBER,
    "want_previous": (bool,),
    "node": _NUMBER,
    "group": _NUMBER,
    "revision": _NUMBER,
    "applied_index": _NUMBER,
    "age_ms": _NUMBER,
    "by_lease": (bool,),
    "error": _TEXT,
    "session": _TEXT,
}
_HEADER: Final[dict[str, tuple[type, ...]]] = {
    "version": _TEXT,
    "seed": _NUMBER,
    "workload": _TEXT,
    "nemeses": (list,),
    "nodes": _NUMBER,
    "command": _TEXT,
}
_OPTIONAL: Final[dict[str, tuple[type, ...]]] = {"namespace": _TEXT, "settings": (dict,)}
_ALWAYS: Final = ("process", "type", "f", "time_ns")
_TYPES: Final = frozenset(Type)
_LEVELS: Final = frozenset({"LINEARIZABLE", "SESSION", "BOUNDED", "ANY"})

_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))
"""A shared encoder, because `json.dumps` with these options would create one for each line."""

assert tuple(_FIELDS) == Event._fields[:-1], "every field has its types here, in the order of storage"


def encode_header(header: Header) -> str:
    """Encodes the header as one line of JSON, without a newline."""
    fields = {"record": FORMAT, **header._asdict(), "nemeses": list(header.nemeses)}
    return json.dumps({**fields, "settings": dict(header.settings)}, ensure_ascii=False)


def encode_event(event: Event) -> str:
    """Encodes an event as one line of JSON, without a newline."""
    fields = {name: value for name, value in zip(_FIELDS, event, strict=False) if value is not None}
    return _ENCODER.encode(fields)


def read(lines: Iterable[str]) -> Record:
    """Parses the lines of a record. Raises RecordError."""
    header: Header | None = None
    events: list[Event] = []
    last_ns, torn = 0, False
    for number, line in enumerate(lines, 1):
        if torn:
            raise RecordError(number - 1, "only the last line may lack its newline")
        if not line.endswith("\n"):
            torn = True
            continue
        fields = _object(number, line)
        if header is None:
            header = _header(number, fields)
            continue
        event = _event(number, fields)
        if event.time_ns < last_ns:
            raise RecordError(number, f"time goes backwards, from {last_ns} to {event.time_ns}")
        last_ns = event.time_ns
        events.append(event)
    if header is None:
        raise RecordError(1, "the header is missing")
    return Record(header, tuple(events), torn)


def _object(number: int, line: str) -> dict[str, Any]:
    try:
        fields = json.loads(line)
    except ValueError as error:
        raise RecordError(number, f"not valid JSON: {error}") from None
    if not isinstance(fields, dict):
        raise RecordError(number, "not a JSON object")
    return fields


def _header(number: int, fields: dict[str, Any]) -> Header:
    if fields.get("record") != FORMAT:
        reason = f"record format {fields.get('record')!r} is not supported, only {FORMAT}"
        raise RecordError(number, reason)
    for name in _HEADER:
        if name not in fields:
            raise RecordError(number, f"the header lacks {name!r}")
    known = {name: fields[name] for name in (*_HEADER, *_OPTIONAL) if name in fields}
    _check_types(number, known, _HEADER | _OPTIONAL)
    if not all(isinstance(nemesis, str) for nemesis in known["nemeses"]):
        raise RecordError(number, "'nemeses' contains a value that is not a string")
    return Header(**{**known, "nemeses": tuple(known["nemeses"])})


def _event(number: int, fields: dict[str, Any]) -> Event:
    for name in _ALWAYS:
        if name not in fields:
            raise RecordError(number, f"the event lacks {name!r}")
    known = {name: value for name, value in fields.items() if name in _FIELDS and value is not None}
    _check_types(number, known, _FIELDS)
    if known["type"] not in _TYPES:
        raise RecordError(number, f"unknown event type {known['type']!r}")
    if known.get("level", "ANY") not in _LEVELS:
        raise RecordError(number, f"unknown level {known['level']!r}")
    if isinstance(known.get("expect"), str) and known["expect"] not in ("absent", "present"):
        raise RecordError(number, f"unknown condition {known['expect']!r}")
    return Event(**{**known, "type": Type(known["type"]), "line": number})


def _check_types(number: int, known: Mapping[str, Any], wanted: Mapping[str, tuple[type, ...]]) -> None:
    for name, value in known.items():
        kinds = wanted[name]
        # In Python a bool is an int; in the file it is not.
        if not isinstance(value, kinds) or (isinstance(value, bool) and kinds in (_NUMBER, (int, str))):
            raise RecordError(number, f"{name!r} is {value!r}, not {' or '.join(k.__name__ for k in kinds)}")
