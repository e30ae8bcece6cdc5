"""What the SDK decodes: values, or a DecodeError or ValueError, after which it asks another node."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

from google.protobuf.message import DecodeError
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.shard_messages import map_message
from holdfast.token import Token
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.placement_pb2 import GetMapResponse

from tests.fuzz.protobufs import filled, pack, unpack
from tests.fuzz.samples import MAP, TOKEN


def _stream(data: bytes) -> None:
    response, token = wire.StreamResponse.FromString(data), Token()
    wire.shard_map(response.welcome.map)
    for answers in response.answers:
        token.raise_to(wire.token_entry(answers.token))
        for result in answers.results:
            str(wire.failure(result.error, result.revision))
            wire.items(result.page)
            list(map(wire.step_result, result.txn.results))


def _watch(data: bytes) -> None:
    for response in wire.watch_responses(data):
        wire.watch_events(response)
        str(wire.failure(response.cancelled))


def _map(data: bytes) -> None:
    _, shards = wire.get_map_response(data)
    for shard in shards.shards:
        assert shards.at(shard.namespace, shard.range.start) == shard
        assert all(shards.at(shard.namespace, place) for place in (b"", shard.range.end, b"\xff" * 9))


_DECODERS = (_stream, _watch, _map)
_ERROR = {"reason": 3, "outcome": 1, "message": "m", "shards": map_message(MAP).shards}
_RESULTS = [pb.Result(error=_ERROR), filled(pb.Result(), "page", "txn", depth=2)]
_RESPONSES = (
    pb.StreamResponse(
        welcome={"map": map_message(MAP)}, answers=[{"token": TOKEN["entries"][0], "results": _RESULTS}]
    ),
    filled(pb.WatchResponse(also=[{"cancelled": _ERROR}]), "events", "point"),
    GetMapResponse(cluster_id="test", map=map_message(MAP)),
)
SEEDS = [pack(bytes([number]), each.SerializeToString()) for number, each in enumerate(_RESPONSES)]


def check(data: bytes) -> bool:
    parts = unpack(data)
    try:
        _DECODERS[sum(parts[0]) % len(_DECODERS)](parts[-1])
    except DecodeError, ValueError:
        return False
    return True


running = partial(nullcontext, check)
