"""Applies a recorded log, and describes the outcome.

The recorder runs this module with the packages of an old release, and the test runs it with today's. It may
therefore use only what all releases have. Bytes appear as the inside of a Python literal.

A step of a log has a `note` for the reader, names a `group`, and has one of these:
- `entry`: the bytes of the group's next log entry, in hexadecimal.
- `cut`: the sealed group from which this one starts, with the `range` that it takes over.
- `join`: the sealed groups whose merge this one is, with their `ranges`.
"""

import inspect
from collections import Counter
from contextlib import suppress

from holdfast.keys import KeyRange
from holdfast.types import EventKind
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.state import State

LISTED_MAX = 8
"""Of more results or events than this, only the last ones are listed."""
RESULT_FIELDS = ("error", "revision", "value", "number", "deleted", "more", "next")
CHANGE_FIELDS = ("value", "revision", "ttl_ms", "copied", "refusal")
MARKS = ("removed_at", "counted_from", "counted_at", "hides_write", "premise", "changed_at")


def outcome_of(log, after_step=lambda state: state):
    """Returns the results of a log's entries, and the final state of its last group."""
    states, indexes, results = {}, Counter(), []
    for step in log["steps"]:
        group = step["group"]
        if "entry" in step:
            state = states.get(group) or State()
            indexes[group] += 1
            runs = state.apply_entry(bytes.fromhex(step["entry"]), (indexes[group], 1))
            answers = [_result(result) for run in runs for result in run]
            if answers:
                results.append(f"{step['note']}: {'; '.join(answers[-LISTED_MAX:])}")
        elif "cut" in step:
            state = states[step["cut"]].cut(*_range(step["range"]), step["cut"])
        else:
            state = _joined([states[source] for source in step["join"]], step)
        states[group] = after_step(state)
    state = states[group]
    digest = {"digest": state.digest()} if log.get("with_digest") else {}
    return digest | {
        "results": results,
        "revision": state.revision,
        "keys": {_text(item.key): _record(state.get(item.key)) for item in state.scan().items},
        "watches": {f"from group {source}": _watch(state, source, group) for source in states},
        "queues": [_queue(state, queue, log["awaited"]) for queue in getattr(state, "queues", {}).values()],
    }


def _range(bounds):
    return KeyRange(*(bound.encode() for bound in bounds))


def _joined(sources, step):
    arguments = [sources, step["join"], sources[0].policy]
    if "spans" in inspect.signature(State.joined).parameters:
        arguments.append([_range(bounds) for bounds in step["ranges"]])
    return State.joined(*arguments)


def _text(data):
    return repr(data)[2:-1] if len(data) <= 64 else f"{len(data)} bytes"


def _listed(fields):
    """Formats the fields that are set."""
    shown = {name: _text(value) if isinstance(value, bytes) else value for name, value in fields.items()}
    return " ".join(f"{name}={value}" for name, value in shown.items() if value)


def _result(result):
    """Formats a result without its message, whose wording may change."""
    fields = {name: getattr(result, name) for name in RESULT_FIELDS}
    if result.txn:
        fields["txn"] = [_result(step) for step in result.txn.results]
    if many := getattr(result, "many", None):
        fields["revisions"] = list(many.revisions)
        fields["errors"] = [error.error for error in many.errors]
    return _listed(fields) or "ok"


def _record(record):
    return _listed({"value": record.value, "revision": record.revision, "deadline_ms": record.deadline_ms})


def _watch(state, group, own_group):
    """Returns the oldest revision of a group at which a watch can resume, and the events that follow."""
    for revision in range(state.revision + 1):
        with suppress(LookupError):
            rest = state.resume(group, revision, own_group)
            events = list(state.events_after(rest) if isinstance(rest, int) else rest.events)
            last = [f"{it.revision} {EventKind(it.kind).name} {_text(it.key)}" for it in events[-LISTED_MAX:]]
            return {"resumes at": revision, "events": len(events), "last": last}
    return "compacted"


def _queue(state, queue, awaited):
    """Describes a queue. `awaited` has the key and the revision of each write that a client waits for."""
    name = queue.consumer.name
    return {
        "consumer": name,
        "changes": _take(state, queue, refused=False),
        "refused": _take(state, queue, refused=True),
        "round_revision": queue.age.round_revision,
        "missed": [
            key for key, revision in awaited.items() if state.has_missed(name, key.encode(), revision)
        ],
    }


def _take(state, queue, refused):
    from holdfast_node.cache.encoding.operations import decode_operation  # 0.1.0 lacks this module

    take = pb.Take(consumer=queue.consumer.id, refused=refused)
    op = decode_operation(pb.Operation(sequence=1, take=take).SerializeToString())
    return [_change(change) for change in state.read(op).changes.changes]


def _change(change):
    fields = {name: getattr(change, name) for name in CHANGE_FIELDS}
    fields.update(zip(MARKS, getattr(change, "marks", None) or (), strict=False))
    return f"{EventKind(change.kind).name} {_text(change.key)} {_listed(fields)}"
