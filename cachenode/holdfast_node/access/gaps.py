"""Remembers the consumers that have missed changes, because a restore or a recovery has lost their queues.

They are a row of the access table, which every node has before it serves the namespace again. The row names
each consumer by its id and its `copy_number`. Neither ever comes back, so a gap ends without a change of the
row: when the consumer is dropped, or asks for a new copy of the keys.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node.access.table import GAPS, AccessTable, Rows
from holdfast_node.cache.policy import Consumer


def has_gap(table: AccessTable, consumer: Consumer) -> bool:
    return _word(consumer) in table.rows.get(GAPS, b"")


def with_gaps(table: AccessTable, existing: Iterable[Consumer], lost: Iterable[Consumer]) -> Rows:
    """Returns the row that adds the `lost` consumers to those `existing` ones that still have a gap."""
    earlier = (each for each in existing if has_gap(table, each))
    return {GAPS: b"".join(sorted({_word(each) for each in (*earlier, *lost)}))}


def refusal(namespace: str, consumer: Consumer) -> HoldfastError:
    message = (
        f"consumer {consumer.name} has missed changes, because namespace {namespace} was restored or"
        f" recovered. To get all keys again and then the new changes, run `holdfast consumer resume"
        f" {consumer.name} -n {namespace}`, or set its copy_number to {consumer.copy_number + 1}"
    )
    return error(Reason.UNKNOWN_CONSUMER, message, field="consumer")


def _word(consumer: Consumer) -> bytes:
    return b"(%d %d)" % (consumer.id, consumer.copy_number)
