"""Client-side versions of the checks that nodes of older releases do not make."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager

from holdfast._admin.jobs import Jobs
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.jobs.deletion import check_deletion
from holdfast.client import Client
from holdfast.errors import HoldfastError
from holdfast.v1 import placement_pb2 as pb


def ignored(requested: pb.Namespace | pb.SetNamespaceRequest, applied: pb.Namespace) -> str:
    """Describes a requested setting that the node ignored, or returns "" if it applied them all.

    The text is phrased to follow "the cluster".
    """
    if requested.limits.ListFields() and not applied.HasField("limits"):
        return "has ignored the limits"
    if requested.eviction_policy not in ("", "default", "clock", applied.eviction_policy):
        return f"evicts by clock and not by {requested.eviction_policy}"
    if requested.leases and not applied.leases:
        return "has no leases"
    if requested.uncompressed and not applied.uncompressed:
        return "has no setting for compression"
    paths = getattr(requested.indexed_paths, "paths", requested.indexed_paths)
    if paths and not applied.indexed_paths:
        return "indexes no paths"
    return ""


def ignored_shards(request: object, answer: object) -> str:
    """Returns a phrase for an error message if the node ignored `shard_per_node`, or else ""."""
    is_ignored = getattr(request, "shard_per_node", False) and not getattr(answer, "shard_per_node", False)
    return "cannot make a shard for each node" if is_ignored else ""


async def check_jobs(connecting: AbstractAsyncContextManager[Client], namespace: str) -> None:
    """Checks, as a node does, that no job prevents the deletion of a namespace.

    Nodes of release 0.3.0 lack this check.
    """
    is_all = namespace == JOBS_NAMESPACE
    try:
        async with connecting as client:
            entries = await Jobs(client).entries(None if is_all else namespace)
    except HoldfastError:
        if is_all:
            raise
        return  # other namespaces can be deleted while the jobs cannot be read
    check_deletion(namespace, entries)
