"""Validates a consumer's settings and words the errors about consumers, for nodes and clients."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from holdfast.keys import KEY_BYTES_MAX, NAMESPACE

QUEUE_BYTES_MIN: Final = 1 << 20
QUEUE_BYTES_MAX: Final = 1 << 40
LEASE_MS_MIN, LEASE_MS_DEFAULT, LEASE_MS_MAX = 1000, 10_000, 600_000
READER_BYTES_MAX: Final = 128
READER: Final = "reader"
"""The `field` of the error that is returned when another reader holds the lease."""
LEASE_LOST: Final = (
    "another reader has taken over, and may have applied later changes before this one finished its page:"
    " compare the keys of that page with their target"
)
DISCARDED: Final = "its last change was discarded; write or remove the key again"


def settings_error(consumer: Any) -> tuple[str, str] | None:
    """Returns the first invalid field of a holdfast.v1.Consumer and an error message, or None."""
    messages = {
        "name": not NAMESPACE.match(consumer.name)
        and f"must have 1..64 characters of [a-z0-9._-], with a letter or digit at each end,"
        f" but is {consumer.name[:80]!r}",
        "prefix": len(consumer.prefix) > KEY_BYTES_MAX
        and f"may have {KEY_BYTES_MAX} bytes, but has {len(consumer.prefix)}",
        "bytes_max": not QUEUE_BYTES_MIN <= consumer.bytes_max <= QUEUE_BYTES_MAX
        and f"must be {QUEUE_BYTES_MIN}..{QUEUE_BYTES_MAX}, not {consumer.bytes_max}",
        "starts_over": consumer.starts_over
        and (consumer.stores or not consumer.copies)
        and "would lose changes: it needs `copies`, and excludes `stores`",
    }
    for field, message in messages.items():
        if message:
            return f"set_consumer.{field}", f"the consumer's {field} {message}"
    return None


def has_consumers_text(namespace: str, consumers: Sequence[str]) -> str:
    """Returns the message that explains why consumers prevent deleting or replacing a namespace."""
    return (
        f"namespace {namespace} has consumers, which would lose their unconfirmed changes:"
        f" {', '.join(consumers)}. {drop_advice(namespace, consumers[0])}"
    )


def wait_advice(namespace: str) -> str:
    return f"see `holdfast job list` for the cause, or without a job `holdfast consumer list -n {namespace}`"


def drop_advice(namespace: str, consumer: str) -> str:
    command = f"holdfast consumer drop {consumer} -n {namespace}"
    return f"Delete the job or mirror that reads each, or else run `{command}`"
