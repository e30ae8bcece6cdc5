"""From every earlier point, a sync is exact: for any patches, also across a deletion or a restore."""

import asyncio
import json
import random

import pytest
from holdfast._shared.documents.patches import fields
from holdfast.testing import FakeClient
from holdfast_chaos.checkers.services.fleet import merge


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
        patch, replace = value(rng), rng.random() < 0.15
        await client.devices.update("d", patch, replace=replace)
        wanted, now = merge({} if replace else wanted, patch), await client.devices.sync("d")
        assert text(seen.setdefault(now.point, wanted)) == text(now.patch) == text(wanted)
        line = [*line, now.point]
        backups += [((await client.get("d")).value, [], wanted), (None, [], {})]
        for point, settings in seen.items():
            changes = await client.devices.sync("d", point)
            assert text(changes.applied_to(settings)) == text(wanted)
            if point in line:
                assert not changes.full
                for path in fields(changes.patch):
                    assert len({text(seen[each], path) for each in line[line.index(point) :]}) > 1


@pytest.mark.parametrize("seed", range(40))
def test_a_sync_has_what_changed_and_nothing_else(seed):
    """Values turn into objects and back, and 1 into true."""
    asyncio.run(history(random.Random(seed)))
