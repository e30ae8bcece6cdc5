"""Programs that use a release keep working: nothing public is removed, renamed or newly required.

The promise is in docs/compatibility.md. tests/release/surfaces describes each release.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

import pytest
from holdfast_node.feature_levels import LEVEL_MAX

from tests.release import format_surface, output, record
from tests.release.comparing import broken, broken_calls, broken_output, differences

RELEASES = sorted(path.name for path in record.SURFACES.iterdir())
WHAT_TO_DO = (
    "Programs use what release {} offered (docs/compatibility.md). Keep the old form beside the new one, or"
    " make the new argument optional. The record of a release is not edited. Broken:"
)


@pytest.mark.parametrize("part", record.PARTS)
@pytest.mark.parametrize("release", RELEASES)
def test_the_public_interface_of_a_release_still_exists(release: str, part: str) -> None:
    """The SDK, command line, settings, metrics and holdfast.v1 may only grow."""
    then = record.read(release, part)
    if "initial_level" in then.get("settings", ()):  # its default is the highest level, whichever that is
        then["settings"]["initial_level"]["default"] = LEVEL_MAX
    found = sorted(broken(then, record.PARTS[part]()))

    assert not found, "\n".join((WHAT_TO_DO.format(release), *found))


def test_the_output_that_scripts_read_still_exists() -> None:
    """Real clusters show that exit codes, JSON keys and types, and HTTP paths are unchanged."""

    def changes() -> set[str]:
        today = output.describe()
        return {
            f"{release}: {sentence}"
            for release in RELEASES
            for sentence in broken_output(record.read(release, record.OUTPUT), today)
        }

    found = changes()
    if found:  # a busy machine may refuse a command, but a real difference appears twice
        found &= changes()

    assert not found, "\n".join((WHAT_TO_DO.format(" or ".join(RELEASES)), *sorted(found)))


@pytest.mark.parametrize("release", [r for r in RELEASES if record.path_of(r, record.FORMATS).exists()])
def test_the_feature_level_of_a_release_is_closed(release: str) -> None:
    """Its nodes would misread a new kind of entry, stored field or layout, so those need a new level."""
    then, now = record.read(release, record.FORMATS), format_surface.describe()

    has_new_level = now.pop("level") > then.pop("level")
    found = list(broken(then, now)) if has_new_level else differences(then, now)

    assert not found, (
        f"Nodes of {release} must read all that is stored at their level. Keep the old form, and put the new"
        f" one behind a new level in feature_levels.py (docs/design/feature-levels.md). Changed: {found}"
    )


def drop(*path: str | int) -> Callable[[Any], None]:
    """Removes the value at a path."""

    def act(surface: Any) -> None:
        for key in path[:-1]:
            surface = surface[key]
        del surface[path[-1]]

    return act


def put(value: Any, *path: str | int) -> Callable[[Any], None]:
    """Sets the value at a path."""

    def act(surface: Any) -> None:
        for key in path[:-1]:
            surface = surface[key]
        surface[path[-1]] = value

    return act


CLIENT = ("holdfast", "Client")
PUT_FIELDS = ("messages", "holdfast.v1.Put")


@pytest.mark.parametrize(
    ("part", "change", "says"),
    [
        ("sdk", drop(*CLIENT), "holdfast Client is gone"),
        ("sdk", drop(*CLIENT, "methods", "touch"), "holdfast Client touch is gone"),
        ("sdk", put("(key, by=...)", *CLIENT, "methods", "increment"), "the argument ttl is gone"),
        ("sdk", put("(key, *, ttl)", *CLIENT, "methods", "touch"), "the argument ttl is required now"),
        ("sdk", drop("holdfast", "Item", "fields", 1), "holdfast Item field 2 was 'value' and is 'revision'"),
        ("sdk", put(9, "holdfast", "Reason", "members", "BUSY"), "holdfast Reason BUSY was 4 and is 9"),
        ("sdk", drop("holdfast", "BusyError", "bases", 2), "holdfast BusyError bases: HoldfastError is gone"),
        ("command_line", drop("holdfast op list"), "holdfast op list is gone"),
        ("command_line", drop("holdfast put", "options", "--ttl"), "holdfast put --ttl is gone"),
        ("command_line", drop("holdfast cas", "arguments", 2), "holdfast cas arguments: VALUE is gone"),
        (
            "command_line",
            put(True, "holdfast put", "options", "--ttl", "required"),
            "holdfast put --ttl is required now",
        ),
        (
            "command_line",
            put({"takes": "text", "required": True}, "holdfast put", "options", "--new"),
            "holdfast put --new is new and required",
        ),
        (
            "command_line",
            drop("holdfast get", "options", "--level", "choices", 1),
            "choices: session is gone",
        ),
        ("node", drop("settings", "zone"), "zone is gone"),
        ("node", put(76, "settings", "raft.heartbeat_ms", "default"), "default was 75 and is 76"),
        ("node", put([9, 20], "settings", "raft.heartbeat_ms", "bounds"), "bounds were [5, 20000]"),
        ("node", drop("settings", "zone", "variables", 0), "zone variables: HOLDFAST_ZONE is gone"),
        ("node", drop("metrics", "holdfast_streams"), "holdfast_streams is gone"),
        ("node", drop("metrics", "holdfast_forwarded", "type"), "holdfast_forwarded type is gone"),
        ("node", drop("metrics", "holdfast_shard_keys", "labels", 0), "labels: shard is gone"),
        ("protocol", drop("services", "holdfast.v1.Cache", "Touch"), "holdfast.v1.Cache Touch is gone"),
        ("protocol", drop(*PUT_FIELDS, "value"), "holdfast.v1.Put value is gone"),
        ("protocol", put(99, *PUT_FIELDS, "value", "number"), "Put value number was"),
        ("protocol", put("string", *PUT_FIELDS, "value", "type"), "value type was 'bytes' and is 'string'"),
        ("protocol", drop("enums", "holdfast.v1.Level", "LEVEL_ANY"), "holdfast.v1.Level LEVEL_ANY is gone"),
    ],
)
def test_every_removal_is_found(part: str, change: Callable[[Any], None], says: str) -> None:
    """The message names what was removed, renamed, changed or newly required."""
    then = record.read(RELEASES[0], part)
    now = copy.deepcopy(then)
    assert list(broken(then, now)) == []
    change(now)

    found = list(broken(then, now))

    assert any(says in sentence for sentence in found), found


GET = "holdfast get a/1"


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (drop(GET, "json", "revision"), "holdfast get a/1: the key .revision is gone"),
        (put("text", GET, "json", "revision"), ".revision was 'integer' and is 'text'"),
        (drop("holdfast shard list", "json", 0, "leader"), "the key .[].leader is gone"),
        (put(0, "holdfast get a/missing", "exit"), "holdfast get a/missing: exit was 1 and is 0"),
        (put(404, "GET /readyz", "status"), "GET /readyz: status was 200 and is 404"),
        (drop("GET /readyz"), "GET /readyz: status was 200 and is None"),
        (put(False, "gRPC holdfast.v1.Cache/Get", "served"), "Cache/Get: served was True and is False"),
    ],
)
def test_every_change_of_the_output_is_found(change: Callable[[Any], None], says: str) -> None:
    """The message names the removed key, changed type, changed exit code or missing path."""
    then = record.read(RELEASES[0], record.OUTPUT)
    now = copy.deepcopy(then)
    assert list(broken_output(then, now)) == []
    put("text", GET, "json", "new")(now)
    assert list(broken_output(then, now)) == []
    change(now)

    found = list(broken_output(then, now))

    assert any(says in sentence for sentence in found), found


@pytest.mark.parametrize(
    ("part", "change"),
    [
        ("sdk", put({"call": "(key)"}, "holdfast", "new")),
        ("sdk", put("(key, by=..., *, more=..., **others)", *CLIENT, "methods", "increment")),
        ("sdk", put(["BaseException", "ConnectionError", "Exception", "HoldfastError", "RefusedError"],
                    "holdfast", "BusyError", "bases")),
        ("command_line", put({"takes": "text"}, "holdfast put", "options", "--new")),
        ("command_line", put({"arguments": [{"name": "KEY", "required": True}]}, "holdfast new")),
        ("node", put([1, 30_000], "settings", "raft.heartbeat_ms", "bounds")),
        ("node", put({"type": "gauge", "labels": []}, "metrics", "holdfast_new")),
        ("protocol", put({"number": 99, "type": "bytes", "cardinality": "singular"}, *PUT_FIELDS, "new")),
    ],
)  # fmt: skip
def test_additions_are_allowed(part: str, change: Callable[[Any], None]) -> None:
    """New names, fields, optional arguments and base classes, and wider bounds."""
    then = record.read(RELEASES[0], part)
    now = copy.deepcopy(then)
    change(now)

    assert now != then
    assert list(broken(then, now)) == []


@pytest.mark.parametrize(
    ("then", "now", "breaks"),
    [
        ("(key, value)", "(key, value, more=...)", False),
        ("(key, value)", "(key, value, more)", True),
        ("(key, value)", "(value, key)", True),
        ("(key, value)", "(key, *, value)", True),
        ("(key, *, ttl=...)", "(key, ttl=...)", False),
        ("(key, *, ttl=...)", "(key, **others)", False),
        ("(key, /)", "(name)", False),
        ("(key)", "(key, /)", True),
        ("(key=...)", "(key)", True),
        ("(*args)", "(key=...)", True),
        ("(key)", "()", True),
    ],
)
def test_every_call_that_worked_still_works(then: str, now: str, breaks: bool) -> None:
    """A new signature may only allow more calls."""
    assert bool(list(broken_calls(then, now))) == breaks
