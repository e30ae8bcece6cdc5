"""Bad input gets a typed error with the field or file and the limit, and never ends a node or a stream."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2
from holdfast_node import limits
from holdfast_raft.wal.records import HEAD, HEADER_BYTES

from tests.integration.command_line import Holdfast
from tests.integration.direct import Node, RawStream, error_of, text_key
from tests.integration.process_cluster import (
    FIRST_GROUP,
    NodeProcess,
    ProcessCluster,
    eventually,
    free_ports,
    running,
)

pytestmark = pytest.mark.slow

R = types_pb2
SPLIT = "m"
TEN_MINUTES_MS = 600_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("bad"), splits=(SPLIT,)) as found:
        yield found


@pytest.fixture
def node(cluster: ProcessCluster) -> Iterator[Node]:
    """The leader of the first shard, which has the keys before SPLIT."""
    with Node(cluster.leader().address) as found:
        yield found


@pytest.fixture
def stream(node: Node) -> Iterator[RawStream]:
    with node.stream() as found:
        yield found


def still_works(stream: RawStream) -> None:
    """Proves that the stream still works, by a write and a read."""
    not_after = stream.stamp_of(FIRST_GROUP) + 60_000
    put = stream.operation(b"alive", not_after, put=pb.Put(value=b"yes"))
    get = stream.operation(b"alive", get=pb.Get())
    answers = stream.ask([put, get])
    for sequence in (put.sequence, get.sequence):
        assert not answers[sequence][1].HasField("error"), answers[sequence]
    assert answers[get.sequence][1].value == b"yes"


def is_refused(result: pb.Result, reason: int, field: str, *words: str) -> None:
    problem = result.error
    assert (problem.reason, problem.outcome) == (reason, R.OUTCOME_REFUSED), problem
    assert problem.field == field, problem
    assert all(word in problem.message for word in words), problem


# ---- frames ---------------------------------------------------------------------------


def test_an_invalid_frame_is_refused(stream: RawStream) -> None:
    """A frame that is not protobuf gets INVALID with sequence 0, and the stream continues."""
    for garbage in (b"\xff\xff\xff", b"\x1a\x7f", b"not a frame at all"):
        stream.send(garbage)
        answer = stream.receive()[1]
        assert answer.sequence == 0
        is_refused(answer, R.REASON_INVALID, "", "StreamRequest")
    still_works(stream)


def test_an_invalid_operation_does_not_affect_the_others(stream: RawStream) -> None:
    """Only the broken operation in a frame is refused."""
    good = stream.operation(b"good", get=pb.Get()).SerializeToString()
    frame = b"".join(b"\x1a" + bytes([len(part)]) + part for part in (b"\xff\xff\xff", good))
    stream.send(frame)
    results = [stream.receive()[1] for _ in range(2)]
    broken = next(result for result in results if result.HasField("error"))
    is_refused(broken, R.REASON_INVALID, "", "Operation")
    assert {result.sequence for result in results} == {0, 1}
    still_works(stream)


def test_a_frame_above_its_limits_is_refused(stream: RawStream) -> None:
    """A frame with too many operations or bytes is refused as a whole, with the limit."""
    many = [stream.operation(b"k", get=pb.Get()) for _ in range(limits.FRAME_OPERATIONS_MAX + 1)]
    stream.send(pb.StreamRequest(operations=many).SerializeToString())
    answers = [stream.receive()[1] for _ in many]
    assert {answer.error.field for answer in answers} == {"operations"}
    is_refused(answers[0], R.REASON_INVALID, "operations", str(limits.FRAME_OPERATIONS_MAX))
    big = pb.Put(value=b"v" * limits.VALUE_BYTES_MAX)
    heavy = [stream.operation(b"k%d" % n, 1, put=big) for n in range(5)]
    stream.send(pb.StreamRequest(operations=heavy).SerializeToString())
    for operation in heavy:
        answer = stream.receive()[1]
        assert answer.sequence == operation.sequence
        is_refused(answer, R.REASON_INVALID, "", str(limits.FRAME_BYTES_MAX))
    still_works(stream)


def test_a_message_above_the_limit_of_grpc_only_ends_its_call(node: Node) -> None:
    """gRPC itself ends the call with RESOURCE_EXHAUSTED, and the connection stays open."""
    with node.stream() as stream:
        stream.send(bytes(32 << 20))
        with pytest.raises(grpc.RpcError) as refusal:
            stream.receive()
        assert refusal.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    with node.stream() as stream:
        still_works(stream)


def test_a_session_must_start_with_hello(node: Node) -> None:
    """The hello has a session of 16 bytes. It can still follow frames that were refused for its lack."""
    with node.stream(greets=False) as stream:
        operation = stream.operation(b"k", get=pb.Get())
        stream.send(pb.StreamRequest(operations=[operation], session=bytes(16)).SerializeToString())
        is_refused(stream.receive()[1], R.REASON_INVALID, "session", "hello")
        stream.send(pb.StreamRequest(hello=pb.Hello(session=b"short")).SerializeToString())
        is_refused(stream.receive()[1], R.REASON_INVALID, "hello.session", "16")
        hello = pb.Hello(session=bytes(16))
        stream.send(pb.StreamRequest(hello=hello, operations=[operation]).SerializeToString())
        assert not stream.receive()[1].HasField("error")


# ---- operations -----------------------------------------------------------------------


def _put(**fields: Any) -> Callable[[RawStream, int], pb.Operation]:
    return lambda stream, now: stream.operation(b"k", now + 60_000, put=pb.Put(**fields))


BAD_OPERATIONS: dict[str, tuple[Callable[[RawStream, int], pb.Operation], str, str]] = {
    "empty key": (lambda s, _: s.operation(get=pb.Get()), "key", "required"),
    "long key": (lambda s, _: s.operation(b"k" * 1025, get=pb.Get()), "key", "1024"),
    "long value": (_put(value=b"v" * (limits.VALUE_BYTES_MAX + 1)), "put.value", "1048576"),
    "short ttl": (_put(ttl_ms=9), "put.ttl_ms", "10"),
    "absurd ttl": (_put(ttl_ms=limits.TTL_MS_MAX + 1), "put.ttl_ms", str(limits.TTL_MS_MAX)),
    "two conditions": (_put(if_revision=1, if_absent=True), "put.if_revision", "excludes"),
    "no kind": (lambda s, _: s.operation(b"k"), "kind", "required"),
    "no not_after": (lambda s, _: s.operation(b"k", put=pb.Put()), "not_after_ms", "required"),
    "far not_after": (
        lambda s, now: s.operation(b"k", now + 2 * TEN_MINUTES_MS, put=pb.Put()),
        "not_after_ms",
        str(TEN_MINUTES_MS),
    ),
    "bounded without bound": (
        lambda s, _: s.operation(b"k", get=pb.Get(level=R.LEVEL_BOUNDED)),
        "get.bound_ms",
        "3600000",
    ),
    "unknown level": (lambda s, _: s.operation(b"k", get=pb.Get(level=77)), "get.level", ""),
    "long page": (lambda s, _: s.operation(scan=pb.Scan(limit=1001)), "scan.limit", "1000"),
    "range backwards": (
        lambda s, _: s.operation(scan=pb.Scan(range=pb.KeyRange(start=b"b", end=b"a"))),
        "scan.range.end",
        "before",
    ),
    "empty txn": (lambda s, now: s.operation(b"", now + 60_000, txn=pb.Txn()), "txn", "empty"),
    "impossible bounds": (
        lambda s, now: s.operation(b"k", now + 60_000, increment=pb.Increment(by=1, minimum=9, maximum=1)),
        "increment.minimum",
        "maximum",
    ),
}


@pytest.mark.parametrize("name", BAD_OPERATIONS)
def test_an_operation_outside_its_bounds_is_refused(stream: RawStream, name: str) -> None:
    """The error has the field and its limit."""
    make, field, words = BAD_OPERATIONS[name]
    operation = make(stream, stream.stamp_of(FIRST_GROUP))
    result = stream.ask([operation])[operation.sequence][1]
    is_refused(result, R.REASON_INVALID, field, words)
    still_works(stream)


def test_a_write_after_its_deadline_is_refused(stream: RawStream) -> None:
    """A write whose not_after_ms has passed gets TOO_LATE and has no effect."""
    late = stream.operation(b"late", stream.stamp_of(FIRST_GROUP) - 1, put=pb.Put(value=b"x"))
    assert stream.ask([late])[late.sequence][1].error.reason == R.REASON_TOO_LATE
    get = stream.operation(b"late", get=pb.Get())
    assert stream.ask([get])[get.sequence][1].revision == 0


def test_an_unknown_field_is_refused(stream: RawStream) -> None:
    """The field may change the meaning of the operation, so it must not be ignored."""
    operation = stream.operation(b"k", get=pb.Get())
    stream.send(_frame_of(operation.SerializeToString() + b"\xf8\x07\x01"))  # field 127, varint
    is_refused(stream.receive()[1], R.REASON_INVALID, "", "127")
    still_works(stream)


def _frame_of(operation: bytes) -> bytes:
    return b"\x1a" + bytes([len(operation)]) + operation


def test_an_unknown_namespace_is_refused(node: Node, stream: RawStream) -> None:
    """On the stream and in unary calls, with the name in the message."""
    operation = stream.operation(b"k", get=pb.Get())
    result = stream.ask([operation], namespace="nowhere")[operation.sequence][1]
    is_refused(result, R.REASON_UNKNOWN_NAMESPACE, "namespace", "nowhere")
    with pytest.raises(grpc.RpcError) as refusal:
        node.cache.Get(pb.GetRequest(key=text_key("k", namespace="nowhere")))
    assert refusal.value.code() is grpc.StatusCode.NOT_FOUND
    assert "nowhere" in error_of(refusal.value).message
    still_works(stream)


def test_a_transaction_over_two_shards_is_refused(stream: RawStream) -> None:
    """It gets CROSS_SHARD with both shards, and has no effect."""
    steps = [pb.TxnOperation(key=key, put=pb.Put(value=b"x")) for key in (b"a/txn", b"z/txn")]
    txn = stream.operation(b"", stream.stamp_of(FIRST_GROUP) + 60_000, txn=pb.Txn(then=steps))
    problem = stream.ask([txn])[txn.sequence][1].error
    assert (problem.reason, problem.outcome) == (R.REASON_CROSS_SHARD, R.OUTCOME_REFUSED)
    assert [(shard.start, shard.end) for shard in problem.shards] == [(b"", b"m"), (b"m", b"")]
    get = stream.operation(b"a/txn", get=pb.Get())
    assert stream.ask([get])[get.sequence][1].revision == 0


def test_an_invalid_token_is_refused(node: Node, stream: RawStream) -> None:
    """A token of another cluster, or with impossible entries, gets BAD_TOKEN."""
    level = pb.Get(level=R.LEVEL_SESSION)
    backwards = types_pb2.TokenEntry(start=b"b", end=b"a", group=2, index=1)
    for token in (
        types_pb2.Token(cluster_id="another"),
        types_pb2.Token(cluster_id="test", entries=[backwards]),
    ):
        operation = stream.operation(b"k", get=level)
        result = stream.ask([operation], token=token)[operation.sequence][1]
        is_refused(result, R.REASON_BAD_TOKEN, "token")
        with pytest.raises(grpc.RpcError) as refusal:
            node.cache.Get(pb.GetRequest(key=text_key("k"), get=level, token=token))
        assert error_of(refusal.value).reason == R.REASON_BAD_TOKEN
    operation = stream.operation(b"k", get=level)
    garbage = b"\x22\x03\xff\xff\xff"  # field 4, with three bytes that are not a token
    stream.send(_frame_of(operation.SerializeToString()) + garbage)
    is_refused(stream.receive()[1], R.REASON_BAD_TOKEN, "token")
    still_works(stream)


def test_an_invalid_unary_call_is_refused_by_any_node(node: Node) -> None:
    """It gets INVALID_ARGUMENT with the typed error."""
    with pytest.raises(grpc.RpcError) as refusal:
        node.cache.Put(pb.PutRequest(key=text_key("k"), put=pb.Put(ttl_ms=1)))
    assert refusal.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    problem = error_of(refusal.value)
    assert (problem.reason, problem.field) == (R.REASON_INVALID, "put.ttl_ms")
    with pytest.raises(grpc.RpcError) as refusal:
        node.cache.Get(pb.GetRequest())
    assert error_of(refusal.value).field == "key"


def test_an_invalid_watch_is_cancelled_with_its_reason(node: Node) -> None:
    """The stream accepts the next watch."""
    everything = pb.WatchStart()
    here = pb.WatchStart(range=pb.KeyRange(prefix=b"w/"))
    requests = [
        pb.WatchRequest(watch=1, start=everything),  # two shards
        pb.WatchRequest(watch=2),
        pb.WatchRequest(watch=0, start=here),
        pb.WatchRequest(watch=3, start=here),
    ]
    answers = node.watch.Watch(iter(requests), timeout=30)
    try:
        reasons = [next(answers) for _ in requests]
    finally:
        answers.cancel()
    found = {answer.watch: (answer.cancelled.reason, answer.cancelled.field) for answer in reasons}
    assert found[1][0] == R.REASON_CROSS_SHARD
    assert found[2] == (R.REASON_INVALID, "act")
    assert found[0] == (R.REASON_INVALID, "watch")
    assert reasons[-1].started


# ---- starting a node ------------------------------------------------------------------


def start_refused(config: Path, *flags: str) -> str:
    """Starts a node that must refuse to start. Returns the message that it prints."""
    command = [sys.executable, "-m", "holdfast_node", "--config", str(config), *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1, done
    assert "Traceback" not in done.stderr, done.stderr
    lines = [line for line in done.stderr.splitlines() if line.startswith("holdfast: ")]
    assert len(lines) == 1, done.stderr
    return done.stderr[done.stderr.index(lines[0]) :]


def changed(node: NodeProcess, place: Path, *changes: tuple[str, str]) -> Path:
    """A copy of a node's configuration with some text replaced."""
    text = node.config.read_text()
    for old, new in changes:
        assert old in text
        text = text.replace(old, new, 1)
    config = place / "changed.toml"
    config.write_text(text)
    return config


def test_an_invalid_configuration_is_refused(cluster: ProcessCluster, tmp_path: Path) -> None:
    """An unknown setting gets a suggestion, and a value outside its bounds gets the bounds."""
    node = cluster.nodes[1]
    said = start_refused(changed(node, tmp_path, ("data_dir", "data_dirr")))
    assert "data_dirr" in said
    assert "did you mean 'data_dir'" in said
    said = start_refused(changed(node, tmp_path, ("cluster_id", "[raft]\nheartbeat_ms = 1\n[x]\ncluster_id")))
    assert "x" in said
    said = start_refused(changed(node, tmp_path, ("cluster_id", 'address = "0.0.0.0:7400"\ncluster_id')))
    assert "address" in said
    assert "TLS" in said
    assert str(tmp_path / "absent.toml") in start_refused(tmp_path / "absent.toml")


def test_a_port_in_use_prevents_the_start(cluster: ProcessCluster, tmp_path: Path) -> None:
    """The node prints the address, for its gRPC and its HTTP port."""
    node = cluster.nodes[1]
    moved = (f'data_dir = "{node.config.parent / "data"}"', f'data_dir = "{tmp_path / "data"}"')
    for taken, other in ((node.address, "http_address"), (node.http, "address")):
        free = ("cluster_id", f'{other} = "127.0.0.1:{free_ports(1)[0]}"\ncluster_id')
        assert taken in start_refused(changed(node, tmp_path, moved, free), "--init")


def test_a_data_directory_in_use_prevents_the_start(cluster: ProcessCluster) -> None:
    """The message names the process that uses it."""
    node = cluster.nodes[1]
    said = start_refused(node.config)
    assert f"pid {node.pid}" in said
    assert str(node.config.parent / "data") in said


def test_a_data_directory_of_another_node_is_refused(cluster: ProcessCluster, tmp_path: Path) -> None:
    """It is refused with both names, and is not changed.

    The directory may be of another cluster or node, have other shards, or be empty without --init.
    """
    node = cluster.nodes[3]
    node.stop()
    try:
        said = start_refused(changed(node, tmp_path, ('cluster_id = "test"', 'cluster_id = "prod"')))
        assert "'test'" in said
        assert "'prod'" in said
        said = start_refused(changed(node, tmp_path, ("node = 3", "node = 2")))
        assert "node 3" in said
        said = start_refused(changed(node, tmp_path, (f'splits = ["{SPLIT}"]', 'splits = ["x"]')))
        assert "shards" in said
        said = start_refused(changed(node, tmp_path, ("/data", "/nothing")))
        assert "--init" in said
    finally:
        node.start()
    eventually(node.is_ready, "node 3 back")


def test_a_damaged_wal_prevents_the_start(cluster: ProcessCluster, node: Node) -> None:
    """The node prints the segment, the offset and what to do.

    The other nodes continue. With the damaged byte restored, the node starts.
    """
    place = cluster.nodes[3]
    for number in range(50):
        node.put(f"wal/{number}", "x" * 100)
    place.kill()
    segment = min((place.config.parent / "data" / "wal").glob("*"))
    data = bytearray(segment.read_bytes())
    at = HEADER_BYTES + HEAD.size + 60  # in the oldest part, which was synced long ago
    original = bytes(data)
    data[at] ^= 0x40
    segment.write_bytes(data)
    try:
        said = start_refused(place.config)
        assert segment.name in said
        assert "offset" in said
        assert "restore" in said
        assert "holdfast node reset" in said
        verdict = Holdfast(cluster.endpoints)("wal", "verify", str(place.config.parent / "data"))
        assert (verdict.status, segment.name in verdict.out) == (1, True), verdict
        assert node.put("meanwhile", "1").revision
    finally:
        segment.write_bytes(original)
        place.start()
    eventually(place.is_ready, "node 3 back")
    eventually(cluster.digests_agree, "the same state everywhere")
