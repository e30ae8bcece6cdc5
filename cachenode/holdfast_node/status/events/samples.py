"""A node's ring buffer of chart samples, and the summing of samples across nodes.

All nodes end a step at the same multiples of STEP_MS, by the median clock, so their samples can be added.
"""

from __future__ import annotations

import heapq
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.status.rates import Sums
from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1.placement_pb2 import NamespaceCounts

from holdfast_node.monitoring.histogram import SECONDS
from holdfast_node.monitoring.namespace_traffic import Counts
from holdfast_node.status.answer import rates_message

STEP_MS, STEPS = 30_000, 120
NAMESPACES_MAX: Final = 50
ALL: Final = ""
"""The pseudo-namespace for the sum of all namespaces except the jobs namespace."""
_NO_HOMES: Final[Mapping[str, int]] = MappingProxyType({})

Counters = Sequence[int]
"""Counters in a form that adds up fast: _PLAIN, refusals, the buckets of reads, and those of writes."""
_PLAIN: Final = ("read_bytes", "write_bytes", "hits", "misses", "evictions", "expiries")
_READS: Final = len(_PLAIN) + 1
_WRITES: Final = _READS + len(SECONDS) + 1
_ZEROS: Final = (0,) * (_WRITES + len(SECONDS) + 1)


class Ring:
    """The last STEPS samples of this node. They are kept encoded, to save memory."""

    def __init__(self, stored: Iterable[pb.Sample] = ()) -> None:
        self._samples = deque(((each.time_ms, each.SerializeToString()) for each in stored), maxlen=STEPS)
        self._totals: dict[str, Counters] = {}

    def add(
        self, sample: pb.Sample, traffic: Mapping[str, Counts], homes: Mapping[str, int] = _NO_HOMES
    ) -> None:
        """Appends a sample, after adding how much the `traffic` counters grew since the last one."""
        totals = {name: _counters_of(counts) for name, counts in traffic.items()}
        deltas = {name: _since(self._totals.get(name, _ZEROS), now) for name, now in totals.items()}
        deltas, self._totals = {name: delta for name, delta in deltas.items() if any(delta)}, totals
        for name in heapq.nlargest(NAMESPACES_MAX, deltas, key=lambda name: sum(deltas[name][_READS - 1 :])):
            sample.counts[name].CopyFrom(_message(deltas[name]))
        sample.homes.update({name: homes[name] for name in (*sample.counts, *sample.sizes) if name in homes})
        sample.is_cut = len(deltas) > NAMESPACES_MAX
        sample.counts[ALL].CopyFrom(
            _message(_sum(delta for name, delta in deltas.items() if name != JOBS_NAMESPACE))
        )
        while self._samples and self._samples[-1][0] >= sample.time_ms:  # the clock was set back
            self._samples.pop()
        self._samples.append((sample.time_ms, sample.SerializeToString()))

    def message(self) -> pb.ListSamplesResponse:
        """Returns all samples in one message."""
        answer = pb.ListSamplesResponse(step_ms=STEP_MS)
        for _, data in self._samples:
            answer.samples.add().MergeFromString(data)
        return answer

    def answer(
        self, names: Sequence[str], now_ms: int, homes: Mapping[str, int] = _NO_HOMES
    ) -> pb.ListSamplesResponse:
        """Returns the last hour's samples, with the named namespaces summed under the name `ALL`.

        `homes` gives each namespace's current `home` id. Samples with another id belong to an earlier
        namespace of the same name, and are left out.
        """
        answer, wanted = pb.ListSamplesResponse(step_ms=STEP_MS), set(names)
        for time_ms, data in self._samples:
            if not now_ms - STEPS * STEP_MS < time_ms <= now_ms + STEP_MS:
                continue
            own = pb.Sample.FromString(data)
            former = {name for name in wanted.intersection(own.homes) if own.homes[name] != homes.get(name)}
            matching = [name for name in own.counts if name in wanted and name not in former]
            is_cut = own.is_cut and len(matching) < len(wanted)
            sample = answer.samples.add(time_ms=time_ms, span_ms=own.span_ms, nodes=own.nodes, is_cut=is_cut)
            if matching:
                counts = [own.counts[name] for name in matching]
                total = _message(_sum(map(_counters_of_message, counts))) if len(matching) > 1 else counts[0]
                sample.counts[ALL].CopyFrom(total)
            if len(names) == 1 and names[0] in own.sizes and not former:
                sample.sizes[ALL].CopyFrom(own.sizes[names[0]])
        return answer


def summed(answers: Iterable[pb.ListSamplesResponse], *, is_partial: bool) -> list[pb.Sample]:
    """Adds up the chart samples of all nodes, giving one sample for each time step.

    A node without a sample for a step was not running, so it served nothing.
    """
    by_time = defaultdict[int, list[pb.Sample]](list)
    for answer in answers:
        for sample in answer.samples:
            by_time[sample.time_ms].append(sample)
    return [_summed(time_ms, by_time[time_ms], is_partial) for time_ms in sorted(by_time)]


def _summed(time_ms: int, parts: list[pb.Sample], is_partial: bool) -> pb.Sample:
    per_node = [
        (_counters_of_message(part.counts[ALL]), part.span_ms or STEP_MS)
        for part in parts
        if ALL in part.counts
    ]
    # A node that started within the step has served all its operations in that step.
    span_ms = max((span_ms for _, span_ms in per_node), default=STEP_MS)
    counters = [1000 * count / span_ms for count in _sum(counters for counters, _ in per_node)]
    rates = Sums(dict(zip((*_PLAIN, "refusals"), counters, strict=False)))
    for name, buckets in (("reads", counters[_READS:_WRITES]), ("writes", counters[_WRITES:])):
        rates.update({(name, at): n for at, n in enumerate(buckets) if n})
        rates.update({name: sum(buckets)})
    is_partial = is_partial or any(part.is_cut for part in parts)
    sample = pb.Sample(time_ms=time_ms, rates=rates_message(rates, is_partial=is_partial))
    for part in parts:
        sample.nodes.MergeFrom(part.nodes)
    sizes = [part.sizes[ALL] for part in parts if ALL in part.sizes]
    if sizes and {size.shards for size in sizes} == {sum(size.led_shards for size in sizes)}:
        sample.bytes = sum(size.bytes for size in sizes)
    return sample


def _sum(counters: Iterable[Counters]) -> Counters:
    return [*map(sum, zip(_ZEROS, *counters, strict=True))]


def _since(earlier: Counters, now: Counters) -> Counters:
    if earlier == now:
        return _ZEROS
    change = [after - before for before, after in zip(earlier, now, strict=True)]
    return change if min(change) >= 0 else now  # a decrease means that the counters were reset


def _counters_of(counts: Counts) -> Counters:
    plain = (getattr(counts, name) for name in _PLAIN)
    return (*plain, sum(counts.refusals.values()), *counts.reads.counts, *counts.writes.counts)


def _counters_of_message(counts: NamespaceCounts) -> Counters:
    size = _WRITES - _READS
    reads, writes = ((*buckets, *_ZEROS)[:size] for buckets in (counts.reads, counts.writes))
    plain = (getattr(counts, name) for name in _PLAIN)
    return (*plain, sum(each.count for each in counts.refusals), *reads, *writes)


def _message(counters: Counters) -> NamespaceCounts:

    counts = NamespaceCounts(reads=counters[_READS:_WRITES], writes=counters[_WRITES:])
    for name, count in zip(_PLAIN, counters, strict=False):
        setattr(counts, name, count)
    if refusals := counters[_READS - 1]:
        counts.refusals.add(count=refusals)
    return counts
