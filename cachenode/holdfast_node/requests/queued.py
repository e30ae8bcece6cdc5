"""Tells the queues of tenants what operations are, before they are decoded, and what answers return."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.quotas.tenants.rates import Upkeep

UPKEEP_COMPARES_MAX: Final = 4
_UPKEEP: Final = {"delete": Upkeep.DELETE, "touch": Upkeep.RENEWAL}


def upkeep_of(operation: pb.Operation) -> Upkeep | None:
    """A delete or a touch, also in a small transaction: locks are kept and released so.

    A transaction may have one touch, or any number of deletes, which cost no more than that of a range.
    """
    kind = operation.WhichOneof("kind")
    if kind == "txn":
        txn = operation.txn
        is_simple = txn.then and not txn.otherwise and len(txn.compares) <= UPKEEP_COMPARES_MAX
        if is_simple and (len(txn.then) == 1 or all(step.HasField("delete") for step in txn.then)):
            kind = txn.then[0].WhichOneof("kind")
    return _UPKEEP.get(kind or "")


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
        elif result.HasField("changes"):
            size += result.changes.ByteSize()
        elif result.HasField("txn"):
            size += returned_bytes(result.txn.results)
        else:
            size += len(result.value)
    return size
