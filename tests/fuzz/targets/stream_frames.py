"""A frame of Cache.Stream at a node: the stream survives, and each operation gets one result."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any

from google.protobuf.message import DecodeError
from holdfast.errors import Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.limits import FRAME_OPERATIONS_MAX

from tests.fuzz.samples import TOKEN, operations
from tests.fuzz.served import NEW_SESSION, SOON_MS, freshened, in_loop, node

_ALL = operations(SOON_MS)
SEEDS = [
    pb.StreamRequest(
        hello={"session": NEW_SESSION}, namespace=namespace, operations=some, token=TOKEN, timeout_ms=2000
    ).SerializeToString()
    for namespace in ("", "hashed")
    for some in (_ALL, *([each] for each in _ALL))
]


async def check(channel: Any, data: bytes) -> bool:
    call = channel.stream_stream("/holdfast.v1.Cache/Stream", None, pb.StreamResponse.FromString)
    responses = [response async for response in call(iter([freshened(data)]))]
    results = [result for response in responses for answers in response.answers for result in answers.results]
    with suppress(DecodeError):
        sent = pb.StreamRequest.FromString(data).operations
        assert len(results) == len(sent) or not 0 < len(sent) <= FRAME_OPERATIONS_MAX
    reasons = {result.error.reason for result in results}
    assert Reason.INTERNAL not in reasons
    return Reason.INVALID not in reasons


running = partial(in_loop, node, check)
