"""Tells the queues of tenants what operations are, before they are decoded, and what answers return."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.tenants.rates import Upkeep


def upkeep_of(operation: pb.Operation) -> Upkeep | None:
    """A renewal is a touch, or a transaction whose only step is one."""
    kind = operation.WhichOneof("kind")
    if kind == "delete":
        return Upkeep.DELETE
    if kind == "txn":
        txn = operation.txn
        is_renewal = len(txn.then) == 1 and not txn.otherwise and txn.then[0].HasField("touch")
        return Upkeep.RENEWAL if is_renewal else None
    return Upkeep.RENEWAL if kind == "touch" else None


def keys_of(operation: pb.Operation) -> int:
    """About how many keys it touches."""
    if operation.key:
        return 1
    match operation.WhichOneof("kind"):
        case "put_many":
            return len(operation.put_many.keys)
        case "get_many":
            return len(operation.get_many.keys)
        case "txn":
            return len(operation.txn.then) + len(operation.txn.otherwise)
        case "scan":
            return operation.scan.limit or limits.SCAN_ITEMS_DEFAULT
    return limits.DELETE_KEYS_MAX


def returned_bytes(results: Iterable[pb.Result]) -> int:
    """The size of the values, pages and results of transactions."""
    size = 0
    for result in results:
        if result.HasField("many"):
            size += sum(map(len, result.many.values))
        elif result.HasField("page"):
            size += result.page.ByteSize()
        elif result.HasField("txn"):
            size += returned_bytes(result.txn.results)
        else:
            size += len(result.value)
    return size
