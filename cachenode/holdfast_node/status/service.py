"""The handlers of holdfast.v1.Cluster. Any user may call them: they answer with what the caller may see."""

from __future__ import annotations

from collections.abc import Callable

from holdfast._shared.documents.store import Store
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast.v1 import cluster_pb2 as pb

from holdfast_node.jobs import listing as jobs
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.status.answer import status_message
from holdfast_node.status.events.service import EventsService
from holdfast_node.status.gathering import Gatherer


class ClusterService:
    def __init__(self, context: NodeContext, gatherer: Gatherer, store: Callable[[str, Call], Store]) -> None:
        self._context, self._gatherer, self._store = context, gatherer, store

    def methods(self, events: EventsService) -> list[Method]:
        """Returns the gRPC methods of the Cluster service."""
        own: dict[str, Handler] = {"GetStatus": self._get_status, "ListJobs": self._list_jobs}
        return methods_of(pb, "Cluster", own | events.handlers())

    async def _get_status(self, request: pb.GetStatusRequest, call: Call) -> pb.GetStatusResponse:
        context, gathered = self._context, await self._gatherer.latest()
        grants = call.caller.grants("Cluster/GetStatus")
        answer = status_message(gathered, request, grants, context.node, context.incarnation)
        if gathered.stored is not None:
            answer.placement_age_ms = int(1000 * (context.now() - gathered.stored.at))
        return answer

    async def _list_jobs(self, request: pb.ListJobsRequest, call: Call) -> pb.ListJobsResponse:
        namespace = request.namespace and checked_namespace(request.namespace)
        grants = call.caller.grants("Cluster/ListJobs")
        if not grants.to_keys(JOBS_NAMESPACE).read:
            return pb.ListJobsResponse()
        await self._context.formed()
        return jobs.jobs_message(await jobs.read_jobs(self._store(JOBS_NAMESPACE, call)), grants, namespace)
