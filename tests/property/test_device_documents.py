"""From every earlier point, a sync is exact: for any patches, also across a deletion or a restore."""

import asyncio
import json
import random
import struct
import unicodedata

import pytest
from holdfast._shared.documents.patches import delta, fields
from holdfast._shared.documents.syncing import NO_POINT
from holdfast.testing import FakeClient
from holdfast_chaos.checkers.services.fleet import merge

pytestmark = pytest.mark.slow


def value(rng, depth=0):
    if not depth or (depth < 4 and rng.random() < 0.5):
        return {name: value(rng, depth + 1) for name in rng.sample(["a", "", "~/"], rng.randint(0, 2))}
    return rng.choice([None, None, 0, 1, True, False, 1.0, "1", [], [None, {"a": None}]])


def text(document, path=()):
    for name in path:
        document = document.get(name) if isinstance(document, dict) else None
    return json.dumps(document, sort_keys=True)


async def history(rng):
    client, seen, line, backups, wanted = FakeClient(), {}, [], [], {}
    for _ in range(30):
        if backups and rng.random() < 0.1:
            stored, line, wanted = rng.choice(backups)
            await (client.put("d", stored) if stored else client.devices.delete("d"))
        patch, replace = value(rng), rng.random() < 0.15 or not seen  # partial settings keep other fields
        await client.devices.update("d", patch, replace=replace)
        wanted, now = merge({} if replace else wanted, patch), await client.devices.sync("d")
        assert text(seen.setdefault(now.point, wanted)) == text(now.patch) == text(wanted)
        line = [*line, now.point]
        backups += [((await client.get("d")).value, [], wanted), (None, [], {})]
        for point, settings in seen.items():
            changes = await client.devices.sync("d", point)
            assert text(changes.applied_to(settings)) == text(wanted)
            if point == NO_POINT != now.point:
                assert changes.full
            elif point in line:
                assert not changes.full
                for path in fields(changes.patch):
                    assert len({text(seen[each], path) for each in line[line.index(point) :]}) > 1


@pytest.mark.parametrize("seed", range(40))
def test_a_sync_has_what_changed_and_nothing_else(seed):
    """Values turn into objects and back, and 1 into true."""
    asyncio.run(history(random.Random(seed)))


async def updates(rng):
    devices, wanted, point, version = FakeClient().devices, {}, "", 0
    for _ in range(30):
        patch, resend = value(rng), rng.random() < 0.3
        replaced = [name for name in ("a", "") if patch.get(name) is not None and rng.random() < 0.4]
        paths = [f"desired/{name}" for name in replaced]
        done = await devices.update(
            "d", patch, replace=paths, resend=resend and bool(patch), if_version=version
        )
        before, wanted = wanted, merge(merge(wanted, dict.fromkeys(replaced)), patch)
        changed = done.changed.get("desired", {})
        assert text(merge(before, changed)) == text(wanted)
        assert all(text(before, path) != text(wanted, path) for path in fields(changed))
        assert (done.created, done.version) == (
            not version,
            version + bool(changed or done.resent or not version),
        )
        changes = await devices.sync("d", point)
        assert text(changes.applied_to(before)) == text(wanted)
        assert changes.full or fields(done.resent).items() <= fields(changes.patch).items()
        assert changes.full or bool(changes) == bool(changed or done.resent)
        point, version = changes.point, done.version


@pytest.mark.parametrize("seed", range(40))
def test_an_update_says_what_it_has_done(seed):
    """With inner objects that are replaced, and fields that are sent again."""
    asyncio.run(updates(random.Random(seed)))


def as_a_device_prints(rng, given, *, in_array=False):
    """With 32-bit floats, another Unicode form and order, and without what is empty."""
    if isinstance(given, dict):
        items = rng.sample([*given.items()], len(given))
        found = {as_a_device_prints(rng, k): as_a_device_prints(rng, v, in_array=in_array) for k, v in items}
        return {k: v for k, v in found.items() if v is not None and (in_array or v != {})}
    if isinstance(given, list):
        return [as_a_device_prints(rng, each, in_array=True) for each in given]
    if isinstance(given, str):
        return unicodedata.normalize("NFD", given)
    if isinstance(given, float):
        (single,) = struct.unpack("f", struct.pack("f", given))
        return float(rng.choice(["%.9g", "%.15g", "%.17g"]) % single)
    return float(given) if type(given) is int else given


def setting(rng, depth=0):
    if not depth or (depth < 3 and rng.random() < 0.4):
        return {name: setting(rng, depth + 1) for name in rng.sample(["a", "b", "é"], rng.randint(0, 3))}
    if depth < 3 and rng.random() < 0.3:
        return [setting(rng, depth + 1) for _ in range(rng.randint(0, 2))]
    return rng.choice([None, True, 7, 10**23, "Köln", round(rng.uniform(-500, 500), rng.randint(0, 12))])


@pytest.mark.parametrize("seed", range(5))
def test_the_delta_clears_when_the_device_agrees(seed):
    """However it prints its settings."""
    rng = random.Random(seed)
    for _ in range(400):
        desired = merge({}, setting(rng))
        assert delta(desired, as_a_device_prints(rng, desired)) == {}


@pytest.mark.parametrize(
    ("wanted", "actual"),
    [
        (1, True), ([0], [False]), ("1", 1), (1_700_000_001, 1_700_000_000), (1e9 + 0.5, 1e9),
        (59.9138690, 59.9138691), (21.3, 21.300001), (20.000001, 20.0), (0.10000001, 0.1), (1e300, 1.2345678),
        (2**53 + 1, float(2**53)), ([1, 2], [2, 1]), ([1], [1, 1]), ([{"a": 1}], [{"a": 1, "b": 2}]),
        ([], None), ({}, 0), ({"a": 1}, []), ([{}], [None]), ("é", "e"), ("²", "2"),
    ],
)  # fmt: skip
def test_the_delta_keeps_what_differs(wanted, actual):
    """No tolerance hides a small change."""
    assert delta({"x": wanted}, {"x": actual}) == {"x": wanted}
