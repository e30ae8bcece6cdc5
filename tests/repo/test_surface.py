"""Programs that follow the latest release's manual keep working, unless an upgrade step names the break.

Formats never break. The promise is in docs/operations/upgrade.md#compatibility, and the record of the release
in tests/release/surfaces.
"""

from __future__ import annotations

import copy
import pkgutil
import re
from collections.abc import Callable, Iterable
from importlib import import_module
from typing import Any

import holdfast
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool
from holdfast_chaos.cluster import releases

from tests.release import chart_surface, format_surface, output, record, sdk_surface, upgrade_steps
from tests.release.comparing import Break, broken, broken_calls, broken_output
from tests.repo.sources import ROOT

CLOSED = (
    "Release {} has closed feature level {} (docs/internals/feature-levels.md), and no upgrade step changes"
    " that. Keep each old form. Store or send a new one only from a higher level of feature_levels.py on, and"
    " list it with that level in ADDED of tests/release/format_surface.py. Differences:"
)


def breaks_of(part: str, now: dict[str, Any]) -> list[Break]:
    """Compares a description with that part of the record."""
    then = record.read(part)
    if part == record.OUTPUT:
        return list(broken_output(then, now, record.read("command_line")))
    # Some values of the chart have the name of a node's setting.
    return list(broken(then, now, (".Values",) if part == record.CHART else ()))


@pytest.mark.slow
@pytest.mark.parametrize("part", record.PARTS)
def test_the_upgrade_steps_name_each_break_of_an_interface(part: str) -> None:
    """That is of the SDK, the command line, settings, metrics, holdfast.v1 and the worker."""
    upgrade_steps.require_named(breaks_of(part, record.PARTS[part]()))


def test_the_upgrade_steps_name_each_break_of_the_chart() -> None:
    upgrade_steps.require_named(breaks_of(record.CHART, chart_surface.describe(ROOT)))


@pytest.mark.slow
def test_the_upgrade_steps_name_each_break_of_the_output() -> None:
    """Real clusters show the exit codes, JSON keys and types, HTTP routes and jobs."""
    found = upgrade_steps.unnamed_today(breaks_of(record.OUTPUT, output.describe()))
    if found:  # a busy machine may refuse a command, but a real difference appears twice
        found &= set(breaks_of(record.OUTPUT, output.describe()))

    upgrade_steps.require_named(found)


@pytest.mark.parametrize("module_name", sdk_surface.WHOLE_MODULES)
def test_a_public_module_lists_all_its_public_names(module_name: str) -> None:
    module = import_module(module_name)

    assert sorted(sdk_surface.own_names(module) - set(module.__all__)) == []
    assert [name for name in module.__all__ if not hasattr(module, name)] == []


def test_every_module_without_an_underscore_is_described_or_known_as_internal() -> None:
    modules = {module.name for module in pkgutil.iter_modules(holdfast.__path__, "holdfast.")}
    visible = {name for name in modules if not name.startswith("holdfast._")}
    described = {*sdk_surface.WHOLE_MODULES, *sdk_surface.PARTLY_DOCUMENTED}
    described |= {*sdk_surface.HOMES, *sdk_surface.IN_SIGNATURES}

    assert visible - described - set(sdk_surface.INTERNAL_MODULES) == set()


def test_the_feature_level_of_the_latest_release_is_closed() -> None:
    """No kind of entry, field or layout may go or change, and a new one must belong to a higher level.

    Each release has passed this test, so the latest record includes the formats of all earlier ones.
    """
    then = record.read(record.FORMATS)

    found = format_surface.unassigned(then, format_surface.describe(), format_surface.ADDED)

    assert not found, "\n".join((CLOSED.format(releases.LATEST, then["level"]), *found))


def test_the_field_of_a_retired_message_keeps_its_number() -> None:
    """The latest release would read a new field with that number as the retired message."""
    then, now = record.read(record.FORMATS), format_surface.describe()
    for message, name in format_surface.retired_fields(then):
        if name in now["messages"][message]:
            continue
        declared = descriptor_pb2.DescriptorProto()
        descriptor_pool.Default().FindMessageTypeByName(message).CopyToProto(declared)
        number = then["messages"][message][name]["number"]

        assert any(each.start <= number < each.end for each in declared.reserved_range), (message, name)


def test_no_stored_message_holds_a_retired_one() -> None:
    holders = {message for message, _ in format_surface.retired_fields(record.read(record.FORMATS))}

    assert holders <= {"holdfast_raft.v1.Message"}


def test_only_the_latest_release_is_recorded() -> None:
    assert [path.name for path in record.SURFACES.iterdir()] == [releases.LATEST]


def test_each_release_is_in_the_manual() -> None:
    """The table in upgrade.md has the same versions and commits, and the recorded level."""
    page = (ROOT / "docs/operations/upgrade.md").read_text()
    rows = re.findall(r"^\| ([\d.]+) \| `(\w+)` \| (\d+) \|", page, re.MULTILINE)
    levels = {version: int(level) for version, _, level in rows}

    assert {version: commit for version, commit, _ in rows} == releases.COMMITS
    assert levels[releases.LATEST] == record.read(record.FORMATS)["level"]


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


def breaks_after(part: str, change: Callable[[Any], None]) -> list[Break]:
    """Returns the breaks that a change makes in a part of the record."""
    now = record.read(part)
    change(now)
    assert now != record.read(part)
    return breaks_of(part, now)


def assert_found(says: str, breaks: Iterable[Break]) -> None:
    sentences = [each.sentence for each in breaks]
    assert any(says in sentence for sentence in sentences), sentences


@pytest.mark.parametrize("part", sorted(path.stem for path in record.SURFACES.glob("*/*.json")))
def test_a_record_does_not_break_itself(part: str) -> None:
    assert breaks_of(part, record.read(part)) == []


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
        ("command_line", drop("holdfast plan list"), "holdfast plan list is gone"),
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
    assert_found(says, breaks_after(part, change))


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
    assert_found(says, breaks_after(record.package_part(language), change))


KEYV = (f"{NPM}/keyv", "KeyvHoldfast", "members")
SPRING_CACHE = ("holdfast.spring.HoldfastProperties$Cache", "members")


@pytest.mark.parametrize(
    ("part", "change", "says"),
    [
        ("node_package", drop(*KEYV, "wrap"), "KeyvHoldfast wrap is gone"),
        ("java_package", drop(*SPRING_CACHE, "public java.time.Duration ttl()"), "ttl() is gone"),
        ("chart", drop("extraEnv[].valueFrom"), "extraEnv[].valueFrom is gone"),
        ("chart", put("7", "backup.keep", "default"), "backup.keep default was '14' and is '7'"),
        ("chart", drop("userId", "takes", 1), "userId takes: integer is gone"),
        ("chart", put([1, 8], "processes", "bounds"), "processes bounds were [1, 16]"),
    ],
)
def test_every_break_of_an_adapter_or_the_chart_is_found(
    part: str, change: Callable[[Any], None], says: str
) -> None:
    assert_found(says, breaks_after(part, change))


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
    assert_found(says, breaks_after(record.OUTPUT, change))


@pytest.mark.parametrize(
    ("part", "change"),
    [
        ("sdk", put({"call": "(key)"}, "holdfast", "new")),
        ("sdk", put("(key, by=..., *, more=..., **others)", *CLIENT, "methods", "increment")),
        ("sdk", put(["BaseException", "ConnectionError", "Exception", "HoldfastError", "RefusedError"],
                    "holdfast", "BusyError", "bases")),
        ("command_line", put({"takes": "text"}, "holdfast put", "options", "--new")),
        ("command_line", put({"arguments": [{"name": "KEY", "required": True}]}, "holdfast new")),
        ("output", put("text", GET, "json", "new")),
        ("node", put([1, 30_000], "settings", "raft.heartbeat_ms", "bounds")),
        ("node", put({"type": "gauge", "labels": []}, "metrics", "holdfast_new")),
        ("protocol", put({"number": 99, "type": "bytes", "cardinality": "singular"}, *PUT_FIELDS, "new")),
    ],
)  # fmt: skip
def test_additions_are_allowed(part: str, change: Callable[[Any], None]) -> None:
    """New names, fields, optional arguments and base classes, and wider bounds."""
    assert breaks_after(part, change) == []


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


def changelog_with(*rows: str) -> str:
    table = "\n".join(("| if you | then |", "| --- | --- |", *rows))
    return f"# Changelog\n\n## [Unreleased]\n\n### Upgrade steps\n\n{table}\n"


def step_naming(names: Iterable[str]) -> str:
    return f"| use `{'` with `'.join(names)}` | Stop that. |"


NAMED_BREAKS = [
    ("sdk", drop(*CLIENT), ["holdfast.Client"]),
    ("sdk", drop(*CLIENT, "methods", "touch"), ["holdfast.Client.touch"]),
    ("sdk", put("(key, by=...)", *CLIENT, "methods", "increment"), ["holdfast.Client.increment"]),
    ("sdk", drop("holdfast", "Reason", "members", "BUSY"), ["holdfast.Reason", "BUSY"]),
    ("sdk", put("data", "holdfast", "Item", "fields", 1), ["holdfast.Item", "value"]),
    ("command_line", drop("holdfast put"), ["holdfast put"]),
    ("command_line", drop("holdfast put", "options", "--ttl"), ["holdfast put --ttl"]),
    ("command_line", drop("holdfast cas", "arguments", 2), ["holdfast cas", "VALUE"]),
    ("node", drop("settings", "zone"), ["zone"]),
    ("node", drop("settings", "raft.heartbeat_ms"), ["raft.heartbeat_ms"]),
    ("node", put(76, "settings", "raft.heartbeat_ms", "default"), ["raft.heartbeat_ms", "default"]),
    ("node", put([9, 20], "settings", "raft.heartbeat_ms", "bounds"), ["raft.heartbeat_ms", "bounds"]),
    ("node", drop("metrics", "holdfast_shard_keys", "labels", 0), ["holdfast_shard_keys", "shard"]),
    ("protocol", drop(*PUT_FIELDS, "value"), ["holdfast.v1.Put.value"]),
    ("output", drop(GET, "json", "revision"), ["holdfast get", ".revision"]),
    ("output", put(0, "holdfast get a/missing", "exit"), ["holdfast get", "exit"]),
    ("output", drop("holdfast shard list", "json", 0, "leader"), ["holdfast shard list", ".[].leader"]),
    ("chart", drop("processes"), [".Values.processes"]),
    ("java_package", drop(*JAVA_CLIENT, "public boolean delete(K)"), ["holdfast.client.Holdfast.delete(K)"]),
    ("node_package", drop(*NPM_PUT), ["holdfast-client.Holdfast.put"]),
]


@pytest.mark.parametrize(("part", "change", "names"), NAMED_BREAKS)
def test_a_break_is_accepted_only_with_a_step_that_has_all_its_names(
    part: str, change: Callable[[Any], None], names: list[str]
) -> None:
    breaks = breaks_after(part, change)
    apart = [step_naming([name]) for name in names if [name] != names]
    longer = step_naming(f"{name}s" for name in names)

    assert upgrade_steps.unnamed(breaks, changelog_with(step_naming(names))) == set()
    assert upgrade_steps.unnamed(breaks, changelog_with(*apart, longer)) == set(breaks) != set()


@pytest.mark.parametrize(
    ("part", "change", "owner"),
    [
        ("sdk", drop(*CLIENT), "holdfast"),
        ("sdk", drop(*CLIENT, "methods", "touch"), "holdfast.Client"),
        ("command_line", drop("holdfast plan list"), "holdfast plan"),
        ("command_line", drop("holdfast put", "options", "--ttl"), "holdfast put"),
        ("command_line", drop("holdfast put", "options", "--ttl"), "--ttl"),
        ("protocol", drop(*PUT_FIELDS, "value"), "holdfast.v1.Put"),
        ("chart", drop("processes"), "processes"),
    ],
)
def test_a_part_of_a_name_excuses_no_break(part: str, change: Callable[[Any], None], owner: str) -> None:
    assert upgrade_steps.unnamed(breaks_after(part, change), changelog_with(step_naming([owner])))


@pytest.mark.parametrize(
    "changelog",
    [
        "# Changelog\n",
        changelog_with("| set zone | Remove it. |"),
        changelog_with("| set `rack` | Use `zone`. |"),
        changelog_with("", "Remove `zone`."),
        changelog_with("", "### Changed", "", step_naming(["zone"])),
        changelog_with("", "## [0.7.0]", "", "### Upgrade steps", "", step_naming(["zone"])),
        changelog_with(step_naming(["zone"])).replace("[Unreleased]", "[Unreleased]\n\n## [0.7.0]"),
    ],
    ids=["none", "plain", "remedy", "prose", "other section", "also released", "only released"],
)
def test_only_the_first_cell_of_an_unreleased_step_names_a_break(changelog: str) -> None:
    assert upgrade_steps.unnamed(breaks_after("node", drop("settings", "zone")), changelog)


def test_an_unnamed_break_fails_with_the_names_that_its_step_needs() -> None:
    with pytest.raises(AssertionError, match=r"`holdfast\.Client\.touch`: holdfast Client touch is gone"):
        upgrade_steps.require_named(breaks_after("sdk", drop(*CLIENT, "methods", "touch")))


PLAN = ("messages", "holdfast_node.v1.PlacementPlan")
PEER = ("messages", "holdfast_raft.v1.Message")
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
        (drop("messages", "holdfast_node.v1.Batch"), "messages holdfast_node.v1.Batch", False),
        (drop(*PEER, "vote"), "messages holdfast_raft.v1.Message vote", False),
        (put(99, *PEER, "confirm", "number"), "messages holdfast_raft.v1.Message confirm", False),
        (drop("shard entries", 0), "shard entries kind 1, version 1", False),
        (drop("layouts", 0), "layouts", False),
    ],
)
def test_a_format_grows_only_in_a_higher_level(
    change: Callable[[Any], None], path: str, is_growth: bool
) -> None:
    """A higher LEVEL_MAX alone allows nothing: the addition must name that level. Nothing allows a change."""
    then = record.read(record.FORMATS)
    now, closed = copy.deepcopy(then), then["level"]
    change(now)
    higher = now | {"level": closed + 1}

    assert format_surface.unassigned(then, now, {})[0].startswith(path)
    assert format_surface.unassigned(then, now, {path: closed + 1})
    assert format_surface.unassigned(then, higher, {})
    assert format_surface.unassigned(then, higher, {path: closed})
    assert (format_surface.unassigned(then, higher, {path: closed + 1}) == []) == is_growth


def test_what_only_nodes_below_the_floor_use_may_go() -> None:
    then, now = record.read(record.FORMATS), record.read(record.FORMATS)
    drop("messages", "holdfast_raft.v1.Confirm")(now)
    drop(*PEER, "confirm")(now)
    drop("levels", "QUEUES_LEVEL")(now)

    assert format_surface.unassigned(then, now, {}) == []
