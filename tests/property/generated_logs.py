"""Strategies that generate the operations and log entries of a shard."""

from __future__ import annotations

from functools import cache
from typing import Any

from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.commands import Run
from holdfast_node.cache.policy import NO_MIRROR, Eviction, Policy, Size
from hypothesis import strategies as st

KEYS = st.sampled_from([b"a", b"a/1", b"a/2", b"b", b"b\0", b"c", b"d" * 40, b"e"])
VALUES = st.sampled_from(
    [b"", b"1", b"-7", b"9223372036854775807", b"text", b"v" * 50, b"w" * 200, b"x" * 1100]
)
TTLS = st.sampled_from([0, 0, 10, 50, 400])
REVISIONS = st.sampled_from([None, None, None, 0, 1, 2, 3, 5, 8])
SESSIONS = st.sampled_from([b"", b"s" * 16, b"t" * 16])
RANGES = st.sampled_from(
    [pb.KeyRange(), pb.KeyRange(prefix=b"a"), pb.KeyRange(start=b"a/2", end=b"c"), pb.KeyRange(start=b"d")]
)


@cache
def one_of(*values: Any) -> st.SearchStrategy[Any]:
    """Made once, because hypothesis needs longer to check a new strategy than to draw from it."""
    return st.sampled_from(values)


@st.composite
def puts(draw: Any) -> pb.Put:
    message = pb.Put(value=draw(VALUES), ttl_ms=draw(TTLS), return_previous=draw(st.booleans()))
    condition = draw(one_of("", "", "", "absent", "present", "revision"))
    if condition == "revision":
        message.if_revision = draw(st.integers(0, 8))
    elif condition:
        setattr(message, f"if_{condition}", True)
    return message


@st.composite
def increments(draw: Any) -> pb.Increment:
    return pb.Increment(
        by=draw(one_of(1, -3, 2**63 - 1)), initial=draw(one_of(0, 5)),
        minimum=draw(one_of(None, 0)), ttl_ms=draw(TTLS),
    )  # fmt: skip


@st.composite
def steps(draw: Any) -> pb.TxnOperation:
    step = pb.TxnOperation(key=draw(KEYS))
    kind = draw(one_of("get", "put", "put", "delete", "increment", "touch"))
    if kind == "put":
        step.put.CopyFrom(draw(puts()))
    elif kind == "increment":
        step.increment.CopyFrom(draw(increments()))
    elif kind == "touch":
        step.touch.ttl_ms = draw(TTLS)
    elif kind == "delete":
        step.delete.return_previous = draw(st.booleans())
    else:
        step.get.SetInParent()
    return step


COMPARES = st.lists(st.builds(pb.Compare, key=KEYS, exists=st.booleans()), max_size=2)
THEN, OTHERWISE = st.lists(steps(), min_size=1, max_size=4), st.lists(steps(), max_size=4)


@cache
@st.composite
def operations(draw: Any, stamp: int) -> bytes:
    message = pb.Operation(sequence=draw(st.integers(1, 12)))
    message.not_after_ms = stamp + draw(one_of(60_000, 60_000, 60_000, 100, 10, 0, -1, 700_000))
    kind = draw(one_of("put", "put", "put", "delete", "range", "cas", "increment", "touch", "txn"))
    if kind not in ("range", "txn"):
        message.key = draw(KEYS)
    if kind == "put":
        message.put.CopyFrom(draw(puts()))
    elif kind == "delete":
        message.delete.CopyFrom(pb.Delete(if_revision=draw(REVISIONS), return_previous=draw(st.booleans())))
    elif kind == "range":
        message.delete.CopyFrom(pb.Delete(range=draw(RANGES), paged=draw(st.booleans())))
    elif kind == "cas":
        message.compare_and_set.CopyFrom(
            pb.CompareAndSet(revision=draw(st.integers(0, 8)), value=draw(VALUES))
        )
    elif kind == "increment":
        message.increment.CopyFrom(draw(increments()))
    elif kind == "touch":
        message.touch.CopyFrom(pb.Touch(ttl_ms=draw(TTLS)))
    else:
        message.txn.CopyFrom(pb.Txn(compares=draw(COMPARES), then=draw(THEN), otherwise=draw(OTHERWISE)))
    return message.SerializeToString()


POLICIES = st.builds(
    Policy,
    st.sampled_from([400, 700, 1500, 10**6]),
    st.sampled_from([Eviction.CLOCK, Eviction.CLOCK, Eviction.NOEVICT, Eviction.EXPIRING]),
    st.just(1_000_000),
    st.just(10**9),
    limit=st.sampled_from([Size(), Size(), Size(bytes=1000), Size(keys=5), Size(1000, 5)]),
    slice=st.sampled_from([Size(300, 2), Size(1000, 5)]),
    epoch=st.just(0),
    consumers=st.just(()),
    queue_bytes_max=st.just(0),
    kept_bytes_max=st.just(0),
    mirror=st.just(NO_MIRROR),
).map(lambda policy: policy.with_slice(policy.slice, policy.budget_bytes))


@st.composite
def entries(draw: Any) -> list[bytes]:
    """A log whose stamps mostly increase and sometimes decrease."""
    stamp, log, sent = 1000, [], []
    for _ in range(draw(st.integers(1, 14))):
        stamp += draw(one_of(0, 0, 1, 20, 100, 100_000, -50))
        kind = draw(one_of(*["batch"] * 6, "expire", "evict", "touch", "policy"))
        if kind == "batch":
            runs = []
            for _ in range(draw(st.integers(1, 2))):
                data = draw(st.lists(operations(stamp), min_size=1, max_size=4))
                if sent and draw(st.booleans()):
                    data.append(draw(st.sampled_from(sent)))  # a repeat, of any session
                sent += data
                runs.append(Run(draw(SESSIONS), draw(one_of(0, 0, 0, 3)), data))
            log.append(commands.encode_batch(stamp, runs))
        elif kind == "expire":
            log.append(commands.encode_expire(stamp, draw(one_of(1, 1000))))
        elif kind == "evict":
            log.append(commands.encode_evict(stamp, draw(one_of(1, 1000))))
        elif kind == "touch":
            log.append(commands.encode_touch(stamp, draw(st.lists(KEYS, max_size=4))))
        else:
            log.append(commands.encode_policy(stamp, draw(POLICIES)))
    return log
