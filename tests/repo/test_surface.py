"""Programs that use a release keep working: nothing public is removed, renamed or newly required.

The promise is in docs/operations/upgrade.md#compatibility. tests/release/surfaces describes each release.
"""

from __future__ import annotations

import copy
import functools
import pkgutil
import re
from collections.abc import Callable
from importlib import import_module
from typing import Any

import holdfast
import pytest
from holdfast_chaos.cluster import releases
from holdfast_node.feature_levels import LEVEL_MAX

from tests.release import chart_surface, format_surface, output, record, sdk_surface
from tests.release.comparing import WHAT_TO_DO, broken, broken_calls, broken_output
from tests.repo.sources import ROOT

RELEASES = list(releases.COMMITS)
CLOSED = (
    "Release {} has closed feature level {} (docs/internals/feature-levels.md). Keep each old form. Store or"
    " send a new one only from a higher level of feature_levels.py on, and list it with that level in ADDED"
    " of tests/release/format_surface.py. Differences:"
)


@functools.cache
def today(part: str) -> dict[str, Any]:
    """Once for all releases, because the SDK's description takes seconds."""
    return record.PARTS[part]()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "part"),
    [(r, part) for r in RELEASES for part in record.PARTS if part != "worker" or r not in RELEASES[:2]],
)
def test_the_public_interface_of_a_release_still_exists(release: str, part: str) -> None:
    """The SDK, command line, settings, metrics, holdfast.v1 and the worker (from 0.3.0 on) may only grow."""
    then = record.read(release, part)
    if "initial_level" in then.get("settings", ()):  # its default is the highest level, whichever that is
        then["settings"]["initial_level"]["default"] = LEVEL_MAX
    found = sorted(broken(then, today(part)))

    assert not found, "\n".join((WHAT_TO_DO.format(release), *found))


@pytest.mark.parametrize("module_name", sdk_surface.PUBLIC_MODULES)
def test_a_public_module_lists_all_its_public_names(module_name: str) -> None:
    """`__all__` has what any release recorded, and each new name without a leading underscore."""
    module = import_module(module_name)
    released = {name for release in RELEASES for name in record.read(release, "sdk").get(module_name, ())}
    listed = set(vars(module).get("__all__", ()))

    assert sorted((released | sdk_surface.own_names(module)) - listed) == []
    assert [name for name in listed if not hasattr(module, name)] == []


def test_every_module_without_an_underscore_is_public() -> None:
    """Except for the generated stubs, and for `holdfast.cli`, which only starts the command."""
    modules = {module.name for module in pkgutil.iter_modules(holdfast.__path__, "holdfast.")}
    public = {name for name in modules if not name.startswith("holdfast._")}

    assert public - {"holdfast.v1", "holdfast.cli"} == set(sdk_surface.PUBLIC_MODULES)


@pytest.mark.slow
def test_the_output_that_scripts_read_still_exists() -> None:
    """Real clusters show that exit codes, JSON keys and types, HTTP routes and jobs are unchanged."""

    def changes() -> set[str]:
        now = output.describe()
        return {
            f"{release}: {sentence}"
            for release in RELEASES
            for sentence in broken_output(record.read(release, record.OUTPUT), now)
        }

    found = changes()
    if found:  # a busy machine may refuse a command, but a real difference appears twice
        found &= changes()

    assert not found, "\n".join((WHAT_TO_DO.format(" or ".join(RELEASES)), *sorted(found)))


@pytest.mark.parametrize("release", [r for r in RELEASES if record.path_of(r, record.FORMATS).exists()])
def test_the_formats_of_a_release_still_exist(release: str) -> None:
    """Its data and its nodes use them, so no kind of entry, field or layout may go or change."""
    then = record.read(release, record.FORMATS)
    del then["level"]

    assert sorted(broken(then, format_surface.describe())) == []


@pytest.mark.parametrize("release", [r for r in RELEASES if record.path_of(r, record.CHART).exists()])
def test_the_chart_takes_the_values_of_a_release(release: str) -> None:
    """With the same types and defaults, and at least the same range."""
    found = sorted(broken(record.read(release, record.CHART), chart_surface.describe(ROOT)))

    assert not found, "\n".join((WHAT_TO_DO.format(release), *found))


def test_the_feature_level_of_the_latest_release_is_closed() -> None:
    """Its nodes would misread a new kind of entry, field or layout, so each must belong to a higher level."""
    then = record.read(releases.LATEST, record.FORMATS)

    found = format_surface.unassigned(then, format_surface.describe(), format_surface.ADDED)

    assert not found, "\n".join((CLOSED.format(releases.LATEST, then["level"]), *found))


def test_each_release_is_recorded_and_in_the_manual() -> None:
    """The table in upgrade.md has the same versions, commits and levels."""
    page = (ROOT / "docs/operations/upgrade.md").read_text()
    rows = re.findall(r"^\| ([\d.]+) \| `(\w+)` \| (\d+) \|", page, re.MULTILINE)

    assert {version: commit for version, commit, _ in rows} == releases.COMMITS
    assert {path.name for path in record.SURFACES.iterdir()} == releases.COMMITS.keys()
    for version, _, level in rows[1:]:  # the first release had no levels
        assert record.read(version, record.FORMATS)["level"] == int(level)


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


@pytest.mark.slow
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


GO, NPM = "holdfast.invalid/holdfast", "holdfast-client"
JAVA_CLIENT = ("holdfast.client.Holdfast", "members")
NPM_PUT = (NPM, "Holdfast", "members", "put")
REQUIRED = {"required": True}


@pytest.mark.parametrize(
    ("language", "change", "says"),
    [
        ("go", drop(GO, "Client", "methods", "Touch"), "Client Touch is gone"),
        ("go", put("int", GO, "Item", "members", "Revision"), "Item Revision was 'uint64' and is 'int'"),
        ("go", drop(GO, "TTL", "implements", 1), "TTL implements: PutOption is gone"),
        ("java", drop(*JAVA_CLIENT, "public boolean delete(K)"), "public boolean delete(K) is gone"),
        ("java", put(REQUIRED, "holdfast.client.Options$ForPut", "members", "m()"), "is new and required"),
        ("node", drop(*NPM_PUT, "arguments", 2, "members", "ttlMs"), "put argument 3 ttlMs is gone"),
        ("node", put(True, *NPM_PUT, "arguments", 2, "required"), "put argument 3 is required now"),
        ("node", drop(NPM, "Bytes", "types", 1), "Bytes types: string is gone"),
    ],
)
def test_every_break_of_a_package_is_found(language: str, change: Callable[[Any], None], says: str) -> None:
    """tests/clients compares these records with today's packages, because that needs their compilers."""
    then = record.read("0.4.0", record.package_part(language))
    now = copy.deepcopy(then)
    assert list(broken(then, now)) == []
    change(now)

    found = list(broken(then, now))

    assert any(says in sentence for sentence in found), found


KEYV = (f"{NPM}/keyv", "KeyvHoldfast", "members")
SPRING_CACHE = ("holdfast.spring.HoldfastProperties$Cache", "members")


@pytest.mark.parametrize(
    ("part", "change", "says"),
    [
        ("node_package", drop(*KEYV, "wrap"), "KeyvHoldfast wrap is gone"),
        ("java_package", drop(*SPRING_CACHE, "public java.time.Duration ttl()"), "ttl() is gone"),
        ("chart", drop("extraEnv[].valueFrom"), "extraEnv[].valueFrom is gone"),
        ("chart", put("7", "backup.keep", "default"), "backup.keep default was '14' and is '7'"),
        ("chart", drop("userId", "takes", 1), "userId takes: null is gone"),
        ("chart", put([1, 8], "processes", "bounds"), "processes bounds were [1, 16]"),
    ],
)
def test_every_break_of_an_adapter_or_the_chart_is_found(
    part: str, change: Callable[[Any], None], says: str
) -> None:
    then = record.read("0.6.0", part)
    now = copy.deepcopy(then)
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


PLAN = ("messages", "holdfast_node.v1.PlacementPlan")
FIELD = {"number": 99, "type": "bytes", "cardinality": "singular"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "path", "is_growth"),
    [
        (put(FIELD, *PLAN, "owner"), "messages holdfast_node.v1.PlacementPlan owner", True),
        (put(FIELD, "messages", "holdfast_raft.v1.Hello", "new"), "messages holdfast_raft.v1.Hello", True),
        (put({}, "messages", "holdfast_node.v1.New"), "messages holdfast_node.v1.New", True),
        (lambda formats: formats["shard entries"].append("kind 99"), "shard entries kind 99", True),
        (put(99, *PLAN, "id", "number"), "messages holdfast_node.v1.PlacementPlan id", False),
        (drop(*PLAN, "id"), "messages holdfast_node.v1.PlacementPlan id", False),
        (put(99, "features", "4"), "features 4", False),
        (put(5, "levels", "QUEUES_LEVEL"), "levels QUEUES_LEVEL", False),
    ],
)
def test_a_format_grows_only_in_a_higher_level(
    change: Callable[[Any], None], path: str, is_growth: bool
) -> None:
    """A higher LEVEL_MAX alone allows nothing: the addition must name that level. Nothing allows a change."""
    then = record.read(releases.LATEST, record.FORMATS)
    now, closed = copy.deepcopy(then), then["level"]
    change(now)
    higher = now | {"level": closed + 1}

    assert format_surface.unassigned(then, now, {})[0].startswith(path)
    assert format_surface.unassigned(then, now, {path: closed + 1})
    assert format_surface.unassigned(then, higher, {})
    assert format_surface.unassigned(then, higher, {path: closed})
    assert (format_surface.unassigned(then, higher, {path: closed + 1}) == []) == is_growth
