"""A session routes keys of hashed namespaces by their places, with the current map."""

import asyncio

import holdfast
from holdfast._shared.protocol import wire
from holdfast.types import Level
from holdfast.units import Units

from tests.unit.holdfast.reshaped_cluster import HashedCluster

UNITS = Units(1, hashed=True)
LOW, HIGH = 2, 3
# Of each half of the hash space, and with its place in the other one when taken for a key.
PLACE = next(bytes((n,)) for n in range(128, 256) if UNITS.placed(bytes((n,)))[0] < 128)
KEY = next(key for n in range(99) if UNITS.placed(key := b"%d" % n)[0] >= 128)


def routed(where: bytes, *, is_place: bool, stale: bool = False) -> tuple[int, int]:
    """The group an operation is sent to at first, and after the map has arrived."""

    async def run():
        cluster = HashedCluster(1, (b"\x80",))
        cluster.hashed = not stale
        async with cluster, holdfast.connect(cluster.endpoints) as client:
            session = client._backend
            kind = wire.get(Level.LINEARIZABLE)
            call = session.submit("default", where, KEY, kind, 1, 5.0, is_place=is_place)
            first = call.group
            cluster.hashed = True
            cluster.epoch += 1
            session.router.learn_map(wire.shard_map(cluster.map_message()), 0.0)
            session._route(call, asyncio.get_running_loop().time())
            call.cancel()
            return first, call.group

    return asyncio.run(run())


def test_keys_are_hashed_and_places_are_not():
    """A cursor or range start is a place already."""
    assert routed(KEY, is_place=False) == (HIGH, HIGH)
    assert routed(PLACE, is_place=True) == (HIGH, HIGH)


def test_a_retry_uses_the_newest_map():
    """The place of a key is computed for each attempt."""
    assert routed(KEY, is_place=False, stale=True) == (LOW, HIGH)
