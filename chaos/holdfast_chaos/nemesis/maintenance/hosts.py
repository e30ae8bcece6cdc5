"""Host maintenance: new certificates, a new CA, or a new address. No other fault may run at the same time."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from typing import Final

import holdfast

from holdfast_chaos.cluster.host_cluster import VALID_FOR, HostCluster
from holdfast_chaos.cluster.node_process import START_WITHIN_S, eventually
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.nemesis.kills import restarted_after

_RELOADED: Final = b"tls.reloaded"


def _hosts(fault: FaultContext) -> HostCluster:
    assert isinstance(fault.cluster, HostCluster), "this nemesis needs --hosts"
    return fault.cluster


async def rotate_certificate(fault: FaultContext) -> None:
    """Replaces the certificates and keys of the leader and of the clients."""
    cluster, number = _hosts(fault), await fault.leader()
    cluster.issue_for_clients()
    await _renew(cluster, number)
    fault.prove(f"node {number} presents its new certificate")
    await fault.wait_until_end()


async def _renew(cluster: HostCluster, number: int) -> None:
    file = cluster.issue(number)
    await eventually(lambda: cluster.presents(number, file), f"node {number} presents its new certificate")


async def replace_ca(fault: FaultContext) -> None:
    """Trusts a second CA, replaces all certificates, and stops trusting the first CA."""
    cluster = _hosts(fault)
    ca, *pair = cluster.client_files
    cert, key = (shutil.copy(file, cluster.home) for file in pair)
    await _change_trust(cluster, lambda: cluster.authority.create(VALID_FOR))
    cluster.issue_for_clients()
    for number in cluster.numbers:
        await _renew(cluster, number)
    await _change_trust(cluster, cluster.authority.retire_earlier)
    try:
        async with holdfast.connect(
            cluster.endpoints, tls=holdfast.Tls(ca, cert, key), timeout_s=START_WITHIN_S
        ):
            raise RuntimeError("a certificate of the retired CA is still accepted")
    except holdfast.TlsError:
        fault.prove("all nodes present certificates of the new CA, and refuse one of the old CA")


async def _change_trust(cluster: HostCluster, change: Callable[[], None]) -> None:
    before = {spec.log: spec.log.read_bytes().count(_RELOADED) for spec in cluster.specs}
    change()
    await eventually(
        lambda: all(log.read_bytes().count(_RELOADED) > count for log, count in before.items()),
        "all nodes have read the new file of CAs",
    )


async def move_node(fault: FaultContext) -> None:
    """Stops the leader and starts it at another IP address. Running nodes and clients are not told."""
    cluster, number = _hosts(fault), await fault.leader()
    if cluster.moved and cluster.moved | {number} == set(cluster.numbers):
        number = min(cluster.moved)  # a client that restarts needs one of the addresses that it was given
    node, old = cluster.nodes[number], cluster.network.ips[number]
    async with restarted_after([node]):
        await asyncio.to_thread(node.stop, START_WITHIN_S)
        cluster.move(number)
    await cluster.lead_all(number)  # so that clients have to find it
    fault.prove(f"node {number} moved from {old} to {cluster.network.ips[number]}, and leads there")
    await fault.wait_until_end()
