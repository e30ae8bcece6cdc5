"""A cache at its full size whose operations are sampled as nodes do it, and loads for it."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from itertools import accumulate

from holdfast_cli.namespace.simulation import MiniatureCache, Prediction, predict
from holdfast_node.cache.op import DELETE, GET_MANY, PUT_MANY, Columns, Op
from holdfast_node.cache.results import ManyResults, OpResult
from holdfast_node.eviction.policies import POLICIES
from holdfast_node.limits import KEY_OVERHEAD_BYTES
from holdfast_node.monitoring.read_sample import ReadSample
from holdfast_node.rpc.placement.usage import sample_message

STEP = 10
KEY_BYTES = 10 + 26 + KEY_OVERHEAD_BYTES


class SampledCache(MiniatureCache):
    """One shard. Node 0 leads it, and the nodes take turns at its reads. Each read takes a millisecond."""

    def __init__(self, capacity: float, policy: str = "lru", *, nodes: int = 1, group: int = 2) -> None:
        super().__init__(POLICIES[policy](), capacity)
        self.capacity_bytes, self.policy, self.group = int(capacity), policy, group
        self.samples = [ReadSample() for _ in range(nodes)]
        self.now_ms = 1_800_000_000_000
        self.revision = self.hits = self.reads = 0

    @property
    def key_count(self) -> int:
        return len(self.sizes)

    def get(self, keys: Sequence[bytes]) -> list[bytes]:
        """Returns the keys that are missing."""
        self.now_ms += 1
        self.expire(self.now_ms)
        revisions = [int(self.read(key)) for key in keys]
        values = [bytes(max(0, self.sizes.get(key, 0) - len(key) - KEY_OVERHEAD_BYTES)) for key in keys]
        ops, hits = [Op(1, GET_MANY, b"", many=Columns(keys))], sum(revisions)
        results = [OpResult(many=ManyResults(revisions, values, [0] * len(keys)))]
        sample = self.samples[self.reads // STEP % len(self.samples)]
        sample.count(self.now_ms, hits, len(keys) - hits)
        sample.record_reads(self.group, self, self.now_ms, ops, results, len(keys))
        missing = list(dict.fromkeys(key for key, found in zip(keys, revisions, strict=True) if not found))
        self.hits, self.reads = self.hits + len(keys) - len(missing), self.reads + len(keys)
        return missing

    def put(
        self, keys: Sequence[bytes], value_bytes: Callable[[bytes], int] = lambda _: 26, ttl_ms: int = 0
    ) -> None:
        values = [bytes(value_bytes(key)) for key in keys]
        for key, value in zip(keys, values, strict=True):
            self.store(key, len(key) + len(value) + KEY_OVERHEAD_BYTES, self.now_ms, ttl_ms)
        op = Op(1, PUT_MANY, b"", many=Columns(keys, values=values, ttls=[ttl_ms] * len(keys)))
        self.revision += len(keys)
        result = OpResult(many=ManyResults([1] * len(keys)))
        self.samples[0].record_writes(self.group, self, self.now_ms, [op], [result])

    def delete(self, key: bytes) -> None:
        self.remove(key)
        self.revision += 1
        self.samples[0].record_writes(self.group, self, self.now_ms, [Op(1, DELETE, key)], [OpResult()])

    def predict(self) -> Prediction:
        return predict([sample_message(sample) for sample in self.samples], self.policy)


def zipf(keys: int, reads: int, skew: float = 0.8) -> list[list[bytes]]:
    """Batches of keys."""
    weights = list(accumulate(rank**-skew for rank in range(1, keys + 1)))
    trace = [b"%010d" % n for n in random.Random(1).choices(range(keys), cum_weights=weights, k=reads)]
    return [trace[at : at + STEP] for at in range(0, reads, STEP)]
