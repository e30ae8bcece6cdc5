"""GetNamespaceFigures and GetReadSample: what each node knows about the use of a namespace.

The node that receives the call queries the others, so a tenant needs neither the list of nodes nor a way to
reach them. A tenant learns only of nodes that hold or have served its namespace.
"""

from __future__ import annotations

from typing import Any, Final

from holdfast.errors import Reason, error
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.limits import MIB
from holdfast_node.monitoring.histogram import SECONDS
from holdfast_node.monitoring.namespace_traffic import Counts, NamespaceTraffic
from holdfast_node.monitoring.read_sample import Chunk, ReadSample
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler
from holdfast_node.requests.other_nodes import NodeReply, ask_nodes

STATS_S: Final = 1.2
"""How long another node may take to return its stats. The command line waits 2 s for all of them."""
SAMPLE_S: Final = 10.0
"""How long another node may take for its sample if the caller has set no deadline."""
SAMPLE_BYTES_A_SECOND: Final = 4 * MIB
"""The rate limit for copying one namespace's sample, with a burst of one second."""


class UsageCalls:
    """Answers with the statistics of a namespace on all nodes, or with one node's sample of its reads."""

    def __init__(self, context: NodeContext, core: NodeCore, forwarder: Forwarder) -> None:
        self._context = context
        self._core = core
        self._forwarder = forwarder

    def handlers(self) -> dict[str, Handler]:
        return {"GetNamespaceFigures": self._get_stats, "GetReadSample": self._get_sample}

    def served(self) -> pb.ListReplicasResponse.Figures:
        """Returns this node's stats for each namespace for which it has counted something."""
        by_namespace = {name: self._own_stats(name) for name in self._context.traffic.namespaces.by_name}
        used = {
            name: each
            for name, each in by_namespace.items()
            if _has_counts(each.total) or each.total.expiries
        }
        return pb.ListReplicasResponse.Figures(namespaces=used)

    def _own_stats(self, name: str) -> pb.NodeFigures:
        traffic, context = self._traffic_of(name), self._context
        since, earlier = traffic.marks[0]
        return pb.NodeFigures(
            node=context.node,
            watches=context.tenants.watch_count(name),
            total=_counts_message(traffic),
            earlier=_counts_message(earlier),
            earlier_ms_ago=int(1000 * (context.now() - since)),
        )

    async def _get_stats(self, request: pb.GetNamespaceFiguresRequest, call: Call) -> Any:
        own, context = self._own_stats(request.name), self._context
        own.MergeFrom(pb.NodeFigures(index=self._core.indexes.figures(request.name)))
        others = () if call.is_forwarded else self._core.addresses.peers_of(context.node)
        replies = await ask_nodes(
            context, self._forwarder, others, request, STATS_S, caller=call.caller, tries_unconnected=True
        )
        nodes = sorted([own, *map(_stats_of, replies)], key=lambda stats: stats.node)
        if others and not call.caller.grants("Placement/GetNamespaceFigures").may_monitor:
            shards = [shard for shard in context.routing.map.shards if shard.namespace == request.name]
            known = {context.node, *(replica.node for shard in shards for replica in shard.replicas)}
            nodes = [stats for stats in nodes if stats.node in known or _has_counts(stats.total)]
        return pb.GetNamespaceFiguresResponse(nodes=nodes, latency_bounds_s=SECONDS)

    async def _get_sample(self, request: pb.GetReadSampleRequest, call: Call) -> Any:
        if request.node not in (0, self._context.node) and not call.is_forwarded:
            return await self._sample_of(request.node, request, call)
        traffic, now = self._traffic_of(request.name), self._context.now()
        if now < traffic.sample_free_at:
            wait_ms = 1 + int(1000 * (traffic.sample_free_at - now))
            message = f"the sample of {request.name} was read just now: ask again in {wait_ms} ms"
            raise error(Reason.BUSY, message, retry_after_ms=wait_ms)
        copying_s = traffic.sample.size_bytes / SAMPLE_BYTES_A_SECOND
        traffic.sample_free_at = max(traffic.sample_free_at, now - 1) + copying_s
        return sample_message(traffic.sample)

    async def _sample_of(self, node: int, request: pb.GetReadSampleRequest, call: Call) -> Any:
        if not (address := self._context.address_of(node)):
            raise messages.invalid("node", f"{node} has no known address")
        timeout_s = call.timeout_s or SAMPLE_S
        return await self._forwarder.forward(address, request, timeout_s, caller=call.caller.forwarded())

    def _traffic_of(self, name: str) -> NamespaceTraffic:
        if (traffic := self._context.traffic.namespaces.by_name.get(name)) is None:
            raise self._context.routing.unknown_namespace(name[:80])
        return traffic


def _stats_of(reply: NodeReply) -> Any:
    if reply.answer is None:
        return pb.NodeFigures(node=reply.node, problem=reply.why_missing())
    return reply.answer.nodes[0]


def _has_counts(counts: pb.NamespaceCounts) -> bool:
    return bool(counts.refusals or counts.evictions) or any(counts.reads) or any(counts.writes)


def _counts_message(counts: Counts) -> pb.NamespaceCounts:
    return pb.NamespaceCounts(
        reads=counts.reads.counts,
        writes=counts.writes.counts,
        read_bytes=counts.read_bytes,
        write_bytes=counts.write_bytes,
        hits=counts.hits,
        misses=counts.misses,
        evictions=counts.evictions,
        evictions_by_cause=counts.evictions_by_cause,
        expiries=counts.expiries,
        refusals=[
            pb.NamespaceCounts.Refusals(reason=reason, limit=limit, count=count)
            for (reason, limit), count in counts.refusals.items()
        ],
    )


def sample_message(sample: ReadSample) -> pb.GetReadSampleResponse:
    """Converts a sample of a namespace's reads to a GetReadSampleResponse."""
    return pb.GetReadSampleResponse(chunks=map(_chunk_message, sample.chunks), is_cut=sample.is_cut)


def _chunk_message(chunk: Chunk) -> pb.SampleChunk:
    return pb.SampleChunk(
        began_ms=chunk.began_ms,
        ended_ms=chunk.ended_ms,
        is_paused=chunk.is_paused,
        hits=chunk.hits,
        misses=chunk.misses,
        shards={group: pb.SampledShard(**shard._asdict()) for group, shard in chunk.shards.items()},
        events=bytes(chunk.events),
    )
