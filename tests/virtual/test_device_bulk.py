"""A stream without a session slows a bulk of device operations down instead of shedding them."""

import pytest

from tests.virtual.devices import Stream, fleet, update
from tests.virtual.scenarios import with_cluster
from tests.virtual.writes import hold_nothing

pytestmark = pytest.mark.slow


@with_cluster()
async def test_a_frame_that_takes_longer_than_its_timeout_succeeds(cluster, contexts, monkeypatch):
    monkeypatch.setattr("holdfast_node.requests.admission.BATCH_MAX", 1)
    monkeypatch.setattr("holdfast_node.requests.admission.JOINABLE_BATCH_SIZE", 0)
    monkeypatch.setattr("holdfast_node.rpc.cache.relay.AT_DEVICES_MAX", 4)
    await fleet(cluster)
    stream = Stream(cluster, 1, "bare")
    await stream.ask(update("first", desired="{}"))
    updates = [update(f"lamp-{n % 150}", desired=f'{{"n":{n}}}') for n in range(300)]

    results = await stream.ask(*updates, timeout_ms=200)

    assert [each.update_device.version for each in results] == [1] * 150 + [2] * 150
    await hold_nothing(contexts)
