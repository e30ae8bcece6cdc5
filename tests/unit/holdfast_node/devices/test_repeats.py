"""The status of a write of Devices tells a retry policy whether to repeat it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from holdfast.errors import Reason, error
from holdfast.v1 import devices_pb2 as pb
from holdfast_node.devices import repeats


@pytest.mark.parametrize(("request_id", "pushback"), [("", "-1"), ("x", "250")])
def test_only_a_write_that_is_safe_to_repeat_names_its_wait_to_the_policy(request_id, pushback):
    request = pb.DevicesSyncRequest(reported="{}", request_id=request_id)
    busy = error(Reason.BUSY, "full", retry_after_ms=250)

    trailers = dict(
        repeats.status_of(request, SimpleNamespace(is_repeated=False, idempotency_key=""), busy).trailers
    )

    assert (trailers["grpc-retry-pushback-ms"], trailers["holdfast-retry-after-ms"]) == (pushback, "250")
