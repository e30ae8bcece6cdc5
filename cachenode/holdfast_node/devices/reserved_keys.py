"""Guards the keys that a fleet has besides its documents against the operations on plain keys."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import repeat

from holdfast._shared.documents import reserved
from holdfast._shared.documents.store import SCHEMA_KEY

from holdfast_node.cache.op import COMPARE_AND_SET, INCREMENT, PUT, Op
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.shard.shard import Shard


def check_write(context: NodeContext, caller: Caller, shard: Shard, op: Op) -> None:
    """Raises HoldfastError if a write would give a reserved key a value that it must not have.

    A schema needs the same permission as SetSchema, unless it is the present one. Otherwise a writer could
    lift it, or find out stored settings by the schemas that they satisfy.
    """
    namespace = shard.entry.namespace
    for key, value, ttl_ms in _marked_values(op, context.key_offset(namespace)):
        if caller.is_cleared or not reserved.is_reserved(key):
            continue
        is_new_schema = key == SCHEMA_KEY and value != shard.state.policy.device_rules.schema.encode()
        if is_new_schema and context.authorizer.enabled:
            _check_administers(caller, namespace)
        reserved.check_value(key, value, ttl_ms)


def _check_administers(caller: Caller, namespace: str) -> None:
    act = "Devices/SetSchema"
    if not caller.grants(act).administers(namespace):
        what = f"change the schema of namespace {namespace} through its reserved key"
        raise caller.denied(what, {"act": act, "namespace": namespace})


def _marked_values(op: Op, skip: int) -> Iterator[tuple[bytes, bytes | None, int]]:
    """Yields the key, value and TTL of each write to a key that begins as the reserved ones do."""
    many = op.many
    if many is not None:
        if reserved.FIRST_BYTE in [place[skip] for place in many.keys]:
            yield from zip([it[skip:] for it in many.keys], many.values, many.ttls or repeat(0), strict=False)
        return
    for step in (op,) if op.txn is None else op.txn.then + op.txn.otherwise:
        if step.kind in (PUT, COMPARE_AND_SET, INCREMENT) and step.key[skip] == reserved.FIRST_BYTE:
            is_computed = step.kind == INCREMENT or step.ends_with_revision
            yield step.key[skip:], None if is_computed else step.value, step.ttl_ms
