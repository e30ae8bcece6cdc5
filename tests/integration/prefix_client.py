"""A client of Watch.WatchPrefix: it applies responses and remembers the last point."""

from __future__ import annotations

from collections import defaultdict

import grpc
import pytest
from holdfast.keys import KeyRange
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import WatchStub

WITHIN_S = 90


class PrefixClient:
    """table: the keys as it knows them. changes: each key's values after the snapshot; None: deleted."""

    def __init__(self, **request):
        self.request = request
        self.point = b""
        self.table = {}
        self.changes = defaultdict(list)
        self.hashes = {}
        self.resets = self.snapshot_keys = 0
        self.is_caught_up = False
        self.call = None

    def open(self, channel, **options):
        """Calls again, with the last point."""
        self.close()
        self.is_caught_up = False
        request = pb.WatchPrefixRequest(point=self.point, **self.request)
        self.call = WatchStub(channel).WatchPrefix(request, **{"timeout": WITHIN_S, **options})
        return self

    def close(self):
        if self.call is not None:
            self.call.cancel()

    def take(self):
        return self.apply(next(self.call))

    def apply(self, response):
        if response.start_over:
            self.table, self.resets, self.is_caught_up = {}, self.resets + 1, False
        for places in response.forget:
            gone = KeyRange(places.start, places.end)
            self.table = {
                key: value for key, value in self.table.items() if self.hashes[key] + key not in gone
            }
            self.is_caught_up = False
        for event in response.events:
            self.apply_event(event)
        assert not (response.caught_up and self.is_caught_up), "the mark comes once"
        assert response.point, "every response has a point"
        self.is_caught_up |= response.caught_up
        self.point = response.point
        return response

    def apply_event(self, event):
        value = event.value if event.HasField("value") else None
        self.hashes[event.key] = event.hash
        if event.kind == pb.Event.KIND_SNAPSHOT:
            self.snapshot_keys += 1
        else:
            self.changes[event.key].append(value)
        if value is None:
            self.table.pop(event.key, None)
        else:
            self.table[event.key] = value

    def until(self, is_reached):
        while not is_reached():
            self.take()
        return self

    def catch_up(self):
        return self.until(lambda: self.is_caught_up)

    def end(self):
        """Takes responses until the call fails. Returns the name of its status, and the message."""
        with pytest.raises(grpc.RpcError) as failure:
            self.until(lambda: False)
        return failure.value.code().name, failure.value.details()
