"""Which keys of a backup count as expired, and which as missing."""

from __future__ import annotations

import pytest
from holdfast.v1 import backup_pb2 as pb
from holdfast_cli.backup import expiry
from holdfast_cli.backup.manifest import Image, Manifest
from holdfast_node.cache.keyspace.record import pack_record

IMAGE = Image("default", b"", b"", 2, 1, 1, stamp_ms=50_000, keys=0, size=0, sha256="")
RECORDS = pb.Records(
    places=[b"permanent", b"dead", b"brief", b"lasting"],
    records=[pack_record(0, 1, deadline_ms, b"v") for deadline_ms in (0, 60_000, 65_000, 600_000)],
)


@pytest.fixture
def time(monkeypatch):
    time = {"elapsed_ms": 0}
    monkeypatch.setattr(expiry, "_elapsed_ms", lambda: time["elapsed_ms"])
    return time


@pytest.mark.parametrize(
    ("now_ms", "ahead_ms", "restarts", "stamp_ms"),
    [
        (60_000, {}, False, 61_000),
        (60_000, {}, True, 50_000),
        (20_000, {}, False, 50_000),  # no key gets more than it had left
        (20_000, {2: 40_000}, False, 61_000),  # the image is from 10_000 by its node's clock
    ],
)
def test_ttls_count_the_time_since_the_backup(time, now_ms, ahead_ms, restarts, stamp_ms):
    manifest = Manifest.decode(Manifest(0, "0", False, pb.Catalog(), (), (), ahead_ms).encode(None), None)
    clock = expiry.Clock(now_ms, manifest.ahead_ms, restarts_ttls=restarts)
    time["elapsed_ms"] += 1000

    assert clock.stamp_ms(IMAGE) == stamp_ms


def test_only_keys_whose_time_is_up_count_as_expired(time):
    count = expiry.KeyCount()
    count.add(RECORDS, 60_000)
    assert [count.absent(held) for held in (None, 3, 1)] == [(1, 0), (1, 0), (1, 2)]

    time["elapsed_ms"] += 5000
    assert [count.absent(held) for held in (3, 2, 1)] == [(1, 0), (2, 0), (2, 1)]
    assert expiry.unexpired(RECORDS, 60_000).places == [b"permanent", b"brief", b"lasting"]
