"""A restore brings every setting of a backup, and keeps or reports every setting of its target.

The tests walk the fields of the messages, so they also cover a field that is added later.
"""

from __future__ import annotations

import pytest
from holdfast.v1.access_pb2 import NamespaceAccess
from holdfast.v1.backup_pb2 import Catalog
from holdfast.v1.placement_pb2 import Namespace, Planning
from holdfast.v1.types_pb2 import Mirror
from holdfast_cli.backup import permissions, settings
from holdfast_node.backup.catalog import restored_namespace
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.placement.codec import write
from holdfast_node.rpc.placement import convert
from holdfast_node.web.json_mapping import _is_repeated

SAMPLES = {"eviction_policy": "lru", "unit_separator": b":", "eviction": Namespace.EVICTION_NOEVICT}
FIGURES = ("name", "home", "shards", "keys", "bytes", "memory_bytes", "uncounted_shards")


def paths(descriptor, above=""):
    """Yields the path of each field. A repeated one counts as a whole."""
    for field in descriptor.fields:
        if field.message_type and not _is_repeated(field):
            yield from paths(field.message_type, f"{above}{field.name}.")
        else:
            yield above + field.name


def holder(message, path):
    *above, name = path.split(".")
    for each in above:
        message = getattr(message, each)
    return message, name


def changed(message, path):
    """Gives one field a value other than its default."""
    inner, name = holder(message, path)
    field = inner.DESCRIPTOR.fields_by_name[name]
    by_type = {field.TYPE_BOOL: True, field.TYPE_STRING: "x", field.TYPE_BYTES: b"x", field.TYPE_ENUM: 3}
    value = SAMPLES.get(path, by_type.get(field.type, 2000))
    if field.message_type:
        getattr(inner, name).add(name="x")
    elif _is_repeated(field):
        getattr(inner, name).append(value)
    else:
        setattr(inner, name, value)
    return message


def value_at(message, path):
    return getattr(*holder(message, path))


def namespace():
    return Namespace(name="shop", eviction=Namespace.EVICTION_CLOCK)


SETTINGS = [path for path in paths(Namespace.DESCRIPTOR) if path not in (*FIGURES, "device_rules.is_adopted")]


@pytest.mark.parametrize("path", SETTINGS)
def test_a_setting_of_the_target_is_kept_or_reported(path):
    saved, target = namespace(), changed(namespace(), path)
    before = value_at(target, path)

    settings.keep_own(saved, target, ())

    assert (value_at(saved, path) == before) != bool(settings.replaced(saved, target))


@pytest.mark.parametrize("path", SETTINGS)
def test_a_setting_that_only_the_backup_has_is_reported(path):
    (note,) = settings.replaced(changed(namespace(), path), namespace())

    assert note.startswith("namespace shop gets from the backup: ")


@pytest.mark.parametrize("path", SETTINGS)
def test_the_node_stores_each_setting_of_the_backup(path):
    saved = changed(namespace(), path)
    if path.startswith("mirror."):
        saved.mirror.role = Mirror.ROLE_FOLLOWING  # which is always broken afterwards
    if path.startswith("device_rules.table."):
        saved.device_rules.table.job = "x"

    space = restored_namespace(saved, None, LEVEL_MAX)

    stored = write(
        Namespace, space, consumers=[each.message() for each in space.consumers], device_rules=None
    )
    if rules := space.device_rules.message():
        stored.device_rules.CopyFrom(rules)
    if path == "consumers":
        assert [each.name for each in stored.consumers] == ["x"]
    else:
        assert value_at(stored, path) == value_at(saved, path)


@pytest.mark.parametrize(
    ("name", "policy", "levels", "result"),
    [
        ("default", "", (8, 9), "expiring"),
        ("default", "adaptive", (0, 9), "expiring"),
        ("default", "lru", (8, 9), "lru"),
        ("default", "adaptive", (9, 9), "adaptive"),
        ("default", "", (8, 8), "clock"),  # until the upgrade is finalized
        ("shop", "", (8, 9), "clock"),
    ],
)
def test_only_the_unchosen_eviction_of_an_old_backup_changes(name, policy, levels, result):
    saved = Namespace(name=name, eviction=Namespace.EVICTION_CLOCK, eviction_policy=policy)

    notes = settings.update_eviction(saved, *levels)

    assert restored_namespace(saved, None, levels[1]).eviction_name == result
    assert bool(notes) == (result == "expiring")


def test_a_target_that_has_a_successor_stays_fenced():
    saved, target = namespace(), namespace()
    target.mirror.role, target.mirror.peer = Mirror.ROLE_SUPERSEDED, "us"
    fenced = restored_namespace(target, None, LEVEL_MAX)

    assert restored_namespace(saved, fenced, LEVEL_MAX).mirror.role == Mirror.ROLE_SUPERSEDED
    assert "keeps its successor, us" in settings.keep_own(saved, target, ())[0]
    assert not settings.replaced(saved, target)


@pytest.mark.parametrize("path", list(paths(Planning.DESCRIPTOR)))
@pytest.mark.parametrize(("is_restored", "says"), [(True, "gets from the backup"), (False, "keeps its")])
def test_a_setting_of_the_planner_is_reported_where_it_differs(path, is_restored, says):
    saved = Catalog(planning=changed(Planning(), path))

    assert says in settings.of_planner(saved, Catalog(), is_restored=is_restored)[0]
    assert not settings.of_planner(saved, saved, is_restored=is_restored)
    assert path == "paused" or getattr(convert.requested_limits(saved.planning), path) == 2000


@pytest.mark.parametrize("path", [each for each in paths(NamespaceAccess.DESCRIPTOR) if each != "name"])
@pytest.mark.parametrize("is_own", [True, False])
def test_an_access_setting_of_either_side_is_kept(path, is_own):
    lax, strict = NamespaceAccess(name="shop"), changed(NamespaceAccess(name="shop"), path)
    catalogs = [Catalog(access={"namespace/shop": each.SerializeToString()}) for each in (strict, lax)]

    (result,) = permissions.namespace_settings(*catalogs[:: -1 if is_own else 1], {"shop": "shop"})

    assert value_at(result, path) == value_at(strict, path)


def test_a_catalog_has_no_other_settings():
    """Give a new field its own test here."""
    walked = {"namespaces", "planning", "access", "access_enabled"}

    assert set(Catalog.DESCRIPTOR.fields_by_name) == walked | {"cluster_id", "incarnation", "feature_level"}
